//! Defines the kubelet's settings as flags of `xebec server` and `xebec agent`, and so as keys of their configuration file.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::LazyLock;

use anyhow::Result;
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches, value_parser};
use kubelet_config::{Flag, LabelRules, Settings, Sources, Syntax, flags};

const FILE: &str = "kubelet-config";
const FOLDER: &str = "kubelet-config-dir";
const ARGUMENT: &str = "kubelet-arg";
const HEADING: &str = "Kubelet configuration";

pub const LABEL_RULES: LabelRules = LabelRules {
    key_errors: api_machinery::qualified_name_errors,
    value_errors: api_machinery::label_value_errors,
    is_forbidden: admission::is_forbidden_node_label,
};

/// The default value of each flag, kept in a static because clap requires `'static` strings.
static DEFAULTS: LazyLock<HashMap<&str, String>> = LazyLock::new(|| {
    let defaults = Settings::default();
    let all = flags().map(|flag| (flag.name, flag.text(&defaults)));
    all.filter(|(_, text)| !text.is_empty()).collect()
});

/// The kubelet's flags, as clap has parsed them.
#[derive(Debug, Clone)]
pub struct KubeletFlags(Sources);

impl KubeletFlags {
    /// Reads the files that the flags name, and applies all sources in their order.
    pub fn resolve(&self) -> Result<Settings> {
        Settings::resolve(&self.0, &LABEL_RULES)
    }
}

fn argument(flag: Flag) -> Arg {
    let argument = Arg::new(flag.name).long(flag.name).help(flag.help);
    let argument = argument.value_name(flag.value_name);
    let default = DEFAULTS.get(flag.name).map(String::as_str);
    let check = move |text: &str| -> Result<String> {
        flag.check(text, &LABEL_RULES)?;
        Ok(text.to_owned())
    };
    match flag.syntax {
        Syntax::Switch => argument
            .value_parser(kubelet_config::switch)
            .num_args(0..=1)
            .require_equals(true)
            .default_missing_value("true"),
        Syntax::Labels | Syntax::Taints => argument.value_parser(check).action(ArgAction::Append).value_delimiter(','),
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
        for flag in flags() {
            command = command.arg(argument(flag).help_heading(flag.heading));
        }
        let flag = |name: &'static str| Arg::new(name).long(name).help_heading(HEADING);
        let path = |name: &'static str| flag(name).value_parser(value_parser!(PathBuf));
        command.args([
            path(FILE).value_name("FILE").help(
                "KubeletConfiguration file, in YAML or JSON. Drop-in files, --kubelet-arg and the other flags take precedence, in this order",
            ),
            path(FOLDER)
                .value_name("DIR")
                .default_value(kubelet_config::DEFAULT_FOLDER)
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
        for flag in flags() {
            own.extend(texts(flag.name).into_iter().map(|text| (flag, text)));
        }
        Ok(Self(Sources {
            file: given(FILE).next().map(PathBuf::from),
            folder: given(FOLDER).next().map(PathBuf::from),
            arguments: texts(ARGUMENT),
            own,
        }))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    #[command(args_override_self = true)]
    struct Line {
        #[command(flatten)]
        flags: KubeletFlags,
    }

    #[test]
    fn only_kubelet_flags_given_on_the_command_line_are_passed_to_the_node_settings() {
        let parse = |line: &str| Line::try_parse_from(line.split(' ')).map(|line| line.flags.0);
        let line = "xebec --pod-max-pids -1 --seccomp-default=false --node-label a=1,b=2 --kubelet-arg --v=2 --selinux";
        let sources = parse(line).unwrap();
        let own = sources.own.iter().map(|(flag, text)| format!("{}={text}", flag.name));
        assert_eq!(
            Vec::from_iter(own).join(" "),
            "node-label=a=1 node-label=b=2 seccomp-default=false pod-max-pids=-1 selinux=true"
        );
        assert_eq!(sources.arguments, ["--v=2"]);
        assert_eq!(sources.folder, None);
        for invalid in ["xebec --max-pods many", "xebec --node-label a=b!"] {
            assert!(parse(invalid).is_err(), "{invalid}");
        }
    }
}
