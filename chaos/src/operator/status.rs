//! Checks `xebec status` of each of the operator's clusters against the testbed's probe.

use std::collections::BTreeMap;

use anyhow::{Result, bail};
use jiff::{SignedDuration, Timestamp};
use testbed::probe::{INTERVAL, Nodes, Probe, Sample, violations};

use super::observe;
use super::site::{KUBECONFIG, Site};
use super::state::Machine;
use super::step::{Role, name};

pub const RULE: u8 = 6;
/// The age of its Lease from which a node counts as lost.
const HEARTBEAT_LIMIT: SignedDuration = SignedDuration::from_secs(40);

/// Probes each cluster until its state may last, or has lasted too long.
pub fn check(site: &Site, state: &[Machine]) -> Result<()> {
    let clusters = state.iter().enumerate().filter_map(|(number, one)| Some((&one.view.as_ref()?.cluster, number)));
    BTreeMap::from_iter(clusters).into_values().try_for_each(|master| check_master(site, state, master))
}

fn check_master(site: &Site, state: &[Machine], master: usize) -> Result<()> {
    let machine = &site.machines[master];
    let status = machine.command("steps.sh xebec status --output=json");
    let mut probe = Probe::new(&machine.path(KUBECONFIG), status, Nodes::Real { tolerations: Vec::new() })?;
    // The probe's result would not matter, and it is slow in a broken cluster.
    if !is_healed(state, master, Timestamp::now()) && probe.problems().is_some() {
        return Ok(());
    }
    let mut samples = Vec::new();
    loop {
        let sample = probe.sample();
        let sample = Sample { is_healed: is_healed(&observe::all(site)?, master, Timestamp::now()), ..sample };
        if sample.may_last() {
            return Ok(());
        }
        samples.push(sample);
        if let Some(violation) = violations(&samples).pop() {
            bail!("on {}, {violation}", name(master));
        }
        std::thread::park_timeout(INTERVAL);
    }
}

/// Returns whether the operator has left nothing undone in the cluster of `master`: all its machines take part in it, with one build.
fn is_healed(state: &[Machine], master: usize, now: Timestamp) -> bool {
    let Some(view) = &state[master].view else { return false };
    let running = |wanted: &String| {
        let (_, machine) = state.iter().enumerate().find(|(number, _)| name(*number) == *wanted)?;
        let is_well = machine.runs() && !machine.is_impaired && machine.running_build == state[master].running_build;
        is_well.then_some(machine)
    };
    let is_member = |machine: &Machine| {
        let agrees =
            machine.view.as_ref().is_some_and(|own| own.cluster == view.cluster && own.members == view.members);
        agrees || machine.role == Role::Witness.name()
    };
    // Status rightly reports two voters as a problem.
    view.members.len() != 2
        && view.members.iter().all(|member| running(member).is_some_and(is_member))
        && view.nodes.keys().all(|node| running(node).is_some())
        && view.nodes.values().all(|node| now.duration_since(node.heartbeat) < HEARTBEAT_LIMIT)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operator::state::{Node, View};

    #[test]
    fn cluster_is_healed_only_while_all_its_machines_take_part() {
        let nodes = [0, 1].map(|machine| (name(machine), Node::default())).into();
        let view = View { members: [name(0)].into(), nodes, ..View::default() };
        let agent = Machine { invocation: "first".into(), ..Machine::default() };
        let master = Machine { view: Some(view), ..agent.clone() };
        let check = |agent, now| is_healed(&[master.clone(), agent, Machine::default()], 0, now);
        let now = Timestamp::default();
        assert!(check(agent.clone(), now));
        assert!(!check(agent.clone(), now + HEARTBEAT_LIMIT));
        assert!(!check(Machine { is_impaired: true, ..agent }, now));
        assert!(!check(Machine::default(), now));
    }
}
