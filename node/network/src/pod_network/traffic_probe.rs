//! Decides the health check `pod-traffic` from connections between probe pods: which to try, and when their failures count. It does no I/O.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

use tokio::time::Instant;

use super::probes::FAILURE_THRESHOLD;
use crate::family::IpFamily;
use crate::probe_directory::Named;

/// How many addresses on other nodes are tried in one round, beside those that are failing.
const OTHERS_PER_ROUND: usize = 4;
/// How many failing targets on other nodes are followed. A node's cost so does not grow with the cluster.
const MAX_FOLLOWED: usize = 6;

type Others = BTreeMap<(String, IpFamily), Named>;

/// The way that a probe's connection takes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Way {
    SameNode,
    Service,
    Node(String),
    /// From the host's own network to a pod on another node. A pod's connection to a NodePort or a load balancer takes this way too.
    HostToNode(String),
}

impl Way {
    fn node(&self) -> Option<&String> {
        match self {
            Way::SameNode | Way::Service => None,
            Way::Node(name) | Way::HostToNode(name) => Some(name),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Target {
    pub(super) way: Way,
    pub(super) address: IpAddr,
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.way {
            Way::SameNode => write!(f, "pods on the same node ({})", self.address),
            Way::Service => write!(f, "pods through a Service ({})", self.address),
            Way::Node(name) => write!(f, "pods on the node {name} ({})", self.address),
            Way::HostToNode(name) => {
                write!(f, "pods on the node {name} with this node's address, as through a NodePort ({})", self.address)
            }
        }
    }
}

/// The failures in a row of one target.
struct Streak {
    count: u32,
    since: Instant,
    /// Whether the target is known to have been there since the first failure. Another node's agent may have ended just before.
    was_there: bool,
}

impl Streak {
    fn counts(&self) -> bool {
        self.count >= FAILURE_THRESHOLD && self.was_there
    }
}

pub(super) struct Traffic {
    /// The last address on another node that had its turn. Each node begins with its own successors, so that all are tried at once.
    turn: (String, IpFamily),
    streaks: BTreeMap<Target, Streak>,
}

impl Traffic {
    pub(super) fn new(node_name: &str) -> Traffic {
        Traffic { turn: (node_name.to_owned(), IpFamily::V6), streaks: BTreeMap::new() }
    }

    /// Returns the targets of the next round: the `local` ones, the failing ones, and those of the `others` whose turn it is.
    pub(super) fn next_round(&mut self, local: Vec<Target>, others: &Others) -> Vec<Target> {
        self.streaks.retain(|target, streak| {
            let Some(name) = target.way.node() else {
                return local.contains(target);
            };
            let named = others.get(&(name.clone(), IpFamily::of(target.address)));
            let named = named.filter(|named| named.address == target.address);
            streak.was_there |= named.is_some_and(|named| named.at > streak.since);
            named.is_some()
        });
        let later = others.range(&self.turn..).filter(|(key, _)| **key != self.turn);
        let next = Vec::from_iter(later.chain(others.range(..=&self.turn)).take(OTHERS_PER_ROUND));
        let both_ways = |((name, _), named): &(&(String, IpFamily), &Named)| {
            [Way::Node(name.clone()), Way::HostToNode(name.clone())].map(|way| Target { way, address: named.address })
        };
        let mut all = Vec::from_iter(next.iter().flat_map(both_ways).chain(local).chain(self.streaks.keys().cloned()));
        if let Some((key, _)) = next.last() {
            self.turn = (*key).clone();
        }
        all.sort();
        all.dedup();
        all
    }

    pub(super) fn record(&mut self, target: Target, connects: bool, now: Instant) {
        let is_other = |target: &Target| target.way.node().is_some();
        let has_room = !is_other(&target) || self.streaks.keys().filter(|one| is_other(one)).count() < MAX_FOLLOWED;
        if connects {
            self.streaks.remove(&target);
        } else if has_room || self.streaks.contains_key(&target) {
            let first = Streak { count: 0, since: now, was_there: !is_other(&target) };
            let streak = self.streaks.entry(target).or_insert(first);
            streak.count = streak.count.saturating_add(1);
        }
    }

    /// Returns whether a target has failed, but not yet often enough.
    pub(super) fn is_undecided(&self) -> bool {
        self.streaks.values().any(|streak| streak.count < FAILURE_THRESHOLD)
    }

    /// Returns whether a target has failed in its last attempt.
    pub(super) fn is_failing(&self) -> bool {
        !self.streaks.is_empty()
    }

    /// Returns whether the pods of this node do not even reach each other. No other machine can be the cause of that.
    pub(super) fn fails_locally(&self) -> bool {
        self.streaks.iter().any(|(target, streak)| target.way == Way::SameNode && streak.counts())
    }

    /// Returns the cause for the check, if it fails.
    pub(super) fn cause(&self) -> Option<String> {
        let failing = self.streaks.iter().filter(|(_, streak)| streak.counts());
        let failing = Vec::from_iter(failing.map(|(target, _)| target.to_string()));
        (!failing.is_empty()).then(|| format!("this node's pods cannot connect to {}", failing.join(", or to ")))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::time::Duration;

    use super::*;

    fn cluster(nodes: u32, at: Instant) -> Others {
        let node = |n: u32| ((format!("n{n:04}"), IpFamily::V4), Named { address: IpAddr::V4((n << 8).into()), at });
        (1..nodes).map(node).collect()
    }

    /// Runs a round in which only `works` connects, and returns its targets.
    fn round(traffic: &mut Traffic, others: &Others, now: Instant, works: impl Fn(&Target) -> bool) -> Vec<Target> {
        let targets = traffic.next_round(Vec::new(), others);
        targets.iter().for_each(|target| traffic.record(target.clone(), works(target), now));
        targets
    }

    #[test]
    fn every_node_has_its_turn_and_a_round_stays_small_although_all_fail() {
        let (mut traffic, now) = (Traffic::new("n0000"), Instant::now());
        let others = cluster(1001, now);
        let rounds = Vec::from_iter((0..250).map(|_| round(&mut traffic, &others, now, |_| false)));
        assert_eq!(rounds.iter().map(Vec::len).max(), Some(2 * OTHERS_PER_ROUND + MAX_FOLLOWED));
        assert_eq!(BTreeSet::from_iter(rounds.into_iter().flatten()).len(), 2000);
    }

    #[test]
    fn failures_towards_a_node_count_only_while_it_names_its_probe_pod() {
        let (mut traffic, start) = (Traffic::new("n0000"), Instant::now());
        let (now, later) = (start + Duration::from_secs(1), start + Duration::from_secs(2));
        let works = |target: &Target| target.way != Way::Node("n0002".into());
        for _ in 0..FAILURE_THRESHOLD {
            round(&mut traffic, &cluster(100, start), now, works);
        }
        assert_eq!((traffic.cause(), traffic.is_undecided()), (None, false), "its agent may have ended");
        round(&mut traffic, &cluster(100, later), later, works);
        assert_eq!(traffic.cause().unwrap(), "this node's pods cannot connect to pods on the node n0002 (0.0.2.0)");
        round(&mut traffic, &cluster(2, later), later, works);
        assert_eq!(traffic.cause(), None);
    }
}
