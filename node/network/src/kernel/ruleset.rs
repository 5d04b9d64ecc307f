//! An nftables ruleset as a data structure, and the `nft` transactions that change one ruleset into another.
//!
//! A transaction is atomic for rules. But a packet that is passing through the rules while the transaction takes effect may still look into
//! a map that belonged to a replaced rule, and find it empty. So a chain is never modified, and its name is derived from its content. To
//! replace a chain, a new chain is added beside it, the map elements that jump to the old chain are switched to the new one, and then the
//! old chain is removed.
//!
//! This module must not depend on what the rules mean.

use std::collections::BTreeMap;
use std::fmt::Write;

use sha2::{Digest, Sha256};

/// The number of hash digits in a chain's name. The hash is computed from the chain's rules.
const HASH_DIGITS: usize = 10;

/// The weight of one nftables rule or chain in the limits on how large the rules for one Kubernetes namespace may be. One element of a set
/// has the weight 1. This is about the ratio of the memory that `nft` needs for them.
pub(crate) const RULE_COST: usize = 8;
/// How much one named nftables set counts towards a namespace's limit on the size of its rules. Sets are expensive, because the time that
/// the kernel takes to load them grows with the square of their number.
pub(crate) const SET_COST: usize = 64;

/// An nftables set or map. A set with a given name always has the same `specification`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Set {
    /// The nftables object type: `set`, `map`, or `counter`, which has no elements.
    pub(crate) kind: &'static str,
    /// The set's declaration in `nft` syntax: `type …; flags …;`.
    pub(crate) specification: String,
    /// The elements of this nftables set or map, from key to value. The elements of a set have no value. With `flags dynamic`, the kernel
    /// adds elements as packets pass, and the agent adds none.
    pub(crate) elements: BTreeMap<String, String>,
}

impl Set {
    pub(crate) fn is_dynamic(&self) -> bool {
        self.specification.contains("flags dynamic")
    }
}

/// An nftables chain. Two chains of the same name always have the same hook declaration, or both have none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Chain {
    /// The hook declaration of a base chain (`type … hook … priority …; policy …;`), or empty for a regular chain.
    pub(crate) hook: String,
    pub(crate) rules: Vec<String>,
}

/// The chains and sets of one nftables table.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Ruleset {
    pub(crate) sets: BTreeMap<String, Set>,
    pub(crate) chains: BTreeMap<String, Chain>,
}

/// One change of an nftables table, given as the affected parts of the table before and after the change.
#[derive(Debug, Default)]
pub(crate) struct Edit {
    pub(crate) before: Ruleset,
    pub(crate) after: Ruleset,
}

impl Ruleset {
    /// Adds the chains and sets of `from` that this ruleset lacks. The elements of a set in `from` are added too if `with_elements` returns
    /// true for that set's name.
    pub(crate) fn extend(&mut self, from: &Ruleset, with_elements: impl Fn(&str) -> bool) {
        for (name, chain) in &from.chains {
            let entry = self.chains.entry(name.clone());
            entry.or_insert_with(|| chain.clone());
        }
        for (name, set) in &from.sets {
            if !self.sets.contains_key(name) {
                self.set(set.kind, name, &set.specification);
            }
            for (key, value) in set.elements.iter().filter(|_| with_elements(name)) {
                self.element(name, key.clone(), value.clone());
            }
        }
    }

    pub(crate) fn set(&mut self, kind: &'static str, name: &str, specification: &str) {
        let set = Set { kind, specification: specification.to_owned(), elements: BTreeMap::new() };
        self.sets.insert(name.to_owned(), set);
    }

    /// Adds an element to a set that was declared before. The first of two equal keys wins.
    pub(crate) fn element(&mut self, set: &str, key: String, value: String) {
        let set = self.sets.get_mut(set).expect("every set is declared first");
        set.elements.entry(key).or_insert(value);
    }

    /// Adds a chain with a fixed name, which exists as long as the table does.
    pub(crate) fn fixed_chain(&mut self, name: &str, rules: Vec<String>) {
        let hook = String::new();
        self.chains.insert(name.to_owned(), Chain { hook, rules });
    }

    /// Adds a chain whose name depends on its rules, and returns its full name. Different rules give a different name.
    pub(crate) fn chain(&mut self, name: &str, rules: Vec<String>) -> String {
        let mut hash = hex::encode(Sha256::digest(rules.join("\n")));
        hash.truncate(HASH_DIGITS);
        let name = format!("{name}-{hash}");
        self.fixed_chain(&name, rules);
        name
    }

    pub(crate) fn hook(&mut self, name: &str, hook: &str, rules: Vec<String>) {
        self.chains.insert(name.to_owned(), Chain { hook: hook.to_owned(), rules });
    }
}

/// Returns one transaction that replaces the whole table with `new`.
pub(crate) fn full(table: &str, new: &Ruleset) -> String {
    let mut out = format!("add table {table}\ndelete table {table}\nadd table {table}\n");
    out.extend(difference(table, &Ruleset::default(), new));
    out
}

/// Returns two nftables transactions that replace the whole table but keep the elements of dynamic sets. `present` names the chains and
/// sets that the table currently holds.
///
/// Stale objects are deleted in the second transaction, because some kernels count the references of flushed rules until their transaction
/// has ended.
pub(crate) fn full_keeping_dynamic_sets(table: &str, present: &Ruleset, new: &Ruleset) -> [String; 2] {
    let mut out = format!("add table {table}\nflush table {table}\n");
    for (name, set) in present.sets.iter().filter(|(_, set)| set.kind != "counter") {
        let wanted = new.sets.get(name);
        if wanted.is_some_and(Set::is_dynamic) {
            continue;
        }
        line(&mut out, format_args!("flush {} {table} {name}", set.kind));
        // nft 1.0.6 misreads the `typeof` of a map that the kernel has, and then rejects new rules that use it.
        if wanted.is_some() {
            line(&mut out, format_args!("delete {} {table} {name}", set.kind));
        }
    }
    out.extend(difference(table, &Ruleset::default(), new));
    [out, remove(table, present, new)]
}

/// Returns the nftables transactions that change `table` from `old` to `new`, in the order in which they must run. The list is empty if the
/// rulesets are equal.
pub(crate) fn difference(table: &str, old: &Ruleset, new: &Ruleset) -> Vec<String> {
    let steps = steps(table, old, new).into_iter();
    steps.filter(|step| !step.is_empty()).collect()
}

/// Returns the three nftables transactions that change `table` from `old` to `new`: one adds the new sets and chains, one switches over to
/// them, and one removes the unused ones. Empty transactions are included, so that several tables can take each step together.
pub(crate) fn steps(table: &str, old: &Ruleset, new: &Ruleset) -> [String; 3] {
    [add, switch, remove].map(|step| step(table, old, new))
}

/// Returns the nftables transaction that adds the sets and chains that `new` has and `old` lacks. Nothing refers to them yet.
fn add(table: &str, old: &Ruleset, new: &Ruleset) -> String {
    let mut out = String::new();
    declare(&mut out, table, old, new);
    for (name, chain) in &new.chains {
        if !old.chains.contains_key(name) {
            for rule in &chain.rules {
                line(&mut out, format_args!("add rule {table} {name} {rule}"));
            }
        }
    }
    out
}

/// Returns the nftables commands that change `table` from the ruleset `old` to `new`. They rewrite the chains that exist in both and whose
/// rules differ, and update the elements of the sets that differ.
fn switch(table: &str, old: &Ruleset, new: &Ruleset) -> String {
    let mut out = String::new();
    for (name, chain) in &new.chains {
        if old.chains.get(name).is_some_and(|before| before != chain) {
            line(&mut out, format_args!("flush chain {table} {name}"));
            for rule in &chain.rules {
                line(&mut out, format_args!("add rule {table} {name} {rule}"));
            }
        }
    }
    let changed = new.sets.iter();
    let changed: Vec<_> = changed.filter(|(name, set)| old.sets.get(*name) != Some(set)).collect();
    for (name, set) in changed.iter().copied() {
        let before = old.sets.get(name).map(|set| &set.elements);
        let gone = before
            .into_iter()
            .flatten()
            .filter(|(key, value)| set.elements.get(*key) != Some(*value))
            .map(|(key, _)| (key, ""));
        elements(&mut out, "delete", table, name, gone);
    }
    for (name, set) in changed {
        let before = old.sets.get(name).map(|set| &set.elements);
        let added = set
            .elements
            .iter()
            .filter(|(key, value)| before.and_then(|b| b.get(*key)) != Some(*value))
            .map(|(key, value)| (key, value.as_str()));
        elements(&mut out, "add", table, name, added);
    }
    out
}

/// Returns the nftables transaction that deletes the chains and sets that `old` has and `new` lacks. Nothing refers to them any more.
fn remove(table: &str, old: &Ruleset, new: &Ruleset) -> String {
    let mut out = String::new();
    let chains = || old.chains.keys().filter(|name| !new.chains.contains_key(*name));
    // They may refer to each other.
    for name in chains() {
        line(&mut out, format_args!("flush chain {table} {name}"));
    }
    for name in chains() {
        line(&mut out, format_args!("delete chain {table} {name}"));
    }
    for (name, set) in &old.sets {
        if !new.sets.contains_key(name) {
            line(&mut out, format_args!("delete {} {table} {name}", set.kind));
        }
    }
    out
}

fn declare(out: &mut String, table: &str, old: &Ruleset, new: &Ruleset) {
    for (name, set) in new.sets.iter().filter(|(name, _)| !old.sets.contains_key(*name)) {
        line(out, format_args!("add {} {table} {name} {{ {} }}", set.kind, set.specification));
    }
    for (name, chain) in new.chains.iter().filter(|(name, _)| !old.chains.contains_key(*name)) {
        match chain.hook.as_str() {
            "" => line(out, format_args!("add chain {table} {name}")),
            hook => line(out, format_args!("add chain {table} {name} {{ {hook} }}")),
        }
    }
}

fn elements<'a>(
    out: &mut String,
    verb: &str,
    table: &str,
    set: &str,
    elements: impl Iterator<Item = (&'a String, &'a str)>,
) {
    let texts: Vec<String> =
        elements.map(|(key, value)| if value.is_empty() { key.clone() } else { format!("{key} : {value}") }).collect();
    if !texts.is_empty() {
        line(out, format_args!("{verb} element {table} {set} {{ {} }}", texts.join(", ")));
    }
}

fn line(out: &mut String, text: std::fmt::Arguments<'_>) {
    out.write_fmt(text).expect("a String takes everything");
    out.push('\n');
}

#[cfg(test)]
mod tests {
    use expect_test::{Expect, expect};

    use super::*;

    fn ruleset(services: &[(&str, &str)]) -> Ruleset {
        let mut ruleset = Ruleset::default();
        ruleset.set("map", "ips", "type ipv4_addr : verdict;");
        ruleset.hook("prerouting", "type nat hook prerouting priority dstnat;", vec!["ip daddr vmap @ips".into()]);
        for (name, to) in services {
            let chain = ruleset.chain(name, vec![format!("dnat to {to}")]);
            ruleset.element("ips", format!("10.43.0.{}", name.len()), format!("goto {chain}"));
        }
        ruleset
    }

    fn check(old: &Ruleset, new: &Ruleset, expect: Expect) {
        expect.assert_eq(&difference("ip x", old, new).join("---\n"));
    }

    #[test]
    fn updating_an_nftables_ruleset_emits_commands_only_for_the_parts_that_changed() {
        let one = ruleset(&[("a", "10.42.0.1")]);
        check(
            &Ruleset::default(),
            &one,
            expect![[r#"
                add map ip x ips { type ipv4_addr : verdict; }
                add chain ip x a-9cc8c24cc3
                add chain ip x prerouting { type nat hook prerouting priority dstnat; }
                add rule ip x a-9cc8c24cc3 dnat to 10.42.0.1
                add rule ip x prerouting ip daddr vmap @ips
                ---
                add element ip x ips { 10.43.0.1 : goto a-9cc8c24cc3 }
            "#]],
        );
        check(&one, &one, expect![""]);
        check(
            &one,
            &ruleset(&[("a", "10.42.0.2"), ("bb", "10.42.0.3")]),
            expect![[r#"
                add chain ip x a-8f209b32e7
                add chain ip x bb-52e02bec55
                add rule ip x a-8f209b32e7 dnat to 10.42.0.2
                add rule ip x bb-52e02bec55 dnat to 10.42.0.3
                ---
                delete element ip x ips { 10.43.0.1 }
                add element ip x ips { 10.43.0.1 : goto a-8f209b32e7, 10.43.0.2 : goto bb-52e02bec55 }
                ---
                flush chain ip x a-9cc8c24cc3
                delete chain ip x a-9cc8c24cc3
            "#]],
        );
        check(
            &one,
            &ruleset(&[("c", "10.42.0.1")]),
            expect![[r#"
                add chain ip x c-9cc8c24cc3
                add rule ip x c-9cc8c24cc3 dnat to 10.42.0.1
                ---
                delete element ip x ips { 10.43.0.1 }
                add element ip x ips { 10.43.0.1 : goto c-9cc8c24cc3 }
                ---
                flush chain ip x a-9cc8c24cc3
                delete chain ip x a-9cc8c24cc3
            "#]],
        );
    }
}
