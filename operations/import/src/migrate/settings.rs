//! The Xebec flags into which the old installation's settings are translated, and the old settings that have no equivalent. This module
//! does no I/O.

use std::fmt;

use flag_sources::Flags;
use flag_sources::k3s::{Environment, Role, Translation};

/// A command-line flag of Xebec with its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setting {
    /// The flag's name, without dashes.
    pub name: String,
    /// The flag's value, or `None` for a boolean flag that is given without one.
    value: Option<String>,
}

impl Setting {
    pub fn new(name: &str, value: &str) -> Self {
        Self { name: name.to_owned(), value: Some(value.to_owned()) }
    }

    pub fn switch(name: &str) -> Self {
        Self { name: name.to_owned(), value: None }
    }

    /// Parses `--name` or `--name=value`.
    fn parse(word: &str) -> Self {
        let word = word.trim_start_matches('-');
        match word.split_once('=') {
            Some((name, value)) => Self::new(name, value),
            None => Self::switch(word),
        }
    }

    /// Returns the flag's value, which is `true` for a flag that is given without one.
    pub fn value(&self) -> &str {
        self.value.as_deref().unwrap_or("true")
    }
}

/// Formats the flag as a command-line argument.
impl fmt::Display for Setting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.value {
            Some(value) => write!(f, "--{}={value}", self.name),
            None => write!(f, "--{}", self.name),
        }
    }
}

/// The result of translating the old installation's settings: Xebec flags, notes, and unsupported settings.
#[derive(Default)]
pub struct Translated {
    /// The resulting Xebec flags, from the lowest priority to the highest.
    pub flags: Vec<Setting>,
    pub notes: Vec<String>,
    pub unsupported: Vec<String>,
}

impl Translated {
    /// Translates one k3s flag for `command`, and adds the result. `source` says where the flag was set, for messages.
    pub fn add_k3s(&mut self, command: &Role, source: &str, name: &str, value: &str) {
        let mut translation = Translation::new(command, &Environment::new());
        translation.add(&[format!("--{name}={value}").into()], Some(source));
        let line = match translation.finish() {
            Ok(line) => line,
            Err(error) => return self.unsupported.push(error.to_string()),
        };
        self.notes.extend(line.notices);
        let flags = line.arguments.iter().map(|flag| flag.to_string_lossy());
        self.flags.extend(flags.map(|flag| Setting::parse(&flag)));
    }

    pub fn add_kubelet(&mut self, kubelet: kubelet_config::Translated) {
        let flags = kubelet.flags.iter();
        self.flags.extend(flags.map(|(name, value)| Setting::new(name, value)));
        self.notes.extend(kubelet.notes);
        self.unsupported.extend(kubelet.unsupported);
    }

    /// Returns the flags that are in effect: those that no later flag overrides or repeats.
    pub fn effective(&self, known: &Flags) -> Vec<&Setting> {
        let counts = |(at, flag): &(usize, &Setting)| {
            let is_list = known.find(&flag.name).is_some_and(|flag| flag.is_list);
            let mut later = self.flags[at + 1..].iter();
            !later.any(|later| later.name == flag.name && (!is_list || later.value() == flag.value()))
        };
        let flags = self.flags.iter().enumerate().filter(counts);
        flags.map(|(_, flag)| flag).collect()
    }
}

/// Splits a flag into its name without dashes and its value, which is `true` if the flag has none.
pub fn split_flag(flag: &str) -> (&str, &str) {
    let flag = flag.trim_start_matches('-');
    flag.split_once('=').unwrap_or((flag, "true"))
}

#[cfg(test)]
mod tests {
    use flag_sources::{Flag, Takes};

    use super::*;

    fn role() -> Role {
        let flag = |name: &str, takes, is_list| Flag { name: name.into(), takes, is_list, ..Flag::default() };
        let flags = Flags(vec![
            flag("https-port", Takes::Value, false),
            flag("tls-san", Takes::Value, true),
            flag("disable-kube-proxy", Takes::Nothing, false),
        ]);
        Role { master_flags: flags.clone(), flags, invalid_values: Box::new(|_| Vec::new()) }
    }

    #[test]
    fn k3s_setting_is_translated_to_a_flag_or_explained_in_a_note_or_reported_as_unsupported() {
        for (name, value, flags, notes, unsupported) in [
            ("https-listen-port", "7443", "--https-port=7443", 0, 0),
            ("disable-kube-proxy", "true", "--disable-kube-proxy", 0, 0),
            ("disable-kube-proxy", "false", "", 0, 0),
            ("secrets-encryption", "true", "", 1, 0),
            ("rootless", "true", "", 0, 1),
        ] {
            let mut found = Translated::default();
            found.add_k3s(&role(), "config.yaml", name, value);
            let words = String::from_iter(found.flags.iter().map(Setting::to_string));
            assert_eq!(
                (&*words, found.notes.len(), found.unsupported.len()),
                (flags, notes, unsupported),
                "{name}: {value}"
            );
        }
    }

    #[test]
    fn a_later_flag_overrides_an_earlier_one_unless_it_adds_to_a_list() {
        let line = "--https-port=1 --tls-san=a --tls-san=b --https-port=2 --tls-san=a --disable-kube-proxy";
        let found = Translated { flags: line.split(' ').map(Setting::parse).collect(), ..Translated::default() };
        let effective = found.effective(&role().flags);
        assert_eq!(
            Vec::from_iter(effective.iter().map(ToString::to_string)).join(" "),
            "--tls-san=b --https-port=2 --tls-san=a --disable-kube-proxy"
        );
    }
}
