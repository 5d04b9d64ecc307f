//! Lets pod traffic pass a host firewall that drops packets by default, as Docker and ufw set it up.
//!
//! A packet that Xebec's own tables accept can still be dropped in another table, so the pods' traffic must be accepted in the host's table
//! too. `placement` decides where. This module must not depend on Services.

use cluster_settings::ports::PROBES as PROBE_PORT;
use ipnet::IpNet;

use super::BRIDGE;
use super::placement::{Place, Rules, is_own, rules_for_pods};
use super::plan::Subnet;
use crate::error::NetworkError;
use crate::family::IpFamily;
use crate::kernel::iptables::{self, Saved, target};
use crate::kernel::nft;

const TABLE: &str = "filter";
/// The kernel's chains that pods' packets must pass.
const HOOKS: [&str; 2] = ["FORWARD", "INPUT"];
/// The match for packets that are not for the host. `INPUT` may share the owner's chain, and the rules for forwarded packets would then open
/// the bridge's address to everybody. In IPv6, a local address counts as unicast too.
const ONLY_FORWARDED: &str = "-m addrtype --dst-type UNICAST -m addrtype ! --dst-type LOCAL ";

/// Why the host's firewall needs its owner, and the fix.
pub(super) type Problem = (String, String);

/// The jump that lets pods' packets pass one of [`HOOKS`].
struct Jump<'a> {
    hook: &'static str,
    chain: &'a str,
    before: Option<usize>,
}

/// Returns the name of the chain with Xebec's rules for `hook`. From a chain of the owner's, the jump leads to another one, because
/// version 0.6 could not remove its own while a jump that it does not know refers to it.
fn own_chain(hook: &str, is_inner: bool) -> String {
    format!("XEBEC-{}{hook}", if is_inner { "INNER-" } else { "" })
}

impl Jump<'_> {
    fn last(hook: &'static str) -> Self {
        Jump { hook, chain: hook, before: None }
    }

    fn target(&self) -> String {
        own_chain(self.hook, self.chain != self.hook)
    }

    fn rule(&self) -> String {
        let only = if self.hook == "FORWARD" && self.chain != self.hook { ONLY_FORWARDED } else { "" };
        format!("{only}-m comment --comment xebec-pods -j {}", self.target())
    }

    fn is_in_place(&self, saved: &Saved<'_>) -> bool {
        let rules = saved.rules(TABLE, self.chain);
        let is_of_owner = |rule: &&&str| !is_own(rule);
        let owners_before = |index: usize| rules[..index].iter().filter(is_of_owner).count();
        jumps_of(saved, self.hook).len() == 1
            && matches!(saved.positions([TABLE, self.chain, &self.rule()])[..],
                [index] if owners_before(index) == owners_before(self.before.unwrap_or(rules.len())))
    }

    /// Returns the line that adds the jump to `saved` without Xebec's present jumps.
    fn insertion(&self, saved: &Saved<'_>) -> String {
        let (chain, rule) = (self.chain, self.rule());
        // Appending is also right if another program has added rules since they were read.
        let Some(index) = self.before else {
            return format!("-A {chain} {rule}\n");
        };
        let preceding = saved.rules(TABLE, chain)[..index].iter().filter(|rule| !is_own(rule)).count();
        format!("-I {chain} {} {rule}\n", preceding + 1)
    }
}

/// Returns the present jumps for `hook`, each as chain, index and rule.
fn jumps_of<'a>(saved: &'a Saved<'a>, hook: &str) -> Vec<(&'a str, usize, &'a str)> {
    let targets = [false, true].map(|is_inner| own_chain(hook, is_inner));
    let rules = |chain| saved.rules(TABLE, chain).iter().enumerate().map(move |(index, rule)| (chain, index, *rule));
    let leads_there = |rule: &str| target(rule).is_some_and(|to| targets.iter().any(|own| own == to));
    saved.chains(TABLE).flat_map(rules).filter(|(.., rule)| leads_there(rule)).collect()
}

fn deletions(saved: &Saved<'_>) -> String {
    let all = HOOKS.into_iter().flat_map(|hook| jumps_of(saved, hook));
    all.map(|(chain, _, rule)| format!("-D {chain} {rule}\n")).collect()
}

/// Returns the rules of Xebec's chain for `hook`.
fn own_rules(subnet: &Subnet, hook: &str) -> Vec<String> {
    let pods = subnet.cluster_cidr;
    let forward = vec![
        format!("-s {pods} -j ACCEPT"),
        format!("-d {pods} -j ACCEPT"),
        // The mark is that of Services' traffic from outside, whose endpoint may be another node.
        "-m mark --mark 0x4000/0x4000 -j ACCEPT".to_owned(),
        "-m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT".to_owned(),
    ];
    let dns = subnet.cluster_dns.map(|dns| format!("-s {pods} -d {} -j ACCEPT", IpNet::from(dns)));
    // What a pod sends to its own node is not masqueraded, so rules that admit the cluster's machines do not match it.
    let mut input = vec![format!("-s {pods} -i {BRIDGE} -j ACCEPT")];
    input.extend(dns);
    // Nodes probe each other between their bridges' addresses.
    input.push(format!("-s {pods} -d {pods} -p udp -m udp --dport {PROBE_PORT} -j ACCEPT"));
    if subnet.family == IpFamily::V6 {
        // Unlike ARP, neighbour solicitations and advertisements pass the firewall.
        let accept = |kind| format!("-i {BRIDGE} -p ipv6-icmp -m icmp6 --icmpv6-type {kind} -j ACCEPT");
        input.extend([135, 136].map(accept));
    }
    if hook == "FORWARD" { forward } else { input }
}

/// Returns the jump for `hook`, and a problem if no place is right. A jump in `hook` itself then stays, so that no working host is cut off.
fn jump<'a>(saved: &'a Saved<'a>, subnet: &Subnet, hook: &'static str) -> (Jump<'a>, Option<Problem>) {
    let pods = subnet.cluster_cidr;
    let owners = match (Rules { saved, pods }).place(hook) {
        Place::In { chain, before } => return (Jump { hook, chain, before }, None),
        Place::Nowhere { because_of } => because_of,
    };
    let present = jumps_of(saved, hook).into_iter().find(|(chain, ..)| *chain == hook);
    let before = present.map(|(_, index, _)| index).filter(|index| Some(*index) < saved.catch_all(hook));
    let effect = match before {
        Some(_) => "pods pass those denials until the firewall is reloaded, and are cut off then",
        None => "pods are cut off",
    };
    let cause = format!(
        "Xebec's rules have no place between the denials of the iptables chain {owners} and its final drop: {effect}"
    );
    let rules = Vec::from_iter(rules_for_pods(hook, pods).iter().map(|conditions| format!("`{conditions} -j ACCEPT`")))
        .join(" and ");
    let fix = format!(
        "insert {rules} into {hook}, before its last jump to {owners} and behind the denials that must hold for pods"
    );
    (Jump { hook, chain: hook, before }, Some((cause, fix)))
}

/// Adds iptables rules that accept pod traffic. Does nothing if iptables is not installed, since no other program can have added iptables
/// rules then. A failure to add the rules is an error only if the host has `DROP` or `REJECT` rules, and is otherwise logged.
pub(super) async fn reconcile(subnet: &Subnet) -> Result<Vec<Problem>, NetworkError> {
    if !iptables::is_installed(subnet.family) {
        return Ok(Vec::new());
    }
    let Some(text) = list(subnet.family).await else {
        return Ok(append_once(subnet).await);
    };
    let saved = Saved::parse(&text);
    let [(forward, first), (input, second)] = HOOKS.map(|hook| jump(&saved, subnet, hook));
    let jumps = [forward, input];
    // The first rule of each chain has the addresses, as iptables shows them.
    let is_whole = |jump: &Jump<'_>| {
        let (chain, rules) = (jump.target(), own_rules(subnet, jump.hook));
        saved.matches(TABLE, &chain, &rules) && saved.has([TABLE, &chain, &rules[0]]) && jump.is_in_place(&saved)
    };
    if !jumps.iter().all(is_whole) {
        match apply(subnet, &saved, &jumps).await {
            Ok(()) => tracing::info!("added the rules for pods to the host's firewall"),
            Err(error) if text.contains(" DROP") || text.contains(" REJECT") => return Err(error),
            Err(error) => {
                tracing::warn!(%error, "failed to add pod rules to the host's firewall; it may block pod traffic")
            }
        }
    }
    Ok(first.into_iter().chain(second).collect())
}

/// Lists the table, unless iptables cannot. It then fails, or prints only a comment.
async fn list(family: IpFamily) -> Option<String> {
    iptables::save_table(family, TABLE).await.ok().filter(|text| !text.contains("' is incompatible"))
}

/// Writes Xebec's chains, and moves the jumps in the same transaction, so that no packet of a pod is dropped meanwhile.
async fn apply(subnet: &Subnet, saved: &Saved<'_>, jumps: &[Jump<'_>]) -> Result<(), NetworkError> {
    let mut text = format!("*{TABLE}\n");
    for jump in jumps {
        let chain = jump.target();
        text += &format!(":{chain} - [0:0]\n");
        text.extend(own_rules(subnet, jump.hook).iter().map(|rule| format!("-A {chain} {rule}\n")));
    }
    text += &deletions(saved);
    text.extend(jumps.iter().map(|jump| jump.insertion(saved)));
    iptables::restore(subnet.family, &(text + "COMMIT\n")).await
}

/// Appends the jumps that are missing in a table that iptables cannot list, as after `nft` has added a rule to it.
async fn append_once(subnet: &Subnet) -> Vec<Problem> {
    let (table, pods) = (format!("{} {TABLE}", subnet.family.nft()), subnet.cluster_cidr);
    for jump in HOOKS.map(Jump::last) {
        let has_jump = nft::has_rules(&table, jump.hook, &jump.target()).await
            || iptables::has(subnet.family, [TABLE, jump.hook, &jump.rule()]).await.unwrap_or(false);
        if !has_jump && let Err(error) = apply(subnet, &Saved::default(), &[jump]).await {
            tracing::warn!(%error, "failed to add pod rules to the host's firewall; it may block pod traffic");
        }
    }
    // Otherwise the kernel has no such table, or iptables has failed for a moment.
    if !nft::has_rules(&table, "FORWARD", "hook forward").await {
        return Vec::new();
    }
    vec![(
        format!(
            "iptables cannot list the table `{table}`, so the rules for pods ({pods}) may stand behind a drop, or before a denial"
        ),
        "move the rules that were added with nft to a table of their own; `nft list ruleset` shows them".to_owned(),
    )]
}

/// Creates the empty chain `KUBE-IPTABLES-HINT`, from which kube-proxy and CNI providers detect which iptables backend the host uses. Like
/// the chain that the kubelet creates, it stays until a reboot.
pub(crate) async fn add_iptables_hint(families: &[IpFamily]) {
    for family in families.iter().filter(|family| iptables::is_installed(**family)) {
        if let Err(error) = iptables::restore(*family, "*mangle\n:KUBE-IPTABLES-HINT - [0:0]\nCOMMIT\n").await {
            tracing::warn!(%error, "failed to create the iptables chain KUBE-IPTABLES-HINT");
        }
    }
}

pub(super) async fn remove(family: IpFamily) -> Result<(), NetworkError> {
    if !iptables::is_installed(family) {
        return Ok(());
    }
    let text = match list(family).await {
        Some(text) if !text.contains(":XEBEC-") => return Ok(()),
        Some(text) => deletions(&Saved::parse(&text)),
        None => {
            // The owner's rules may keep iptables from that too. Xebec's chains are then emptied, but stay.
            let table = format!("{} {TABLE}", family.nft());
            for jump in HOOKS.map(Jump::last) {
                let _ = iptables::remove(family, [TABLE, jump.hook, &jump.rule()]).await;
                let _ = nft::apply(TABLE, &format!("flush chain {table} {}\n", jump.target())).await;
            }
            return Ok(());
        }
    };
    let chains = HOOKS.into_iter().flat_map(|hook| [false, true].map(|is_inner| own_chain(hook, is_inner)));
    let chains = String::from_iter(chains.map(|chain| format!(":{chain} - [0:0]\n-X {chain}\n")));
    iptables::restore(family, &format!("*{TABLE}\n{text}{chains}COMMIT\n")).await
}
