//! The agent's own metrics, under the names that the kubelet and Go's API client have for it, so that
//! dashboards and alerts for them fit. One registry for the process, as a process has one page of metrics.
//!
//! Upstream: `pkg/kubelet/metrics`.

pub mod devices;
mod timed;

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

pub use timed::Timed;

/// Bounds of times that are mostly short, in seconds.
const SHORT_BUCKETS: [f64; 13] = [
    0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0,
];
/// Bounds for what may have to pull images.
const LONG_BUCKETS: [f64; 16] = [
    0.5, 1.0, 2.0, 3.0, 4.0, 5.0, 6.0, 8.0, 10.0, 20.0, 30.0, 60.0, 120.0, 300.0, 900.0, 3600.0,
];

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct Operation {
    operation_type: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct ApiRequest {
    code: String,
    host: String,
    method: String,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct ApiTime {
    host: String,
    verb: String,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct Storage {
    migrated: &'static str,
    operation_name: &'static str,
    status: &'static str,
    volume_plugin: String,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct DriverCall {
    driver_name: String,
    grpc_status_code: String,
    method_name: String,
    migrated: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct Termination {
    container_type: &'static str,
    exit_code: i32,
    reason: String,
}

fn short() -> Histogram {
    Histogram::new(SHORT_BUCKETS)
}

fn times<L: Clone + std::hash::Hash + Eq>() -> Family<L, Histogram> {
    let make: fn() -> Histogram = short;
    Family::new_with_constructor(make)
}

struct Metrics {
    registry: Registry,
    runtime: Family<Operation, Counter>,
    runtime_errors: Family<Operation, Counter>,
    runtime_time: Family<Operation, Histogram>,
    pod_workers: Family<Operation, Histogram>,
    pod_start: Histogram,
    terminations: Family<Termination, Counter>,
    relist: Histogram,
    relist_interval: Histogram,
    last_relist: Mutex<Option<Instant>>,
    storage: Family<Storage, Histogram>,
    drivers: Family<DriverCall, Histogram>,
    image_volumes: Counter,
    image_volumes_mounted: Counter,
    image_volume_errors: Counter,
    images_collected: Family<[(&'static str, &'static str); 1], Counter>,
    api: Family<ApiRequest, Counter>,
    api_time: Family<ApiTime, Histogram>,
}

static METRICS: LazyLock<Metrics> = LazyLock::new(Metrics::new);

impl Metrics {
    fn new() -> Metrics {
        let mut metrics = Metrics {
            registry: Registry::default(),
            runtime: Family::default(),
            runtime_errors: Family::default(),
            runtime_time: times(),
            pod_workers: times(),
            pod_start: Histogram::new(LONG_BUCKETS),
            terminations: Family::default(),
            relist: short(),
            relist_interval: short(),
            last_relist: Mutex::default(),
            storage: times(),
            drivers: times(),
            image_volumes: Counter::default(),
            image_volumes_mounted: Counter::default(),
            image_volume_errors: Counter::default(),
            images_collected: Family::default(),
            api: Family::default(),
            api_time: times(),
        };
        metrics.register();
        let (name, help) = (
            "kubelet_terminated_containers",
            "Containers that have ended",
        );
        let terminations = metrics.terminations.clone();
        metrics.registry.register(name, help, terminations);
        metrics
    }

    fn register(&mut self) {
        let all = &mut self.registry;
        // Counters get `_total` when they are written.
        let name = "kubelet_runtime_operations";
        all.register(name, "Calls to the container runtime", self.runtime.clone());
        let name = "kubelet_runtime_operations_errors";
        all.register(
            name,
            "Calls to the container runtime that failed",
            self.runtime_errors.clone(),
        );
        let name = "kubelet_runtime_operations_duration_seconds";
        all.register(
            name,
            "Duration of calls to the container runtime",
            self.runtime_time.clone(),
        );
        let name = "kubelet_pod_worker_duration_seconds";
        all.register(name, "Time to sync one pod", self.pod_workers.clone());
        let name = "kubelet_pod_start_duration_seconds";
        all.register(
            name,
            "Time from a pod's arrival on the node until it runs",
            self.pod_start.clone(),
        );
        let name = "kubelet_pleg_relist_duration_seconds";
        all.register(name, "Duration of a PLEG relist", self.relist.clone());
        let name = "kubelet_pleg_relist_interval_seconds";
        all.register(
            name,
            "Interval between PLEG relists",
            self.relist_interval.clone(),
        );
        self.register_volumes();
        devices::register(&mut self.registry);
        let all = &mut self.registry;
        let name = "rest_client_requests";
        all.register(
            name,
            "Requests to the API server, by method and status code",
            self.api.clone(),
        );
        let name = "rest_client_request_duration_seconds";
        all.register(
            name,
            "Latency of requests to the API server",
            self.api_time.clone(),
        );
    }

    fn register_volumes(&mut self) {
        let all = &mut self.registry;
        let name = "kubelet_image_garbage_collected";
        let help = "Images that garbage collection has deleted, by reason";
        all.register(name, help, self.images_collected.clone());
        let name = "storage_operation_duration_seconds";
        all.register(name, "Time to set up a volume", self.storage.clone());
        let name = "csi_operations_seconds";
        let help = "Duration of CSI calls";
        all.register(name, help, self.drivers.clone());
        let name = "kubelet_image_volume_requested";
        let help = "Image volumes requested";
        all.register(name, help, self.image_volumes.clone());
        let name = "kubelet_image_volume_mounted_succeed";
        let help = "Image volumes mounted";
        all.register(name, help, self.image_volumes_mounted.clone());
        let name = "kubelet_image_volume_mounted_errors";
        let help = "Image volumes that failed to mount";
        all.register(name, help, self.image_volume_errors.clone());
    }
}

/// All of them as OpenMetrics.
pub fn text() -> String {
    let mut out = String::new();
    // Writing to a string does not fail.
    let _ = prometheus_client::encoding::text::encode_registry(&mut out, &METRICS.registry);
    out
}

/// A call to the container runtime has ended.
fn runtime_called(operation_type: &'static str, failed: bool, took: Duration) {
    let labels = Operation { operation_type };
    METRICS.runtime.get_or_create(&labels).inc();
    let time = METRICS.runtime_time.get_or_create(&labels);
    time.observe(took.as_secs_f64());
    if failed {
        METRICS.runtime_errors.get_or_create(&labels).inc();
    }
}

/// A pod's status shows for the first time that a container has ended.
pub fn container_terminated(container_type: &'static str, exit_code: i32, reason: &str) {
    let labels = Termination {
        container_type,
        exit_code,
        reason: reason.to_owned(),
    };
    METRICS.terminations.get_or_create(&labels).inc();
}

/// The API server has answered, or not.
fn api_called(method: &http::Method, host: &str, code: Option<http::StatusCode>, took: Duration) {
    let code = code.map_or_else(|| "<error>".to_owned(), |code| code.as_str().to_owned());
    let request = ApiRequest {
        code,
        host: host.to_owned(),
        method: method.to_string(),
    };
    METRICS.api.get_or_create(&request).inc();
    let time = ApiTime {
        host: host.to_owned(),
        verb: method.to_string(),
    };
    METRICS
        .api_time
        .get_or_create(&time)
        .observe(took.as_secs_f64());
}

/// A pod's worker has gone one round; `operation_type` is `sync` or `terminating`.
pub fn pod_worked(operation_type: &'static str, took: Duration) {
    let time = METRICS
        .pod_workers
        .get_or_create(&Operation { operation_type });
    time.observe(took.as_secs_f64());
}

/// A pod runs for the first time.
pub fn pod_started(took: Duration) {
    METRICS.pod_start.observe(took.as_secs_f64());
}

/// All that the runtime has was listed, from `begun` until now.
pub fn relisted(begun: Instant) {
    METRICS.relist.observe(begun.elapsed().as_secs_f64());
    let before = METRICS.last_relist.lock().replace(begun);
    if let Some(before) = before {
        let interval = begun.duration_since(before);
        METRICS.relist_interval.observe(interval.as_secs_f64());
    }
}

/// A volume was set up, or could not be.
pub fn volume_set_up(plugin: &str, ok: bool, took: Duration) {
    let labels = Storage {
        migrated: "false",
        operation_name: "volume_mount",
        status: if ok { "success" } else { "fail-unknown" },
        volume_plugin: format!("kubernetes.io/{plugin}"),
    };
    METRICS
        .storage
        .get_or_create(&labels)
        .observe(took.as_secs_f64());
}

/// A driver of volumes has answered, or not.
pub fn driver_called(driver: &str, method: &str, code: tonic::Code, took: Duration) {
    let labels = DriverCall {
        driver_name: driver.to_string(),
        grpc_status_code: code_name(code),
        method_name: format!("/csi.v1.Node/{method}"),
        migrated: "false",
    };
    let time = METRICS.drivers.get_or_create(&labels);
    time.observe(took.as_secs_f64());
}

/// A gRPC code as Go spells it.
fn code_name(code: tonic::Code) -> String {
    match code {
        tonic::Code::Ok => "OK".into(),
        tonic::Code::Cancelled => "Canceled".into(),
        other => format!("{other:?}"),
    }
}

/// An image was mounted as a container's volume, or could not be.
pub fn image_volume_mounted(ok: bool) {
    METRICS.image_volumes.inc();
    if ok {
        METRICS.image_volumes_mounted.inc();
    } else {
        METRICS.image_volume_errors.inc();
    }
}

/// An unused image was deleted; `reason` is `age` or `space`.
pub fn image_collected(reason: &'static str) {
    let labels = [("reason", reason)];
    METRICS.images_collected.get_or_create(&labels).inc();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_those_of_dashboards() {
        runtime_called("pull_image", true, Duration::from_millis(3));
        volume_set_up("configmap", true, Duration::ZERO);
        api_called(&http::Method::GET, "h", None, Duration::ZERO);
        let text = text();
        for series in [
            "kubelet_runtime_operations_total{operation_type=\"pull_image\"} 1",
            "kubelet_runtime_operations_errors_total{operation_type=\"pull_image\"} 1",
            "kubelet_runtime_operations_duration_seconds_bucket{le=\"0.005\",operation_type=\"pull_image\"} 1",
            "volume_plugin=\"kubernetes.io/configmap\"",
            "rest_client_requests_total{code=\"<error>\",host=\"h\",method=\"GET\"} 1",
        ] {
            assert!(text.contains(series), "{series} in {text}");
        }
        assert!(!text.contains("# EOF"));
    }
}
