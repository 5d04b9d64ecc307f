//! The table of plugins. To add one: write one file in `plugins/`, and its row here.
//!
//! Upstream: `pkg/scheduler/framework/plugins/registry.go`.

mod balanced_allocation;
mod deferred_pod_scheduling;
mod dynamic_resources;
mod image_locality;
mod inter_pod_affinity;
mod node_affinity;
mod node_declared_features;
mod node_name;
mod node_ports;
mod node_resources;
mod node_unschedulable;
mod node_volume_limits;
mod pod_topology_spread;
mod resource_allocation;
mod taint_toleration;
mod volume_binding;
mod volume_restrictions;
mod volume_zone;

use crate::cluster_events::ClusterEvents;
use crate::framework::{Filter, Normalize, PostFilter, PreEnqueue, Reserve, Score};
use crate::pod_info::PodInfo;
use crate::preemption;

pub const DEFERRED_POD_SCHEDULING: &str = "DeferredPodScheduling";

/// Returns whether the plugin `name` runs for the pod. Few have a say in the resize of a pod that is already on its node.
pub fn runs_for(name: &str, pod: &PodInfo) -> bool {
    pod.resize.is_none() || [DEFERRED_POD_SCHEDULING, "NodeResourcesFit", "DefaultPreemption"].contains(&name)
}

/// The cluster events that requeue a pod that was rejected by a plugin which also considers the pods on other nodes, such as inter-pod
/// affinity.
const POD_AFFINITY_EVENTS: ClusterEvents = ClusterEvents::NODE_LABELS
    .or(ClusterEvents::NODE_TAINTS)
    .or(ClusterEvents::POD_DELETED)
    .or(ClusterEvents::POD_LABELS);

/// The PreEnqueue plugins, which a pod must pass before scheduling is attempted.
pub static PRE_ENQUEUES: &[PreEnqueue] =
    &[PreEnqueue { name: "DynamicResources", events: ClusterEvents::DEVICES, admits: dynamic_resources::pre_enqueue }];

/// The Filter plugins, cheapest first. The first plugin that rejects a node supplies the reason for the rejection.
pub static FILTERS: &[Filter] = &[
    Filter { name: "NodeUnschedulable", events: |_| ClusterEvents::NODE_TAINTS, prepare: node_unschedulable::filter },
    Filter { name: "NodeName", events: |_| ClusterEvents::NODE_ADDED, prepare: node_name::filter },
    Filter { name: "TaintToleration", events: |_| ClusterEvents::NODE_TAINTS, prepare: taint_toleration::filter },
    Filter { name: "NodeAffinity", events: |_| ClusterEvents::NODE_LABELS, prepare: node_affinity::filter },
    Filter { name: "NodePorts", events: |_| ClusterEvents::POD_DELETED, prepare: node_ports::filter },
    Filter {
        name: DEFERRED_POD_SCHEDULING,
        events: |_| ClusterEvents::NODE_PREEMPTION_POLICY,
        prepare: deferred_pod_scheduling::filter,
    },
    Filter {
        name: "NodeResourcesFit",
        events: |_| ClusterEvents::NODE_ALLOCATABLE.or(ClusterEvents::POD_DELETED),
        prepare: node_resources::filter,
    },
    Filter {
        name: "VolumeRestrictions",
        events: |_| ClusterEvents::POD_DELETED.or(ClusterEvents::STORAGE),
        prepare: volume_restrictions::filter,
    },
    Filter {
        name: "NodeVolumeLimits",
        events: |_| ClusterEvents::POD_DELETED.or(ClusterEvents::STORAGE).or(ClusterEvents::DETACHED),
        prepare: node_volume_limits::filter,
    },
    Filter {
        name: "VolumeBinding",
        events: |_| ClusterEvents::NODE_LABELS.or(ClusterEvents::STORAGE),
        prepare: volume_binding::filter,
    },
    Filter {
        name: "VolumeZone",
        events: |_| ClusterEvents::NODE_LABELS.or(ClusterEvents::STORAGE),
        prepare: volume_zone::filter,
    },
    Filter {
        name: "PodTopologySpread",
        events: |_| POD_AFFINITY_EVENTS.or(ClusterEvents::POD_ASSIGNED),
        prepare: pod_topology_spread::filter,
    },
    Filter { name: "InterPodAffinity", events: inter_pod_affinity::events, prepare: inter_pod_affinity::filter },
    Filter {
        name: "DynamicResources",
        events: |_| {
            ClusterEvents::DEVICES
                .or(ClusterEvents::NODE_LABELS)
                .or(ClusterEvents::NODE_ALLOCATABLE)
                .or(ClusterEvents::NODE_FEATURES)
        },
        prepare: dynamic_resources::filter,
    },
    Filter {
        name: "NodeDeclaredFeatures",
        events: |_| ClusterEvents::NODE_ADDED.or(ClusterEvents::NODE_FEATURES),
        prepare: node_declared_features::filter,
    },
];

/// The Score plugins, with upstream's default weights.
pub static SCORES: &[Score] = &[
    Score { name: "TaintToleration", weight: 3, normalize: Normalize::LowestIsBest, prepare: taint_toleration::score },
    Score { name: "NodeAffinity", weight: 2, normalize: Normalize::HighestIsBest, prepare: node_affinity::score },
    Score {
        name: "PodTopologySpread",
        weight: 2,
        normalize: Normalize::FewestIsBest,
        prepare: pod_topology_spread::score,
    },
    Score { name: "InterPodAffinity", weight: 2, normalize: Normalize::Spread, prepare: inter_pod_affinity::score },
    Score {
        name: "DynamicResources",
        weight: 2,
        normalize: Normalize::HighestIsBest,
        prepare: dynamic_resources::score,
    },
    Score { name: "NodeResourcesFit", weight: 1, normalize: Normalize::AsIs, prepare: resource_allocation::score },
    Score {
        name: "NodeResourcesBalancedAllocation",
        weight: 1,
        normalize: Normalize::AsIs,
        prepare: balanced_allocation::score,
    },
    Score { name: "ImageLocality", weight: 1, normalize: Normalize::AsIs, prepare: image_locality::score },
    Score { name: "VolumeBinding", weight: 1, normalize: Normalize::AsIs, prepare: volume_binding::score },
];

/// The node-local plugins, whose filter and score read only the pod, the settings and one node. Their results are cached until the node
/// changes. They come first among the filters.
pub static LOCAL: &[&str] = &[
    "NodeUnschedulable",
    "NodeName",
    "TaintToleration",
    "NodeAffinity",
    "NodePorts",
    "NodeResourcesFit",
    "NodeResourcesBalancedAllocation",
];

/// The Reserve plugins, in the order in which they run.
pub static RESERVES: &[Reserve] = &[
    Reserve { name: "VolumeBinding", reserve: volume_binding::reserve, unreserve: volume_binding::unreserve },
    Reserve { name: "DynamicResources", reserve: dynamic_resources::reserve, unreserve: dynamic_resources::unreserve },
];

/// The PostFilter plugins, which run for a pod that fits on no node.
pub static POST_FILTERS: &[PostFilter] = &[
    PostFilter { name: "DynamicResources", run: dynamic_resources::post_filter },
    PostFilter { name: "DefaultPreemption", run: preemption::run },
];
