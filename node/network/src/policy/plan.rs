//! Computes the desired content of the nftables tables for NetworkPolicies, and updates it incrementally. It does no I/O.
//!
//! A change of a policy or of a local pod rebuilds the rules of its namespace. A change of a pod on another node only changes the elements
//! of address sets.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;

use super::cluster::{Changes, Cluster};
use super::owners::{LocalPods, Owners};
use super::rules::{Counters, MAX_COST, NamespaceRules, base};
use super::sandboxes::Sandbox;
use super::sets::Sets;
use super::{BRIDGE_TABLE, FILTER_TABLE, PolicyConfig, binding};
use crate::kernel::ruleset::{Edit, Ruleset, full};

/// Each namespace may exceed [`MAX_COST`], the size limit of its NetworkPolicy rules, by the elements of this many nftables sets that each
/// hold the addresses of all pods on other nodes.
const FREE_SETS: usize = 4;

/// The desired content of the two nftables tables that enforce NetworkPolicies, which have the families `inet` and `bridge`.
#[derive(Debug, Default)]
pub(super) struct Plan {
    /// The rules of each namespace that has isolated pods on this node.
    namespaces: BTreeMap<String, NamespaceRules>,
    sets: Sets,
    local: LocalPods,
    /// The UID of the pod that has each address.
    uids: HashMap<IpAddr, String>,
    /// The pod sandboxes for which the NetworkPolicy rules of the nftables `bridge` table were built, or `None` if those rules have not
    /// been built yet.
    sandboxes: Option<Vec<Sandbox>>,
    bridge: Ruleset,
}

/// The changes that turn one planned state of the NetworkPolicy nftables tables into the next.
#[derive(Debug, Default)]
pub(super) struct Difference {
    pub(super) filter: Edit,
    pub(super) bridge: Edit,
    /// The new nftables counters, each with the policy and direction that it belongs to, or `None` if they are unchanged.
    pub(super) counters: Option<Counters>,
    /// The IP addresses that a pod has released in this update of the NetworkPolicy plan. The set is left empty unless a policy isolates
    /// some pod on this node, before or after the update.
    pub(super) vacated: BTreeSet<IpAddr>,
}

impl Plan {
    /// Applies the pending changes in `cluster` to the plan, and returns how the nftables rules differ as a result. `local` and `sandboxes`
    /// are the complete current lists of this node's pods and sandboxes, not changes.
    pub(super) fn update(
        &mut self,
        cluster: &mut Cluster,
        local: LocalPods,
        sandboxes: &[Sandbox],
        config: &PolicyConfig,
    ) -> Difference {
        let changes = cluster.changes.replace(Changes::default());
        let changes = changes.filter(|_| self.sandboxes.is_some());
        let is_partial = changes.is_some();
        let mut changes = changes.unwrap_or_default();
        for (one, other) in [(&self.local, &local), (&local, &self.local)] {
            for (ip, pod) in one {
                let is_same = is_partial && other.get(ip) == Some(pod);
                if !is_same || changes.namespaces.contains(&pod.namespace) {
                    changes.addresses.insert(*ip);
                    changes.namespaces.insert(pod.namespace.clone());
                }
            }
        }
        let owners = Owners { cluster, local: &local };
        let mut difference = Difference::default();
        let (filter, was_isolating) = (&mut difference.filter, !self.namespaces.is_empty());
        let addresses = Some(&changes.addresses).filter(|_| is_partial);
        self.sets.follow(owners, addresses, filter);
        let grown = self.namespaces.iter().filter(|(_, rules)| !self.fits(rules, owners));
        changes.namespaces.extend(grown.map(|(name, _)| name.clone()));
        if self.replace_rules(&changes.namespaces, owners, config, filter) {
            let all = self.namespaces.values();
            difference.counters = Some(all.flat_map(|rules| rules.counters.clone()).collect());
        }
        if difference.counters.is_some() || self.sandboxes.as_deref() != Some(sandboxes) {
            difference.bridge = self.bind(sandboxes);
        }
        if !is_partial {
            let all = owners.addresses().chain(self.uids.keys().copied());
            changes.addresses.extend(all);
        }
        difference.vacated = self.follow_uids(&changes.addresses, owners);
        if !was_isolating && self.namespaces.is_empty() {
            difference.vacated.clear();
        }
        self.local = local;
        difference
    }

    /// Returns the complete rulesets of the two nftables tables: that of the family `inet`, and that of the family `bridge`.
    pub(super) fn tables(&self, config: &PolicyConfig) -> (Ruleset, &Ruleset) {
        let mut filter = base(config);
        for rules in self.namespaces.values() {
            filter.extend(&rules.filter, |_| true);
        }
        self.sets.write(&mut filter);
        (filter, &self.bridge)
    }

    /// Returns one nftables transaction that replaces the whole content of the two NetworkPolicy tables, `FILTER_TABLE` and `BRIDGE_TABLE`.
    pub(super) fn replacement(&self, config: &PolicyConfig) -> String {
        let (filter, bridge) = self.tables(config);
        full(FILTER_TABLE, &filter) + &full(BRIDGE_TABLE, bridge)
    }

    /// Returns the pods of this node whose traffic is denied because the NetworkPolicies of their namespace are too large to enforce. A pod
    /// may appear more than once.
    pub(super) fn closed_pods(&self) -> impl Iterator<Item = &network_policy::Pod> {
        let closed = self.namespaces.values().filter(|rules| rules.is_closed);
        closed.flat_map(|rules| &rules.isolated).filter_map(|(ip, _)| self.local.get(ip)?.pod.as_ref())
    }

    fn fits(&self, rules: &NamespaceRules, owners: Owners<'_>) -> bool {
        let free = FREE_SETS * owners.cluster.remote_addresses().len();
        MAX_COST.checked_sub(rules.cost).is_some_and(|left| self.sets.fit(&rules.sets, left + free, owners))
    }

    /// Rebuilds the NetworkPolicy rules of the given `namespaces`, and records the changes in `edit`. Returns whether any of these
    /// namespaces has rules now or had rules before.
    fn replace_rules(
        &mut self,
        namespaces: &BTreeSet<String>,
        owners: Owners<'_>,
        config: &PolicyConfig,
        edit: &mut Edit,
    ) -> bool {
        let (mut former, mut has_rules) = (Vec::new(), false);
        for namespace in namespaces {
            former.extend(self.namespaces.remove(namespace));
            if let Some(mut rules) = NamespaceRules::new(namespace, owners, config) {
                if !self.fits(&rules, owners) {
                    rules = rules.closed(config);
                }
                edit.after.extend(&rules.filter, |_| true);
                for (name, set) in &rules.sets {
                    self.sets.hold(name, set, owners, edit);
                }
                self.namespaces.insert(namespace.clone(), rules);
                has_rules = true;
            }
        }
        // Only now, so that a set that goes from one namespace to another stays.
        for rules in &former {
            edit.before.extend(&rules.filter, |_| true);
            (rules.sets.keys()).for_each(|name| self.sets.release(name, edit));
        }
        let base = base(config);
        edit.before.extend(&base, |_| true);
        edit.after.extend(&base, |_| true);
        has_rules || !former.is_empty()
    }

    fn bind(&mut self, sandboxes: &[Sandbox]) -> Edit {
        let isolated = self.namespaces.values().flat_map(|rules| &rules.isolated);
        let after = binding::rules(sandboxes, &isolated.copied().collect());
        let before = std::mem::replace(&mut self.bridge, after.clone());
        self.sandboxes = Some(sandboxes.to_vec());
        Edit { before, after }
    }

    /// Updates the record of which pod has each of `addresses`, by looking them up in `owners`. Returns the addresses whose previous pod no
    /// longer has them.
    fn follow_uids(&mut self, addresses: &BTreeSet<IpAddr>, owners: Owners<'_>) -> BTreeSet<IpAddr> {
        let mut vacated = addresses.clone();
        vacated.retain(|ip| {
            let new = owners.uid(*ip);
            let old = match new {
                Some(uid) => self.uids.insert(*ip, uid.to_owned()),
                None => self.uids.remove(ip),
            };
            old.is_some_and(|old| new != Some(&old))
        });
        vacated
    }
}
