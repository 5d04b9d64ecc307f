//! The equivalence cache. It keeps the results of the plugins that read only the pod and one node, and reuses them for equivalent pods.
//! When a thousand replicas are scheduled, each evaluates only the nodes that have changed since the previous replica.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{NodeAffinity, PodSpec};

use crate::args::Args;
use crate::cache::Cluster;
use crate::fit_error::FitError;
use crate::node_info::NodeInfo;
use crate::pod_info::PodInfo;

/// The maximum number of equivalence classes that are cached.
const CLASSES_LIMIT: usize = 16;
/// The maximum number of plugin scores that are cached for a node.
pub const SCORES_LIMIT: usize = 4;

/// The scores of one node, one for each Score plugin whose results are cached, in the order of the scheduler profile's plugins.
pub type Scores = [i64; SCORES_LIMIT];

/// Caches the filter and score results of node-local plugins for classes of equivalent pods.
#[derive(Default)]
pub struct EquivalenceCache {
    /// The cached equivalence classes, with the most recently used last.
    classes: Vec<EquivalenceClass>,
    /// The temporary equivalence class of the pod that is being scheduled. It is used when that pod's results are not cached.
    once: Option<EquivalenceClass>,
}

/// The cached results for pods that are equivalent.
pub struct EquivalenceClass {
    /// A pod that represents this equivalence class. The node-local scheduler plugins treat all pods of the class alike.
    pod: Arc<PodInfo>,
    args: Arc<Args>,
    /// The cached filter and score results for the pods of this equivalence class, indexed by node ID. It is `None` if results are not
    /// cached for these pods.
    nodes: Option<Vec<CachedResult>>,
    /// The cached reason why the pods of this equivalence class fit on no node. The number is the version of the scheduler's cluster state
    /// for which that result is valid.
    fit_error: Option<(u64, FitError)>,
}

/// The cached filter and score results for one version of one node.
#[derive(Clone, Copy, Default)]
struct CachedResult {
    version: u64,
    fits: bool,
    scores: Option<Scores>,
}

fn node_affinity(spec: &PodSpec) -> Option<&NodeAffinity> {
    spec.affinity.as_ref()?.node_affinity.as_ref()
}

/// Returns whether the pods are indistinguishable to node-local plugins and to preemption.
fn are_equivalent(a: &PodInfo, b: &PodInfo) -> bool {
    let (Some(x), Some(y)) = (a.spec(), b.spec()) else {
        return false;
    };
    a.priority == b.priority
        && x.preemption_policy == y.preemption_policy
        && a.requests == b.requests
        && a.non_zero_requests == b.non_zero_requests
        && a.host_ports == b.host_ports
        && x.tolerations == y.tolerations
        && x.node_selector == y.node_selector
        && x.node_name == y.node_name
        && node_affinity(x) == node_affinity(y)
}

impl EquivalenceCache {
    /// Returns the pod's equivalence class with its cached results.
    pub fn class(&mut self, pod: &Arc<PodInfo>, args: &Arc<Args>) -> &mut EquivalenceClass {
        let is_it = |c: &EquivalenceClass| Arc::ptr_eq(&c.args, args) && are_equivalent(&c.pod, pod);
        match self.classes.iter().rposition(is_it) {
            Some(at) => self.classes[at..].rotate_left(1),
            None => {
                if self.classes.len() >= CLASSES_LIMIT {
                    self.classes.remove(0);
                }
                self.classes.push(EquivalenceClass::new(pod, args, Some(Vec::new())));
            }
        }
        self.classes.last_mut().expect("it is the last now")
    }

    /// Returns a temporary equivalence class that caches no results, for a pod that is restricted to specific nodes by name. Similar pods
    /// name different nodes, so caching would gain nothing.
    pub fn uncached(&mut self, pod: &Arc<PodInfo>, args: &Arc<Args>) -> &mut EquivalenceClass {
        self.once.insert(EquivalenceClass::new(pod, args, None))
    }
}

impl EquivalenceClass {
    fn new(pod: &Arc<PodInfo>, args: &Arc<Args>, nodes: Option<Vec<CachedResult>>) -> Self {
        Self { pod: pod.clone(), args: args.clone(), nodes, fit_error: None }
    }

    /// Returns the cached reason why no node fits the pods of this equivalence class, if the cluster has not changed since.
    pub fn fit_error(&self, cluster: &Cluster) -> Option<&FitError> {
        let known = self.fit_error.as_ref();
        known.and_then(|(version, error)| (*version == cluster.version()).then_some(error))
    }

    pub fn set_fit_error(&mut self, cluster: &Cluster, error: &FitError) {
        self.fit_error = Some((cluster.version(), error.clone()));
    }

    /// Returns whether the pods of this equivalence class fit on the node, calling `compute` on a cache miss.
    pub fn fits(&mut self, node: &NodeInfo, compute: impl FnOnce() -> bool) -> bool {
        let Some(nodes) = &mut self.nodes else {
            return compute();
        };
        let at = node.id as usize;
        if nodes.len() <= at {
            nodes.resize(at + 1, CachedResult::default());
        }
        let cached = &mut nodes[at];
        if cached.version != node.version {
            *cached = CachedResult { version: node.version, fits: compute(), scores: None };
        }
        cached.fits
    }

    /// Returns the node's scores, calling `compute` on a cache miss. [`fits`](Self::fits) must have been called for the node first.
    pub fn scores(&mut self, node: &NodeInfo, compute: impl FnOnce() -> Scores) -> Scores {
        match &mut self.nodes {
            Some(nodes) => *nodes[node.id as usize].scores.get_or_insert_with(compute),
            None => compute(),
        }
    }
}
