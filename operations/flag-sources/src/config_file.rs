//! Reads Xebec's configuration file, a YAML file whose keys are the names of command-line flags. Each value is interpreted according to the
//! type of its flag, and not according to the type that YAML would infer for it.

mod drop_ins;

use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use kubelet_config::yaml;
use serde_json::{Map, Value};

use crate::{Flag, Flags, Takes, ValueType, streams};
pub use drop_ins::Configuration;

/// The flags that take a whole list as one value. If such a flag is given twice, the last value replaces the earlier one.
const WHOLE_LISTS: [&str; 8] = [
    "authorization-mode",
    "cluster-cidr",
    "cluster-dns",
    "controllers",
    "load-balancer-pool",
    "node-external-ip",
    "node-ip",
    "service-cidr",
];

/// Reads a configuration file, and returns its keys and values.
pub fn read(file: &Path, command: &Flags) -> Result<Map<String, Value>> {
    let text = streams::read(file).with_context(|| format!("cannot read the configuration file {}", file.display()))?;
    parse(&text, command).with_context(|| in_file(file))
}

/// Renders a configuration file with these entries. Values are written as JSON, which is valid YAML, and whose quotes keep strings from
/// being read as other types.
pub fn render(command: &str, entries: &Map<String, Value>) -> String {
    let mut text = format!("# The flags of `xebec {command}`. After a change, restart the service xebec-{command}.\n");
    text.extend(entries.iter().map(|(name, value)| format!("{name}: {value}\n")));
    text
}

fn in_file(file: &Path) -> String {
    format!("in the configuration file {}", file.display())
}

/// Parses the text of a configuration file into its keys and values.
pub fn parse(text: &str, command: &Flags) -> Result<Map<String, Value>> {
    let (typed, written) = yaml::parse(text)?;
    let entries = match &typed {
        Value::Null => return Ok(Map::new()),
        Value::Object(entries) => entries,
        _ => bail!("expected `flag: value` lines"),
    };
    let mut found = Map::new();
    for (key, value) in entries {
        let name = key.trim_start_matches('-').to_lowercase().replace('_', "-");
        let value = match command.find(name.trim_end_matches('+')) {
            Some(flag) => meant(flag, value, &written[key]),
            None => value.clone(),
        };
        ensure!(found.insert(name, value).is_none(), "{key} is set twice");
    }
    Ok(found)
}

/// Converts a value from the configuration file to the type of its flag. `typed` is the value with the type that YAML infers, and `written`
/// is the same value as its original text.
fn meant(flag: &Flag, typed: &Value, written: &Value) -> Value {
    if let (Value::Array(typed), Value::Array(written)) = (typed, written) {
        let items = typed.iter().zip(written);
        return items.map(|(typed, written)| meant(flag, typed, written)).collect();
    }
    let Some(text) = written.as_str() else {
        return written.clone();
    };
    let is_switch = flag.value_type == ValueType::Bool;
    // A time is no text: in etcd's file a number is a time in nanoseconds.
    let is_text = flag.value_type == ValueType::Text;
    match text.to_lowercase().as_str() {
        "true" | "yes" | "y" | "on" | "1" if is_switch => true.into(),
        "false" | "no" | "n" | "off" | "0" if is_switch => false.into(),
        // This word leaves any flag out.
        "false" => typed.clone(),
        word if flag.has_choices => word.into(),
        _ if is_text => text.into(),
        digits => digits.parse::<u64>().ok().filter(|_| !typed.is_string()).map_or_else(|| typed.clone(), Value::from),
    }
}

/// Converts the entries of a configuration file to the equivalent command-line arguments.
pub fn flags_of(entries: Map<String, Value>, command: &Flags) -> Result<Vec<String>> {
    let mut flags = Vec::new();
    for (name, value) in entries {
        if let Some(text) = kubelet_config::list_text(&name, &value) {
            flags.push(format!("--{name}={}", text.context(name.clone())?));
            continue;
        }
        match value {
            Value::Bool(false) if command.find(&name).is_some_and(|flag| flag.takes == Takes::OptionalValue) => {
                flags.push(format!("--{name}=false"));
            }
            // The translation reports the key.
            Value::Object(_) if command.find(&name).is_none() => flags.push(format!("--{name}")),
            Value::Array(items) if WHOLE_LISTS.contains(&name.as_str()) => {
                let words: Option<Vec<_>> = items.iter().map(Value::as_str).collect();
                let words = words.with_context(|| format!("{name}: expected names"))?;
                flags.push(format!("--{name}={}", words.join(",")));
            }
            Value::Array(items) => {
                let takes_one = |flag: &Flag| !flag.is_list;
                let too_many = items.len() > 1 && command.find(&name).is_some_and(takes_one);
                ensure!(!too_many, "{name}: expected one value, not a list");
                for item in items {
                    flags.extend(flag(&name, &item)?);
                }
            }
            value => flags.extend(flag(&name, &value)?),
        }
    }
    Ok(flags)
}

fn flag(name: &str, value: &Value) -> Result<Option<String>> {
    Ok(match value {
        Value::Bool(true) => Some(format!("--{name}")),
        Value::Bool(false) | Value::Null => None,
        Value::String(text) => Some(format!("--{name}={text}")),
        Value::Number(number) => Some(format!("--{name}={number}")),
        _ => bail!("{name}: expected a value or a list of values"),
    })
}
