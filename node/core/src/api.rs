//! The client of the Kubernetes API: HTTP/2 connections over mutual TLS, to whichever server responds.
//!
//! Losing a master causes a reconnect here, and not an error in every caller. This module must not know what is requested. The connector
//! holds the list of servers, and reopens a dead connection at the next server.

mod connector;
mod loopback;
mod pool;
mod servers;

use std::sync::Arc;
use std::time::Duration;

use health::{Check, Health};
use kube::client::{Body, ClientBuilder, middleware::BaseUriLayer};
use net_util::connect;
use tower::BoxError;

use crate::config::{Identity, Pem};
use crate::error::AgentError;
use crate::metrics::Timed;
use connector::{Connector, HEAD_START};
use pool::Pool;
use servers::Server;

pub use loopback::serve_on_loopback;
pub use servers::Servers;

/// How long any request waits for the head of its response: longer than an admission webhook may take.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(35);
/// The timeout of the calls that keep the node alive, which is the same as the kubelet's.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(10);

/// The error text of `EMFILE` and `ENFILE`. It is matched as text, because the connector joins the errors of all servers into one string.
const NO_DESCRIPTORS: &str = "Too many open files";
const NO_DESCRIPTORS_FIX: &str = "raise LimitNOFILE of the agent's service, or fs.file-max";

/// The name of the health check that reports whether this node can reach an API server.
pub const CHECK: &str = "api-server";

pub fn check(health: &Health) -> Check {
    let fix = "start a master, or fix the network path to it; pods keep running meanwhile, except with --self-fence";
    health.check(CHECK, fix)
}

/// The API clients of a running agent.
pub struct Clients {
    /// The client for all requests except heartbeats.
    pub general: kube::Client,
    /// The client for the node's Lease and status. It has its own connection, so that no other request can delay them.
    pub heartbeat: kube::Client,
    pub servers: Servers,
    pub failover: Failover,
}

/// Moves the agent's clients away from a server that does not respond to requests, although its connections work.
#[derive(Clone)]
pub struct Failover(Connector);

impl Failover {
    /// Sends `request` to the other servers, each on a connection of its own, and switches to the first at which it succeeds. If there is
    /// none, the connections to the current server stay open.
    pub async fn to_server_that_serves<T, F>(self, request: impl Fn(kube::Client) -> F)
    where
        F: Future<Output = kube::Result<T>>,
    {
        let Failover(connector) = self;
        let attempt = |server: Server| {
            let response = request(pooled(connector.only(server.clone()), None));
            async move { response.await.map(|_| server) }
        };
        let others = connector.servers.in_failover_order().split_off(1);
        if let Ok(server) = connect::staggered(others, HEAD_START, attempt).await {
            connector.servers.switch_to(server);
        }
    }
}

impl Clients {
    pub fn new(urls: &[String], ca: Pem, identity: Identity, health: &Health) -> Result<Clients, AgentError> {
        let connector = Connector::new(Servers::parse(urls)?, ca, identity)?;
        let checks = Checks {
            heartbeats: check(health),
            requests: health.check("api-requests", "see `xebec status` on a master, and its log"),
        };
        checks.requests.pass();
        Ok(Clients {
            general: pooled(connector.clone(), Some(checks)),
            heartbeat: pooled(connector.clone(), None),
            servers: connector.servers.clone(),
            failover: Failover(connector),
        })
    }
}

/// Creates a client of the Kubernetes API, and returns it with the list of API servers that it may use.
pub fn client(urls: &[String], ca: Pem, identity: Identity) -> Result<(kube::Client, Servers), AgentError> {
    let connector = Connector::new(Servers::parse(urls)?, ca, identity)?;
    Ok((pooled(connector.clone(), None), connector.servers))
}

#[derive(Clone)]
struct Checks {
    heartbeats: Check,
    requests: Check,
}

impl Checks {
    /// Marks the health check for API requests as failed, because `request` timed out. It does nothing while heartbeats fail too, because
    /// the health check for heartbeats then reports the cause.
    fn timed_out(&self, request: &str) {
        if self.heartbeats.passes() {
            self.requests.fail(format_args!(
                "the master responds to heartbeats, but not to {request} within {REQUEST_TIMEOUT:?}"
            ));
        }
    }

    fn failed(&self, cause: &str) {
        if cause.contains(NO_DESCRIPTORS) {
            let cause = format_args!("no further connection can be opened: {cause}");
            self.requests.fail_with_fix(cause, NO_DESCRIPTORS_FIX);
        }
    }
}

/// Builds a client on the connection pool. Unlike the clients that kube builds from a `Config`, it never retries a request that a master
/// may have received.
fn pooled(connector: Connector, checks: Option<Checks>) -> kube::Client {
    let pool = Arc::new(Pool::new(move || connector.clone().connect()));
    let service = tower::service_fn(move |request: http::Request<Body>| {
        let (pool, checks) = (pool.clone(), checks.clone());
        async move {
            let (method, uri) = (request.method().clone(), request.uri().clone());
            let outcome = tokio::time::timeout(REQUEST_TIMEOUT, pool.send(request)).await;
            match (&outcome, checks) {
                (_, None) => {}
                (Ok(Ok(_)), Some(checks)) => checks.requests.pass(),
                (Ok(Err(error)), Some(checks)) => checks.failed(&error.to_string()),
                (Err(_), Some(checks)) => checks.timed_out(&format!("{method} {}", uri.path())),
            }
            outcome.map_err(|_| BoxError::from("request timed out"))?
        }
    });
    let base = BaseUriLayer::new(http::Uri::from_static("https://kubernetes.default.svc"));
    let builder = ClientBuilder::new(Timed::api(service), "default");
    builder.with_layer(&base).build()
}

/// Runs a call with the heartbeat timeout, which is shorter than that of other requests.
pub async fn with_heartbeat_timeout<T>(call: impl Future<Output = kube::Result<T>>) -> kube::Result<T> {
    let late = |_| kube::Error::Service(format!("no response within {HEARTBEAT_TIMEOUT:?}").into());
    let outcome = tokio::time::timeout(HEARTBEAT_TIMEOUT, call).await;
    outcome.map_err(late)?
}

/// Marks the health check as failed because an API request has failed, with advice that suits the error. `what` names what was requested.
pub fn report(check: &Check, what: &str, error: &kube::Error) {
    let cause = message(error);
    // rustls reports these only as text, once they have passed through hyper.
    let is_dated = ["not valid yet", "expired"].map(|words| cause.contains(words));
    match code(error) {
        None if is_dated.contains(&true) => check.fail_with_fix(
            format_args!("no master is trusted: {cause}"),
            "set the clock of this machine, or that of the masters",
        ),
        None if cause.contains(NO_DESCRIPTORS) => {
            check.fail_with_fix(format_args!("no connection to a master can be opened: {cause}"), NO_DESCRIPTORS_FIX)
        }
        None => check.fail(format_args!("no master responds: {cause}")),
        Some(401) => check.fail_with_fix(
            "the master does not accept this node's certificate",
            "compare the clocks of both machines, and see the check `certificates`",
        ),
        Some(_) => check.fail_with_fix(
            format_args!("the master rejects the request for {what}: {cause}"),
            "see `xebec status` on a master",
        ),
    }
}

/// Returns the HTTP status code of an error, if the API server responded.
pub fn code(error: &kube::Error) -> Option<u16> {
    match error {
        kube::Error::Api(status) => Some(status.code),
        _ => None,
    }
}

/// Whether the API said that the object is not there.
pub fn is_not_found(error: &kube::Error) -> bool {
    code(error) == Some(404)
}

/// Returns whether the API server responded with a conflict.
pub fn is_conflict(error: &kube::Error) -> bool {
    code(error) == Some(409)
}

/// Returns the API server's error message if it responded, and otherwise the transport's.
pub fn message(error: &kube::Error) -> String {
    if let kube::Error::Api(status) = error {
        return status.message.clone();
    }
    let mut cause: &dyn std::error::Error = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause.to_string()
}
