//! corev1-helpers: functions that match pods against nodes, taints and labels, and adapters that make `component-helpers` work with the
//! types of `k8s-openapi`.
//!
//! It does no I/O. The scheduler, the controllers and the node agent all use these functions for their decisions.
//!
//! Upstream: `staging/src/k8s.io/component-helpers/scheduling/corev1`.

pub mod k3s_load_balancer;
mod labels;
mod node;
mod node_affinity;
mod pod;
pub mod quantity;
mod tolerations;

pub use component_helpers::{is_extended_resource_name, is_pod_phase_terminal};
pub use labels::{Labels, has_labels, selector_matches};
pub use node::{is_node_ready, is_node_status_ready};
pub use node_affinity::{
    node_selector_matches, node_term_matches, pod_matches_node, required_node_affinity, required_node_affinity_matches,
    selector_matches_node,
};
pub use pod::{TypedPod, host_ports, is_pod_terminal, is_sidecar};
pub use tolerations::{pod_tolerates, tolerates, tolerates_any, toleration_seconds};
