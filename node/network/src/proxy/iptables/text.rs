//! Chains of iptables as data, and the `iptables-restore` input that changes one set of chains into another.
//!
//! Only chains that differ are written. Each table changes atomically, so no packet sees half of a change. This module must not know what
//! the rules mean.

use std::collections::BTreeMap;

/// iptables chains by name, each with its rules.
pub(in crate::proxy) type Chains = BTreeMap<String, Vec<String>>;

/// The proxy's chains in the iptables tables `nat` and `filter`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(in crate::proxy) struct Tables {
    pub(in crate::proxy) nat: Chains,
    pub(in crate::proxy) filter: Chains,
}

/// The service proxy's fixed iptables chains, which exist whatever the Services are, each with its table. A name may occur in both tables.
const BASE_CHAINS: [(&str, &str); 7] = [
    ("nat", "XEBEC-DNS"),
    ("nat", "KUBE-SERVICES"),
    ("nat", "KUBE-NODEPORTS"),
    ("nat", "KUBE-POSTROUTING"),
    ("nat", "KUBE-MARK-MASQ"),
    ("filter", "KUBE-SERVICES"),
    ("filter", "KUBE-REJECT"),
];
/// The name prefixes of the chains that are created and removed with Services.
const SERVICE_CHAIN_PREFIXES: [&str; 6] = ["KUBE-SVC-", "KUBE-SVL-", "KUBE-EXT-", "KUBE-FW-", "KUBE-SEP-", "KUBE-HP-"];

impl Tables {
    /// Finds the service proxy's chains from a previous run in the output of `iptables-save`. Their rules are marked as unknown, so that
    /// the next update rewrites or removes each chain.
    pub(in crate::proxy) fn left_behind(saved: &str) -> Tables {
        let mut tables = Tables::default();
        let mut table = "";
        for line in saved.lines() {
            match line.split_at_checked(1) {
                Some(("*", name)) => table = name,
                Some((":", chain)) => {
                    let name = chain.split(' ').next().unwrap_or_default();
                    let chains = match table {
                        "nat" => &mut tables.nat,
                        "filter" => &mut tables.filter,
                        _ => continue,
                    };
                    if BASE_CHAINS.contains(&(table, name))
                        || SERVICE_CHAIN_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
                    {
                        chains.insert(name.to_owned(), vec!["unknown".to_owned()]);
                    }
                }
                _ => {}
            }
        }
        tables
    }

    /// Returns the input for `iptables-restore --noflush` that changes `old` into these tables; it is empty if they are equal.
    pub(in crate::proxy) fn since(&self, old: &Tables) -> String {
        // Translation first: a Service that gains an endpoint is served before it is no longer refused.
        table("nat", &old.nat, &self.nat) + &table("filter", &old.filter, &self.filter)
    }
}

fn table(name: &str, old: &Chains, new: &Chains) -> String {
    let changed = || new.iter().filter(|(name, rules)| old.get(*name) != Some(*rules));
    let gone = || old.keys().filter(|name| !new.contains_key(*name));
    if changed().next().is_none() && gone().next().is_none() {
        return String::new();
    }
    let mut lines = vec![format!("*{name}")];
    // To declare a chain empties it.
    let declared = changed().map(|(name, _)| name).chain(gone());
    lines.extend(declared.map(|name| format!(":{name} - [0:0]")));
    for (name, rules) in changed() {
        lines.extend(rules.iter().map(|rule| format!("-A {name} {rule}")));
    }
    lines.extend(gone().map(|name| format!("-X {name}")));
    lines.push("COMMIT\n".to_owned());
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;

    fn tables(chains: &[(&str, &[&str])]) -> Tables {
        let owned = |rules: &[&str]| rules.iter().map(ToString::to_string).collect();
        let nat = chains.iter().map(|(name, rules)| (name.to_string(), owned(rules)));
        Tables { nat: nat.collect(), filter: Chains::default() }
    }

    #[test]
    fn iptables_update_writes_only_the_chains_that_have_changed() {
        let old = tables(&[("A", &["-j B"]), ("B", &["-j C"]), ("C", &[])]);
        let new = tables(&[("A", &["-j D"]), ("C", &[]), ("D", &["-j C", "-j RETURN"])]);
        assert_eq!(old.since(&old), "");
        expect![[r#"
            *nat
            :A - [0:0]
            :D - [0:0]
            :B - [0:0]
            -A A -j D
            -A D -j C
            -A D -j RETURN
            -X B
            COMMIT
        "#]]
        .assert_eq(&new.since(&old));
    }

    #[test]
    fn iptables_chains_left_by_a_previous_run_are_rewritten_or_deleted() {
        let saved = "# Generated\n*nat\n:PREROUTING ACCEPT [0:0]\n:KUBE-SVC-A - [0:0]\n:KUBE-SVC-B - [0:0]\n:DOCKER - [0:0]\n\
                     -A PREROUTING -j KUBE-SERVICES\nCOMMIT\n*mangle\n:KUBE-SVC-C - [0:0]\nCOMMIT\n";
        let new = tables(&[("KUBE-SVC-A", &["-j RETURN"])]);
        expect![[r#"
            *nat
            :KUBE-SVC-A - [0:0]
            :KUBE-SVC-B - [0:0]
            -A KUBE-SVC-A -j RETURN
            -X KUBE-SVC-B
            COMMIT
        "#]]
        .assert_eq(&new.since(&Tables::left_behind(saved)));
    }
}
