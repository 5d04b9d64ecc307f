//! The agent's `/healthz` endpoint. It lists every health check, with the cause and the fix of a failure. On loopback it is served over
//! plain HTTP, for the node's own supervisor.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/server/healthz`.

use std::net::{Ipv4Addr, SocketAddr};

use axum::Router;
use axum::http::{StatusCode, Uri};
use axum::routing::get;
use health::{Check, FIRST_PROBE, Health, Problem};
use node_core::error::AgentError;
use node_io::connections;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// The name of the health check that fails until the agent runs pods, and that reports what the agent waits for.
pub const STARTUP: &str = "startup";

/// Returns the health check through which a starting agent reports what it waits for.
pub fn startup_check(health: &Health) -> Check {
    health.check(STARTUP, "wait, or fix what the other checks report")
}

/// Serves `/healthz` on loopback until `stop`. Serves nothing if `port` is 0.
///
/// # Errors
///
/// Fails if the port is in use.
pub async fn serve_healthz(port: u16, health: Health, stop: CancellationToken) -> Result<JoinHandle<()>, AgentError> {
    startup_check(&health).pending("the agent is starting");
    if port == 0 {
        return Ok(tokio::spawn(async {}));
    }
    let listener = connections::bind(SocketAddr::from((Ipv4Addr::LOCALHOST, port))).await?;
    let handler = async move |uri: Uri| respond(&health, &uri);
    let router = Router::new().route("/healthz", get(handler));
    Ok(tokio::spawn(connections::serve(listener, router, stop)))
}

/// Builds the `/healthz` response: `ok`, or a line for each problem. With `?verbose` it also has a line for each check that passes.
pub fn respond(health: &Health, uri: &Uri) -> (StatusCode, String) {
    let mut parameters = uri.query().unwrap_or_default().split('&');
    let verbose = parameters.any(|parameter| parameter.split('=').next() == Some("verbose"));
    let mut checks = health.checks();
    let is_pending = checks.extract_if(.., |(_, problems)| problems.iter().any(Problem::is_pending)).count() > 0;
    let lines = checks.iter().flat_map(|(name, problems)| {
        let passed = (verbose && problems.is_empty()).then(|| format!("[+]{name} ok\n"));
        problems.iter().map(|problem| format!("[-]{problem}\n")).chain(passed)
    });
    let mut text: String = lines.collect();
    if verbose && is_pending {
        text += &format!("[?]{FIRST_PROBE} pending\n");
    }
    if checks.iter().any(|(_, problems)| !problems.is_empty()) {
        (StatusCode::INTERNAL_SERVER_ERROR, text)
    } else if verbose {
        (StatusCode::OK, text + "healthz check passed\n")
    } else {
        (StatusCode::OK, "ok".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn healthz_lists_failures_always_and_passing_checks_only_if_verbose() {
        let health = Health::default();
        let ask = |uri| {
            let (code, text) = respond(&health, &Uri::from_static(uri));
            format!("{} {text}", code.as_u16())
        };
        let (disk, _dns) = (health.check("disk", "free some"), health.check("dns", ""));
        health.check(FIRST_PROBE, "").pending("no result yet");
        assert_eq!(ask("/healthz"), "200 ok");
        disk.fail("full");
        assert_eq!(ask("/healthz"), "500 [-]disk: full. Fix: free some\n");
        let verbose = "500 [-]disk: full. Fix: free some\n[+]dns ok\n[?]first-probe pending\n";
        assert_eq!(ask("/healthz?verbose"), verbose);
    }
}
