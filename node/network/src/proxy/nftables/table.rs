//! Tracks which Service uses which part of the proxy's nftables table, so that the transactions for a change can be computed from the
//! changed Services alone. It does no I/O.
//!
//! Services share chains and sets. Two Services may claim the same set element, for example if they have the same external IP. The Service
//! whose name sorts first gets the element.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use super::base::base_rules;
use super::{ENDPOINT_MAP, host_port_rules, service_rules, table_name};
use crate::kernel::ruleset::{Ruleset, difference};
use crate::proxy::ProxyConfig;
use crate::proxy::plan::Plan;
use crate::services::Key;

/// The owner of a part of the service proxy's nftables table. If several owners want the same set or map element, the variant that is
/// declared first gets it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Owner {
    Base,
    Service(Arc<Key>),
    HostPorts,
}

/// The state of the proxy's nftables table for one IP family.
#[derive(Debug, Default)]
pub(in crate::proxy) struct Table {
    chain_users: HashMap<String, usize>,
    set_users: HashMap<String, usize>,
    /// The elements that each owner, such as a Service or the host ports, wants in the nftables table's sets. For each set name, it maps
    /// the pair of an element's key and its owner to the element's value.
    claims: HashMap<String, BTreeMap<(String, Owner), String>>,
}

impl Table {
    /// Builds the state of the service proxy's nftables table for `plan`, and returns it with the table's complete ruleset.
    pub(in crate::proxy) fn new(plan: &Plan, config: &ProxyConfig) -> (Table, Ruleset) {
        let services = plan.services.iter();
        let services = services.map(|(key, ports)| (owner(key), service_rules(ports, config)));
        let host_ports = (Owner::HostPorts, host_port_rules(&plan.host_ports, config));
        let base = [(Owner::Base, base_rules(plan, config))].into_iter();
        let (mut table, mut all) = (Table::default(), Ruleset::default());
        for (owner, rules) in base.chain(services).chain([host_ports]) {
            table.claim(&owner, &rules);
            all.extend(&rules, |_| true);
        }
        (table, all)
    }

    /// Returns the nftables transactions that update the table to match `plan`. `before` holds the previous plan of the Services that
    /// changed and the previous host ports, as returned by [`Plan::merge`].
    pub(in crate::proxy) fn change(&mut self, before: &Plan, plan: &Plan, config: &ProxyConfig) -> Vec<String> {
        let mut changes = Vec::new();
        for (key, old) in &before.services {
            let rules = [old, plan.ports_of(key)].map(|ports| service_rules(ports, config));
            changes.push((owner(key), rules));
        }
        if before.host_ports != plan.host_ports {
            let rules = [before, plan].map(|plan| host_port_rules(&plan.host_ports, config));
            changes.push((Owner::HostPorts, rules));
        }
        let mut touched = Ruleset::default();
        for rules in changes.iter().flat_map(|(_, rules)| rules) {
            touched.extend(rules, |_| true);
        }
        let old = self.part(&touched);
        for (owner, [old, new]) in &changes {
            self.release(owner, old);
            self.claim(owner, new);
        }
        let new = self.part(&touched);
        // Endpoints leave their map after the switch, as chains do: a packet may be on its way there.
        let mut both = new.clone();
        both.extend(&old, |set| set.starts_with(ENDPOINT_MAP));
        let table = table_name(config.family());
        let mut steps = difference(&table, &old, &both);
        steps.push(difference(&table, &both, &new).concat());
        steps.retain(|step| !step.is_empty());
        steps
    }

    /// Returns what the proxy's nftables table currently holds for the chains, sets and elements that `touched` names.
    fn part(&self, touched: &Ruleset) -> Ruleset {
        let mut part = touched.clone();
        part.chains.retain(|name, _| self.chain_users.contains_key(name));
        part.sets.retain(|name, _| self.set_users.contains_key(name));
        for (name, set) in &mut part.sets {
            let winner = |key: &String| {
                let (first, value) = self.claims.get(name)?.range((key.clone(), Owner::Base)..).next()?;
                (first.0 == *key).then(|| (key.clone(), value.clone()))
            };
            set.elements = set.elements.keys().filter_map(winner).collect();
        }
        part
    }

    fn claim(&mut self, owner: &Owner, rules: &Ruleset) {
        for name in rules.chains.keys() {
            *self.chain_users.entry(name.clone()).or_default() += 1;
        }
        for (name, set) in &rules.sets {
            *self.set_users.entry(name.clone()).or_default() += 1;
            for (key, value) in &set.elements {
                let claims = self.claims.entry(name.clone()).or_default();
                claims.insert((key.clone(), owner.clone()), value.clone());
            }
        }
    }

    fn release(&mut self, owner: &Owner, rules: &Ruleset) {
        for name in rules.chains.keys() {
            count_down(&mut self.chain_users, name);
        }
        for (name, set) in &rules.sets {
            count_down(&mut self.set_users, name);
            if let Some(claims) = self.claims.get_mut(name) {
                for key in set.elements.keys() {
                    claims.remove(&(key.clone(), owner.clone()));
                }
            }
        }
    }
}

fn owner(key: &Key) -> Owner {
    Owner::Service(Arc::new(key.clone()))
}

fn count_down(users: &mut HashMap<String, usize>, name: &str) {
    match users.get_mut(name) {
        Some(count) if *count > 1 => *count -= 1,
        _ => drop(users.remove(name)),
    }
}
