//! The metrics of the EndpointSlice controller.
//!
//! Upstream: `staging/src/k8s.io/endpointslice/metrics`.

use std::collections::{HashMap, HashSet};

use api_client::ObjectKey;
use component_metrics::Component::ControllerManager;
use component_metrics::{CounterVec, GaugeVec, HistogramVec, exponential_buckets};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use parking_lot::Mutex;

use super::allocation::{Actions, Desired, MAX_ENDPOINTS};

const BUCKETS: [f64; 15] = exponential_buckets(2.0, 2.0);

static ADDED: HistogramVec<0> = ControllerManager.histogram(
    "endpoint_slice_controller_endpoints_added_per_sync",
    "Endpoints that a sync of a Service adds",
    [],
    &BUCKETS,
);
static REMOVED: HistogramVec<0> = ControllerManager.histogram(
    "endpoint_slice_controller_endpoints_removed_per_sync",
    "Endpoints that a sync of a Service removes",
    [],
    &BUCKETS,
);
static CHANGES: CounterVec<1> = ControllerManager.counter(
    "endpoint_slice_controller_changes",
    "Writes of EndpointSlices that were attempted",
    ["operation"],
);
static TOTALS: [GaugeVec<0>; 3] = [
    ControllerManager.gauge("endpoint_slice_controller_endpoints_desired", "Endpoints of all Services", []),
    ControllerManager.gauge("endpoint_slice_controller_num_endpoint_slices", "EndpointSlices", []),
    ControllerManager.gauge(
        "endpoint_slice_controller_desired_endpoint_slices",
        "EndpointSlices that there would be if they were full",
        [],
    ),
];

/// For each Service, its contribution to the cluster-wide EndpointSlice metrics in [`TOTALS`]. Those metrics return to zero when this
/// master stops being the leader.
#[derive(Default)]
pub(super) struct SliceMetrics(Mutex<HashMap<ObjectKey, [usize; 3]>>);

impl SliceMetrics {
    /// Updates the EndpointSlice metrics for one sync of a Service, from its `desired` endpoints and its `existing` slices. A slice that
    /// this sync writes is counted in the next sync, which the write triggers.
    pub(super) fn sync(&self, service: &ObjectKey, desired: &[Desired], existing: &[EndpointSlice]) {
        let held = existing.iter().flat_map(|slice| slice.endpoints.iter().flatten());
        let held: HashSet<_> = held.map(|endpoint| &endpoint.addresses).collect();
        let kept = desired.iter().filter(|one| held.contains(&one.endpoint.addresses)).count();
        ADDED.with([]).observe((desired.len() - kept) as f64);
        REMOVED.with([]).observe(held.len().saturating_sub(kept) as f64);
        let share = [desired.len(), existing.len(), desired.len().div_ceil(MAX_ENDPOINTS).max(1)];
        let before = self.0.lock().insert(service.clone(), share);
        replace(before.unwrap_or_default(), share);
    }

    pub(super) fn forget(&self, service: &ObjectKey) {
        replace(self.0.lock().remove(service).unwrap_or_default(), [0; 3]);
    }
}

impl Drop for SliceMetrics {
    fn drop(&mut self) {
        for share in self.0.get_mut().values() {
            replace(*share, [0; 3]);
        }
    }
}

fn replace(old: [usize; 3], new: [usize; 3]) {
    for ((total, old), new) in TOTALS.iter().zip(old).zip(new) {
        total.with([]).add(new as f64 - old as f64);
    }
}

pub(super) fn count(actions: &Actions) {
    for (operation, slices) in [("create", &actions.create), ("update", &actions.update), ("delete", &actions.delete)] {
        CHANGES.with([operation]).add(slices.len() as u64);
    }
}
