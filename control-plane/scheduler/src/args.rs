//! Settings of plugins, with upstream's defaults. Each profile has its own.
//!
//! Upstream: `pkg/scheduler/apis/config/types_pluginargs.go`.

use std::time::Duration;

use k8s_openapi::api::core::v1::NodeAffinity;

use crate::extenders::Extender;
use crate::resources::ResourceName;
use crate::spread::Constraint;

/// The plugin arguments of one profile.
#[derive(Clone, Debug)]
pub struct Args {
    pub node_affinity: NodeAffinityArgs,
    pub node_resources: NodeResourcesArgs,
    /// The resources that NodeResourcesBalancedAllocation balances.
    pub balanced: Vec<ResourceName>,
    pub spread: SpreadArgs,
    pub pod_affinity: PodAffinityArgs,
    pub preemption: PreemptionArgs,
    pub volume_binding: VolumeBindingArgs,
    pub dynamic_resources: DynamicResourcesArgs,
    /// The extenders, which are the same in all profiles. The ignorable ones come last.
    pub extenders: Vec<Extender>,
}

/// The arguments of the NodeAffinity plugin.
#[derive(Clone, Debug, Default)]
pub struct NodeAffinityArgs {
    /// A node affinity that applies to every pod in addition to the pod's own.
    pub added: Option<NodeAffinity>,
}

/// The arguments of the NodeResourcesFit plugin.
#[derive(Clone, Debug)]
pub struct NodeResourcesArgs {
    /// The extended resources that the NodeResourcesFit filter does not check.
    pub ignored: Vec<String>,
    /// The resource name prefixes, such as `example.com`, whose extended resources the NodeResourcesFit filter does not check.
    pub ignored_groups: Vec<String>,
    pub strategy: Strategy,
    /// The resources that the scoring strategy considers, with their weights.
    pub scored: Vec<(ResourceName, i64)>,
}

/// How NodeResourcesFit ranks nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Strategy {
    LeastAllocated,
    MostAllocated,
    /// Scores by a piecewise linear function, whose points are percent utilization and score (0 to 100).
    Ratio(Vec<(i64, i64)>),
}

/// The arguments of the PodTopologySpread plugin.
#[derive(Clone, Debug)]
pub struct SpreadArgs {
    /// The default topology spread constraints, which apply to pods that have none of their own.
    pub defaults: Vec<Constraint>,
    /// Whether the PodTopologySpread plugin still scores a node that lacks some of the constraints' topology labels, using the labels that
    /// the node has.
    pub some_labels_suffice: bool,
}

/// The arguments of the InterPodAffinity plugin.
#[derive(Clone, Debug)]
pub struct PodAffinityArgs {
    /// The weight that is added to a node's score if an existing pod's required affinity term selects the incoming pod.
    pub hard_weight: i64,
    /// Whether the preferred pod affinity terms of existing pods are ignored when scoring nodes for a pod that has no such terms itself.
    pub ignores_wishes_of_others: bool,
}

/// The arguments of the DefaultPreemption plugin.
#[derive(Clone, Debug)]
pub struct PreemptionArgs {
    pub min_candidate_nodes_percentage: usize,
    pub min_candidate_nodes_absolute: usize,
}

/// The arguments of the VolumeBinding plugin.
#[derive(Clone, Debug)]
pub struct VolumeBindingArgs {
    /// How long a pod's volumes may take to be bound.
    pub bind_timeout: Duration,
    /// The points that define the scoring function. Each maps the percentage of a node's storage that the pod would use to a score from 0
    /// to 100.
    pub shape: Option<Vec<(i64, i64)>>,
}

/// The arguments of the DynamicResources plugin.
#[derive(Clone, Debug)]
pub struct DynamicResourcesArgs {
    /// The time limit of the search for one pod's devices. Zero means no limit.
    pub filter_timeout: Duration,
    /// How long a driver may take to attach a device with binding conditions.
    pub binding_timeout: Duration,
}

impl Default for Args {
    fn default() -> Self {
        let scored = vec![(ResourceName::Cpu, 1), (ResourceName::Memory, 1)];
        Self {
            extenders: Vec::new(),
            node_affinity: NodeAffinityArgs::default(),
            balanced: scored.iter().map(|(name, _)| name.clone()).collect(),
            node_resources: NodeResourcesArgs {
                ignored: Vec::new(),
                ignored_groups: Vec::new(),
                strategy: Strategy::LeastAllocated,
                scored,
            },
            spread: SpreadArgs {
                defaults: vec![
                    Constraint::default_for_all("kubernetes.io/hostname", 3, false),
                    Constraint::default_for_all("topology.kubernetes.io/zone", 5, false),
                ],
                some_labels_suffice: true,
            },
            pod_affinity: PodAffinityArgs { hard_weight: 1, ignores_wishes_of_others: false },
            preemption: PreemptionArgs { min_candidate_nodes_percentage: 10, min_candidate_nodes_absolute: 100 },
            volume_binding: VolumeBindingArgs { bind_timeout: Duration::from_secs(600), shape: None },
            dynamic_resources: DynamicResourcesArgs {
                filter_timeout: Duration::from_secs(10),
                binding_timeout: Duration::from_secs(600),
            },
        }
    }
}
