//! The client of the Kubernetes API: one HTTP/2 connection over mutual TLS, to whichever server responds.
//!
//! It is here so that losing a master is a reconnect and not an error of everything that talks to it. It must not know what
//! is asked. The list of servers lives in the connector: a connection that dies is opened again at the next server.

mod connector;
mod servers;

use std::time::Duration;

use health::{Check, Health};
use hyper_util::client::legacy::Client as HyperClient;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use kube::client::{Body, ClientBuilder, middleware::BaseUriLayer};
use tower::timeout::Timeout;

use crate::config::{Identity, Pem};
use crate::error::AgentError;
use crate::metrics::Timed;
use connector::Connector;

pub use servers::Servers;

/// A silent connection is probed this often, so that a dead master is noticed.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(3);
/// A probe unanswered for this long ends the connection, and with it all watches.
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long any request waits for the head of its response: longer than an admission webhook may take.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(35);
/// The same for the calls that keep the node alive, as the kubelet's.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(10);

/// The name of the check that says whether a master serves this node.
pub const CHECK: &str = "api-server";

pub fn check(health: &Health) -> Check {
    let fix = "start a master, or fix the network path to it; pods keep running meanwhile";
    health.check(CHECK, fix)
}

/// A client of the API, and the servers that it may use.
pub fn client(
    urls: &[String],
    ca: Pem,
    identity: Identity,
) -> Result<(kube::Client, Servers), AgentError> {
    let servers = Servers::parse(urls)?;
    let connector = Connector {
        servers: servers.clone(),
        ca,
        identity,
    };
    connector.tls()?;
    let hyper: HyperClient<Connector, Body> = HyperClient::builder(TokioExecutor::new())
        .pool_timer(TokioTimer::new())
        .timer(TokioTimer::new())
        .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .http2_keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
        .http2_keep_alive_while_idle(true)
        .http2_adaptive_window(true)
        .build(connector);
    let base = http::Uri::from_static("https://kubernetes.default.svc");
    let service = Timed::api(Timeout::new(hyper, REQUEST_TIMEOUT));
    let builder = ClientBuilder::new(service, "default").with_layer(&BaseUriLayer::new(base));
    Ok((builder.build(), servers))
}

/// Gives a call less time than others have.
pub async fn with_heartbeat_timeout<T>(
    call: impl Future<Output = kube::Result<T>>,
) -> kube::Result<T> {
    let late = |_| kube::Error::Service(format!("no response within {HEARTBEAT_TIMEOUT:?}").into());
    let outcome = tokio::time::timeout(HEARTBEAT_TIMEOUT, call).await;
    outcome.map_err(late)?
}

/// Fails the check with the fix that suits the error of a request for `what`.
pub fn report(check: &Check, what: &str, error: &kube::Error) {
    let cause = message(error);
    // rustls reports these only as text, once they have passed through hyper.
    let is_dated = ["not valid yet", "expired"].map(|words| cause.contains(words));
    match code(error) {
        None if is_dated.contains(&true) => check.fail_with_fix(
            format_args!("no master is trusted: {cause}"),
            "set the clock of this machine, or that of the masters",
        ),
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

/// The status code, where the API answered.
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

/// Whether the API said that somebody else was faster.
pub fn is_conflict(error: &kube::Error) -> bool {
    code(error) == Some(409)
}

/// The API's own words where it answered, the transport's where it did not.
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
