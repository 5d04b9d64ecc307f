//! Decides the changes to Xebec's jumps and chains from an output of `iptables-save -t filter`. It does no I/O.
//!
//! Xebec's jump is the last rule of its chain. Version 0.7 put its jump before a final drop, also in a chain of the owner's. Such a jump
//! stays, because pods would be cut off without it.

use super::{HOOKS, Problem, TABLE, rules};
use crate::kernel::iptables::{Saved, target, words};
use crate::pod_network::plan::Subnet;

/// The comment that tells this version's jump from that of 0.7, also after the owner has appended a drop behind it.
const COMMENT: &str = "xebec-last";

/// A rule that leads to one of Xebec's chains.
struct Jump<'a> {
    chain: &'a str,
    rule: &'a str,
    /// Whether it is a jump of 0.7 that stands before a final drop.
    passes_drop: bool,
}

/// Returns the name of Xebec's chain for `hook`, and that of the one to which 0.7 jumped from a chain of the owner's.
pub(super) fn own_chains(hook: &str) -> [String; 2] {
    [format!("XEBEC-{hook}"), format!("XEBEC-INNER-{hook}")]
}

pub(super) fn own_jump(hook: &str) -> String {
    format!("-m comment --comment {COMMENT} -j XEBEC-{hook}")
}

/// Returns the lines that create or replace a chain.
pub(super) fn definition(chain: &str, rules: &[String]) -> String {
    format!(":{chain} - [0:0]\n") + &String::from_iter(rules.iter().map(|rule| format!("-A {chain} {rule}\n")))
}

fn jumps<'a>(saved: &'a Saved<'a>, hook: &str) -> Vec<Jump<'a>> {
    let own = own_chains(hook);
    let mut found = Vec::new();
    for chain in saved.chains(TABLE) {
        for (index, rule) in saved.rules(TABLE, chain).iter().enumerate() {
            if own.iter().any(|own| target(rule) == Some(own)) {
                let passes_drop = !rule.contains(COMMENT) && saved.catch_all(chain) > Some(index);
                found.push(Jump { chain, rule, passes_drop });
            }
        }
    }
    found
}

/// Returns the lines that delete Xebec's jumps and chains for `hook`.
fn deletions(saved: &Saved<'_>, hook: &str) -> String {
    let mut lines =
        String::from_iter(jumps(saved, hook).iter().map(|jump| format!("-D {} {}\n", jump.chain, jump.rule)));
    for chain in own_chains(hook).iter().filter(|own| saved.chains(TABLE).any(|chain| chain == *own)) {
        lines += &format!("-F {chain}\n-X {chain}\n");
    }
    lines
}

/// Returns the lines for `iptables-restore` that remove all that Xebec has added.
pub(super) fn removal(text: &str) -> String {
    HOOKS.map(|hook| deletions(&Saved::parse(text), hook)).concat()
}

/// Returns the lines for `iptables-restore` that correct Xebec's jumps and chains. There are none if those are right.
pub(super) fn changes(text: &str, subnet: &Subnet) -> String {
    let saved = Saved::parse(text);
    let mut lines = String::new();
    for hook in HOOKS {
        let found = jumps(&saved, hook);
        // A jump stays if the policy accepts again, as it does for a moment in `ufw reload`.
        let is_needed =
            text.contains(&format!("\n:{hook} DROP ")) || found.iter().any(|jump| jump.rule.contains(COMMENT));
        let is_last = found.len() == 1 && saved.rules(TABLE, hook).last().is_some_and(|rule| rule.contains(COMMENT));
        let kept = found.iter().find(|jump| jump.passes_drop).and_then(|jump| target(jump.rule));
        let [own, _] = own_chains(hook);
        let chain = kept.unwrap_or(&own);
        if kept.is_none() && !is_needed {
            lines += &deletions(&saved, hook);
            continue;
        }
        let rules = rules::own(subnet, hook);
        // The first rule has the addresses, as iptables shows them.
        if !saved.matches(TABLE, chain, &rules) || !saved.has([TABLE, chain, &rules[0]]) {
            lines += &definition(chain, &rules);
        }
        if kept.is_none() && !is_last {
            lines.extend(found.iter().map(|jump| format!("-D {} {}\n", jump.chain, jump.rule)));
            lines += &format!("-A {hook} {}\n", own_jump(hook));
        }
    }
    lines
}

/// Returns a problem for each jump of 0.7 that stands before a final drop.
pub(super) fn problems(text: &str, subnet: &Subnet) -> Vec<Problem> {
    let saved = Saved::parse(text);
    let mut problems = Vec::new();
    for hook in HOOKS {
        for Jump { chain, rule, .. } in jumps(&saved, hook).iter().filter(|jump| jump.passes_drop) {
            let cause = format!(
                "a jump of Xebec 0.7 lets pods pass the final drop of {hook}; it is not put back after a reboot or a reload"
            );
            let delete = format!("{}tables -D {chain} {rule}", subnet.family.nft());
            let advice = rules::advice(hook, &[subnet.cluster_cidr]);
            problems.push((cause, format!("{advice}. Then run `{delete}`, and save again")));
        }
    }
    problems
}

/// Returns a line for each final drop that pods pass only by a jump of 0.7, with the rules that they need without it.
pub fn passed_drops(text: &str) -> Vec<String> {
    let saved = Saved::parse(text);
    let line = |hook| {
        let jump = jumps(&saved, hook).into_iter().find(|jump| jump.passes_drop)?;
        // The first rule of each of Xebec's chains begins with `-s CLUSTER_CIDR`.
        let pods = words(saved.rules(TABLE, target(jump.rule)?).first()?).nth(1)?.parse().ok()?;
        Some(format!("{hook} ends with a drop, so {}", rules::advice(hook, &[pods])))
    };
    HOOKS.into_iter().filter_map(line).collect()
}

/// Returns the kernel's chains whose final drop holds for pods.
pub fn final_drops(text: &str) -> Vec<String> {
    let saved = Saved::parse(text);
    let holds =
        |hook: &&str| saved.catch_all(hook).is_some() && !jumps(&saved, hook).iter().any(|jump| jump.passes_drop);
    HOOKS.into_iter().filter(holds).map(str::to_owned).collect()
}
