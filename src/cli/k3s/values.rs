//! Finds all invalid values of a line at once. clap and the kubelet's settings each stop at their first.

use std::error::Error;

use clap::{Arg, Command};

use super::{Line, split};
use crate::cli::kubelet;
use crate::config_file::find;

/// One sentence for each `--flag=value` whose value is invalid.
pub fn invalid(command: &Command, line: &Line) -> Vec<String> {
    let problem = |argument: &str| {
        let (name, value) = split(argument.strip_prefix("--")?);
        let (flag, value) = (find(command, name)?, value?);
        let (what, why) = if name == "kubelet-arg" {
            let (setting, text) = kubelet::split_argument(value);
            let error = kubelet::check_argument(&setting, text).err()?;
            (format!("{name} {setting}"), format!("{error:#}"))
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

/// clap runs the parser of a value only as a part of a command.
fn rejection(flag: &Arg, value: &str) -> Option<String> {
    let alone = Arg::new("value")
        .long("value")
        .value_parser(flag.get_value_parser().clone())
        .value_delimiter(flag.get_value_delimiter())
        .ignore_case(flag.is_ignore_case_set());
    let parsed = Command::new("xebec")
        .arg(alone)
        .try_get_matches_from(["xebec", &format!("--value={value}")]);
    let error = parsed.err()?;
    let choices = flag.get_possible_values();
    let choices = Vec::from_iter(choices.iter().map(|choice| choice.get_name()));
    Some(match error.source() {
        Some(cause) => cause.to_string(),
        None if choices.is_empty() => "the value is invalid".to_owned(),
        None => format!("expected one of {}", choices.join(", ")),
    })
}
