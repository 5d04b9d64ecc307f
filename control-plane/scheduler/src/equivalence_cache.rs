//! The equivalence cache: results of the plugins that read nothing but the pod and one node, kept for equivalent pods. Of a
//! thousand replicas, each evaluates only the nodes that have changed since the last.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{NodeAffinity, PodSpec};

use crate::args::Args;
use crate::cache::Cluster;
use crate::fit_error::FitError;
use crate::node_info::NodeInfo;
use crate::pod_info::PodInfo;

/// Equivalence classes that are cached.
const CLASSES_LIMIT: usize = 16;
/// Scores that are remembered for a node.
pub const SCORES_LIMIT: usize = 4;

/// Scores of one node, in the order of the profile's plugins.
pub type Scores = [i64; SCORES_LIMIT];

/// See the module.
#[derive(Default)]
pub struct EquivalenceCache {
    /// The one used last is at the end.
    classes: Vec<EquivalenceClass>,
    /// For the pod that is looked at now, if it is like no other.
    once: Option<EquivalenceClass>,
}

/// The cached results for pods that are equivalent.
pub struct EquivalenceClass {
    /// One of them.
    pod: Arc<PodInfo>,
    args: Arc<Args>,
    /// By the number of the node. None where nothing is remembered.
    nodes: Option<Vec<CachedResult>>,
    /// Why no node took such a pod, with the version of the cluster that this is true of.
    fit_error: Option<(u64, FitError)>,
}

/// The results for one node at one version.
#[derive(Clone, Copy, Default)]
struct CachedResult {
    version: u64,
    fits: bool,
    scores: Option<Scores>,
}

fn node_affinity(spec: &PodSpec) -> Option<&NodeAffinity> {
    spec.affinity.as_ref()?.node_affinity.as_ref()
}

/// Whether neither such a plugin nor preemption can tell the pods apart.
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
    /// What is known for pods like this one.
    pub fn class(&mut self, pod: &Arc<PodInfo>, args: &Arc<Args>) -> &mut EquivalenceClass {
        let is_it =
            |c: &EquivalenceClass| Arc::ptr_eq(&c.args, args) && are_equivalent(&c.pod, pod);
        match self.classes.iter().rposition(is_it) {
            Some(at) => self.classes[at..].rotate_left(1),
            None => {
                if self.classes.len() >= CLASSES_LIMIT {
                    self.classes.remove(0);
                }
                self.classes
                    .push(EquivalenceClass::new(pod, args, Some(Vec::new())));
            }
        }
        self.classes.last_mut().expect("it is the last now")
    }

    /// For a pod that names its nodes: others name other ones, and nothing is gained by remembering.
    pub fn uncached(&mut self, pod: &Arc<PodInfo>, args: &Arc<Args>) -> &mut EquivalenceClass {
        self.once.insert(EquivalenceClass::new(pod, args, None))
    }
}

impl EquivalenceClass {
    fn new(pod: &Arc<PodInfo>, args: &Arc<Args>, nodes: Option<Vec<CachedResult>>) -> Self {
        Self {
            pod: pod.clone(),
            args: args.clone(),
            nodes,
            fit_error: None,
        }
    }

    /// Why no node takes such a pod, if the cluster is still as it was when that was found out.
    pub fn fit_error(&self, cluster: &Cluster) -> Option<&FitError> {
        let known = self.fit_error.as_ref();
        known.and_then(|(version, error)| (*version == cluster.version()).then_some(error))
    }

    pub fn set_fit_error(&mut self, cluster: &Cluster, error: &FitError) {
        self.fit_error = Some((cluster.version(), error.clone()));
    }

    /// Whether the node would take such a pod; `compute` is asked where that is not known.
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
            *cached = CachedResult {
                version: node.version,
                fits: compute(),
                scores: None,
            };
        }
        cached.fits
    }

    /// The node's scores; it has been asked whether it [`fits`](Self::fits).
    pub fn scores(&mut self, node: &NodeInfo, compute: impl FnOnce() -> Scores) -> Scores {
        match &mut self.nodes {
            Some(nodes) => *nodes[node.id as usize].scores.get_or_insert_with(compute),
            None => compute(),
        }
    }
}
