//! Renders `/metrics` in Prometheus' text format. A metric has the same name as in etcd if it has the same meaning.

use component_metrics::{Kind, Page};
use prometheus_client::registry::Registry;

use crate::front::{CLUSTER_VERSION, ETCD_VERSION, Front};
use crate::methods::METHODS;
use crate::metrics::CODES;

/// Renders the whole `/metrics` page.
pub(crate) fn render(front: &Front) -> String {
    let mut page = Page::default();
    front.write_metrics(&mut page);
    page.finish()
}

impl Front {
    /// Adds the metrics of this member and its process to the `/metrics` page `out`.
    pub fn write_metrics(&self, out: &mut Page) {
        let mut registry = Registry::default();
        self.store.register_metrics(&mut registry);
        let mut text = String::new();
        // Writing into a string does not fail.
        let _ = prometheus_client::encoding::text::encode(&mut text, &registry);
        out.open_metrics(&text);
        raft(out, self);
        identity(out, self);
        calls(out, self);
        out.process();
    }
}

fn raft(page: &mut Page, front: &Front) {
    let status = front.store.status();
    let leads = status.leader == Some(status.member_id);
    let flag = u8::from;
    for (name, help, value) in [
        ("etcd_server_has_leader", "Whether a leader is known", flag(status.leader.is_some())),
        ("etcd_server_is_leader", "Whether this member is the leader", flag(leads)),
        ("etcd_server_is_learner", "Whether this member is a learner", flag(status.is_learner)),
    ] {
        page.single(name, Kind::Gauge, help, &[], value.into());
    }
    for (name, help, value) in [
        (
            "etcd_server_proposals_committed_total",
            "Index of the last log entry known as committed here",
            status.raft_committed_index,
        ),
        ("etcd_server_proposals_applied_total", "Index of the last log entry applied here", status.raft_applied_index),
        ("etcd_debugging_auth_revision", "Revision of the users and roles", front.auth_revision()),
        ("etcd_server_proposals_pending", "Pending proposals of this member", front.store.proposals_pending() as u64),
        ("etcd_mvcc_db_total_size_in_bytes", "Bytes of the state on disk, but at least those in use", status.db_size),
        ("etcd_mvcc_db_total_size_in_use_in_bytes", "Uncompressed bytes of keys and values", status.db_size_in_use),
        ("etcd_server_quota_backend_bytes", "Backend quota in bytes", front.store.quota_bytes()),
        ("etcd_debugging_mvcc_watch_stream_total", "Watch streams that are open", front.metrics.watch_streams()),
    ] {
        page.single(name, Kind::Gauge, help, &[], value as f64);
    }
}

#[rustfmt::skip]
fn identity(page: &mut Page, front: &Front) {
    let id = format!("{:x}", front.member_id);
    // As etcd: without the last number.
    let cluster = CLUSTER_VERSION.rsplit_once('.').map_or(CLUSTER_VERSION, |(version, _)| version);
    for (name, help, label) in [
        ("etcd_server_id", "This member's id", ("server_id", id.as_str())),
        ("etcd_server_version", "The etcd version that this server is compatible with", ("server_version", ETCD_VERSION)),
        ("etcd_cluster_version", "The cluster version reported to clients", ("cluster_version", cluster)),
    ] {
        page.single(name, Kind::Gauge, help, &[label], 1.0);
    }
}

fn calls(page: &mut Page, front: &Front) {
    for (name, help, value) in front.metrics.counters() {
        page.single(name, Kind::Counter, help, &[], value as f64);
    }
    let name = "etcd_server_client_requests_total";
    page.family(name, Kind::Counter, "RPCs started, by the client's API version");
    for (version, kind, count) in front.metrics.calls_by_client() {
        page.series(name, &[("client_api_version", version), ("type", kind)], count as f64, None);
    }
    let labels = |method: usize| {
        let method = &METHODS[method];
        [("grpc_method", method.name), ("grpc_service", method.service), ("grpc_type", method.kind.name())]
    };
    let name = "grpc_server_started_total";
    page.family(name, Kind::Counter, "RPCs started");
    for (method, count) in front.metrics.calls_started() {
        page.series(name, &labels(method), count as f64, None);
    }
    let name = "grpc_server_handled_total";
    page.family(name, Kind::Counter, "RPCs completed, by status code");
    for (method, code, count) in front.metrics.calls_handled() {
        let [method, service, kind] = labels(method);
        page.series(name, &[("grpc_code", CODES[code]), method, service, kind], count as f64, None);
    }
}
