//! The metrics of device plugins, DRA drivers and the pod-resources API.

use std::time::Duration;

use component_metrics::Component::Kubelet;
use component_metrics::{CounterVec, HistogramVec};
use tonic::Code;

use super::{SHORT_BUCKETS, code_name};

static REGISTRATIONS: CounterVec<1> =
    Kubelet.counter("kubelet_device_plugin_registration_total", "Registrations of device plugins", ["resource_name"]);
static ALLOCATIONS: HistogramVec<1> = Kubelet.histogram(
    "kubelet_device_plugin_alloc_duration_seconds",
    "Duration of a device plugin's Allocate",
    ["resource_name"],
    &SHORT_BUCKETS,
);
static POD_RESOURCES: CounterVec<1> = Kubelet.counter(
    "kubelet_pod_resources_endpoint_requests_total",
    "Requests to the pod-resources API",
    ["server_api_version"],
);
static DRA_OPERATIONS: HistogramVec<2> = Kubelet.histogram(
    "dra_operations_duration_seconds",
    "Time to prepare or unprepare the claims of a pod",
    ["is_error", "operation_name"],
    &SHORT_BUCKETS,
);
static DRA_CALLS: HistogramVec<3> = Kubelet.histogram(
    "dra_grpc_operations_duration_seconds",
    "Duration of calls to DRA drivers",
    ["driver_name", "grpc_status_code", "method_name"],
    &SHORT_BUCKETS,
);

pub fn registered(resource: &str) {
    REGISTRATIONS.with([resource]).inc();
}

pub fn allocated(resource: &str, took: Duration) {
    ALLOCATIONS.with([resource]).observe(took.as_secs_f64());
}

pub fn pod_resources_requested() {
    POD_RESOURCES.with(["v1"]).inc();
}

pub fn dra_operation(name: &str, failed: bool, took: Duration) {
    DRA_OPERATIONS.with([&failed.to_string(), name]).observe(took.as_secs_f64());
}

pub fn dra_called(driver: &str, method: String, code: Code, took: Duration) {
    DRA_CALLS.with([driver, &code_name(code), &method]).observe(took.as_secs_f64());
}
