//! The table's rows as flags of `xebec server` and `xebec agent`, and so as keys of their configuration file.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::LazyLock;

use anyhow::Result;
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches, value_parser};
use serde_json::Value;

use super::{Access, Effect, Given, OwnFlag, Row, Settings, Syntax, file, table, values};

const FILE: &str = "kubelet-config";
const FOLDER: &str = "kubelet-config-dir";
const ARGUMENT: &str = "kubelet-arg";
const HEADING: &str = "Kubelet configuration";

/// By flag. Clap wants texts that live for ever.
static DEFAULTS: LazyLock<HashMap<&str, String>> = LazyLock::new(|| {
    let defaults = Settings::default();
    let all = Row::all().filter_map(|row| match &row.effect {
        Effect::Sets(flag, access) => Some((flag.name, (access.get)(&defaults))),
        Effect::Needless(_) | Effect::Only(..) => None,
    });
    all.filter(|(_, text)| !text.is_empty()).collect()
});

/// What the command line and Xebec's configuration file say; [`Settings::resolve`] gives it its meaning.
#[derive(Debug, Clone)]
pub struct KubeletFlags {
    pub(super) file: Option<PathBuf>,
    pub(super) folder: Option<PathBuf>,
    pub(super) arguments: Vec<String>,
    pub(super) own: Vec<Given>,
}

fn argument(syntax: Syntax, flag: &OwnFlag, access: &Access) -> Arg {
    let argument = Arg::new(flag.name).long(flag.name).help(flag.help);
    let argument = argument.value_name(flag.value_name);
    let default = DEFAULTS.get(flag.name).map(String::as_str);
    let set = access.set;
    let check = move |text: &str| -> Result<String> {
        set(&mut Settings::default(), text.trim())?;
        Ok(text.to_owned())
    };
    match syntax {
        Syntax::Switch => argument
            .value_parser(values::switch)
            .num_args(0..=1)
            .require_equals(true)
            .default_missing_value("true"),
        Syntax::Labels | Syntax::Taints => argument
            .value_parser(check)
            .action(ArgAction::Append)
            .value_delimiter(','),
        // Not text, so that the configuration file's `10_250` is a number.
        Syntax::Number => argument
            .value_parser(move |text: &str| check(text).map(drop))
            .allow_negative_numbers(true)
            .default_values(default),
        _ => argument.value_parser(check).default_values(default),
    }
}

impl Args for KubeletFlags {
    fn augment_args(mut command: Command) -> Command {
        for (heading, rows) in table::SECTIONS {
            for row in rows {
                if let Effect::Sets(flag, access) = &row.effect {
                    command = command.arg(argument(row.syntax, flag, access).help_heading(heading));
                }
            }
        }
        let flag = |name: &'static str| Arg::new(name).long(name).help_heading(HEADING);
        let path = |name: &'static str| flag(name).value_parser(value_parser!(PathBuf));
        command.args([
            path(FILE).value_name("FILE").help(
                "KubeletConfiguration file, in YAML or JSON. Drop-in files, --kubelet-arg and the other flags take precedence, in this order",
            ),
            path(FOLDER)
                .value_name("DIR")
                .default_value(file::DEFAULT_FOLDER)
                .help("Drop-in directory: its *.conf files are merged into the KubeletConfiguration in the order of their names"),
            flag(ARGUMENT)
                .value_name("NAME=VALUE")
                .action(ArgAction::Append)
                .allow_hyphen_values(true)
                .help("A flag of the kubelet, as for k3s. One that has no effect is logged; one that would be unsafe to ignore is an error. May be repeated"),
        ])
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for KubeletFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let given = |name: &str| {
            let is_given = matches.value_source(name) == Some(ValueSource::CommandLine);
            let all = matches.get_raw(name).filter(|_| is_given);
            all.into_iter().flatten()
        };
        let texts = |name: &str| -> Vec<String> {
            let texts = given(name).map(|text| text.to_string_lossy().into_owned());
            texts.collect()
        };
        let mut own = Vec::new();
        for row in Row::all().filter(|row| !row.own_flag().is_empty()) {
            own.extend(texts(row.own_flag()).into_iter().map(|text| Given {
                row,
                text,
                source: format!("--{}", row.own_flag()),
            }));
        }
        Ok(Self {
            file: given(FILE).next().map(PathBuf::from),
            folder: given(FOLDER).next().map(PathBuf::from),
            arguments: texts(ARGUMENT),
            own,
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

/// The one value of a flag for which the configuration file has a list or a map. None if it is no such flag.
pub fn list_text(flag: &str, value: &Value) -> Option<Result<String>> {
    let row = Row::all().find(|row| !flag.is_empty() && row.own_flag() == flag)?;
    let is_whole = match row.syntax {
        Syntax::Pairs(_) => value.is_object() || value.is_array(),
        Syntax::Labels => value.is_object(),
        Syntax::List | Syntax::Priorities => value.is_array(),
        _ => false,
    };
    is_whole.then(|| row.syntax.text(value))
}
