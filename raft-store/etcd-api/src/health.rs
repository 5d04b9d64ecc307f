//! Serves the plain HTTP endpoints on the client port: version, health, liveness, readiness and metrics. The paths and responses are the
//! same as etcd's.
//!
//! Upstream: `vendor/go.etcd.io/etcd/server/v3/etcdserver/api/etcdhttp`.

use std::collections::HashSet;

use axum::Router;
use axum::body::Body;
use axum::extract::{DefaultBodyLimit, State};
use axum::handler::Handler;
use axum::middleware;
use axum::routing::{MethodRouter, get, options};
use http::{HeaderValue, Response, StatusCode, Uri, header};
use raft_store::{KeyRange, RangeRequest};

use crate::front::{CLUSTER_VERSION, ETCD_VERSION, Front};
use crate::serve::Endpoints;
use crate::{gateway, metrics_page};

/// Returns the HTTP routes of a listener.
pub(crate) fn routes(front: &Front, offer: Endpoints) -> Router {
    let mut routes = Router::new()
        .route("/", options(health).fallback(not_found))
        .route("/health", read_only(health))
        .route("/livez", read_only(probe))
        .route("/livez/{check}", read_only(probe))
        .route("/readyz", read_only(probe))
        .route("/readyz/{check}", read_only(probe))
        .route("/metrics", read_only(metrics));
    if offer == Endpoints::Everything {
        // JSON is larger than the message that it encodes.
        let limit = DefaultBodyLimit::max(front.max_message_bytes() * 2);
        let learners = middleware::from_fn_with_state(front.clone(), gateway::refuse_unserved);
        let gateway = gateway::routes().layer(limit).layer(learners);
        routes = routes.route("/version", read_only(version)).nest("/v3", gateway.clone()).nest("/v3beta", gateway);
    }
    routes.fallback(not_found).with_state(front.clone())
}

/// Routes GET, HEAD and OPTIONS to `handler`. HAProxy checks health with OPTIONS, by default at `/`. etcd answers that with 200 in any
/// state, which would keep a member without a quorum in use.
fn read_only<T: 'static>(handler: impl Handler<T, Front>) -> MethodRouter<Front> {
    get(handler.clone()).options(handler).fallback(only_get)
}

async fn not_found() -> Response<Body> {
    text(StatusCode::NOT_FOUND, "404 page not found\n")
}

fn respond(status: StatusCode, content_type: &'static str, body: impl Into<Body>) -> Response<Body> {
    let mut response = Response::new(body.into());
    *response.status_mut() = status;
    let content_type = HeaderValue::from_static(content_type);
    response.headers_mut().insert(header::CONTENT_TYPE, content_type);
    let nosniff = HeaderValue::from_static("nosniff");
    response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, nosniff);
    response
}

/// A response in plain text.
pub(crate) fn text(status: StatusCode, body: impl Into<Body>) -> Response<Body> {
    respond(status, "text/plain; charset=utf-8", body)
}

/// Builds an HTTP response with the content type `application/json`.
pub(crate) fn json(status: StatusCode, body: impl Into<Body>) -> Response<Body> {
    respond(status, "application/json", body)
}

async fn only_get() -> Response<Body> {
    let mut response = text(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n");
    response.headers_mut().insert(header::ALLOW, HeaderValue::from_static("GET"));
    response
}

async fn version() -> Response<Body> {
    let body =
        format!(r#"{{"etcdserver":"{ETCD_VERSION}","etcdcluster":"{CLUSTER_VERSION}","storage":"{CLUSTER_VERSION}"}}"#);
    json(StatusCode::OK, body)
}

async fn metrics(State(front): State<Front>) -> Response<Body> {
    let body = metrics_page::render(&front);
    respond(StatusCode::OK, "text/plain; version=0.0.4; charset=utf-8", body)
}

/// Returns the values of the query parameter `name`.
fn values<'a>(uri: &'a Uri, name: &'a str) -> impl Iterator<Item = &'a str> {
    let pairs = uri.query().unwrap_or_default().split('&');
    pairs.filter_map(move |pair| {
        let (found, value) = pair.split_once('=').unwrap_or((pair, ""));
        (found == name).then_some(value)
    })
}

/// Reads one key to check that reads succeed. A linearizable read needs a leader and a quorum.
async fn read(front: &Front, serializable: bool) -> Result<(), raft_store::Error> {
    let request = RangeRequest {
        range: KeyRange::single(&b"\0"[..]),
        limit: 1,
        keys_only: true,
        serializable,
        ..Default::default()
    };
    front.store.range(request).await.map(drop)
}

async fn health(State(front): State<Front>, uri: Uri) -> Response<Body> {
    let serializable = values(&uri, "serializable").next() == Some("true");
    let excluded: HashSet<&str> = values(&uri, "exclude").collect();
    let reason = unhealthy(&front, serializable, &excluded).await;
    front.metrics.checked(reason.is_none());
    let healthy = reason.is_none();
    let body = serde_json::json!({"health": healthy.to_string(), "reason": reason.unwrap_or_default()});
    if healthy {
        text(StatusCode::OK, body.to_string())
    } else {
        tracing::warn!(%body, "etcd health check failed");
        text(StatusCode::SERVICE_UNAVAILABLE, format!("{body}\n"))
    }
}

/// Returns the reason why the member is unhealthy, in etcd's words, or `None` if it is healthy.
async fn unhealthy(front: &Front, serializable: bool, excluded: &HashSet<&str>) -> Option<String> {
    let mut alarms = front.alarms().into_iter();
    if let Some(alarm) = alarms.find(|alarm| !excluded.contains(alarm)) {
        return Some(format!("ALARM {alarm}"));
    }
    if !serializable && front.store.leadership().borrow().leader.is_none() {
        return Some("RAFT NO LEADER".to_owned());
    }
    let read = read(front, serializable).await;
    read.err().map(|error| format!("RANGE ERROR:{error}"))
}

const LIVEZ: &[&str] = &["serializable_read"];
const READYZ: &[&str] = &["data_corruption", "serializable_read", "linearizable_read", "non_learner"];

/// The reason why a health check fails. The messages are the same as etcd's.
#[derive(Debug, thiserror::Error)]
enum CheckError {
    #[error(transparent)]
    Read(raft_store::Error),
    #[error("alarm activated: CORRUPT")]
    Corrupt,
    #[error("not supported for learner")]
    Learner,
}

async fn check(front: &Front, name: &str) -> Result<(), CheckError> {
    match name {
        "serializable_read" => read(front, true).await.map_err(CheckError::Read),
        "linearizable_read" => read(front, false).await.map_err(CheckError::Read),
        "data_corruption" if front.alarms().contains(&"CORRUPT") => Err(CheckError::Corrupt),
        "non_learner" if front.store.status().is_learner => Err(CheckError::Learner),
        _ => Ok(()),
    }
}

/// Serves `/livez`, `/readyz`, and each of their checks alone, with the parameters `?verbose` and `?exclude=NAME`.
async fn probe(State(front): State<Front>, uri: Uri) -> Response<Body> {
    let mut path = uri.path().trim_start_matches('/').split('/');
    let all = if path.next() == Some("livez") { LIVEZ } else { READYZ };
    let excluded: HashSet<&str> = values(&uri, "exclude").collect();
    let checks: Vec<&str> = match path.next() {
        None => all.iter().copied().filter(|name| !excluded.contains(name)).collect(),
        Some(one) => all.iter().copied().filter(|name| *name == one).collect(),
    };
    if checks.is_empty() && excluded.is_empty() {
        return not_found().await;
    }
    let (mut report, mut failed) = (String::new(), false);
    for name in checks {
        match check(&front, name).await {
            Ok(()) => report += &format!("[+]{name} ok\n"),
            Err(reason) => {
                failed = true;
                report += &format!("[-]{name} failed: {reason}\n");
            }
        }
    }
    if failed {
        tracing::warn!(%report, "etcd health check failed");
        return text(StatusCode::SERVICE_UNAVAILABLE, format!("{report}\n"));
    }
    let verbose = values(&uri, "verbose").next().is_some();
    text(StatusCode::OK, if verbose { report + "ok\n" } else { "ok\n".to_owned() })
}
