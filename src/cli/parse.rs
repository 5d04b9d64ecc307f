//! Parses the process's arguments, environment and configuration files into a command. No other module reads them.

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};

use anyhow::Result;
use clap::error::{ContextKind, ContextValue};
use clap::{CommandFactory, FromArgMatches};
use flag_sources::config_file::Configuration;
use flag_sources::etcd::{KnownFlags, Line};
use flag_sources::k3s::{self, Environment, Translation};
use installer::k3s_files::{self, CONFIG as K3S_CONFIG, REGISTRIES as K3S_REGISTRIES};
use machine::service::Service;

use super::flags::describe;
use super::install::{CheckArgs, InstallArgs, Role};
use super::request::Request;
use super::{Cli, Command, help};

const STORE: &str = "store";

/// Parses the requested command. Exits the process with clap's message if the arguments are invalid or ask for help.
///
/// # Errors
///
/// A configuration file cannot be read, or a flag of etcd or k3s or a setting of the kubelet is rejected.
pub fn parse(arguments: Vec<OsString>, environment: impl IntoIterator<Item = (OsString, OsString)>) -> Result<Cli> {
    if let Some(command) = super::envtest::parse(&arguments) {
        return Ok(Cli { command });
    }
    let mut cli = parse_flags(arguments, environment)?;
    let node = match &mut cli.command {
        Command::Server(args) => Some(&mut args.agent),
        Command::Agent(args) => Some(&mut args.agent),
        Command::Install(InstallArgs { role, .. }) | Command::Check(CheckArgs { role }) => match role {
            Role::Server(args) => Some(&mut args.agent),
            Role::Agent(args) => Some(&mut args.agent),
            Role::Witness(_) => None,
        },
        _ => None,
    };
    if let Some(node) = node {
        node.resolve()?;
    }
    Ok(cli)
}

/// Parses the command like [`parse`], but without the kubelet's settings, because an error in their files must not stop a snapshot or a
/// restore.
pub fn parse_flags(
    arguments: Vec<OsString>,
    environment: impl IntoIterator<Item = (OsString, OsString)>,
) -> Result<Cli> {
    if arguments.get(1).is_some_and(|command| command == STORE) {
        return parse_store(arguments, environment);
    }
    let environment: Environment = environment.into_iter().collect();
    let name = arguments.get(1).cloned().unwrap_or_default();
    k3s::check_command(&name)?;
    let named = files_of(&arguments, &environment);
    if name == "install" || name == "check" {
        return parse_with_role(arguments, &named, &environment);
    }
    let Some(service) = Service::ALL.into_iter().find(|service| name == service.role) else {
        return Ok(Cli::from_arg_matches(&help::command().get_matches_from(arguments))?);
    };
    let mut files = Vec::new();
    for file in &named {
        files.extend(Configuration::WithDropIns(file).files()?);
    }
    let mut line =
        translate(&super::k3s::role(service.role), &environment, Configuration::Layers(&files), &arguments[2..])?;
    add_k3s_notices(&mut line, service, &files, false);
    parse_line(&arguments[..2], line)
}

/// Parses the command line of `install` or `check`, which take a role such as `server` or `agent`. `named` are the files of `--config`.
fn parse_with_role(mut arguments: Vec<OsString>, named: &[PathBuf], environment: &Environment) -> Result<Cli> {
    if arguments.len() == 2 && arguments[1] == "check" {
        arguments.push(Service::configured().next().unwrap_or(Service::SERVER).role.into());
    }
    let role = arguments
        .iter()
        .enumerate()
        .skip(2)
        .find_map(|(place, word)| Some((place, Service::ALL.into_iter().find(|service| word == service.role)?)));
    let asks_for_help = arguments.iter().any(|word| word == "--help" || word == "-h");
    let Some((place, service)) = role.filter(|_| !asks_for_help) else {
        return Ok(Cli::from_arg_matches(&help::command().get_matches_from(arguments))?);
    };
    let (head, rest) = arguments.split_at(place + 1);
    let takes_over_k3s_files = k3s_files::apply_to(service, named);
    let mut request = Request::new(service, head, rest, environment)?;
    named.iter().try_for_each(|file| request.add(file))?;
    if takes_over_k3s_files && named.is_empty() {
        request.files = files_of_k3s()?;
    }
    let mut line = request.line()?;
    add_k3s_notices(
        &mut line,
        service,
        &[request.installed_files(), request.files.clone()].concat(),
        takes_over_k3s_files,
    );
    let mut cli = parse_line(head, line)?;
    match &mut cli.command {
        Command::Install(args) => {
            args.takes_over_k3s_files = takes_over_k3s_files;
            request.complete(args)?;
        }
        _ => request.note_removals()?,
    }
    Ok(cli)
}

/// Returns k3s' configuration file and its drop-in files if any exists, and says that they are used.
fn files_of_k3s() -> Result<Vec<PathBuf>> {
    let mut files = Configuration::WithDropIns(Path::new(K3S_CONFIG)).files()?;
    files.retain(|file| file.exists());
    if !files.is_empty() {
        eprintln!(
            "note: the first installation takes over the settings of {K3S_CONFIG}; --config=/dev/null leaves k3s' files unread"
        );
    }
    Ok(files)
}

/// Returns the clap definition of the subcommand `name`, which must exist.
pub fn subcommand(name: &str) -> clap::Command {
    let found = Cli::command().find_subcommand(name).cloned();
    found.expect("callers name a subcommand")
}

/// Returns the paths of the configuration files from the flags `--config` and `-c`, or else from the environment variable
/// `K3S_CONFIG_FILE`.
fn files_of(arguments: &[OsString], environment: &Environment) -> Vec<PathBuf> {
    let (mut files, mut rest) = (Vec::new(), arguments.iter());
    while let Some(argument) = rest.next() {
        match k3s::split(&argument.to_string_lossy()) {
            ("--config" | "-config" | "-c", Some(file)) => files.push(file.into()),
            ("--config" | "-config" | "-c", None) => files.extend(rest.next().map(PathBuf::from)),
            _ => {}
        }
    }
    let variable = environment.get(OsStr::new("K3S_CONFIG_FILE"));
    files.extend(variable.filter(|file| files.is_empty() && !file.is_empty()).map(PathBuf::from));
    files
}

/// Collects a role's flags from the environment, the files and the command line. Later sources take precedence.
pub(super) fn translate(
    role: &k3s::Role,
    environment: &Environment,
    files: Configuration<'_>,
    arguments: &[OsString],
) -> Result<k3s::Line> {
    let mut translation = Translation::new(role, environment);
    translation.add_configuration(files)?;
    translation.add(arguments, None);
    translation.finish()
}

/// Adds the notices about k3s' files to a `line` that was read from `files`. `is_copied` tells whether the command takes k3s' files over.
fn add_k3s_notices(line: &mut k3s::Line, service: Service, files: &[PathBuf], is_copied: bool) {
    let has_flag = |flag: &str| line.arguments.iter().any(|word| word.to_string_lossy().contains(flag));
    if files.is_empty() && !has_flag("--config") && Path::new(K3S_CONFIG).exists() {
        line.notices.push(format!("{K3S_CONFIG} has no effect unless --config names it"));
    }
    if !files.iter().any(|file| file == Path::new(K3S_CONFIG)) {
        return;
    }
    if service == Service::SERVER
        && !has_flag("traefik")
        && !line.notices.iter().any(|notice| notice.contains("traefik"))
    {
        line.notices.push(
            "k3s would install Traefik; a new cluster of Xebec gets it only with --ingress-controller traefik".into(),
        );
    }
    if !is_copied && Path::new(K3S_REGISTRIES).exists() && !has_flag("--private-registry") {
        line.notices.push(format!(
            "{K3S_REGISTRIES} has no effect unless --private-registry names it; Xebec's own is /etc/xebec/registries.yaml"
        ));
    }
}

/// Parses a command line with clap. `head` is the start of the command line, up to the subcommand such as `server` or `agent`. `line` has
/// the flags that follow, already translated from k3s's flags to Xebec's.
fn parse_line(head: &[OsString], line: k3s::Line) -> Result<Cli> {
    let matches = help::command().try_get_matches_from(head.iter().chain(&line.arguments));
    let matches = matches.unwrap_or_else(|error| refuse(&error, |name| line.sources.get(name).cloned()));
    let mut cli = Cli::from_arg_matches(&matches)?;
    match &mut cli.command {
        Command::Server(args) => args.log.notices = line.notices,
        Command::Agent(args) => args.log.notices = line.notices,
        _ => line.notices.iter().for_each(|notice| eprintln!("note: {notice}")),
    }
    Ok(cli)
}

fn parse_store(arguments: Vec<OsString>, environment: impl IntoIterator<Item = (OsString, OsString)>) -> Result<Cli> {
    let known = KnownFlags::of(describe(&subcommand(STORE)));
    let mut arguments = arguments.into_iter();
    let mut expanded: Vec<OsString> = arguments.by_ref().take(2).collect();
    let line = Line::read(&known, arguments, environment)?;
    expanded.extend(line.arguments(&known));
    match help::command().try_get_matches_from(expanded).and_then(|matches| Cli::from_arg_matches(&matches)) {
        Ok(mut cli) => {
            if let Command::Store(args) = &mut cli.command {
                args.notices = line.notices;
            }
            Ok(cli)
        }
        Err(error) => refuse(&error, |name| line.source(name).map(ToString::to_string)),
    }
}

/// Prints a clap error and exits, as clap does. It also says where the value was set, if that was not the command line.
fn refuse(error: &clap::Error, source: impl Fn(&str) -> Option<String>) -> ! {
    let argument = error.get(ContextKind::InvalidArg);
    if let Some(ContextValue::String(argument)) = argument {
        let name = argument.trim_start_matches("--");
        let name = name.split([' ', '[', '=']).next().unwrap_or(name);
        if let Some(source) = source(name) {
            eprintln!("note: --{name} was set by {source}");
        }
    }
    error.exit()
}
