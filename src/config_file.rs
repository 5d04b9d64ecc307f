//! The configuration file: YAML with the flags' names. A flag's type decides what its value means, not YAML's guess.

mod drop_ins;
mod written;

use std::any::TypeId;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, bail, ensure};
use clap::{Arg, ArgAction, Command};
use file_util::text_file;
use serde_json::{Map, Value};

use crate::cli::kubelet;
pub use drop_ins::Configuration;

/// Flags whose one value is a whole list: given twice, the last one counts.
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

/// The names and values of a file.
pub fn read(file: &Path, command: &Command) -> Result<Map<String, Value>> {
    let text = text_file::read(file)
        .with_context(|| format!("cannot read the configuration file {}", file.display()))?;
    parse(&text, command).with_context(|| in_file(file))
}

/// A file with these entries. JSON's values are YAML's, and its quotes keep text text.
pub fn render(command: &str, entries: &Map<String, Value>) -> String {
    let mut text = format!(
        "# The flags of `xebec {command}`. After a change, restart the service xebec-{command}.\n"
    );
    text.extend(
        entries
            .iter()
            .map(|(name, value)| format!("{name}: {value}\n")),
    );
    text
}

fn in_file(file: &Path) -> String {
    format!("in the configuration file {}", file.display())
}

/// The names and values of a file's text.
pub fn parse(text: &str, command: &Command) -> Result<Map<String, Value>> {
    let (typed, written) = yaml(text)?;
    let entries = match &typed {
        Value::Null => return Ok(Map::new()),
        Value::Object(entries) => entries,
        _ => bail!("expected `flag: value` lines"),
    };
    let mut found = Map::new();
    for (key, value) in entries {
        let name = key.trim_start_matches('-').to_lowercase().replace('_', "-");
        let value = match find(command, name.trim_end_matches('+')) {
            Some(flag) => meant(flag, value, &written[key]),
            None => value.clone(),
        };
        ensure!(found.insert(name, value).is_none(), "{key} is set twice");
    }
    Ok(found)
}

/// A YAML or JSON document whose numbers and truth values are text, as they were written.
pub fn scalars_as_text(text: &str) -> Result<Value> {
    Ok(yaml(text)?.1)
}

/// A document as YAML understands it, and as it was written.
fn yaml(text: &str) -> Result<(Value, Value)> {
    let typed: Value = if text.trim().is_empty() {
        Value::Null
    } else {
        // The snippet would show the lines nearby, which may hold keys and tokens.
        serde_saphyr::from_str(text)
            .map_err(|error| anyhow!("this is not YAML: {}", error.without_snippet()))?
    };
    // A scalar with a tag is no text; it means what its tag says.
    let written = written::as_written(text, &typed).unwrap_or_else(|_| typed.clone());
    Ok((typed, written))
}

/// The flag of a name or an alias.
pub fn find<'a>(command: &'a Command, name: &str) -> Option<&'a Arg> {
    let mut flags = command.get_arguments();
    flags.find(|flag| {
        flag.get_long() == Some(name) || flag.get_all_aliases().unwrap_or_default().contains(&name)
    })
}

/// What a value means to its flag.
fn meant(flag: &Arg, typed: &Value, written: &Value) -> Value {
    if let (Value::Array(typed), Value::Array(written)) = (typed, written) {
        let items = typed.iter().zip(written);
        return items
            .map(|(typed, written)| meant(flag, typed, written))
            .collect();
    }
    let Some(text) = written.as_str() else {
        return written.clone();
    };
    let kind = flag.get_value_parser().type_id();
    let is_switch = kind == TypeId::of::<bool>() || !flag.get_action().takes_values();
    // In etcd's file a number is a time in nanoseconds.
    let is_time = flag
        .get_value_names()
        .is_some_and(|names| names[0] == "DURATION");
    let is_text = !is_time && (kind == TypeId::of::<String>() || kind == TypeId::of::<PathBuf>());
    match text.to_lowercase().as_str() {
        "true" | "yes" | "y" | "on" | "1" if is_switch => true.into(),
        "false" | "no" | "n" | "off" | "0" if is_switch => false.into(),
        // This word leaves any flag out.
        "false" => typed.clone(),
        word if !flag.get_possible_values().is_empty() => word.into(),
        _ if is_text => text.into(),
        digits => digits
            .parse::<u64>()
            .ok()
            .filter(|_| !typed.is_string())
            .map_or_else(|| typed.clone(), Value::from),
    }
}

fn flags_of(entries: Map<String, Value>, command: &Command) -> Result<Vec<String>> {
    let mut flags = Vec::new();
    for (name, value) in entries {
        if let Some(text) = kubelet::list_text(&name, &value) {
            flags.push(format!("--{name}={}", text.context(name.clone())?));
            continue;
        }
        match value {
            Value::Bool(false) if find(command, &name).is_some_and(Arg::is_require_equals_set) => {
                flags.push(format!("--{name}=false"));
            }
            // The translation reports the key.
            Value::Object(_) if find(command, &name).is_none() => flags.push(format!("--{name}")),
            Value::Array(items) if WHOLE_LISTS.contains(&name.as_str()) => {
                let words: Option<Vec<_>> = items.iter().map(Value::as_str).collect();
                let words = words.with_context(|| format!("{name}: expected names"))?;
                flags.push(format!("--{name}={}", words.join(",")));
            }
            Value::Array(items) => {
                let takes_one = |flag: &Arg| !matches!(flag.get_action(), ArgAction::Append);
                let too_many = items.len() > 1 && find(command, &name).is_some_and(takes_one);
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

#[cfg(test)]
mod tests {
    use super::{flags_of, parse};

    #[test]
    fn entries_become_flags() {
        let server = crate::cli::subcommand("server");
        #[rustfmt::skip]
        let cases = [
            ("", ""),
            ("# nothing\n", ""),
            ("https-port: 7443\nnode-name: a\n", "--https-port=7443 --node-name=a"),
            ("disable-agent: true\ntls-san: [a, 1.10]", "--disable-agent --tls-san=a --tls-san=1.10"),
            ("disable-agent: false\nself-fence: 0\njoin: false", ""),
            ("disable-agent: 'Yes'\nself-fence: 1", "--disable-agent --self-fence"),
            ("controllers: ['*', -nodeipam]", "--controllers=*,-nodeipam"),
            ("controllers: '*'", "--controllers=*"),
            ("eviction-hard: [pid.available<5, nodefs.available<1%]", "--eviction-hard=pid.available<5,nodefs.available<1%"),
            ("system-reserved: {cpu: 0.50, memory: 1Gi}\nnode-label: {v: 1.10}", "--system-reserved=cpu=0.50,memory=1Gi --node-label=v=1.10"),
            ("selinux: no\nseccomp-default: yes\nnode-taint: [a:NoSchedule]", "--selinux=false --seccomp-default --node-taint=a:NoSchedule"),
            ("node-name: no\nlog-level: off", "--node-name=no --log-level=off"),
            ("node-name: 007\ndata-dir: 1e3", "--node-name=007 --data-dir=1e3"),
            ("HTTPS_PORT: '7443'\n--kubelet-port: 10_250", "--https-port=7443 --kubelet-port=10250"),
            ("https-port: 0443\nproxy-mode: IPTables", "--https-port=443 --proxy-mode=iptables"),
            ("node-name: a\nnode_name: b", "node_name is set twice"),
            ("node-name: [a, b]", "node-name: expected one value, not a list"),
            ("node-name: {name: a}", "node-name: expected a value or a list of values"),
            ("unknown: {name: a}", "--unknown"),
            ("- a", "expected `flag: value` lines"),
        ];
        for (text, expect) in cases {
            let flags = parse(text, &server).and_then(|entries| flags_of(entries, &server));
            let found = flags.map_or_else(|error| error.to_string(), |flags| flags.join(" "));
            assert_eq!(found, expect, "{text}");
        }
    }

    #[test]
    fn false_reaches_every_flag_that_may_be_on_by_default() {
        let server = crate::cli::subcommand("server");
        for flag in server.get_arguments() {
            if flag
                .get_value_names()
                .is_some_and(|names| names[0] == "BOOL")
            {
                let name = flag.get_long().unwrap();
                let entries = parse(&format!("{name}: false"), &server).unwrap();
                assert_eq!(
                    flags_of(entries, &server).unwrap(),
                    [format!("--{name}=false")]
                );
            }
        }
    }
}
