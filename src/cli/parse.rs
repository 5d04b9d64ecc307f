//! From the process's arguments, environment and files to the command: nothing else reads them.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use anyhow::Result;
use clap::error::{ContextKind, ContextValue};
use clap::{ArgMatches, CommandFactory, FromArgMatches, Parser};

use super::etcd_line::Line;
use super::install::{CheckArgs, InstallArgs, Role, settings};
use super::known_flags::KnownFlags;
use super::{Cli, Command};
use crate::config_file;
use crate::service::Service;

const STORE: &str = "store";

/// The command that was asked for. Ends the process with clap's message where the arguments are wrong or ask for help.
///
/// # Errors
/// A configuration file that cannot be read, and flags of etcd or settings of the kubelet that are refused.
pub fn parse(
    arguments: Vec<OsString>,
    environment: impl IntoIterator<Item = (OsString, OsString)>,
) -> Result<Cli> {
    let mut cli = parse_flags(arguments, environment)?;
    let node = match &mut cli.command {
        Command::Server(args) => Some(&mut args.agent),
        Command::Agent(args) => Some(&mut args.agent),
        Command::Install(InstallArgs { role, .. }) | Command::Check(CheckArgs { role }) => {
            match role {
                Role::Server(args) => Some(&mut args.agent),
                Role::Agent(args) => Some(&mut args.agent),
                Role::Witness(_) => None,
            }
        }
        _ => None,
    };
    if let Some(node) = node {
        node.resolve()?;
    }
    Ok(cli)
}

/// As [`parse`], without the kubelet's settings: an error in their files must not stop a snapshot or a restore.
pub fn parse_flags(
    arguments: Vec<OsString>,
    environment: impl IntoIterator<Item = (OsString, OsString)>,
) -> Result<Cli> {
    if arguments.get(1).is_some_and(|command| command == STORE) {
        return parse_store(arguments, environment);
    }
    let name = arguments.get(1).and_then(|name| name.to_str());
    match (name, file_of(&arguments)) {
        (Some("server" | "agent" | "witness"), Some(file)) => {
            Ok(Cli::from_arg_matches(&with_file(arguments, 1, &file)?)?)
        }
        (Some("install" | "check"), file) => parse_with_role(arguments, file),
        _ => Ok(Cli::parse_from(arguments)),
    }
}

/// `install` and `check` begin from the installed configuration, unless another file is named.
fn parse_with_role(mut arguments: Vec<OsString>, named: Option<PathBuf>) -> Result<Cli> {
    if arguments.len() == 2 && arguments[1] == "check" {
        arguments.push(
            Service::configured()
                .next()
                .unwrap_or(Service::SERVER)
                .role
                .into(),
        );
    }
    let role = arguments
        .iter()
        .enumerate()
        .skip(2)
        .find_map(|(place, word)| {
            Some((
                place,
                Service::ALL
                    .into_iter()
                    .find(|service| word == service.role)?,
            ))
        });
    let asks_for_help = arguments
        .iter()
        .any(|word| word == "--help" || word == "-h");
    let Some((place, service)) = role.filter(|_| !asks_for_help) else {
        return Ok(Cli::parse_from(arguments));
    };
    let installed = Some(service.config_file()).filter(|file| file.exists());
    let matches = match named.as_ref().or(installed.as_ref()) {
        Some(file) => with_file(arguments, place, file)?,
        None => Cli::command().get_matches_from(arguments),
    };
    let mut cli = Cli::from_arg_matches(&matches)?;
    let of_role = matches
        .subcommand()
        .and_then(|(_, of)| of.subcommand_matches(service.role));
    if let (Command::Install(args), Some(given)) = (&mut cli.command, of_role) {
        let command = subcommand(service.role);
        let before = installed.and_then(|file| {
            let flags = config_file::flags(&file, &command).ok()?;
            let matches = command
                .clone()
                .no_binary_name(true)
                .try_get_matches_from(flags);
            settings(&command, &matches.ok()?).ok()
        });
        args.settings = Some(settings(&command, given)?).filter(|now| Some(now) != before.as_ref());
    }
    Ok(cli)
}

/// The flags of a subcommand that exists.
pub fn subcommand(name: &str) -> clap::Command {
    let found = Cli::command().find_subcommand(name).cloned();
    found.expect("callers name a subcommand")
}

fn file_of(arguments: &[OsString]) -> Option<PathBuf> {
    let mut rest = arguments.iter();
    while let Some(argument) = rest.next() {
        let text = argument.to_string_lossy();
        if text == "--config" {
            return rest.next().map(PathBuf::from);
        }
        if let Some(file) = text.strip_prefix("--config=") {
            return Some(file.into());
        }
    }
    None
}

/// Puts the file's flags behind the subcommand at `place`, so that those of the command line win.
fn with_file(mut arguments: Vec<OsString>, place: usize, file: &Path) -> Result<ArgMatches> {
    let flags = config_file::flags(file, &subcommand(&arguments[place].to_string_lossy()))?;
    let behind = place + 1;
    arguments.splice(behind..behind, flags.iter().map(OsString::from));
    let source = |name: &str| {
        let sets = |flag: &String| flag[2..].split('=').next() == Some(name);
        flags.iter().any(sets).then(|| file.display().to_string())
    };
    let matches = Cli::command().try_get_matches_from(arguments);
    Ok(matches.unwrap_or_else(|error| refuse(&error, source)))
}

fn parse_store(
    arguments: Vec<OsString>,
    environment: impl IntoIterator<Item = (OsString, OsString)>,
) -> Result<Cli> {
    let known = KnownFlags::of(&subcommand(STORE));
    let mut arguments = arguments.into_iter();
    let mut expanded: Vec<OsString> = arguments.by_ref().take(2).collect();
    let line = Line::read(&known, arguments, environment)?;
    expanded.extend(line.arguments(&known));
    match Cli::try_parse_from(expanded) {
        Ok(mut cli) => {
            if let Command::Store(args) = &mut cli.command {
                args.notices = line.notices;
            }
            Ok(cli)
        }
        Err(error) => refuse(&error, |name| line.source(name).map(ToString::to_string)),
    }
}

/// As clap does, but says as well where the value was set, if that was not on the command line.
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
