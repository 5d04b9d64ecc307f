//! Binding conditions of devices that must be attached before a pod is bound. The driver reports in the claim's `status.devices` when a
//! device is attached.
//!
//! Upstream: `pkg/scheduler/framework/plugins/dynamicresources/dynamicresources.go`.

use std::time::Duration;

use api_client::devices::{allocated_devices, allocation};
use k8s_openapi::api::resource::v1::ResourceClaim;
use k8s_openapi::jiff::Timestamp;

/// The state of the binding conditions of a ResourceClaim's devices, which decides whether the pod that uses them may be bound yet.
#[derive(Debug, PartialEq, Eq)]
pub enum BindingState {
    Ready,
    Pending,
    TimedOut,
    Failed { reason: String, message: String },
}

impl BindingState {
    /// Determines the state of the claim's binding conditions. `timeout` counts from the time of the allocation.
    pub fn of(claim: &ResourceClaim, timeout: Duration, now: Timestamp) -> Self {
        let allocation = allocation(claim);
        let mut is_pending = false;
        for result in allocation.into_iter().flat_map(allocated_devices) {
            let reported = claim.status.iter().flat_map(|s| s.devices.iter().flatten());
            let own =
                reported.filter(|d| (&d.driver, &d.pool, &d.device) == (&result.driver, &result.pool, &result.device));
            let holding = |kind: &String| {
                let mut conditions = own.clone().flat_map(|d| d.conditions.iter().flatten());
                conditions.find(|c| c.type_ == *kind && c.status == "True")
            };
            if let Some(failed) = result.binding_failure_conditions.iter().flatten().find_map(holding) {
                let (reason, message) = (failed.reason.clone(), failed.message.clone());
                return Self::Failed { reason, message };
            }
            is_pending |= result.binding_conditions.iter().flatten().any(|kind| holding(kind).is_none());
        }
        let since = allocation.and_then(|allocation| allocation.allocation_timestamp.as_ref());
        let waited = since.and_then(|since| Duration::try_from(now.duration_since(since.0)).ok());
        match (is_pending, waited.is_some_and(|waited| waited > timeout)) {
            (false, _) => Self::Ready,
            (true, false) => Self::Pending,
            (true, true) => Self::TimedOut,
        }
    }
}
