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
    /// What NodeResourcesBalancedAllocation balances.
    pub balanced: Vec<ResourceName>,
    pub spread: SpreadArgs,
    pub pod_affinity: PodAffinityArgs,
    pub preemption: PreemptionArgs,
    pub volume_binding: VolumeBindingArgs,
    pub dynamic_resources: DynamicResourcesArgs,
    /// The same in all profiles. The ignorable ones come last.
    pub extenders: Vec<Extender>,
}

/// NodeAffinity.
#[derive(Clone, Debug, Default)]
pub struct NodeAffinityArgs {
    /// Holds for every pod besides its own.
    pub added: Option<NodeAffinity>,
}

/// NodeResourcesFit.
#[derive(Clone, Debug)]
pub struct NodeResourcesArgs {
    /// Extended resources that pods need not find free.
    pub ignored: Vec<String>,
    /// The same for all resources of these domains.
    pub ignored_groups: Vec<String>,
    pub strategy: Strategy,
    /// What the strategy looks at, with weights.
    pub scored: Vec<(ResourceName, i64)>,
}

/// How NodeResourcesFit ranks nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Strategy {
    LeastAllocated,
    MostAllocated,
    /// Points of a line: percent in use, score (0 to 100).
    Ratio(Vec<(i64, i64)>),
}

/// PodTopologySpread.
#[derive(Clone, Debug)]
pub struct SpreadArgs {
    /// For pods without constraints of their own.
    pub defaults: Vec<Constraint>,
    /// Nodes without some of the labels are still ranked by the others.
    pub some_labels_suffice: bool,
}

/// InterPodAffinity.
#[derive(Clone, Debug)]
pub struct PodAffinityArgs {
    /// What a required term of a pod on a node weighs for the pods that it means.
    pub hard_weight: i64,
    /// Pods without preferences of their own are placed without regard to those of others.
    pub ignores_wishes_of_others: bool,
}

/// DefaultPreemption.
#[derive(Clone, Debug)]
pub struct PreemptionArgs {
    pub min_candidate_nodes_percentage: usize,
    pub min_candidate_nodes_absolute: usize,
}

/// VolumeBinding.
#[derive(Clone, Debug)]
pub struct VolumeBindingArgs {
    /// How long a pod's volumes may take to be bound.
    pub bind_timeout: Duration,
}

/// DynamicResources.
#[derive(Clone, Debug)]
pub struct DynamicResourcesArgs {
    /// Limits the search for one pod's devices; zero does not.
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
            pod_affinity: PodAffinityArgs {
                hard_weight: 1,
                ignores_wishes_of_others: false,
            },
            preemption: PreemptionArgs {
                min_candidate_nodes_percentage: 10,
                min_candidate_nodes_absolute: 100,
            },
            volume_binding: VolumeBindingArgs {
                bind_timeout: Duration::from_secs(600),
            },
            dynamic_resources: DynamicResourcesArgs {
                filter_timeout: Duration::from_secs(10),
                binding_timeout: Duration::from_secs(600),
            },
        }
    }
}
