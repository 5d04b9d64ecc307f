//! The proxy's own health, and the port at which load balancers query it: kube-proxy's `/healthz` and `/livez`.
//!
//! Upstream: `pkg/proxy/healthcheck/proxy_health.go`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use jiff::Timestamp;
use k8s_openapi::jiff;
use parking_lot::Mutex;
use serde::Serialize;
use tokio::sync::watch;

use crate::family::IpFamily;
use crate::local_node::LocalNode;

/// How long a change may wait to be written to the kernel before the proxy reports itself as unhealthy. The value is the same as
/// kube-proxy's.
const SYNC_TIMEOUT: Duration = Duration::from_secs(60);

/// The health of the service proxy: whether its rules in the kernel are in sync with the cluster's Services and endpoints.
#[derive(Debug, Clone)]
pub(crate) struct Health(Arc<Mutex<Progress>>);

#[derive(Debug)]
struct Progress {
    last_change: Timestamp,
    /// Since when a change has been waiting for the service proxy to write it to the kernel, or `None` if none is waiting.
    waiting: Option<Instant>,
    families: Vec<IpFamily>,
}

impl Health {
    pub(crate) fn new() -> Health {
        Health(Arc::new(Mutex::new(Progress {
            last_change: Timestamp::now(),
            waiting: None,
            families: vec![IpFamily::V4],
        })))
    }

    pub(super) fn set_families(&self, families: &[IpFamily]) {
        self.0.lock().families = families.to_vec();
    }

    /// Records that a sync of the proxy's rules is pending. It is called repeatedly until the sync succeeds, and only the time of the first
    /// call is kept.
    pub(super) fn changing(&self) {
        self.0.lock().waiting.get_or_insert_with(Instant::now);
    }

    /// Records that the service proxy has written all pending rule changes to the kernel.
    pub(super) fn changed(&self) {
        let mut progress = self.0.lock();
        progress.waiting = None;
        progress.last_change = Timestamp::now();
    }

    pub(super) fn is_healthy(&self) -> bool {
        let waiting = self.0.lock().waiting;
        waiting.is_none_or(|since| since.elapsed() < SYNC_TIMEOUT)
    }
}

/// The body of a health response, in kube-proxy's format.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct HealthResponse {
    last_updated: String,
    current_time: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    node_eligible: Option<bool>,
    healthy: bool,
    status: BTreeMap<&'static str, Family>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Family {
    last_updated: String,
    healthy: bool,
}

/// Builds the response of the proxy's `/healthz` or `/livez`.
///
/// `node_eligible` says whether the node should get new connections, which it should not if it is about to be removed. It is `None` for
/// `/livez`, because the proxy of such a node is still alive.
fn respond(health: &Health, node_eligible: Option<bool>) -> Response {
    let (now, healthy) = (Timestamp::now(), health.is_healthy());
    let last_updated = health.0.lock().last_change;
    let families = health.0.lock().families.clone();
    let status = |family| {
        let name = if family == IpFamily::V4 { "IPv4" } else { "IPv6" };
        let last_updated = last_updated.to_string();
        (name, Family { last_updated, healthy })
    };
    let good = healthy && node_eligible != Some(false);
    let report = HealthResponse {
        // Of a healthy proxy nothing waits: what it did last is up to date.
        last_updated: if good { now } else { last_updated }.to_string(),
        current_time: now.to_string(),
        node_eligible,
        healthy,
        status: families.into_iter().map(status).collect(),
    };
    let code = if good { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let headers = [(header::X_CONTENT_TYPE_OPTIONS, "nosniff")];
    (code, headers, Json(report)).into_response()
}

type HandlerState = (Health, watch::Receiver<LocalNode>);

/// The routes of the proxy's health port.
pub(crate) fn router(health: Health, node: watch::Receiver<LocalNode>) -> Router {
    let healthz = |State((health, node)): State<HandlerState>| async move {
        let eligible = node.borrow().eligible;
        respond(&health, Some(eligible))
    };
    let livez = |State((health, _)): State<HandlerState>| async move { respond(&health, None) };
    Router::new().route("/healthz", get(healthz)).route("/livez", get(livez)).with_state((health, node))
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use http_body_util::BodyExt;
    use serde_json::Value;
    use tower::ServiceExt;

    use super::*;

    async fn ask(router: &Router, path: &str) -> (u16, Value) {
        let request = http::Request::get(path).body(Body::empty());
        let response = router.clone().oneshot(request.expect("a request")).await;
        let response = response.expect("a response");
        let code = response.status().as_u16();
        let body = response.into_body().collect().await.expect("a body");
        (code, serde_json::from_slice(&body.to_bytes()).expect("JSON"))
    }

    #[tokio::test]
    async fn a_terminating_node_fails_healthz_but_not_livez_and_a_stalled_proxy_fails_livez() {
        let health = Health::new();
        let (node, seen) = watch::channel(LocalNode::default());
        let router = router(health.clone(), seen);
        let (code, body) = ask(&router, "/healthz").await;
        assert_eq!((code, &body["nodeEligible"]), (200, &true.into()), "{body}");
        node.send_modify(|node| node.eligible = false);
        assert_eq!(ask(&router, "/healthz").await.0, 503);
        let (code, body) = ask(&router, "/livez").await;
        assert_eq!((code, body.get("nodeEligible")), (200, None), "{body}");
        health.0.lock().waiting = Instant::now().checked_sub(SYNC_TIMEOUT);
        let (code, body) = ask(&router, "/livez").await;
        assert_eq!((code, &body["status"]["IPv4"]["healthy"]), (503, &false.into()));
        health.changed();
        assert_eq!(ask(&router, "/livez").await.0, 200);
    }
}
