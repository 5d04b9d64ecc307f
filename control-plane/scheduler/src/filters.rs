//! The filters of one pod, prepared, and why they rejected the nodes.
//!
//! Upstream: `pkg/scheduler/framework/runtime`.

use std::collections::BTreeSet;

use crate::cluster_events::ClusterEvents;
use crate::framework::{Abort, Cycle, Filter, NodeFilter, Rejection};
use crate::node_info::NodeInfo;
use crate::plugins::LOCAL;
use crate::pod_info::PodInfo;
use crate::profile::Profile;

/// The filters that apply to one pod.
#[derive(Default)]
pub struct Filters<'a> {
    /// Those that look at nothing but the pod and one node come first.
    rows: Vec<(&'static Filter, NodeFilter<'a>)>,
    /// How many of these there are.
    local: usize,
    /// Where given, only these nodes come into question.
    pub only: Option<BTreeSet<String>>,
    /// The filters that narrowed the nodes.
    pub narrowed_by: BTreeSet<&'static str>,
    aborts: Vec<(&'static str, Abort)>,
}

/// One filter's rejection of one node, or of all.
#[derive(Clone)]
pub struct PluginRejection {
    pub by: &'static Filter,
    pub rejection: Rejection,
}

impl<'a> Filters<'a> {
    /// Fails where a filter rejects the pod as a whole.
    pub fn prepare(cycle: Cycle<'a>, profile: &Profile) -> Result<Self, PluginRejection> {
        let mut filters = Self::default();
        for by in &profile.filters {
            let result =
                (by.prepare)(cycle).map_err(|rejection| PluginRejection { by, rejection })?;
            if let Some(names) = result.only {
                filters.narrowed_by.insert(by.name);
                filters.only = Some(match filters.only.take() {
                    Some(others) => others.intersection(&names).cloned().collect(),
                    None => names,
                });
            }
            filters
                .aborts
                .extend(result.abort.map(|abort| (by.name, abort)));
            let Some(check) = result.check else {
                continue;
            };
            filters.rows.push((by, check));
            if LOCAL.contains(&by.name) && filters.local + 1 == filters.rows.len() {
                filters.local += 1;
            }
        }
        Ok(filters)
    }

    /// The error of a filter that could not look at a node.
    pub fn error(&self) -> Option<String> {
        let mut aborts = self.aborts.iter();
        aborts.find_map(|(name, abort)| {
            Some(format!(
                "running \"{name}\" filter plugin: {}",
                abort.get()?
            ))
        })
    }

    /// The first filter that rejects the node; none if the pod fits. The node may be a trial copy.
    pub fn rejection(&self, node: &NodeInfo) -> Option<PluginRejection> {
        let rejected = |(by, check): &(&'static Filter, NodeFilter<'a>)| {
            let rejection = check(node).err()?;
            Some(PluginRejection { by, rejection })
        };
        self.rows.iter().find_map(rejected)
    }

    /// Whether the filters let the node pass that look at nothing but the pod and the node.
    pub fn local_pass(&self, node: &NodeInfo) -> bool {
        let mut rows = self.rows[..self.local].iter();
        rows.all(|(_, check)| check(node).is_ok())
    }

    /// Whether no other filter applies.
    pub fn are_local(&self) -> bool {
        self.local == self.rows.len() && self.only.is_none()
    }

    /// Whether all other filters let the node pass.
    pub fn others_pass(&self, node: &NodeInfo) -> bool {
        let mut rows = self.rows[self.local..].iter();
        rows.all(|(_, check)| check(node).is_ok())
    }
}

/// Why no node took a pod.
#[derive(Default)]
pub struct Diagnosis<'a> {
    pub nodes: Vec<(&'a NodeInfo, Rejection)>,
    /// Goes for every node that is not listed.
    pub others: Option<Rejection>,
    /// Nodes in the cluster.
    pub total: usize,
    /// The filters that rejected.
    pub by: BTreeSet<&'static str>,
    /// What may help.
    pub events: ClusterEvents,
}

impl<'a> Diagnosis<'a> {
    pub fn add(&mut self, pod: &PodInfo, node: &'a NodeInfo, rejected: PluginRejection) {
        self.add_plugin(pod, rejected.by);
        self.nodes.push((node, rejected.rejection));
    }

    pub fn add_plugin(&mut self, pod: &PodInfo, by: &'static Filter) {
        self.by.insert(by.name);
        self.events = self.events.or((by.events)(pod));
    }

    /// The nodes that could take the pod without some of their pods.
    pub fn candidates(&self) -> impl Iterator<Item = &'a NodeInfo> {
        let helped = self
            .nodes
            .iter()
            .filter(|(_, rejection)| rejection.resolvable);
        helped.map(|(node, _)| *node)
    }
}
