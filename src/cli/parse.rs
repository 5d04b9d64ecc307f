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
use super::layers::Layers;
use super::request::{Request, without};
use super::{Cli, Command, help, sources};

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
    let file = file_of(&arguments, &environment);
    if name == "install" || name == "check" {
        return parse_with_role(arguments, file, &environment);
    }
    let Some(service) = Service::ALL.into_iter().find(|service| name == service.role) else {
        return Ok(Cli::from_arg_matches(&help::command().get_matches_from(arguments))?);
    };
    let file = file.as_deref().map(Configuration::WithDropIns);
    parse_line(&arguments[..2], gather(service, &environment, file, &arguments[2..])?)
}

/// Parses the command line of a subcommand that takes a role, such as `server` or `agent`. `install` and `check` add the file `named`
/// and their flags to the installed configuration.
fn parse_with_role(mut arguments: Vec<OsString>, named: Option<PathBuf>, environment: &Environment) -> Result<Cli> {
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
    let takes_over_k3s_files = k3s_files::apply_to(service, named.as_deref());
    let named = if takes_over_k3s_files && named.is_none() { config_of_k3s()? } else { named };
    let layers = Layers::find(service, named.as_deref(), environment)?;
    let request = Request { service, head, rest, environment, layers: &layers };
    let path = named.as_deref().filter(|_| !layers.named.is_empty()).and_then(sources::key);
    let change = request.change(path);
    let (own, files) = (service.config_file(), layers.asked());
    let asked = without(&files, &own, &change.dropped.removed);
    let mut cli = parse_line(head, gather(service, &layers.environment, asked, rest)?)?;
    if let Command::Install(args) = &mut cli.command {
        args.takes_over_k3s_files = takes_over_k3s_files;
        request.complete(change, args)?;
    }
    Ok(cli)
}

/// Returns k3s' configuration file if it or one of its drop-in files exists, and says that it is used.
fn config_of_k3s() -> Result<Option<PathBuf>> {
    let file = Path::new(K3S_CONFIG);
    if !Configuration::WithDropIns(file).files()?.iter().any(|file| file.exists()) {
        return Ok(None);
    }
    eprintln!(
        "note: the first installation takes over the settings of {K3S_CONFIG}; --config=/dev/null leaves k3s' files unread"
    );
    Ok(Some(file.to_owned()))
}

/// Returns the clap definition of the subcommand `name`, which must exist.
pub fn subcommand(name: &str) -> clap::Command {
    let found = Cli::command().find_subcommand(name).cloned();
    found.expect("callers name a subcommand")
}

/// Returns the path of the configuration file from the flag `--config` or `-c`, or else from the environment variable `K3S_CONFIG_FILE`.
fn file_of(arguments: &[OsString], environment: &Environment) -> Option<PathBuf> {
    let mut rest = arguments.iter();
    while let Some(argument) = rest.next() {
        let text = argument.to_string_lossy();
        if matches!(&*text, "--config" | "-config" | "-c") {
            return rest.next().map(PathBuf::from);
        }
        if let Some(("--config" | "-config" | "-c", file)) = text.split_once('=') {
            return Some(file.into());
        }
    }
    let variable = environment.get(OsStr::new("K3S_CONFIG_FILE"));
    variable.filter(|file| !file.is_empty()).map(PathBuf::from)
}

/// Collects a role's flags from the environment, the file and the command line. Later sources take precedence.
pub(super) fn gather(
    service: Service,
    environment: &Environment,
    file: Option<Configuration<'_>>,
    arguments: &[OsString],
) -> Result<k3s::Line> {
    let role = super::k3s::role(service.role);
    let mut translation = Translation::new(&role, environment);
    if let Some(file) = file {
        translation.add_configuration(file)?;
    }
    translation.add(arguments, None);
    let mut line = translation.finish()?;
    if file.is_none() && Path::new(K3S_CONFIG).exists() {
        line.notices.push(format!("{K3S_CONFIG} has no effect unless --config names it"));
    }
    let is_of_k3s = match file {
        Some(Configuration::WithDropIns(file)) => file == Path::new(K3S_CONFIG),
        Some(Configuration::Layers(files) | Configuration::LayersWithout { files, .. }) => {
            files.iter().any(|file| file == Path::new(K3S_CONFIG))
        }
        Some(Configuration::Alone(_)) | None => false,
    };
    let mut words =
        line.arguments.iter().filter_map(|word| word.to_str()).chain(line.notices.iter().map(String::as_str));
    if is_of_k3s && service == Service::SERVER && !words.any(|word| word.contains("traefik")) {
        line.notices.push(
            "k3s would install Traefik; a new cluster of Xebec gets it only with --ingress-controller traefik".into(),
        );
    }
    let mut flags = line.arguments.iter().filter_map(|word| word.to_str());
    let is_copied = matches!(file, Some(Configuration::LayersWithout { .. })) && k3s_files::apply_to(service, None);
    if is_of_k3s
        && !is_copied
        && Path::new(K3S_REGISTRIES).exists()
        && !flags.any(|flag| flag.starts_with("--private-registry"))
    {
        line.notices.push(format!(
            "{K3S_REGISTRIES} has no effect unless --private-registry names it; Xebec's own is /etc/xebec/registries.yaml"
        ));
    }
    Ok(line)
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
