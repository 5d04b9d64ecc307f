//! The controllers of dynamic resource allocation: claims for pods, their release, and eviction from tainted devices.
//!
//! Upstream: `pkg/controller/resourceclaim`.

pub(crate) mod pod_claims;
pub(crate) mod release;
pub(crate) mod taint_eviction;

use k8s_openapi::api::core::v1::Pod;

use crate::support::{Meta, is_terminal, node_name};

/// Returns whether none of the pod's containers is running or will ever run.
fn is_done(pod: &Pod) -> bool {
    is_terminal(pod) || pod.is_deleting() && node_name(pod).is_empty()
}
