//! `POST /xebec/tunnel`: a node's agent offers to connect to what runs there.
//!
//! The agent's request is upgraded to HTTP/2 with the roles turned round: this side asks (`CONNECT ADDRESS:PORT`), the agent
//! connects and carries the bytes.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use api_machinery::Status;
use http::header::{CONNECTION, HeaderValue, UPGRADE};
use http::{Method, StatusCode};
use hyper::client::conn::http2;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::Reach;
use crate::answer::{Answer, Context, TEXT};
use crate::authz::node_name;
use crate::body::AnswerBody;
use crate::core::Core;

pub(crate) const PATH: &str = "/xebec/tunnel";
/// What both sides call the protocol in `Upgrade`.
const PROTOCOL: &str = "xebec-tunnel";
/// How long a tunnel is used for new streams. Agents open the next one sooner, and are judged anew then.
const LIFETIME: Duration = Duration::from_secs(12 * 3600);
/// A silent tunnel is probed this often, so that a dead node is noticed,
const PING_INTERVAL: Duration = Duration::from_secs(10);
/// and is given up when a probe stays unanswered for this long.
const PING_TIMEOUT: Duration = Duration::from_secs(10);
/// Bytes that a node may send ahead on one stream.
const STREAM_WINDOW_BYTES: u32 = 128 << 10;
/// The same on all streams of a tunnel: as much as the streams that an agent carries have together, so that some which are
/// not read stop no others.
const TUNNEL_WINDOW_BYTES: u32 = 128 << 20;
/// Bytes of one stream that wait to be sent.
const SEND_BUFFER_BYTES: usize = 128 << 10;

/// Takes over the connection of a request.
///
/// # Errors
/// 403 for all but nodes, 400 without the upgrade.
pub(crate) fn accept(core: &Core, cx: &Context) -> Result<Answer, Status> {
    if cx.method != Method::POST {
        return Err(Status::method_not_allowed());
    }
    let node = node_name(&cx.user).filter(|node| !node.is_empty());
    let node = node.ok_or_else(|| {
        Status::forbidden(
            "",
            "",
            "",
            "only a node may open a tunnel, and only its own",
        )
    })?;
    let wanted = cx.headers.get(UPGRADE);
    let wanted =
        wanted.is_some_and(|wanted| wanted.as_bytes().eq_ignore_ascii_case(PROTOCOL.as_bytes()));
    let upgrade = cx.upgrade.lock().take().filter(|_| wanted);
    let upgrade = upgrade.ok_or_else(|| Status::bad_request("Upgrade request required"))?;
    tokio::spawn(keep(
        core.reach.clone(),
        node.to_owned(),
        upgrade,
        core.drained.clone(),
    ));
    let mut answer = Answer::new(StatusCode::SWITCHING_PROTOCOLS, TEXT, AnswerBody::default());
    answer.headers.clear();
    answer
        .headers
        .insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    answer
        .headers
        .insert(UPGRADE, HeaderValue::from_static(PROTOCOL));
    Ok(answer)
}

/// Uses the connection until it ends.
async fn keep(reach: Arc<Reach>, node: String, upgrade: OnUpgrade, stop: CancellationToken) {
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
        Err(error) => return tracing::debug!(node, %error, "a tunnel did not come about"),
    };
    let mut connection = pin!(connection);
    tracing::info!(node, "the node has opened a tunnel");
    let tunnel = reach.tunnels.add(&node, sender);
    let ended = tokio::select! {
        ended = timeout(LIFETIME, connection.as_mut()) => ended.ok(),
        () = tunnel.replaced.cancelled() => None,
        () = stop.cancelled() => None,
    };
    reach.tunnels.remove(&node, &tunnel);
    drop(tunnel);
    let ended = match ended {
        Some(ended) => ended,
        // What goes through it may end by itself.
        None => connection.await,
    };
    match ended {
        Ok(()) => tracing::info!(node, "the node's tunnel was closed"),
        Err(error) => tracing::info!(node, %error, "the node's tunnel broke"),
    }
}
