//! Finds the place among the owner's iptables rules for the jump to Xebec's (ADR 0167). It does no I/O.
//!
//! Xebec's rules only accept. They must come after every rule that denies something specific, and before the one that drops the rest.

use std::collections::BTreeSet;

use ipnet::IpNet;

use crate::kernel::iptables::{Saved, target, unconditional_target, words};

const TABLE: &str = "filter";
/// The beginning of the names of Xebec's chains.
const OWN: &str = "XEBEC-";
/// The targets that only record a packet.
const LOGGING: [&str; 3] = ["LOG", "NFLOG", "ULOG"];

/// Where the jump belongs that lets pods' packets pass one of the kernel's chains.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Place<'a> {
    /// In this chain, before the rule with the index `before`, or else last.
    In { chain: &'a str, before: Option<usize> },
    /// No place is right, because of this chain of the owner's.
    Nowhere { because_of: &'a str },
}

pub(super) fn is_own(rule: &str) -> bool {
    target(rule).is_some_and(|to| to.starts_with(OWN))
}

/// The owner's rules in the table `filter` of one IP family.
pub(super) struct Rules<'a> {
    pub(super) saved: &'a Saved<'a>,
    /// The cluster CIDR.
    pub(super) pods: IpNet,
}

impl<'a> Rules<'a> {
    fn of(&self, chain: &'a str) -> &'a [&'a str] {
        self.saved.rules(TABLE, chain)
    }

    fn is_chain(&self, name: &str) -> bool {
        self.saved.chains(TABLE).any(|chain| chain == name)
    }

    /// Returns the place for the kernel's chain `hook`. It is the end of that chain if the owner's own rules accept the pods where
    /// Xebec's have no place.
    pub(super) fn place(&self, hook: &'a str) -> Place<'a> {
        match self.place_in(hook) {
            Place::Nowhere { .. } if self.accepts_pods(hook) => Place::In { chain: hook, before: None },
            place => place,
        }
    }

    fn place_in(&self, chain: &'a str) -> Place<'a> {
        let Some(end) = self.saved.catch_all(chain) else {
            return Place::In { chain, before: None };
        };
        let Some(inner) = self.chain_at(chain, end).filter(|inner| self.denies_something(inner)) else {
            return Place::In { chain, before: Some(self.start_of_final_drop(chain, end)) };
        };
        if self.is_always_reached(inner) && !self.denies_all_pods(inner) {
            self.place_in(inner)
        } else {
            Place::Nowhere { because_of: inner }
        }
    }

    /// Returns the rules that may deny between the jump that `hook` has and the place where it belongs.
    fn passed(&self, hook: &'a str) -> Vec<String> {
        let (place, mut passed) = (self.place(hook), Vec::new());
        let mut next = self.of(hook).iter().position(|rule| is_own(rule)).map(|start| (hook, start));
        while let Some((chain, start)) = next {
            let drop = self.saved.catch_all(chain);
            let (end, inner) = match place {
                Place::In { chain: last, before } if last == chain => (before.or(drop), None),
                _ => (drop, drop.and_then(|index| self.chain_at(chain, index))),
            };
            let between = self.of(chain).iter().take(end.unwrap_or(usize::MAX)).skip(start);
            passed.extend(between.filter(|rule| self.may_deny(rule)).map(|rule| format!("-A {chain} {rule}")));
            next = inner.map(|inner| (inner, 0));
        }
        passed
    }

    /// Returns the chain to which the rule with this index jumps, if it is no verdict.
    fn chain_at(&self, chain: &'a str, index: usize) -> Option<&'a str> {
        target(self.of(chain)[index]).filter(|to| self.is_chain(to))
    }

    /// Returns the index of the first rule that only prepares the drop at `end`: it logs, or rejects a whole protocol in its own way.
    fn start_of_final_drop(&self, chain: &'a str, end: usize) -> usize {
        let is_part = |rule: &&&str| {
            let is_logging = target(rule).is_some_and(|to| LOGGING.contains(&to));
            is_own(rule) || is_logging || is_denial(rule) && matches_only_protocol(rule)
        };
        end - self.of(chain)[..end].iter().rev().take_while(is_part).count()
    }

    /// Returns whether a chain that ends with a drop also denies something specific.
    fn denies_something(&self, chain: &'a str) -> bool {
        self.saved.catch_all(chain).is_none_or(|end| {
            self.of(chain)[..self.start_of_final_drop(chain, end)].iter().any(|rule| self.may_deny(rule))
                || self.chain_at(chain, end).is_some_and(|inner| self.denies_something(inner))
        })
    }

    /// A target that is not known here, such as `NFQUEUE`, may deny. The recursion ends because the kernel allows no cycles.
    fn may_deny(&self, rule: &'a str) -> bool {
        match target(rule) {
            Some(to) if self.is_chain(to) => self.of(to).iter().any(|rule| self.may_deny(rule)),
            Some(to) => !LOGGING.contains(&to) && !matches!(to, "ACCEPT" | "RETURN"),
            None => false,
        }
    }

    /// Returns whether no rule sends only some packets to this chain, directly or through others.
    fn is_always_reached(&self, chain: &str) -> bool {
        self.saved.chains(TABLE).all(|parent| {
            let rules = self.of(parent);
            rules.iter().enumerate().filter(|(_, rule)| target(rule) == Some(chain)).all(|(index, rule)| {
                unconditional_target(rule).is_some()
                    && !rules[..index].iter().any(|earlier| may_return(earlier))
                    && self.is_always_reached(parent)
            })
        })
    }

    /// Returns whether the chain denies addresses that include all pods', as a rule against forged private addresses does.
    fn denies_all_pods(&self, chain: &'a str) -> bool {
        let range = |text: &str| text.parse::<IpNet>().ok();
        self.of(chain).iter().filter(|rule| self.may_deny(rule)).any(|rule| match *without_state(&conditions(rule)) {
            ["-s" | "-d", text] => range(text).is_some_and(|range| range.contains(&self.pods)),
            ["!", "-s" | "-d", text] => range(text).is_some_and(|range| !range.contains(&self.pods)),
            [] => target(rule).is_some_and(|inner| self.denies_all_pods(inner)),
            _ => false,
        })
    }

    /// Returns whether the kernel's chain has all of [`rules_for_pods`] before its final drop.
    fn accepts_pods(&self, hook: &'a str) -> bool {
        let reached = &self.of(hook)[..self.saved.catch_all(hook).unwrap_or_default()];
        let accepting = reached.iter().filter(|rule| target(rule) == Some("ACCEPT"));
        let present = Vec::from_iter(accepting.map(|rule| conditions(rule).join(" ")));
        rules_for_pods(hook, self.pods).iter().all(|needed| present.contains(needed))
    }
}

/// Returns the rules in an output of `iptables-save -t filter` that may deny, and that pods pass only as long as Xebec's jumps stand where
/// they are.
pub fn passed_denials(text: &str) -> Vec<String> {
    let saved = Saved::parse(text);
    let first = saved.rules(TABLE, "XEBEC-FORWARD").first();
    let Some(pods) = first.and_then(|rule| conditions(rule).get(1)?.parse().ok()) else {
        return Vec::new();
    };
    let rules = Rules { saved: &saved, pods };
    let passed = BTreeSet::from_iter(["FORWARD", "INPUT"].into_iter().flat_map(|hook| rules.passed(hook)));
    passed.into_iter().collect()
}

/// Returns the conditions of the rules with which an owner accepts the pods in the kernel's chain `hook`.
pub(super) fn rules_for_pods(hook: &str, pods: IpNet) -> Vec<String> {
    let ends = if hook == "FORWARD" { &["-s", "-d"][..] } else { &["-s"] };
    ends.iter().map(|end| format!("{end} {pods}")).collect()
}

/// Returns whether a rule can make a packet leave its chain without a verdict.
fn may_return(rule: &str) -> bool {
    target(rule) == Some("RETURN") || words(rule).any(|word| word == "-g")
}

fn is_denial(rule: &str) -> bool {
    matches!(target(rule), Some("DROP" | "REJECT"))
}

/// Returns the words of a rule that select packets, without a comment.
fn conditions(rule: &str) -> Vec<&str> {
    let mut all = Vec::from_iter(words(rule).take_while(|word| !matches!(*word, "-j" | "-g")));
    if let Some(at) = all.windows(3).position(|three| three == ["-m", "comment", "--comment"]) {
        let is_quoted = rule.contains("--comment \"");
        all.drain(at..all.len().min(at + if is_quoted { 3 } else { 4 }));
    }
    all
}

fn matches_only_protocol(rule: &str) -> bool {
    let all = conditions(rule);
    let rest = match all[..] {
        ["-p", name, "-m", module, ref rest @ ..] if name == module => rest,
        ["-p", _, ref rest @ ..] | ref rest => rest,
    };
    without_state(rest).is_empty()
}

/// Removes a last condition that every new connection meets.
fn without_state<'c, 'w>(conditions: &'c [&'w str]) -> &'c [&'w str] {
    match conditions {
        [rest @ .., "-m", "conntrack", "--ctstate", "NEW"] | [rest @ .., "-m", "state", "--state", "NEW"] => rest,
        all => all,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(rules: &str) -> String {
        let lines = rules.split("; ").map(|rule| format!("-A {rule}\n"));
        format!("*filter\n:X - [0:0]\n:Y - [0:0]\n{}", String::from_iter(lines))
    }

    #[test]
    fn upgrade_lists_exactly_the_denials_behind_which_the_jump_moves() {
        for (rules, expected) in [
            ("X -j Y; X -j DROP; Y -s 192.0.2.0/24 -j RETURN; Y -j DROP", "-A X -j Y"),
            ("X -i eth1 -j Y; Y -j ACCEPT; X -p tcp -j REJECT; X -j REJECT", ""),
            (
                "X -i eth1 -j DROP; X -j Y; Y -o eth2 -j DROP; Y -j LOG; Y -j DROP",
                "-A X -i eth1 -j DROP-A Y -o eth2 -j DROP",
            ),
            ("X -s 10.0.0.0/8 -j DROP; X -j DROP", "-A X -s 10.0.0.0/8 -j DROP"),
        ] {
            let own = "XEBEC-FORWARD -s 10.42.0.0/16 -j ACCEPT; FORWARD -i eth3 -j DROP; FORWARD -j XEBEC-FORWARD";
            assert_eq!(passed_denials(&table(&format!("{own}; FORWARD -j X; {rules}"))).concat(), expected, "{rules}");
        }
    }

    #[test]
    fn jump_stands_after_every_specific_denial_and_before_the_final_drop() {
        const SMTP: &str = "X -p tcp -m tcp --dport 25 -j DROP; X -j DROP";
        const ACCEPT: &str = "FORWARD -s 10.42.0.0/16 -j ACCEPT; FORWARD -d 10.42.0.0/16 -j ACCEPT";
        for (rules, expected) in [
            ("FORWARD -j X; X -i tun0 -g Y; X -j DROP".into(), "FORWARD 0"),
            (
                "FORWARD -j X; X ! -s 192.0.2.0/24 -m conntrack --ctstate NEW -j Y; X -j Y; Y -j DROP".into(),
                "nowhere X",
            ),
            (format!("FORWARD -i eth1 -j X; FORWARD -j X; {ACCEPT}; {SMTP}"), "nowhere X"),
            (
                format!("FORWARD -i eth1 -j X; FORWARD -s 10.42.0.0/16 -o eth1 -j ACCEPT; FORWARD -j X; {SMTP}"),
                "nowhere X",
            ),
            ("".to_owned(), "FORWARD last"),
            ("FORWARD -s 192.0.2.0/24 -j DROP; FORWARD -j REJECT".into(), "FORWARD 1"),
            (
                "FORWARD -i eth1 -j DROP; FORWARD -j LOG; FORWARD -p tcp -m tcp -j REJECT; FORWARD -j DROP".into(),
                "FORWARD 1",
            ),
            (
                "FORWARD -s 192.0.2.0/24 -j X; FORWARD -j X; X -m limit --limit 3/min -j LOG; X -j DROP".into(),
                "FORWARD 1",
            ),
            (
                "FORWARD -j X; X -i eth0 -j ACCEPT; X -p udp -m comment --comment a -j REJECT; X -j REJECT".into(),
                "FORWARD 0",
            ),
            ("FORWARD -j X; X ! -i eth0 -j RETURN; X -j DROP".into(), "FORWARD last"),
            (format!("FORWARD -j X; {SMTP}"), "X 1"),
            (format!("INPUT -j X; FORWARD -m comment --comment \"a -j b\" -j X; {SMTP}"), "X 1"),
            (format!("FORWARD -j Y; Y -j X; {SMTP}"), "X 1"),
            ("FORWARD -j X; X -j Y; X -j DROP; Y -i eth1 -j NFQUEUE".into(), "X 1"),
            ("FORWARD -s 192.0.2.0/24 -j Y; FORWARD -j X; X -i eth1 -j Y; X -j Y; Y -j DROP".into(), "X 1"),
            (format!("FORWARD -s 192.0.2.0/24 -j X; FORWARD -j X; {SMTP}"), "nowhere X"),
            (format!("FORWARD -s 192.0.2.0/24 -j Y; FORWARD -j X; Y -j X; {SMTP}"), "nowhere X"),
            (format!("FORWARD -j Y; FORWARD -j X; Y ! -s 192.0.2.0/24 -j RETURN; Y -j X; {SMTP}"), "nowhere X"),
            ("FORWARD -j X; X -s 10.0.0.0/8 -j DROP; X -j DROP".into(), "nowhere X"),
            ("FORWARD -j X; X -j Y; X -j DROP; Y -s 10.0.0.0/8 -j DROP".into(), "nowhere X"),
            (format!("FORWARD -i eth1 -j X; {ACCEPT}; FORWARD -j X; {SMTP}"), "FORWARD last"),
        ] {
            let text = table(&rules);
            let saved = Saved::parse(&text);
            let found = match (Rules { saved: &saved, pods: "10.42.0.0/16".parse().unwrap() }).place("FORWARD") {
                Place::In { chain, before: Some(index) } => format!("{chain} {index}"),
                Place::In { chain, before: None } => format!("{chain} last"),
                Place::Nowhere { because_of } => format!("nowhere {because_of}"),
            };
            assert_eq!(found, expected, "{rules}");
        }
    }
}
