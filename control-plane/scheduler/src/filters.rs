//! Prepares and runs the filter plugins for one pod, and records why they rejected the nodes.
//!
//! Upstream: `pkg/scheduler/framework/runtime`.

use std::collections::BTreeSet;

use crate::cluster_events::ClusterEvents;
use crate::framework::{Abort, Cycle, Filter, NodeFilter, Rejection};
use crate::node_info::NodeInfo;
use crate::plugins::{LOCAL, runs_for};
use crate::pod_info::PodInfo;
use crate::profile::Profile;

/// The filters that apply to one pod.
#[derive(Default)]
pub struct Filters<'a> {
    /// The prepared filters. Node-local filters, which read only the pod and one node, come first.
    rows: Vec<(&'static Filter, NodeFilter<'a>)>,
    /// The number of filters at the start of `rows` that read only the pod and the one node under test, and nothing else in the cluster.
    local: usize,
    /// If set, the names of the only nodes on which the pod may fit, as restricted by the PreFilter plugins.
    pub only: Option<BTreeSet<String>>,
    /// The names of the filters whose PreFilter restricted the set of nodes.
    pub narrowed_by: BTreeSet<&'static str>,
    aborts: Vec<(&'static str, Abort)>,
}

/// A filter plugin's rejection of a pod, on one node or on all nodes.
#[derive(Clone)]
pub struct PluginRejection {
    pub by: &'static Filter,
    pub rejection: Rejection,
}

impl<'a> Filters<'a> {
    /// Prepares the profile's filters for the pod (PreFilter). Fails if a filter rejects the pod regardless of the node.
    pub fn prepare(cycle: Cycle<'a>, profile: &Profile) -> Result<Self, PluginRejection> {
        let mut filters = Self::default();
        for by in profile.filters.iter().filter(|row| runs_for(row.name, cycle.pod)) {
            let result = (by.prepare)(cycle).map_err(|rejection| PluginRejection { by, rejection })?;
            if let Some(names) = result.only {
                filters.narrowed_by.insert(by.name);
                filters.only = Some(match filters.only.take() {
                    Some(others) => others.intersection(&names).cloned().collect(),
                    None => names,
                });
            }
            filters.aborts.extend(result.abort.map(|abort| (by.name, abort)));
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

    /// Returns the error of a filter that failed to evaluate a node, if any.
    pub fn error(&self) -> Option<String> {
        let mut aborts = self.aborts.iter();
        aborts.find_map(|(name, abort)| Some(format!("running \"{name}\" filter plugin: {}", abort.get()?)))
    }

    /// Returns the rejection from the first filter that rejects `node`, or `None` if the pod fits. `node` may be a copy on which pods were
    /// added or removed for a simulation.
    pub fn rejection(&self, node: &NodeInfo) -> Option<PluginRejection> {
        let rejected = |(by, check): &(&'static Filter, NodeFilter<'a>)| {
            let rejection = check(node).err()?;
            Some(PluginRejection { by, rejection })
        };
        self.rows.iter().find_map(rejected)
    }

    /// Returns whether the node passes the node-local filters, which read only the pod and the node.
    pub fn local_pass(&self, node: &NodeInfo) -> bool {
        let mut rows = self.rows[..self.local].iter();
        rows.all(|(_, check)| check(node).is_ok())
    }

    /// Returns whether all filters that apply to the pod read only the pod and the one node under test, and no PreFilter has restricted the
    /// set of nodes.
    pub fn are_local(&self) -> bool {
        self.local == self.rows.len() && self.only.is_none()
    }

    /// Returns whether the node passes the filters that are not node-local, which are those that may read more than the pod and this one
    /// node.
    pub fn others_pass(&self, node: &NodeInfo) -> bool {
        let mut rows = self.rows[self.local..].iter();
        rows.all(|(_, check)| check(node).is_ok())
    }
}

/// The reasons why each node rejected a pod.
#[derive(Default)]
pub struct Diagnosis<'a> {
    pub nodes: Vec<(&'a NodeInfo, Rejection)>,
    /// The reason why the pod was rejected by all nodes that have no entry of their own in `nodes`.
    pub others: Option<Rejection>,
    /// The number of nodes in the cluster.
    pub total: usize,
    /// The names of the filters that rejected the pod.
    pub by: BTreeSet<&'static str>,
    /// The cluster events that may make the pod schedulable.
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

    /// Returns the nodes on which preemption could make room for the pod.
    pub fn candidates(&self) -> impl Iterator<Item = &'a NodeInfo> {
        let helped = self.nodes.iter().filter(|(_, rejection)| rejection.resolvable);
        helped.map(|(node, _)| *node)
    }
}
