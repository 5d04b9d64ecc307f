//! The metrics of device plugins, DRA drivers and the pod-resources API.

use std::sync::LazyLock;
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;
use tonic::Code;

use super::{code_name, times};

type Labels = Vec<(&'static str, String)>;

struct Metrics {
    registrations: Family<Labels, Counter>,
    allocations: Family<Labels, Histogram>,
    pod_resources: Family<Labels, Counter>,
    dra_operations: Family<Labels, Histogram>,
    dra_calls: Family<Labels, Histogram>,
}

static METRICS: LazyLock<Metrics> = LazyLock::new(|| Metrics {
    registrations: Family::default(),
    allocations: times(),
    pod_resources: Family::default(),
    dra_operations: times(),
    dra_calls: times(),
});

pub(super) fn register(all: &mut Registry) {
    let name = "kubelet_device_plugin_registration";
    let help = "Registrations of device plugins";
    all.register(name, help, METRICS.registrations.clone());
    let name = "kubelet_device_plugin_alloc_duration_seconds";
    let help = "Duration of a device plugin's Allocate";
    all.register(name, help, METRICS.allocations.clone());
    let name = "kubelet_pod_resources_endpoint_requests";
    let help = "Requests to the pod-resources API";
    all.register(name, help, METRICS.pod_resources.clone());
    let name = "dra_operations_duration_seconds";
    let help = "Time to prepare or unprepare the claims of a pod";
    all.register(name, help, METRICS.dra_operations.clone());
    let name = "dra_grpc_operations_duration_seconds";
    let help = "Duration of calls to DRA drivers";
    all.register(name, help, METRICS.dra_calls.clone());
}

pub fn registered(resource: &str) {
    let labels = vec![("resource_name", resource.into())];
    METRICS.registrations.get_or_create(&labels).inc();
}

pub fn allocated(resource: &str, took: Duration) {
    let labels = vec![("resource_name", resource.into())];
    let time = METRICS.allocations.get_or_create(&labels);
    time.observe(took.as_secs_f64());
}

pub fn pod_resources_requested() {
    let labels = vec![("server_api_version", "v1".into())];
    METRICS.pod_resources.get_or_create(&labels).inc();
}

pub fn dra_operation(name: &str, failed: bool, took: Duration) {
    let labels = vec![
        ("is_error", failed.to_string()),
        ("operation_name", name.into()),
    ];
    let time = METRICS.dra_operations.get_or_create(&labels);
    time.observe(took.as_secs_f64());
}

pub fn dra_called(driver: &str, method: String, code: Code, took: Duration) {
    let labels = vec![
        ("driver_name", driver.into()),
        ("grpc_status_code", code_name(code)),
        ("method_name", method),
    ];
    let time = METRICS.dra_calls.get_or_create(&labels);
    time.observe(took.as_secs_f64());
}
