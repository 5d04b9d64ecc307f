//! Parses the settings of `xebec store` as etcd does: flags in Go's syntax, `ETCD_…` variables, and etcd's configuration file.
//!
//! It merges them into one list of settings, with each flag at most once, and builds a command line for clap from that.

use std::ffi::OsString;
use std::fmt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};

use super::flags::{Argument, Handling, Row};
use super::known_flags::{Flag, KnownFlags};
use super::{file, flags};

const PREFIX: &str = "ETCD_";
const CONFIG: &str = "config";
const CONFIG_FILE: &str = "config-file";

/// The warnings about the settings of `xebec store`, and the flags that it ignores. They are collected while the flags are parsed, and
/// logged once logging is set up.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FlagNotices {
    /// The etcd flags that were given to `xebec store` but have no effect, each written with its leading dashes.
    pub ignored: Vec<String>,
    pub warnings: Vec<String>,
}

/// The origin of a setting: a flag, an environment variable or a configuration file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    Flag,
    Variable(String),
    File(PathBuf),
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Source::Flag => f.write_str("the command line"),
            Source::Variable(name) => f.write_str(name),
            Source::File(path) => path.display().fmt(f),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Setting {
    /// The flag's canonical name, even if it was given under an alias.
    name: String,
    value: String,
    source: Source,
}

/// The parsed command line of `xebec store`: the settings from flags, environment variables and etcd's configuration file, together with
/// the remaining arguments, which are passed on to clap.
#[derive(Debug, Default)]
pub struct Line {
    settings: Vec<Setting>,
    /// The arguments that are not parsed here and are passed unchanged to clap, which rejects them or, as for `--help`, handles them.
    rest: Vec<String>,
    pub notices: FlagNotices,
}

impl Line {
    /// Reads the arguments after `store`, the environment, and the configuration file that they name.
    ///
    /// # Errors
    ///
    /// Fails if a setting cannot be parsed, or is one that etcd offers and this store rejects.
    pub fn read(
        known: &KnownFlags,
        arguments: impl IntoIterator<Item = OsString>,
        environment: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<Self> {
        let mut line = Line::default();
        let flags = line.flags(known, text_of(arguments)?)?;
        let (variables, unknown, file) = variables(known, environment)?;
        let given = |name| value_of(&flags, name).map(PathBuf::from);
        if let Some(file) = given(CONFIG_FILE).or(file) {
            ensure!(given(CONFIG).is_none(), "--config and --config-file are mutually exclusive");
            line.only_file(known, &file)?;
            line.say_what_is_ignored(&file, flags.iter().chain(&variables));
        } else {
            line.notices.warnings = unknown;
            if let Some(file) = given(CONFIG) {
                let (settings, unknown) = settings_of_file(known, &file)?;
                if let Some(name) = unknown.first() {
                    bail!("{}: {name} is not a flag of xebec store", file.display());
                }
                line.settings = settings;
            }
            variables.into_iter().for_each(|setting| line.set(setting));
            flags.into_iter().for_each(|setting| line.set(setting));
        }
        line.evaluate()?;
        Ok(line)
    }

    /// Parses the flags of the command line. Arguments that are not flags are left to clap.
    fn flags(&mut self, known: &KnownFlags, arguments: Vec<String>) -> Result<Vec<Setting>> {
        let mut flags = Vec::new();
        let mut arguments = arguments.into_iter();
        while let Some(argument) = arguments.next() {
            let body = match argument.strip_prefix('-') {
                Some(body) if !["", "-"].contains(&body) => body.strip_prefix('-').unwrap_or(body),
                _ => {
                    self.rest.push(argument);
                    self.rest.extend(arguments);
                    break;
                }
            };
            let (name, value) = match body.split_once('=') {
                Some((name, value)) => (name, Some(value.to_owned())),
                None => (body, None),
            };
            if let Some(answered) = KnownFlags::answered(name) {
                self.rest.push(answered.to_owned());
                continue;
            }
            let Some(flag) = known.find(name) else {
                self.rest.push(format!("--{body}"));
                self.rest.extend(arguments);
                break;
            };
            let value = match (value, flag.takes) {
                (Some(value), _) => value,
                (None, Argument::Bool) => "true".to_owned(),
                (None, Argument::Value) => arguments.next().with_context(|| format!("--{name} needs a value"))?,
            };
            flags.push(setting(flag, value, Source::Flag));
        }
        Ok(flags)
    }

    /// Uses only the settings in `file`, because in etcd a configuration file overrides all flags and variables.
    fn only_file(&mut self, known: &KnownFlags, file: &Path) -> Result<()> {
        let (settings, unknown) = settings_of_file(known, file)?;
        self.settings = settings;
        let warning = |name| format!("{}: ignoring the unknown key {name}", file.display());
        self.notices.warnings = unknown.into_iter().map(warning).collect();
        Ok(())
    }

    fn say_what_is_ignored<'a>(&mut self, file: &Path, set: impl Iterator<Item = &'a Setting>) {
        let names = set.filter(|setting| setting.name != CONFIG_FILE);
        let names: Vec<String> = names
            .map(|setting| match &setting.source {
                Source::Variable(name) => name.clone(),
                _ => format!("--{}", setting.name),
            })
            .collect();
        if !names.is_empty() {
            self.notices.warnings.push(format!(
                "the configuration file {} takes precedence; ignored: {}",
                file.display(),
                names.join(", ")
            ));
        }
    }

    /// Adds a setting, which replaces an earlier setting of the same flag.
    fn set(&mut self, setting: Setting) {
        let former = self.settings.iter().position(|s| s.name == setting.name);
        if let Some(former) = former.map(|at| self.settings.remove(at))
            && let (Source::Variable(variable), Source::Flag) = (&former.source, &setting.source)
        {
            let warning = format!("--{} overrides {variable}", setting.name);
            self.notices.warnings.push(warning);
        }
        self.settings.push(setting);
    }

    /// Removes the settings for etcd flags that the store does not use. Depending on its row in the flag table, each such setting produces
    /// a notice or an error.
    fn evaluate(&mut self) -> Result<()> {
        for Setting { name, value, source } in &mut self.settings {
            let Some(row) = flags::find(name) else {
                continue;
            };
            normalize(row, value, source)?;
            match row.evaluate(value) {
                None => {}
                Some(Handling::Ignored) => self.notices.ignored.push(format!("--{name}")),
                Some(Handling::Warned) => {
                    let warning = format!("--{name}={value} is ignored: {}", row.why);
                    self.notices.warnings.push(warning);
                }
                Some(Handling::Refused) => {
                    bail!("--{name}={value}, from {source}, is not supported: {}", row.why)
                }
            }
        }
        self.settings.retain(|setting| flags::find(&setting.name).is_none());
        Ok(())
    }

    /// Returns the arguments for clap that follow the subcommand. As in etcd, a flag with an empty value is left out, unless the flag has a
    /// default.
    pub fn arguments(&self, known: &KnownFlags) -> Vec<OsString> {
        let says_something = |setting: &&Setting| {
            let flag = known.find(&setting.name);
            !setting.value.is_empty() || flag.is_none_or(|flag| flag.has_default)
        };
        let set = self.settings.iter().filter(says_something);
        let flags = set.map(|setting| format!("--{}={}", setting.name, setting.value));
        let all = flags.chain(self.rest.iter().cloned());
        all.map(OsString::from).collect()
    }

    /// Returns the source of a flag's value, or `None` if the flag is unset or was given on the command line.
    pub fn source(&self, name: &str) -> Option<&Source> {
        let setting = self.settings.iter().find(|setting| setting.name == name)?;
        (setting.source != Source::Flag).then_some(&setting.source)
    }
}

fn setting(flag: &Flag, value: String, source: Source) -> Setting {
    Setting { name: flag.name.clone(), value, source }
}

fn value_of<'a>(settings: &'a [Setting], name: &str) -> Option<&'a str> {
    let mut set = settings.iter().rev();
    let last = set.find(|setting| setting.name == name)?;
    (!last.value.is_empty()).then_some(&last.value)
}

/// If the etcd flag that `row` describes is boolean, parses its `value` and rewrites it as `true` or `false`. It is used for flags that the
/// store does not implement, since clap never sees them and so does not validate them.
fn normalize(row: &Row, value: &mut String, source: &Source) -> Result<()> {
    if row.takes == Argument::Bool {
        let read = crate::boolean(value);
        let read = read.map_err(|error| anyhow::anyhow!("--{}, from {source}: {error}", row.name));
        *value = read?.to_string();
    }
    Ok(())
}

fn text_of(arguments: impl IntoIterator<Item = OsString>) -> Result<Vec<String>> {
    let text = |argument: OsString| {
        let text = argument.into_string();
        text.map_err(|argument| anyhow::anyhow!("the argument {argument:?} is not UTF-8"))
    };
    arguments.into_iter().map(text).collect()
}

/// The result of reading etcd's environment variables: their settings, warnings about unknown variables, and the configuration file that
/// one of them names.
type Variables = (Vec<Setting>, Vec<String>, Option<PathBuf>);

fn variables(known: &KnownFlags, environment: impl IntoIterator<Item = (OsString, OsString)>) -> Result<Variables> {
    let of_etcd = |(name, value): (OsString, OsString)| {
        let name = name.into_string().ok()?;
        let flag = name.strip_prefix(PREFIX)?.to_owned();
        Some((name, flag, value))
    };
    let mut found: Vec<_> = environment.into_iter().filter_map(of_etcd).collect();
    // Their order would be chance, and of two names for one flag the last one counts.
    found.sort();
    let (mut settings, mut warnings, mut file) = (Vec::new(), Vec::new(), None);
    for (variable, flag, value) in found {
        let value = value.into_string().map_err(|_| anyhow::anyhow!("{variable} is not UTF-8"))?;
        let name = flag.to_lowercase().replace('_', "-");
        let is_flag = flag == flag.to_uppercase() && name != CONFIG;
        match known.find(&name).filter(|_| is_flag) {
            _ if value.is_empty() => {}
            Some(_) if name == CONFIG_FILE => file = Some(PathBuf::from(value)),
            Some(flag) => settings.push(setting(flag, value, Source::Variable(variable))),
            None => warnings.push(format!("ignoring the unknown variable {variable}")),
        }
    }
    Ok((settings, warnings, file))
}

/// Returns the settings in a configuration file, and the keys in it that are not flags.
fn settings_of_file(known: &KnownFlags, path: &Path) -> Result<(Vec<Setting>, Vec<String>)> {
    let (mut settings, mut unknown) = (Vec::new(), Vec::new());
    for entry in file::read(path, &known.own)? {
        let is_file = [CONFIG, CONFIG_FILE].contains(&entry.name.as_str());
        let Some(flag) = known.find(&entry.name).filter(|_| !is_file) else {
            unknown.push(entry.name);
            continue;
        };
        let value = if flag.is_time && entry.number { format!("{}ns", entry.value) } else { entry.value };
        settings.retain(|known: &Setting| known.name != flag.name);
        settings.push(setting(flag, value, Source::File(path.to_owned())));
    }
    Ok((settings, unknown))
}
