//! Describes the flags of a role, such as `xebec server` or `xebec agent`, to the code that translates k3s' settings into Xebec's flags.
//!
//! This module also finds all invalid values of a command line at once, whereas clap and the parser of the kubelet's settings each stop at
//! the first invalid value.

#[cfg(test)]
mod frequent;
#[cfg(test)]
mod tests;

use std::error::Error;

use clap::{Arg, Command};
use cluster_settings::{ClusterSettings, Values};
use flag_sources::k3s::{Line, Role, split};

use super::flags::describe;
use super::kubelet::LABEL_RULES;
use super::subcommand;

/// The flags whose values clap accepts as plain text, because the code for the cluster's settings parses them. They hold addresses, or
/// ranges of addresses or ports.
const RANGES: [&str; 5] =
    ["cluster-cidr", "cluster-dns", "load-balancer-pool", "service-cidr", "service-node-port-range"];

/// Returns a description of the flags of the subcommand `name`, which is `server`, `agent` or `witness`. It is needed to translate k3s
/// settings into those flags.
pub fn role(name: &str) -> Role {
    let command = subcommand(name);
    Role {
        flags: describe(&command),
        master_flags: describe(&subcommand("server")),
        invalid_values: Box::new(move |line| invalid(&command, line)),
    }
}

/// Returns an error sentence for each `--flag=value` in `line` whose value is invalid.
fn invalid(command: &Command, line: &Line) -> Vec<String> {
    let flags = describe(command);
    let problem = |argument: &str| {
        let (name, value) = split(argument.strip_prefix("--")?);
        let (main, value) = (flags.find(name)?.name.as_str(), value?);
        let flag = command.get_arguments().find(|flag| flag.get_long() == Some(main))?;
        let (what, why) = if name == "kubelet-arg" {
            let (setting, text) = kubelet_config::split_argument(value);
            let error = kubelet_config::check_argument(&setting, text, &LABEL_RULES).err()?;
            (format!("{name} {setting}"), format!("{error:#}"))
        } else if RANGES.contains(&main) {
            (name.to_owned(), syntax_error(main, value)?)
        } else {
            (name.to_owned(), rejection(flag, value)?)
        };
        Some(match line.sources.get(name) {
            Some(source) => format!("{what} ({source}): {why}"),
            None => format!("--{what}: {why}"),
        })
    };
    let arguments = line.arguments.iter().filter_map(|word| word.to_str());
    arguments.filter_map(problem).collect()
}

/// Returns why `value` is malformed for the cluster setting `name`, or `None` if it is well-formed. Its consistency with the other settings
/// is checked later, when the server starts.
fn syntax_error(name: &str, value: &str) -> Option<String> {
    let mut values = ClusterSettings::new(&Values::new(), false).ok()?.all_values();
    values.insert(name.to_owned(), value.to_owned());
    let error = ClusterSettings::try_from(values).err()?.to_string();
    error.strip_prefix(&format!("--{name}: ")).map(str::to_owned)
}

/// Returns the reason why `value` is invalid for `flag`, if it is. It builds a one-flag command, because clap runs a value parser only as
/// part of a command.
fn rejection(flag: &Arg, value: &str) -> Option<String> {
    let alone = Arg::new("value")
        .long("value")
        .value_parser(flag.get_value_parser().clone())
        .value_delimiter(flag.get_value_delimiter())
        .ignore_case(flag.is_ignore_case_set());
    let parsed = Command::new("xebec").arg(alone).try_get_matches_from(["xebec", &format!("--value={value}")]);
    let error = parsed.err()?;
    let choices = flag.get_possible_values();
    let choices = Vec::from_iter(choices.iter().map(|choice| choice.get_name()));
    Some(match error.source() {
        Some(cause) => cause.to_string(),
        None if choices.is_empty() => "the value is invalid".to_owned(),
        None => format!("expected one of {}", choices.join(", ")),
    })
}
