//! Translates k3s' flags and `K3S_…` variables into Xebec's flags, before clap sees them. Arguments that are not specific to k3s pass
//! through unchanged.

#[cfg(test)]
mod page;
pub mod table;

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::net::{IpAddr, SocketAddr};

use anyhow::{Result, bail, ensure};
use features::Switch;

use crate::config_file::Configuration;
use crate::{Flags, Takes, boolean, streams};
pub use table::long_name;
use table::{ANY_COMPONENT, COMMANDS, Effect, FLAGS, NO_SUCH_SETTING, Row};

/// The maximum edit distance at which an unknown key is assumed to be a misspelling of a flag.
const MAX_TYPO_EDITS: usize = 2;
/// The flags that take one value for each IP family. k3s also accepts the two values as two occurrences of the flag.
const DUAL_STACK: [&str; 5] = ["cluster-cidr", "cluster-dns", "node-external-ip", "node-ip", "service-cidr"];

pub type Environment = BTreeMap<OsString, OsString>;

/// Fails if `name` is a subcommand that only k3s has, with an error that says what to run instead.
pub fn check_command(name: &OsStr) -> Result<()> {
    match COMMANDS.iter().find(|(command, _)| name == *command) {
        Some((command, instead)) => bail!("`{command}` is a command of k3s: use `{instead}`"),
        None => Ok(()),
    }
}

/// The Xebec command for which k3s-style settings are translated (`xebec server`, `agent` or `witness`), with the flags that it accepts.
pub struct Role {
    pub flags: Flags,
    /// The flags of `xebec server`. Machines in other roles ignore these flags in a configuration file, because all machines may share one
    /// file.
    pub master_flags: Flags,
    pub invalid_values: Box<InvalidValues>,
}

/// A function that returns an error sentence for each flag of a command line whose value is invalid.
type InvalidValues = dyn Fn(&Line) -> Vec<String>;

/// The Xebec flags into which the k3s settings of one command are translated. Settings are added in order of their source's priority, the
/// lowest first.
pub struct Translation<'c> {
    role: &'c Role,
    line: Line,
    errors: Vec<String>,
}

#[derive(Default)]
pub struct Line {
    pub arguments: Vec<OsString>,
    /// The messages that tell the user which of the given k3s settings have no effect.
    pub notices: Vec<String>,
    /// The source that last set each flag, keyed by flag name. Flags that were given directly on the command line are omitted.
    pub sources: BTreeMap<String, String>,
}

/// A setting's name as the user wrote it, and its file, for messages. It omits the value, which may be a secret.
#[derive(Clone, Copy)]
struct Origin<'a> {
    word: &'a str,
    file: Option<&'a str>,
}

impl std::fmt::Display for Origin<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.file {
            Some(file) => write!(f, "{} in {file}", self.word.trim_start_matches('-')),
            None => f.write_str(self.word),
        }
    }
}

/// Splits `name=value` or `name` into the name and the optional value.
pub fn split(flag: &str) -> (&str, Option<&str>) {
    flag.split_once('=').map_or((flag, None), |(name, value)| (name, Some(value)))
}

fn is_false(value: Option<&str>) -> bool {
    value.is_some_and(|value| matches!(boolean(value), Ok(false)))
}

/// Translates a `--kubelet-arg` that sets the node's name or address to Xebec's flag and its value.
fn identity(argument: &str) -> Option<(&'static str, &str)> {
    let (name, value) = kubelet_config::split_argument(argument);
    match (name.as_str(), value) {
        (_, "" | "0.0.0.0" | "::") => None,
        ("hostname-override", _) => Some(("node-name", value)),
        ("node-ip", _) => Some(("node-ip", value)),
        _ => None,
    }
}

/// Joins two values of a flag in [`DUAL_STACK`], if each is one address or range and their IP families differ.
fn both_families(first: &str, second: &str) -> Option<String> {
    let both = format!("{first},{second}");
    (first.contains(':') != second.contains(':') && both.split(',').count() == 2).then_some(both)
}

impl<'c> Translation<'c> {
    pub fn new(role: &'c Role, environment: &Environment) -> Self {
        let mut translation = Self { role, line: Line::default(), errors: Vec::new() };
        let is_set = |name: &str| environment.get(OsStr::new(name)).is_some_and(|value| !value.is_empty());
        let variables = environment.iter().filter_map(|(name, value)| name.to_str().zip(value.to_str()));
        for (word, value) in variables.filter(|(name, _)| name.starts_with("K3S_") && is_set(name)) {
            let is_overridden =
                (word.starts_with("K3S_TOKEN") || word == "K3S_CLUSTER_SECRET") && is_set("XEBEC_TOKEN");
            if let Some(name) = table::long_name(word).filter(|_| !is_overridden) {
                translation.flag(Origin { word, file: None }, name, Some(value));
            }
        }
        translation
    }

    /// Adds the keys of a configuration file. It fails only if a file cannot be read: [`Self::finish`] reports the invalid keys.
    pub fn add_configuration(&mut self, configuration: Configuration<'_>) -> Result<()> {
        for key in configuration.flags_by_key(&self.role.flags)? {
            match key {
                Ok((source, flags)) => {
                    let flags = Vec::from_iter(flags.into_iter().map(OsString::from));
                    self.add(&flags, Some(&source));
                }
                Err(error) => self.errors.push(format!("{error:#}")),
            }
        }
        Ok(())
    }

    /// Translates k3s arguments and adds them to the result. `file` is the configuration file that they come from, or `None` for the
    /// command line.
    pub fn add(&mut self, arguments: &[OsString], file: Option<&str>) {
        let mut addresses = BTreeMap::new();
        let mut rest = arguments.iter().peekable();
        while let Some(argument) = rest.next() {
            let (word, mut value) = split(argument.to_str().filter(|text| text.starts_with('-')).unwrap_or_default());
            // In a file, a key of one letter is the short flag.
            let short = file.and(word.strip_prefix('-'));
            let name =
                table::long_name(word).or_else(|| table::long_name(short?)).unwrap_or(word.trim_start_matches('-'));
            let origin = Origin { word, file };
            if table::effect(FLAGS, name, "").is_none() {
                if file.is_some() && self.role.flags.find(name).is_none() {
                    self.skip_unknown(origin, name);
                    continue;
                }
                self.record_source(origin, name);
                self.line.arguments.push(argument.clone());
                continue;
            }
            // No command has positional arguments, so a word without dashes is a value.
            let is_value =
                |next: &&OsString| next.to_str().is_some_and(|next| !next.starts_with('-') || name.ends_with("-arg"));
            value = value.or_else(|| rest.next_if(is_value)?.to_str());
            let both = value
                .filter(|value| DUAL_STACK.contains(&name) && !value.is_empty())
                .and_then(|value| both_families(addresses.insert(name, value)?, value));
            self.flag(origin, name, both.as_deref().or(value));
        }
    }

    /// Skips an unknown key of a configuration file, and adds a notice for the user. It is not an error because k3s skips unknown keys too,
    /// so existing files often have some.
    fn skip_unknown(&mut self, origin: Origin<'_>, name: &str) {
        let flags = self.role.flags.0.iter().map(|flag| flag.name.as_str());
        let mut similar = flags.filter(|flag| strsim::damerau_levenshtein(flag, name) <= MAX_TYPO_EDITS);
        let why = match (self.role.master_flags.find(name), similar.next()) {
            (Some(_), _) => "it is a setting of masters".to_owned(),
            (None, Some(flag)) => format!("there is no such setting; did you mean {flag}?"),
            (None, None) => "there is no such setting".to_owned(),
        };
        self.no_effect(origin, why);
    }

    /// Returns the command line after its k3s settings have been translated to Xebec's flags, or an error that lists all settings that the
    /// user must change.
    pub fn finish(mut self) -> Result<Line> {
        self.lower_node_name();
        // If there is only one, clap or the kubelet's settings report it, with more help.
        let invalid = (self.role.invalid_values)(&self.line);
        if self.errors.len() + invalid.len() > 1 {
            self.errors.extend(invalid);
        }
        let separator = if self.errors.len() > 1 { "change these settings:\n  " } else { "" };
        ensure!(self.errors.is_empty(), "{separator}{}", self.errors.join("\n  "));
        Ok(self.line)
    }

    /// Converts `--node-name` to lower case, as k3s and the kubelet do because the API requires it. The name is left unchanged on a machine
    /// that runs no node agent.
    fn lower_node_name(&mut self) {
        let arguments = &mut self.line.arguments;
        let has_node =
            self.role.flags.find("kubelet-arg").is_some() && !arguments.iter().any(|word| word == "--disable-agent");
        for word in arguments {
            if has_node && word.as_encoded_bytes().starts_with(b"--node-name=") {
                word.make_ascii_lowercase();
            }
        }
    }

    /// Returns whether an empty value of the flag `name` counts as unset. k3s treats it so, because configuration templates often produce
    /// empty values. It does not count as unset if it overrides an earlier value. Nor does it for `config` and `data-dir`, because the
    /// location of the data must never be guessed.
    fn may_be_left_empty(&self, name: &str) -> bool {
        let flag = format!("--{name}=");
        let mut earlier = self.line.arguments.iter();
        !matches!(name, "config" | "data-dir")
            && !earlier.any(|word| word.as_encoded_bytes().starts_with(flag.as_bytes()))
    }

    fn flag(&mut self, origin: Origin<'_>, name: &str, value: Option<&str>) {
        if value == Some("") && self.may_be_left_empty(name) {
            self.no_effect(origin, "its value is empty");
        } else if let ("disable", Some(items)) = (name, value) {
            for item in items.split(',').map(str::trim).filter(|item| !item.is_empty()) {
                let word = &format!("{} {item}", origin.word);
                self.apply(FLAGS, Origin { word, ..origin }, name, Some(item));
            }
        } else if let Some((flag, value)) = value.filter(|_| name == "kubelet-arg").and_then(identity) {
            self.set(origin, flag, Some(value));
        } else if self.role.flags.find(name).is_some() {
            self.set(origin, name, value);
        } else if !is_false(value) || matches!(table::effect(FLAGS, name, ""), Some(Effect::Renamed(_))) {
            self.apply(FLAGS, origin, name, value);
        }
    }

    fn apply(&mut self, rows: &[Row], origin: Origin<'_>, name: &str, value: Option<&str>) {
        match table::effect(rows, name, value.unwrap_or("true")) {
            None => self.apply(ANY_COMPONENT, origin, name, value),
            Some(Effect::Same) => self.set(origin, name, value),
            Some(Effect::Renamed(flag)) => self.set(origin, flag, value),
            Some(Effect::Address(flag, port)) => {
                let address = value.and_then(|value| value.parse::<IpAddr>().ok());
                let address = address.map(|address| SocketAddr::new(address, port).to_string());
                self.set(origin, flag, address.as_deref().or(value));
            }
            Some(Effect::Sets(flag)) => self.set(origin, split(flag).0, split(flag).1),
            Some(Effect::Component(rows)) => {
                match split(value.unwrap_or_default().trim_start_matches('-')) {
                    ("", _) => self.errors.push(format!("{origin}: expected NAME=VALUE")),
                    (name, value) => {
                        let word = &format!("{} {name}", origin.word);
                        // `name+=value` adds to the values that k3s sets itself, and Go's flags take `_` for `-`.
                        self.apply(
                            rows,
                            Origin { word, ..origin },
                            &name.trim_end_matches('+').replace('_', "-"),
                            value.or(Some("true")),
                        );
                    }
                }
            }
            Some(Effect::TokenFile) => match streams::read(value.unwrap_or_default().as_ref()) {
                Ok(token) => self.set(origin, name.trim_end_matches("-file"), Some(token.trim())),
                Err(cause) => {
                    let error = config_files::ConfigError::Read { path: value.unwrap_or_default().into(), cause };
                    self.errors.push(format!("{origin}: {error}"))
                }
            },
            Some(Effect::FeatureGates) => self.feature_gates(origin, value.unwrap_or_default()),
            Some(Effect::RuntimeConfig) => {
                let why = "the default APIs of Kubernetes are served, and no others";
                let mut items = value.unwrap_or_default().split(',').map(split);
                // Alpha versions are off in any case.
                if items.any(|(api, is_on)| is_false(is_on) && !api.contains("alpha")) {
                    self.errors.push(format!("{origin}: {why}; deny an API with RBAC"))
                } else {
                    self.no_effect(origin, why)
                }
            }
            Some(Effect::Needless(why)) => self.no_effect(origin, why),
            Some(Effect::Refused(instead)) => self.errors.push(format!("{origin}: {instead}")),
        }
    }

    /// Translates the feature gates in the k3s setting `list` that affect the cluster into Xebec's `--feature-gates`. An unsupported gate
    /// that is safe to ignore only causes a warning here, whereas `--feature-gates` itself would reject it.
    fn feature_gates(&mut self, origin: Origin<'_>, list: &str) {
        const FLAG: &str = "feature-gates";
        for item in Switch::list(list) {
            match item.and_then(|item| item.check_any().map(|()| item)) {
                Ok(item) if !item.concerns_the_cluster() => {
                    self.no_effect(origin, format_args!("{item} holds anyway"));
                }
                Ok(item) if self.role.flags.find(FLAG).is_some() => {
                    self.set(origin, FLAG, Some(&item.to_string()));
                }
                Ok(_) => self.no_effect(origin, "feature gates are a setting of masters"),
                Err(why) if why.is_unsafe_to_ignore() => self.errors.push(format!("{origin}: {why}")),
                Err(why) => self.no_effect(origin, why),
            }
        }
    }

    fn no_effect(&mut self, origin: Origin<'_>, why: impl std::fmt::Display) {
        let notice = format!("{origin} has no effect: {why}");
        // Each item of a list is an argument of its own.
        if !self.line.notices.contains(&notice) {
            self.line.notices.push(notice);
        }
    }

    /// Adds the Xebec flag `name` to the translated command line. If the command has no such flag, it records a notice or an error about
    /// the k3s setting `origin` instead.
    fn set(&mut self, origin: Origin<'_>, name: &str, value: Option<&str>) {
        let Some(flag) = self.role.flags.find(name) else {
            // As with k3s, all machines may share one file and one environment.
            let is_shared = origin.file.is_some() || origin.word.starts_with("K3S_");
            return match (self.role.master_flags.find(name), is_shared) {
                (Some(_), true) => {
                    self.line.notices.push(format!("{origin} has no effect: it is a setting of masters"))
                }
                (Some(_), false) => self.errors.push(format!("{origin}: this is a setting of masters; remove it")),
                (None, _) => self.errors.push(format!("{origin}: {NO_SUCH_SETTING}")),
            };
        };
        let bare = OsString::from(format!("--{name}"));
        self.record_source(origin, name);
        let is_switch = flag.takes == Takes::Nothing;
        match value {
            Some(_) if is_switch && is_false(value) => self.line.arguments.retain(|earlier| *earlier != bare),
            Some(value) if !is_switch || boolean(value).is_err() => {
                self.line.arguments.push(format!("--{name}={value}").into())
            }
            _ => self.line.arguments.push(bare),
        }
    }

    fn record_source(&mut self, origin: Origin<'_>, name: &str) {
        let source = if origin.word.trim_start_matches('-') == name {
            origin.file.map(str::to_owned)
        } else {
            Some(origin.to_string())
        };
        match source {
            Some(source) => self.line.sources.insert(name.to_owned(), source),
            None => self.line.sources.remove(name),
        };
    }
}
