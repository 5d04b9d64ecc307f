//! Tests of the configuration that `xebec install` computes from the installed files, the files of `--config` and the flags.

use std::io::Write;
use std::os::fd::AsRawFd;

use clap::Parser;

use super::*;
use crate::cli::Command;

/// What the test's machine has installed.
#[derive(Default)]
struct Machine {
    file: &'static str,
    drop_in: Option<&'static str>,
    is_unfinished: bool,
}

/// Returns the path of a pipe that gives `text` once. It stays open, so that no other pipe gets that path.
fn pipe(text: &str) -> String {
    let (reader, mut writer) = std::io::pipe().unwrap();
    writer.write_all(text.as_bytes()).unwrap();
    format!("/dev/fd/{}", Box::leak(Box::new(reader)).as_raw_fd())
}

impl Machine {
    /// Installs a master with `flags`, and with each of `texts` in a pipe as `--config`. Returns the new settings as flags, or the error.
    fn install(&self, texts: &[&str], flags: &str) -> String {
        let folder = tempfile::tempdir().unwrap();
        let write = |name: &str, text| {
            std::fs::write(folder.path().join(name), text).unwrap();
            folder.path().join(name)
        };
        let file = write("server.yaml", self.file);
        let drop_ins = Vec::from_iter(self.drop_in.map(|text| write("drop-in.yaml", text)));
        let Self { is_unfinished, .. } = *self;
        let installed =
            Installed { sources: vec![file.clone()], file, drop_ins, is_unfinished, environment: Vec::new() };
        let line = Vec::from_iter(
            ["xebec", "install", "server"].into_iter().chain(flags.split_whitespace()).map(OsString::from),
        );
        let ((head, rest), environment) = (line.split_at(3), &Environment::new());
        let mut request =
            Request { service: Service::SERVER, head, rest, environment, installed, files: Vec::new(), extends: false };
        let mut run = || {
            for text in texts {
                request.add(&if *text == "INSTALLED" { request.installed.file.clone() } else { pipe(text).into() })?;
            }
            let Command::Install(mut args) =
                Cli::try_parse_from(head.iter().chain(&request.line()?.arguments))?.command
            else {
                unreachable!("the line is that of `xebec install`");
            };
            request.complete(&mut args)?;
            anyhow::Ok(args.settings)
        };
        match run() {
            Ok(Some(settings)) => {
                let mut flags =
                    Vec::from_iter(settings.iter().map(|(name, value)| format!("{name}={value}").replace('"', "")));
                flags.sort();
                flags.join(" ")
            }
            Ok(None) => "unchanged".to_owned(),
            Err(error) => error.to_string().lines().next().unwrap().rsplit(": ").next().unwrap().to_owned(),
        }
    }
}

#[test]
fn files_replace_the_installed_settings_and_remove_none_unasked() {
    let machine = Machine {
        file: "{max-pods: 9, tls-san: [a, b], kube-apiserver-arg: [token-auth-file=/t]}",
        ..Machine::default()
    };
    let same = "{max-pods: 9, tls-san: [a, b], token-auth-file: /t}";
    #[rustfmt::skip]
    let cases: [(&[&str], _, _); 9] = [
        (&[same], "", "unchanged"),
        (&[], "--max-pods 8", "max-pods=8 tls-san=[a,b] token-auth-file=/t"),
        (&[], "--prune", "--prune needs --config"),
        (&["{max-pods: 8, tls-san: [a, b]}"], "", "token-auth-file"),
        (&["{max-pods: 8, tls-san+: [b], token-auth-file: /t}"], "", "tls-san a"),
        (&["max-pods: 8"], "--prune --tls-san c", "max-pods=8 tls-san=[c]"),
        (&[same, "{max-pods: 8, tls-san+: [c]}"], "", "max-pods=8 tls-san=[a,b,c] token-auth-file=/t"),
        (&["INSTALLED", "tls-san+: [c]"], "", "max-pods=9 tls-san=[a,b,c] token-auth-file=/t"),
        (&["{max-pods: 9, tls-san: [a, b], token-auth-file: false}"], "", "token-auth-file"),
    ];
    for (texts, flags, expected) in cases {
        assert_eq!(machine.install(texts, flags), expected, "{texts:?} {flags}");
    }
    assert!(machine.install(&[same, "# Nothing\n"], "--prune").ends_with("has no setting"));
    let labelled = Machine { file: "node-label: [a=1]", ..Machine::default() };
    assert_eq!(labelled.install(&["node-label: [a=2]"], ""), "node-label=[a=2]");
    let switched = Machine { file: "{max-pods: 9, disable-helm-controller: true}", ..Machine::default() };
    assert_eq!(switched.install(&["max-pods: 9"], ""), "disable-helm-controller");
    assert_eq!(switched.install(&["{max-pods: 9, disable-helm-controller: false}"], ""), "max-pods=9");
}

#[test]
fn settings_that_tie_a_machine_to_its_data_and_cluster_stay_unless_they_are_given() {
    // The setting that is to go names a file that is gone.
    let file =
        "{scheduler-config: /gone, data-dir: /srv, disable-agent: true, flannel-backend: none, snapshotter: stargz}";
    let machine = Machine { file, ..Machine::default() };
    let kept = "data-dir=/srv disable-agent=true max-pods=8 network-backend=none";
    assert_eq!(machine.install(&["max-pods: 8"], ""), "scheduler-config");
    assert_eq!(machine.install(&["max-pods: 8"], "--prune"), format!("{kept} snapshotter=stargz"));
    let given = "{disable-agent: false, flannel-backend: host-gw, snapshotter: native}";
    assert_eq!(machine.install(&[given], "--prune"), "data-dir=/srv network-backend=routes snapshotter=native");
    assert_eq!(Machine { is_unfinished: true, ..machine }.install(&["max-pods: 8"], ""), kept);
}

#[test]
fn typing_error_or_empty_value_removes_no_setting() {
    let mistyped = Machine { file: "{disable-helm-controller: ture, node-name: a}", ..Machine::default() };
    assert!(mistyped.install(&["max-pods: 8"], "").ends_with("must be corrected first:"));
    let machine = Machine { file: "{data-dir: /srv, node-name: a, audit-log-path: /log}", ..Machine::default() };
    assert_eq!(machine.install(&["{data-dir: , node-name: '', audit-log-path: /log}"], ""), "unchanged");
    assert_eq!(machine.install(&["INSTALLED", "{data-dir: , node-name: ''}"], "--prune"), "unchanged");
    assert_eq!(machine.install(&["{max-pods: 8, audit-log-path: }"], ""), "audit-log-path");
    let tainted = Machine { file: "node-taint: ['a=1:NoSchedule', 'a=1:NoExecute']", ..Machine::default() };
    assert_eq!(tainted.install(&["node-taint: ['a=2:NoSchedule']"], ""), "node-taint a:NoExecute");
}

#[test]
fn token_file_may_be_a_pipe() {
    let flags = format!("--agent-token-file {}", pipe("secret\n"));
    assert_eq!(Machine::default().install(&[], &flags), "agent-token=secret");
}

#[test]
fn setting_that_a_drop_in_file_would_override_is_rejected() {
    for (drop_in, flags, expected) in [
        ("max-pods: 9", "--max-pods 8", "sets max-pods, so change it there"),
        ("max-pods: 7", "--tls-san b", "max-pods=9 tls-san=[a,b]"),
        ("tls-san: [c]", "--tls-san b", "sets tls-san b, so change it there"),
        ("tls-san+: [c]", "--tls-san b", "max-pods=9 tls-san=[a,b]"),
        ("disable-agent: true", "--disable-agent=false", "sets disable-agent, so change it there"),
    ] {
        let machine = Machine { file: "{max-pods: 9, tls-san: [a]}", drop_in: Some(drop_in), ..Machine::default() };
        let found = machine.install(&[], flags);
        assert!(found.ends_with(expected), "{drop_in}: {found}");
    }
}
