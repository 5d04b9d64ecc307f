//! The tunnels that this agent keeps open to the masters. Through them a master reaches what runs on this node, even if its own network has
//! no route here.
//!
//! Each tunnel begins as a request to the API with the node's certificate, and then speaks HTTP/2 with the roles reversed: the master asks
//! for a connection to an address, and the agent connects (`serve_tunnel`) if the address is one of its own (`targets`).

mod connect;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use health::Backoff;
use http::header::{CONNECTION, HOST, UPGRADE};
use http::{Request, StatusCode, Uri};
use http_body_util::Empty;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use node_core::api::Servers;
use node_core::config::AgentConfig;
use node_core::tls;
use node_pods::tunnel_targets::TunnelTargets;
use rustls::pki_types::ServerName;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;
use tokio_util::sync::CancellationToken;

const PATH: &str = "/xebec/tunnel";
/// The name of the tunnel protocol in the `Upgrade` header.
const PROTOCOL: &str = "xebec-tunnel";
/// The timeout for a master to accept a tunnel, counted from the first packet. That takes three round trips.
const OPEN_TIMEOUT: Duration = Duration::from_secs(30);
/// The age at which a working tunnel is replaced by a new one, because the master authenticates it by the certificate that was current when
/// it opened.
const RENEW_PERIOD: Duration = Duration::from_secs(6 * 3600);
/// The initial backoff after a tunnel failed to open; it doubles with each further failure.
const MIN_BACKOFF: Duration = Duration::from_millis(100);
/// The maximum backoff after a tunnel failed to open.
const MAX_BACKOFF: Duration = Duration::from_secs(5);
/// The delay between attempts to open a tunnel while the master refuses it.
const REFUSED_BACKOFF: Duration = Duration::from_secs(60);

/// The parts of the agent that a tunnel depends on.
pub struct Dependencies {
    pub config: Arc<AgentConfig>,
    pub tunnel_targets: Arc<TunnelTargets>,
}

/// The reason why a tunnel could not be opened.
#[derive(Debug, thiserror::Error)]
enum OpenError {
    #[error("{0}")]
    Unreachable(String),
    #[error("the master responded with {0}")]
    Refused(StatusCode),
}

impl OpenError {
    fn unreachable(error: impl std::fmt::Display) -> Self {
        Self::Unreachable(error.to_string())
    }
}

/// Keeps one tunnel to each of the `servers`, until `stop`.
pub async fn run(deps: Arc<Dependencies>, servers: Servers, stop: CancellationToken) {
    let mut changes = servers.changes();
    let mut tunnels = HashMap::new();
    // Polled here, so that whoever supervises this task sees their panics too.
    let mut running = FuturesUnordered::new();
    loop {
        let urls = servers.urls();
        tunnels.retain(|url, _| urls.contains(url));
        for url in urls {
            tunnels.entry(url).or_insert_with_key(|url| {
                let unlisted = CancellationToken::new();
                let run = run_one(deps.clone(), url.clone(), unlisted.clone(), stop.clone());
                running.push(run);
                unlisted.drop_guard()
            });
        }
        tokio::select! {
            Some(()) = running.next() => {}
            changed = changes.changed() => if changed.is_err() { return },
            () = stop.cancelled() => return,
        }
    }
}

/// Keeps opening a tunnel to one server until `unlisted` is cancelled. A tunnel that is open at that point is left for the master to close.
async fn run_one(deps: Arc<Dependencies>, url: String, unlisted: CancellationToken, stop: CancellationToken) {
    let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF);
    while !unlisted.is_cancelled() {
        let opened = timeout(OPEN_TIMEOUT, open(&deps.config, &url)).await;
        let pause = match opened.unwrap_or_else(|late| Err(OpenError::unreachable(late))) {
            Ok(stream) => {
                tracing::debug!(url, "opened a tunnel to the master");
                let since = Instant::now();
                let carried = tokio::spawn(connect::serve_tunnel(stream, deps.clone(), stop.clone()));
                tokio::select! {
                    _ = carried => {}
                    () = sleep(RENEW_PERIOD) => {}
                }
                if since.elapsed() > MAX_BACKOFF {
                    backoff.reset();
                }
                backoff.next_delay()
            }
            Err(OpenError::Refused(status)) => {
                tracing::debug!(url, %status, "the master refused to open a tunnel");
                REFUSED_BACKOFF
            }
            Err(error) => {
                tracing::debug!(url, %error, "failed to open a tunnel to the master");
                backoff.next_delay()
            }
        };
        // Nodes that lost their master together come back one after the other.
        let pause = pause.mul_f64(rand::random_range(0.5..1.0));
        tokio::select! {
            () = sleep(pause) => {}
            () = unlisted.cancelled() => {}
            () = stop.cancelled() => return,
        }
    }
}

async fn open(config: &AgentConfig, url: &str) -> Result<Upgraded, OpenError> {
    let url: Uri = url.parse().map_err(OpenError::unreachable)?;
    let host = url.host().unwrap_or_default();
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let name = ServerName::try_from(host.to_owned()).map_err(OpenError::unreachable)?;
    let tls = tls::client_config(&config.server_ca, &config.client_identity);
    let mut tls = tls.map_err(OpenError::unreachable)?;
    tls.alpn_protocols = vec![b"http/1.1".to_vec()];
    let port = url.port_u16().unwrap_or(443);
    let stream = net_util::connect::tcp(host, port).await;
    let stream = stream.map_err(OpenError::unreachable)?;
    stream.set_nodelay(true).map_err(OpenError::unreachable)?;
    let stream = TlsConnector::from(Arc::new(tls)).connect(name, stream).await;
    let stream = TokioIo::new(stream.map_err(OpenError::unreachable)?);
    let shaken = hyper::client::conn::http1::handshake(stream).await;
    let (mut sender, connection) = shaken.map_err(OpenError::unreachable)?;
    tokio::spawn(connection.with_upgrades());
    let request = Request::post(PATH)
        .header(HOST, url.authority().map_or("", |a| a.as_str()))
        .header(CONNECTION, "Upgrade")
        .header(UPGRADE, PROTOCOL)
        .body(Empty::<bytes::Bytes>::new())
        .map_err(OpenError::unreachable)?;
    let answer = sender.send_request(request).await;
    let answer = answer.map_err(OpenError::unreachable)?;
    match answer.status() {
        StatusCode::SWITCHING_PROTOCOLS => hyper::upgrade::on(answer).await.map_err(OpenError::unreachable),
        status @ (StatusCode::FORBIDDEN | StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED) => {
            Err(OpenError::Refused(status))
        }
        // It lives, but is not ready.
        status => Err(OpenError::unreachable(status)),
    }
}
