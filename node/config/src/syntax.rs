//! Converts a setting between its two forms: the text of a flag, and the value in a KubeletConfiguration. It does no I/O.

use anyhow::{Result, bail, ensure};
use serde_json::{Map, Value, json};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Syntax {
    Text,
    Path,
    Number,
    Switch,
    Duration,
    /// The setting is a list. It is written with commas in a flag, as in `a,b`, and as a YAML list in a configuration file.
    List,
    /// A map of keys to values. A flag writes it as `a=1,b=2`, where this character stands between each key and its value. A configuration
    /// file writes it as a map.
    Pairs(char),
    /// The setting is a map of labels. Labels from flags and configuration files are merged, instead of one source replacing another.
    Labels,
    /// The setting is a list of node taints, written as `KEY=VALUE:EFFECT,…` in a flag and as a list of objects in a configuration file.
    Taints,
    /// Grace periods by pod priority. They are written as `PRIORITY=SECONDS,…` in a flag, and as a list of objects in a configuration file.
    Priorities,
    /// The kubelet setting accepts a value of any form. The value is not parsed, and is only checked for being empty.
    Any,
}

const SECONDS: &str = "shutdownGracePeriodSeconds";

impl Syntax {
    /// Converts a value from a KubeletConfiguration to the text of the equivalent flag.
    pub(super) fn text(self, value: &Value) -> Result<String> {
        let items: Result<Vec<String>> = match (self, value) {
            (Self::Any, Value::Array(_) | Value::Object(_)) => {
                let text = value.to_string();
                return Ok(if text.len() > 2 { text } else { String::new() });
            }
            (Self::Pairs(_) | Self::Labels, Value::Object(pairs)) => {
                let sign = if self == Self::Pairs('<') { '<' } else { '=' };
                let pairs = pairs.iter().filter(|(_, value)| !value.is_null());
                pairs.map(|(key, value)| Ok(format!("{key}{sign}{}", scalar(value)?))).collect()
            }
            (Self::List | Self::Pairs(_) | Self::Taints | Self::Priorities, Value::Array(all)) => {
                all.iter().map(|item| self.item(item)).collect()
            }
            _ => return scalar(value),
        };
        Ok(items?.join(","))
    }

    fn item(self, item: &Value) -> Result<String> {
        let fields = |names: &[&str]| -> Result<Vec<String>> {
            for name in item.as_object().into_iter().flat_map(Map::keys) {
                let is_known = names.contains(&name.as_str());
                ensure!(is_known, "{name} is none of {}", names.join(", "));
            }
            names.iter().map(|name| scalar(&item[*name])).collect()
        };
        match self {
            Self::Taints if item.is_object() => {
                let taint = fields(&["key", "value", "effect"])?;
                let sign = if taint[1].is_empty() { "" } else { "=" };
                Ok(format!("{}{sign}{}:{}", taint[0], taint[1], taint[2]))
            }
            Self::Priorities if item.is_object() => {
                let period = fields(&["priority", SECONDS])?;
                let or_zero = |text: &String| {
                    if text.is_empty() { "0".into() } else { text.clone() }
                };
                Ok(format!("{}={}", or_zero(&period[0]), or_zero(&period[1])))
            }
            _ => scalar(item),
        }
    }

    /// Converts the valid text of a flag to the equivalent value in a KubeletConfiguration.
    pub(super) fn json(self, text: &str) -> Value {
        let number = |text: &str| Value::from(text.parse::<i64>().unwrap_or_default());
        let taint = |item: &str| {
            let (pair, effect) = item.rsplit_once(':').unwrap_or((item, ""));
            match pair.split_once('=') {
                Some((key, value)) => json!({"key": key, "value": value, "effect": effect}),
                None => json!({"key": pair, "effect": effect}),
            }
        };
        let map =
            |sign: char| pairs(text, sign).map(|(key, value)| (key, value.unwrap_or_default())).collect::<Value>();
        match self {
            Self::Text | Self::Path | Self::Duration | Self::Any => text.into(),
            Self::Number if text.contains('.') => json!(text.parse::<f64>().ok()),
            Self::Number => number(text),
            Self::Switch => (text == "true").into(),
            Self::List => items(text).collect(),
            Self::Pairs('=') => pairs_with_commas(text).into_iter().collect(),
            Self::Pairs(sign) => map(sign),
            Self::Labels => map('='),
            Self::Taints => items(text).map(taint).collect(),
            Self::Priorities => pairs(text, '=')
                .map(|(priority, seconds)| (number(priority), number(seconds.unwrap_or_default())))
                .map(|(priority, seconds)| json!({"priority": priority, SECONDS: seconds}))
                .collect(),
        }
    }
}

fn scalar(value: &Value) -> Result<String> {
    Ok(match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        Value::Bool(_) | Value::Number(_) => value.to_string(),
        Value::Array(_) => bail!("expected one value, not a list"),
        Value::Object(_) => bail!("expected a value, not `name: value` lines"),
    })
}

/// Returns the comma-separated items of `text`.
pub(super) fn items(text: &str) -> impl Iterator<Item = &str> {
    let all = text.split(',').map(str::trim);
    all.filter(|item| !item.is_empty())
}

/// Splits a comma-separated list, and returns the key and the value of each item. `sign` separates key and value; the value is `None` for
/// an item without it.
pub(super) fn pairs(text: &str, sign: char) -> impl Iterator<Item = (&str, Option<&str>)> {
    items(text).map(move |item| match item.split_once(sign) {
        Some((key, value)) => (key.trim(), Some(value.trim())),
        None => (item, None),
    })
}

/// Splits a list of `KEY=VALUE` whose values may have commas: a number without `=` continues the value before it.
pub(super) fn pairs_with_commas(text: &str) -> Vec<(String, String)> {
    let mut all: Vec<(String, String)> = Vec::new();
    for (key, value) in pairs(text, '=') {
        match (value, all.last_mut()) {
            (None, Some((_, earlier))) if continues_value(key) => earlier.extend([",", key]),
            _ => all.push((key.into(), value.unwrap_or_default().into())),
        }
    }
    all
}

fn continues_value(item: &str) -> bool {
    item.starts_with(|first: char| first.is_ascii_digit()) && !item.contains(['=', '<'])
}

/// Merges two lists of pairs. A pair in `later` replaces an earlier pair with the same key.
pub(super) fn merge_pairs(earlier: &str, later: &str, sign: char) -> String {
    let mut pair_stays = true;
    let stays = |item: &&str| {
        if !continues_value(item) {
            let key = item.split(sign).next().unwrap_or_default().trim();
            pair_stays = pairs(later, sign).all(|(other, _)| other != key);
        }
        pair_stays
    };
    let all: Vec<&str> = items(earlier).filter(stays).chain(items(later)).collect();
    all.join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_numbers_continue_a_value_and_they_are_replaced_with_it() {
        let pair = |key: &str, value: &str| (key.to_owned(), value.to_owned());
        assert_eq!(pairs_with_commas("a=1,2-3,b"), [pair("a", "1,2-3"), pair("b", "")]);
        assert_eq!(merge_pairs("a=1,ports=2,3,c=4,5", "ports=6", '='), "a=1,c=4,5,ports=6");
    }
}
