//! The table of all routes of the agent's API, and the authentication and authorization in front of them.
//!
//! Upstream: `pkg/kubelet/server/server.go`.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::{StatusCode, Uri};
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::Response;
use axum::routing::{MethodRouter, get, post};
use futures::FutureExt;

use super::auth::Access;
use super::{
    Context, auth, configz, error_response, exec, logs, metrics, node_logs, pods, run, stats, tunnel, volumes,
};

/// A path and its handler.
pub(super) type Route<S> = (&'static str, MethodRouter<S>);

/// The routes that only read. They are open to everybody on the read-only port.
pub(super) fn readable() -> Vec<Route<Context>> {
    vec![
        ("/healthz", get(healthz)),
        ("/pods", get(pods::desired)),
        ("/pods/", get(pods::desired)),
        ("/stats/summary", get(stats::summary)),
        ("/metrics", get(metrics::metrics)),
        ("/metrics/resource", get(metrics::resource)),
        ("/metrics/cadvisor", get(metrics::cadvisor)),
        ("/metrics/probes", get(metrics::probes)),
        ("/metrics/slis", get(metrics::slis)),
    ]
}

async fn healthz(State(context): State<Context>, uri: Uri) -> (StatusCode, String) {
    crate::healthz::respond(&context.deps.config.health, &uri)
}

/// Returns the routes that are served only with authentication and authorization, because they give access to pods or expose sensitive
/// data.
fn guarded_only() -> Vec<Route<Context>> {
    vec![
        ("/configz", get(configz::handle)),
        ("/logs", get(node_logs::handle)),
        ("/logs/", get(node_logs::handle)),
        ("/logs/{*path}", get(node_logs::handle)),
        ("/runningpods", get(pods::running)),
        ("/runningpods/", get(pods::running)),
        ("/containerLogs/{namespace}/{pod}/{container}", get(logs::handle)),
        ("/exec/{namespace}/{pod}/{container}", get(exec::exec).post(exec::exec)),
        ("/exec/{namespace}/{pod}/{uid}/{container}", get(exec::exec_with_uid).post(exec::exec_with_uid)),
        ("/attach/{namespace}/{pod}/{container}", get(exec::attach).post(exec::attach)),
        ("/portForward/{namespace}/{pod}", get(tunnel::port_forward).post(tunnel::port_forward)),
        ("/run/{namespace}/{pod}/{container}", post(run::handle)),
        ("/volumes/{call}", post(volumes::handle)),
    ]
}

/// Returns the routes of the kubelet API that the agent serves: each path with its HTTP methods. The module `auth` decides by a path's
/// prefix who may access it.
pub(super) fn table() -> Vec<Route<Context>> {
    readable().into_iter().chain(guarded_only()).collect()
}

/// The paths of the kubelet API for which the read-only port responds, with the kubelet's message, that they are disabled.
const DISABLED: [&str; 8] =
    ["/run/", "/exec/", "/attach/", "/portForward/", "/containerLogs/", "/runningpods", "/debug/pprof/", "/logs"];

/// Builds the router of the read-only port, which does no authentication.
pub(super) fn read_only<S>(routes: Vec<Route<S>>) -> Router<S>
where
    S: Clone + Send + Sync + 'static,
{
    let add = |router: Router<S>, (path, methods)| router.route(path, methods);
    let router = routes.into_iter().fold(Router::new(), add);
    router
        .fallback(|uri: Uri| async move {
            let begins = |prefix: &&str| uri.path().starts_with(*prefix);
            if DISABLED.iter().any(begins) {
                error_response(StatusCode::METHOD_NOT_ALLOWED, "Debug endpoints are disabled.\n")
            } else {
                error_response(StatusCode::NOT_FOUND, "404 page not found\n")
            }
        })
        .layer(from_fn(catch_panic))
}

/// Builds the router of the optional port that stands in for a standalone cAdvisor. It serves `/healthz`, and the cAdvisor metrics at
/// `/metrics`.
pub(super) fn cadvisor() -> Router<Context> {
    read_only(vec![("/healthz", get(healthz)), ("/metrics", get(metrics::cadvisor))])
}

/// Builds a router that authenticates and authorizes every request before it answers, even with "not found". A handler that panics fails
/// only its own request.
pub(super) fn guarded<S>(routes: Vec<Route<S>>, access: Arc<Access>) -> Router<S>
where
    S: Clone + Send + Sync + 'static,
{
    let add = |router: Router<S>, (path, methods)| router.route(path, methods);
    let router = routes.into_iter().fold(Router::new(), add);
    router.layer(from_fn_with_state(access, auth::require)).layer(from_fn(catch_panic))
}

async fn catch_panic(request: Request, next: Next) -> Response {
    let path = request.uri().path().to_string();
    match AssertUnwindSafe(next.run(request)).catch_unwind().await {
        Ok(response) => response,
        Err(_) => {
            tracing::error!(path, "a handler of the kubelet API panicked");
            error_response(StatusCode::INTERNAL_SERVER_ERROR, "internal error in the node agent; see its log")
        }
    }
}

#[cfg(test)]
#[path = "routes_tests.rs"]
mod tests;
