//! Tests of how etcd's command lines, variables and files are parsed.

use std::ffi::OsString;

use clap::{Arg, CommandFactory};
use flag_sources::etcd::{Argument, FlagNotices, KnownFlags, Line, ROWS};

use super::flags::describe;
use super::subcommand;

fn known() -> KnownFlags {
    KnownFlags::of(describe(&subcommand("store")))
}

/// Parses a command line, and returns the arguments for clap or the error, together with the notices.
fn parse_line(arguments: &[&str], environment: &[(&str, &str)]) -> (String, FlagNotices) {
    let known = known();
    let environment = environment.iter().map(|(name, value)| (OsString::from(name), OsString::from(value)));
    let arguments = arguments.iter().map(OsString::from);
    match Line::read(&known, arguments, environment) {
        Ok(line) => {
            let arguments = line.arguments(&known);
            let text: Vec<_> = arguments.iter().map(|a| a.to_string_lossy()).collect();
            (text.join(" "), line.notices)
        }
        Err(error) => (format!("{error:#}"), FlagNotices::default()),
    }
}

#[test]
fn etcd_flags_are_parsed_with_the_syntax_of_the_go_flag_package() {
    let check = |arguments: &[&str], expect: &str| {
        assert_eq!(parse_line(arguments, &[]).0, expect, "{arguments:?}");
    };
    check(&[], "");
    check(&["--name", "a", "--data-dir=d", "-listen-peer-urls", "p"], "--name=a --data-dir=d --listen-peer-urls=p");
    check(
        &["--client-cert-auth", "--peer-client-cert-auth=false", "-force-new-cluster=1"],
        "--client-cert-auth=true --peer-client-cert-auth=false --force-new-cluster=1",
    );
    check(&["--quota-backend-bytes", "-1"], "--quota-backend-bytes=-1");
    check(&["--listen-client-urls=a", "--listen-client-urls=b,c"], "--listen-client-urls=b,c");
    check(&["--experimental-watch-progress-notify-interval=5s"], "--watch-progress-notify-interval=5s");
    check(&["--initial-cluster=", "--name=a"], "--name=a");
    check(&["--name"], "--name needs a value");
    check(&["--name=a", "-h"], "--name=a -h");
    check(&["-version"], "--version");
    check(&["-bogus=1", "--name=a"], "--bogus=1 --name=a");
    check(&["--name=a", "extra", "--wal-dir=x"], "--name=a extra --wal-dir=x");
    check(&["--", "extra"], "-- extra");
}

#[test]
fn flags_that_only_etcd_supports_are_reported_as_ignored_or_rejected() {
    let (line, reported) = parse_line(
        &[
            "--snapshot-count=10000",
            "--name=a",
            "--pre-vote=t",
            "--strict-reconfig-check=F",
            "--wal-dir",
            "w",
            "-initial-election-tick-advance",
        ],
        &[("ETCD_MAX_WALS", "5")],
    );
    assert_eq!(line, "--name=a");
    assert_eq!(reported.ignored, ["--max-wals", "--snapshot-count", "--initial-election-tick-advance"]);
    assert_eq!(reported.warnings.len(), 2, "{reported:?}");
    assert!(reported.warnings[0].starts_with("--strict-reconfig-check=false is ignored: "));
    assert!(reported.warnings[1].starts_with("--wal-dir=w is ignored: "));

    let check = |arguments: &[&str], environment: &[(&str, &str)], expect: &str| {
        let (said, _) = parse_line(arguments, environment);
        assert!(said.starts_with(expect), "{said}");
    };
    check(&["--discovery=https://x"], &[], "--discovery=https://x, from the command line, is not supported: ");
    check(&[], &[("ETCD_AUTO_TLS", "true")], "--auto-tls=true, from ETCD_AUTO_TLS, is not supported: ");
    check(&["--pre-vote=maybe"], &[], "--pre-vote, from the command line: \"maybe\" is neither true nor false");
    check(&["--wal-dir"], &[], "--wal-dir needs a value");
    check(&["--auto-tls=false"], &[("ETCD_AUTO_TLS", "true")], "");
}

#[test]
fn etcd_environment_variables_apply_only_to_settings_that_no_flag_sets() {
    let (line, notices) = parse_line(
        &["--name=flag"],
        &[
            ("ETCD_NAME", "variable"),
            ("ETCD_DATA_DIR", "d"),
            ("ETCD_INITIAL_CLUSTER", ""),
            ("ETCD_CLIENT_CERT_AUTH", "true"),
            ("ETCD_CONFIG", "not ours"),
            ("ETCD_PORT_2379_TCP", "tcp://192.0.2.1:2379"),
            ("ETCD_lower", "x"),
            ("ETCDCTL_API", "3"),
            ("PATH", "/bin"),
        ],
    );
    assert_eq!(line, "--client-cert-auth=true --data-dir=d --name=flag");
    assert_eq!(
        notices.warnings,
        [
            "ignoring the unknown variable ETCD_CONFIG",
            "ignoring the unknown variable ETCD_PORT_2379_TCP",
            "ignoring the unknown variable ETCD_lower",
            "--name overrides ETCD_NAME",
        ]
    );
    assert_eq!(notices.ignored, [""; 0]);
}

#[test]
fn etcd_config_file_overrides_flags_and_variables_but_a_xebec_config_file_does_not() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("file");
    let file = path.display().to_string();
    let write = |text: &str| std::fs::write(&path, text).unwrap();
    write("name: file\nwatch-progress-notify-interval: 5000000000\nmax-wals: 5\n");

    let (line, reported) = parse_line(&["--config-file", &file], &[]);
    assert_eq!(line, "--name=file --watch-progress-notify-interval=5000000000ns");
    assert_eq!(reported.ignored, ["--max-wals"]);
    assert_eq!(reported.warnings, [""; 0]);

    let environment = [("ETCD_CONFIG_FILE", file.as_str()), ("ETCD_DATA_DIR", "d")];
    let (line, reported) = parse_line(&["--name=flag"], &environment);
    assert!(line.starts_with("--name=file --watch"), "{line}");
    let warning = format!("the configuration file {file} takes precedence; ignored: --name, ETCD_DATA_DIR");
    assert_eq!(reported.warnings, [warning]);

    let environment = [("ETCD_DATA_DIR", "d"), ("ETCD_NAME", "variable")];
    let (line, _) = parse_line(&["--config", &file], &environment);
    let ours = format!("--watch-progress-notify-interval=5000000000ns --data-dir=d --name=variable --config={file}");
    assert_eq!(line, ours);

    let (said, _) = parse_line(&["--config", &file, "--config-file", &file], &[]);
    assert_eq!(said, "--config and --config-file are mutually exclusive");

    write("name: file\nnothing: 1\n");
    let (line, reported) = parse_line(&["--config-file", &file], &[]);
    assert_eq!(line, "--name=file");
    assert_eq!(reported.warnings, [format!("{file}: ignoring the unknown key nothing")]);
    let (said, _) = parse_line(&["--config", &file], &[]);
    assert_eq!(said, format!("{file}: nothing is not a flag of xebec store"));

    write("client-transport-security: {auto-tls: true}");
    let (said, _) = parse_line(&["--config-file", &file], &[]);
    assert!(said.starts_with(&format!("--auto-tls=true, from {file}, is not supported: ")), "{said}");
    let (said, _) = parse_line(&["--config-file", "absent"], &[]);
    assert!(said.starts_with("cannot read the configuration file absent"), "{said}");
}

#[test]
fn flags_that_xebec_store_implements_are_not_in_the_table_of_unused_etcd_flags() {
    let command = crate::cli::Cli::command();
    let store = command.find_subcommand("store").unwrap();
    let names = |argument: &Arg| {
        let aliases = argument.get_all_aliases().unwrap_or_default();
        let names = aliases.into_iter().chain(argument.get_long());
        names.map(str::to_owned).collect::<Vec<_>>()
    };
    let ours: Vec<String> = store.get_arguments().flat_map(names).collect();
    assert!(ours.len() > 30, "{ours:?}");
    let both = ROWS.iter().filter(|row| ours.iter().any(|name| name == row.name));
    assert_eq!(both.map(|row| row.name).collect::<Vec<_>>(), [""; 0]);
}

#[test]
fn etcd_flag_parser_knows_which_flags_are_boolean_and_which_take_a_value() {
    let known = known();
    let check = |name: &str, main: &str, takes, is_time| {
        let flag = known.find(name).expect(name);
        let found = (flag.name.as_str(), flag.takes, flag.is_time);
        assert_eq!(found, (main, takes, is_time), "{name}");
    };
    check("name", "name", Argument::Value, false);
    check("client-cert-auth", "client-cert-auth", Argument::Bool, false);
    check("force-new-cluster", "force-new-cluster", Argument::Bool, false);
    check("experimental-initial-corrupt-check", "initial-corrupt-check", Argument::Bool, false);
    check("corrupt-check-time", "corrupt-check-time", Argument::Value, true);
    check("pre-vote", "pre-vote", Argument::Bool, false);
    check("wal-dir", "wal-dir", Argument::Value, false);
}
