//! Lists the flags of `xebec server` and `xebec agent` that change kubelet settings, for the command-line parser. The flags are derived
//! from the table of kubelet settings.

use anyhow::Result;
use serde_json::Value;

use super::{Access, Effect, Given, LabelRules, Row, Settings, Syntax, table};

/// A flag of `xebec server` and `xebec agent` that changes a setting of the kubelet.
#[derive(Debug, Clone, Copy)]
pub struct Flag {
    pub name: &'static str,
    pub value_name: &'static str,
    pub help: &'static str,
    /// The heading under which `--help` lists the flag.
    pub heading: &'static str,
    pub syntax: Syntax,
    row: &'static Row,
    access: &'static Access,
}

/// All flags, in the order of `--help`.
pub fn flags() -> impl Iterator<Item = Flag> {
    table::SECTIONS.iter().flat_map(|&(heading, rows)| {
        rows.iter().filter_map(move |row| match &row.effect {
            Effect::Sets(own, access) => Some(Flag {
                name: own.name,
                value_name: own.value_name,
                help: own.help,
                heading,
                syntax: row.syntax,
                row,
                access,
            }),
            Effect::Needless(_) | Effect::FeatureGates | Effect::Only(..) => None,
        })
    })
}

impl Flag {
    /// Returns the value that this flag has in the kubelet `settings`, as text.
    pub fn text(&self, settings: &Settings) -> String {
        (self.access.get)(settings)
    }

    /// Validates a value of this flag in isolation, without regard to other settings.
    pub fn check(&self, text: &str, rules: &LabelRules) -> Result<()> {
        (self.access.set)(&mut Settings::default(), text.trim(), rules)
    }

    pub(super) fn given(&self, text: &str) -> Given {
        Given { row: self.row, text: text.to_owned(), source: format!("--{}", self.name) }
    }
}

/// Converts a list or a map from the configuration file to the single text value of `flag`. Returns `None` if the flag does not take such a
/// value.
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
