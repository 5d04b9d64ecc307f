//! The flags that `xebec store` recognizes: its own, as clap defines them, and the flags of etcd that it does not use.

use std::collections::BTreeMap;

use super::flags::{Argument, ROWS};
use crate::{Flags, Takes, ValueType};

/// The properties of a flag that are needed before its value can be parsed.
#[derive(Clone, Debug)]
pub struct Flag {
    /// The flag's main name, without dashes.
    pub name: String,
    pub takes: Argument,
    /// Whether the flag's value is a duration.
    pub is_time: bool,
    pub has_default: bool,
}

impl Flag {
    fn of(flag: &crate::Flag) -> Self {
        Self {
            name: flag.name.clone(),
            takes: if flag.takes == Takes::OptionalValue { Argument::Bool } else { Argument::Value },
            is_time: flag.value_type == ValueType::Duration,
            has_default: flag.has_default,
        }
    }
}

/// All recognized flags, indexed by each of their names.
#[derive(Debug)]
pub struct KnownFlags {
    flags: BTreeMap<String, Flag>,
    /// The flags that `xebec store` defines itself, as opposed to the flags of etcd that it also accepts.
    pub(super) own: Flags,
}

impl KnownFlags {
    /// Builds the set of known flags from `own`, the flags of `xebec store` itself, and the flags of etcd.
    pub fn of(own: Flags) -> Self {
        let mut flags = BTreeMap::new();
        for row in ROWS {
            let flag = Flag { name: row.name.to_owned(), takes: row.takes, is_time: false, has_default: false };
            flags.insert(row.name.to_owned(), flag);
        }
        for flag in &own.0 {
            flags.extend(flag.names().map(|name| (name.to_owned(), Flag::of(flag))));
        }
        flags.retain(|name, _| Self::answered(name).is_none());
        Self { flags, own }
    }

    pub fn find(&self, name: &str) -> Option<&Flag> {
        self.flags.get(name)
    }

    /// If `name` is the help flag or the version flag, returns it as clap expects it, such as `--help`. For these flags, clap prints its
    /// answer instead of running the command.
    pub fn answered(name: &str) -> Option<&'static str> {
        match name {
            "h" => Some("-h"),
            "help" => Some("--help"),
            "V" | "version" => Some("--version"),
            _ => None,
        }
    }
}
