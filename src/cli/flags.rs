//! Converts clap's definitions of the command-line flags into the descriptions that the crate `flag-sources` needs. That crate translates
//! configuration files and the settings of k3s and etcd into those flags.

use std::any::TypeId;
use std::path::PathBuf;

use clap::{Arg, ArgAction, Command};
use flag_sources::{Flag, Flags, Takes, ValueType};

pub fn describe(command: &Command) -> Flags {
    Flags(command.get_arguments().filter_map(flag).collect())
}

/// Describes a clap argument as a [`Flag`], or returns `None` for a positional argument.
fn flag(argument: &Arg) -> Option<Flag> {
    let takes = if !argument.get_action().takes_values() {
        Takes::Nothing
    } else if argument.is_require_equals_set() {
        Takes::OptionalValue
    } else {
        Takes::Value
    };
    let parsed = argument.get_value_parser().type_id();
    let names = argument.get_value_names().unwrap_or_default();
    let value_type = if takes == Takes::Nothing || parsed == TypeId::of::<bool>() {
        ValueType::Bool
    } else if names.iter().any(|name| *name == "DURATION") {
        ValueType::Duration
    } else if parsed == TypeId::of::<String>() || parsed == TypeId::of::<PathBuf>() {
        ValueType::Text
    } else {
        ValueType::Other
    };
    let aliases = argument.get_all_aliases().unwrap_or_default();
    Some(Flag {
        name: argument.get_long()?.to_owned(),
        aliases: aliases.into_iter().map(str::to_owned).collect(),
        takes,
        value_type,
        is_list: matches!(argument.get_action(), ArgAction::Append),
        has_choices: !argument.get_possible_values().is_empty(),
        has_default: !argument.get_default_values().is_empty(),
    })
}

#[cfg(test)]
mod tests {
    use flag_sources::config_file::{flags_of, parse};

    use super::describe;

    #[test]
    fn configuration_file_entries_become_flags() {
        let server = describe(&crate::cli::subcommand("server"));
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
    fn false_in_the_config_file_disables_every_flag_that_may_be_on_by_default() {
        let command = crate::cli::subcommand("server");
        let server = describe(&command);
        for flag in command.get_arguments() {
            if flag.get_value_names().is_some_and(|names| names[0] == "BOOL") {
                let name = flag.get_long().unwrap();
                let entries = parse(&format!("{name}: false"), &server).unwrap();
                assert_eq!(flags_of(entries, &server).unwrap(), [format!("--{name}=false")]);
            }
        }
    }
}
