//! The agent's own metrics. They have the same names as those of the kubelet and client-go, so that existing dashboards and alerts work.
//!
//! Upstream: `pkg/kubelet/metrics`.

pub mod devices;
mod timed;

use std::time::{Duration, Instant};

use component_metrics::Component::Kubelet;
use component_metrics::{CounterVec, HistogramVec};
use parking_lot::Mutex;

pub use timed::Timed;

/// Histogram bucket bounds, in seconds, for operations that are usually short.
const SHORT_BUCKETS: [f64; 13] = [0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];
/// Histogram bucket bounds for operations that may have to pull images.
const LONG_BUCKETS: [f64; 16] =
    [0.5, 1.0, 2.0, 3.0, 4.0, 5.0, 6.0, 8.0, 10.0, 20.0, 30.0, 60.0, 120.0, 300.0, 900.0, 3600.0];

static RUNTIME: CounterVec<1> =
    Kubelet.counter("kubelet_runtime_operations_total", "Calls to the container runtime", ["operation_type"]);
static RUNTIME_ERRORS: CounterVec<1> = Kubelet.counter(
    "kubelet_runtime_operations_errors_total",
    "Calls to the container runtime that failed",
    ["operation_type"],
);
static RUNTIME_TIME: HistogramVec<1> = Kubelet.histogram(
    "kubelet_runtime_operations_duration_seconds",
    "Duration of calls to the container runtime",
    ["operation_type"],
    &SHORT_BUCKETS,
);
static POD_WORKERS: HistogramVec<1> = Kubelet.histogram(
    "kubelet_pod_worker_duration_seconds",
    "Time to sync one pod",
    ["operation_type"],
    &SHORT_BUCKETS,
);
static POD_START: HistogramVec<0> = Kubelet.histogram(
    "kubelet_pod_start_duration_seconds",
    "Time from a pod's arrival on the node until it runs",
    [],
    &LONG_BUCKETS,
);
static TERMINATIONS: CounterVec<3> = Kubelet.counter(
    "kubelet_terminated_containers_total",
    "Containers that have ended",
    ["container_type", "exit_code", "reason"],
);
static RELIST: HistogramVec<0> =
    Kubelet.histogram("kubelet_pleg_relist_duration_seconds", "Duration of a PLEG relist", [], &SHORT_BUCKETS);
static RELIST_INTERVAL: HistogramVec<0> =
    Kubelet.histogram("kubelet_pleg_relist_interval_seconds", "Interval between PLEG relists", [], &SHORT_BUCKETS);
static STORAGE: HistogramVec<4> = Kubelet.histogram(
    "storage_operation_duration_seconds",
    "Time to set up a volume",
    ["migrated", "operation_name", "status", "volume_plugin"],
    &SHORT_BUCKETS,
);
static DRIVERS: HistogramVec<4> = Kubelet.histogram(
    "csi_operations_seconds",
    "Duration of CSI calls",
    ["driver_name", "grpc_status_code", "method_name", "migrated"],
    &SHORT_BUCKETS,
);
static IMAGE_VOLUMES: CounterVec<0> =
    Kubelet.counter("kubelet_image_volume_requested_total", "Image volumes requested", []);
static IMAGE_VOLUMES_MOUNTED: CounterVec<0> =
    Kubelet.counter("kubelet_image_volume_mounted_succeed_total", "Image volumes mounted", []);
static IMAGE_VOLUME_ERRORS: CounterVec<0> =
    Kubelet.counter("kubelet_image_volume_mounted_errors_total", "Image volumes that failed to mount", []);
static IMAGES_COLLECTED: CounterVec<1> = Kubelet.counter(
    "kubelet_image_garbage_collected_total",
    "Images that garbage collection has deleted, by reason",
    ["reason"],
);
static API: CounterVec<3> = Kubelet.counter(
    "rest_client_requests_total",
    "Requests to the API server, by method and status code",
    ["code", "host", "method"],
);
static API_TIME: HistogramVec<2> = Kubelet.histogram(
    "rest_client_request_duration_seconds",
    "Latency of requests to the API server",
    ["host", "verb"],
    &SHORT_BUCKETS,
);

static LAST_RELIST: Mutex<Option<Instant>> = Mutex::new(None);

/// Registers the metrics that have no labels, so that they are exported before their first observation.
pub fn register() {
    for counter in [&IMAGE_VOLUMES, &IMAGE_VOLUMES_MOUNTED, &IMAGE_VOLUME_ERRORS] {
        counter.with([]);
    }
    for histogram in [&POD_START, &RELIST, &RELIST_INTERVAL] {
        histogram.with([]);
    }
}

/// Records a completed call to the container runtime.
fn runtime_called(operation_type: &'static str, failed: bool, took: Duration) {
    RUNTIME.with([operation_type]).inc();
    RUNTIME_TIME.with([operation_type]).observe(took.as_secs_f64());
    if failed {
        RUNTIME_ERRORS.with([operation_type]).inc();
    }
}

/// Counts a terminated container. Called when the pod's status first shows the termination.
pub fn container_terminated(container_type: &'static str, exit_code: i32, reason: &str) {
    TERMINATIONS.with([container_type, &exit_code.to_string(), reason]).inc();
}

/// Records a request to the API server. `code` is `None` if there was no response.
fn api_called(method: &http::Method, host: &str, code: Option<http::StatusCode>, took: Duration) {
    let code = code.as_ref().map_or("<error>", |code| code.as_str());
    API.with([code, host, method.as_str()]).inc();
    API_TIME.with([host, method.as_str()]).observe(took.as_secs_f64());
}

/// Records the duration of one iteration of a pod worker; `operation_type` is `sync` or `terminating`.
pub fn pod_worked(operation_type: &'static str, took: Duration) {
    POD_WORKERS.with([operation_type]).observe(took.as_secs_f64());
}

/// Records the time from a pod's `startTime` until its phase became `Running`.
pub fn pod_started(took: Duration) {
    POD_START.with([]).observe(took.as_secs_f64());
}

/// Records a relist of the container runtime's state that lasted from `begun` until now.
pub fn relisted(begun: Instant) {
    RELIST.with([]).observe(begun.elapsed().as_secs_f64());
    let before = LAST_RELIST.lock().replace(begun);
    if let Some(before) = before {
        let interval = begun.duration_since(before);
        RELIST_INTERVAL.with([]).observe(interval.as_secs_f64());
    }
}

/// Records the duration and outcome of a volume setup in the storage metrics.
pub fn volume_set_up(plugin: &str, ok: bool, took: Duration) {
    let status = if ok { "success" } else { "fail-unknown" };
    let plugin = format!("kubernetes.io/{plugin}");
    STORAGE.with(["false", "volume_mount", status, &plugin]).observe(took.as_secs_f64());
}

/// Records a call to a volume driver, with its gRPC status code.
pub fn driver_called(driver: &str, method: &str, code: tonic::Code, took: Duration) {
    let method = format!("/csi.v1.Node/{method}");
    DRIVERS.with([driver, &code_name(code), &method, "false"]).observe(took.as_secs_f64());
}

/// Returns the name of a gRPC status code as Go prints it.
fn code_name(code: tonic::Code) -> String {
    match code {
        tonic::Code::Ok => "OK".into(),
        tonic::Code::Cancelled => "Canceled".into(),
        other => format!("{other:?}"),
    }
}

/// Counts a successful or failed mount of an image as a container's volume.
pub fn image_volume_mounted(ok: bool) {
    IMAGE_VOLUMES.with([]).inc();
    if ok {
        IMAGE_VOLUMES_MOUNTED.with([]).inc();
    } else {
        IMAGE_VOLUME_ERRORS.with([]).inc();
    }
}

/// Counts an unused image that was garbage collected; `reason` is `age` or `space`.
pub fn image_collected(reason: &'static str) {
    IMAGES_COLLECTED.with([reason]).inc();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubelet_metrics_have_the_upstream_names_that_dashboards_expect() {
        runtime_called("pull_image", true, Duration::from_millis(3));
        volume_set_up("configmap", true, Duration::ZERO);
        api_called(&http::Method::GET, "h", None, Duration::ZERO);
        let text = Kubelet.page().finish();
        for series in [
            "kubelet_runtime_operations_total{operation_type=\"pull_image\"} 1",
            "kubelet_runtime_operations_errors_total{operation_type=\"pull_image\"} 1",
            "kubelet_runtime_operations_duration_seconds_bucket{operation_type=\"pull_image\",le=\"0.005\"} 1",
            "volume_plugin=\"kubernetes.io/configmap\"",
            "rest_client_requests_total{code=\"<error>\",host=\"h\",method=\"GET\"} 1",
        ] {
            assert!(text.contains(series), "{series} in {text}");
        }
    }
}
