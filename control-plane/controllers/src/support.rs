//! Helpers that several controllers share: object metadata, selectors, adoption, expectations, pods, hashes and revision histories.
//!
//! Everything here either does no I/O or is a thin wrapper of an API call. Rules that are specific to one controller do not belong here.
//!
//! Upstream: `pkg/controller/controller_utils.go`.

mod adoption;
mod backoff;
mod batching;
pub(crate) mod conditions;
mod expectations;
mod fair_join;
mod finalizers;
mod hash;
pub(crate) mod history;
mod labels;
mod meta;
mod node_match;
mod pod_control;
mod pod_summary;
mod pods;
mod routing;
mod scaled;

pub(crate) use adoption::{claim_matching, claim_objects};
pub(crate) use backoff::Backoff;
pub(crate) use batching::{Batcher, Churn, LONG_BATCH, SHORT_BATCH};
pub(crate) use corev1_helpers::has_labels;
pub(crate) use corev1_helpers::is_node_ready as is_ready_node;
pub(crate) use expectations::Expectations;
pub(crate) use fair_join::join_all_fairly;
pub(crate) use finalizers::set_finalizer;
pub(crate) use hash::computed_hash;
pub(crate) use labels::Selector;
pub(crate) use meta::{Meta, controller_of, is_controlled_by, owner_reference};
pub(crate) use node_match::{taints, tolerates_all};
pub(crate) use pod_control::{BURST_REPLICAS, PodControl, is_namespace_terminating, slow_start};
pub(crate) use pod_summary::PodSummary;
pub(crate) use pods::*;
pub(crate) use routing::{Selectors, index_orphans, orphans, owned_and_orphans, resolve, route_dependents, route_pods};
pub(crate) use scaled::scaled_value;

/// Returns `None` for zero, because upstream's encoding omits zero counts from a status.
pub(crate) fn nonzero(count: i32) -> Option<i32> {
    Some(count).filter(|count| *count != 0)
}

/// Converts a number of objects to the API's `i32`.
pub(crate) fn count(objects: usize) -> i32 {
    i32::try_from(objects).unwrap_or(i32::MAX)
}

/// Sums user-controlled counts, saturating at the maximum.
pub(crate) fn total(counts: impl IntoIterator<Item = i32>) -> i32 {
    counts.into_iter().fold(0, i32::saturating_add)
}
