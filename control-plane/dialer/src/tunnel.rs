//! The server's end of the tunnel that a node agent opens with `POST /xebec/tunnel`.
//!
//! The agent's request is upgraded to HTTP/2 with the roles reversed: this side sends requests (`CONNECT ADDRESS:PORT`), and the agent
//! connects and forwards the bytes.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use hyper::client::conn::http2;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::Dialer;

/// The maximum age up to which a tunnel is used for new streams. An agent opens a replacement tunnel before that age is reached, and is
/// authenticated again when it does.
const LIFETIME: Duration = Duration::from_secs(12 * 3600);
/// The interval at which an idle tunnel is pinged, so that a dead node is noticed.
const PING_INTERVAL: Duration = Duration::from_secs(10);
/// The time after which a tunnel with an unanswered ping is closed.
const PING_TIMEOUT: Duration = Duration::from_secs(10);
/// The HTTP/2 flow-control window of one stream: the bytes that a node may send ahead on it.
const STREAM_WINDOW_BYTES: u32 = 128 << 10;
/// The HTTP/2 flow-control window of a whole tunnel. It equals the sum of the windows of all streams that an agent can carry, so that
/// streams that are not being read do not block the others.
const TUNNEL_WINDOW_BYTES: u32 = 128 << 20;
/// The size of the send buffer of one stream.
const SEND_BUFFER_BYTES: usize = 128 << 10;

/// Uses an agent's upgraded connection as a tunnel to its node until the connection ends.
pub async fn serve_tunnel(dialer: Arc<Dialer>, node: String, upgrade: OnUpgrade, stop: CancellationToken) {
    let opened = async {
        http2::Builder::new(TokioExecutor::new())
            .timer(TokioTimer::new())
            .keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(PING_TIMEOUT)
            .keep_alive_while_idle(true)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(TUNNEL_WINDOW_BYTES)
            .max_send_buf_size(SEND_BUFFER_BYTES)
            .handshake(upgrade.await?)
            .await
    };
    let (sender, connection) = match opened.await {
        Ok(opened) => opened,
        Err(error) => return tracing::debug!(node, %error, "node tunnel handshake failed"),
    };
    let mut connection = pin!(connection);
    tracing::info!(node, "node tunnel opened");
    let tunnel = dialer.tunnels.add(&node, sender);
    let ended = tokio::select! {
        ended = timeout(LIFETIME, connection.as_mut()) => ended.ok(),
        () = tunnel.replaced.cancelled() => None,
        () = stop.cancelled() => None,
    };
    dialer.tunnels.remove(&node, &tunnel);
    drop(tunnel);
    let ended = match ended {
        Some(ended) => ended,
        // What goes through it may end by itself.
        None => connection.await,
    };
    match ended {
        Ok(()) => tracing::info!(node, "node tunnel closed"),
        Err(error) => tracing::info!(node, %error, "node tunnel failed"),
    }
}
