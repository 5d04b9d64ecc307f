//! Streams that are proxied without parsing: SPDY clients of exec and attach, and port-forward as SPDY or as SPDY inside a WebSocket (as
//! kubectl does it since 1.31). Port-forward over WebSocket channels is in `ports`.

use axum::extract::ws::{Message, WebSocket, WebSocketUpgrade};
use axum::extract::{FromRequestParts, Path, Request, State};
use axum::http::header::SEC_WEBSOCKET_PROTOCOL;
use axum::http::{HeaderValue, StatusCode};
use axum::response::Response;
use futures::{SinkExt, StreamExt};
use hyper_util::rt::TokioIo;
use k8s_cri::v1 as cri;
use net_util::relay;
use node_core::pod_set::PodSet;
use node_core::spec;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::OwnedSemaphorePermit;

use super::channels::Protocol;
use super::closing::close;
use super::limits::MAX_MESSAGE_BYTES;
use super::{Context, error_response, ports, streams};

/// The WebSocket protocol that carries SPDY.
const TUNNEL_PROTOCOL: &str = "SPDY/3.1+portforward.k8s.io";
/// The stream protocol that a port-forward connection uses inside SPDY.
const PORT_FORWARD: &str = "portforward.k8s.io";
/// The header with which SPDY clients and servers negotiate the stream protocol.
const PROTOCOL_HEADER: &str = "x-stream-protocol-version";
/// The number of bytes of a stream that are relayed at a time between a client and the container runtime.
const CHUNK: usize = 32 * 1024;

/// Whether the client wants to speak SPDY.
pub(super) fn is_spdy(request: &Request) -> bool {
    let upgrade = request.headers().get(http::header::UPGRADE).and_then(|v| v.to_str().ok());
    upgrade.is_some_and(|v| v.eq_ignore_ascii_case("SPDY/3.1"))
}

/// Upgrades the client's connection to SPDY, and relays its bytes unchanged to and from `url`, the container runtime's streaming URL.
pub(super) async fn raw(url: &str, mut request: Request, permit: OwnedSemaphorePermit) -> Response {
    let offered = request.headers().get_all(PROTOCOL_HEADER).iter();
    let protocols: Vec<String> = offered.filter_map(|v| v.to_str().ok()).map(str::to_string).collect();
    let upgraded = match streams::upgrade(url, &protocols).await {
        Ok(upgraded) => upgraded,
        Err(error) => return error_response(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
    };
    let client = hyper::upgrade::on(&mut request);
    tokio::spawn(async move {
        let Ok(client) = client.await else { return };
        relay::join(TokioIo::new(client), upgraded.stream).await;
        drop(permit);
    });
    let mut response = error_response(StatusCode::SWITCHING_PROTOCOLS, String::new());
    let headers = response.headers_mut();
    headers.clear();
    headers.insert(http::header::CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(http::header::UPGRADE, HeaderValue::from_static("SPDY/3.1"));
    if let Some(protocol) = upgraded.protocol.and_then(|p| HeaderValue::from_str(&p).ok()) {
        headers.insert(PROTOCOL_HEADER, protocol);
    }
    response
}

/// Handles `/portForward/NAMESPACE/POD`.
pub(super) async fn port_forward(
    State(context): State<Context>,
    Path((namespace, pod)): Path<(String, String)>,
    request: Request,
) -> Response {
    let url = match port_forward_url(&context, &namespace, &pod).await {
        Ok(url) => url,
        Err(response) => return *response,
    };
    let permit = match context.limits.session() {
        Ok(permit) => permit,
        Err(response) => return *response,
    };
    if is_spdy(&request) {
        return raw(&url, request, permit).await;
    }
    let (mut parts, _) = request.into_parts();
    let upgrade = match WebSocketUpgrade::from_request_parts(&mut parts, &()).await {
        Ok(upgrade) => upgrade
            .protocols([TUNNEL_PROTOCOL].into_iter().chain(ports::PROTOCOLS))
            .max_frame_size(MAX_MESSAGE_BYTES)
            .max_message_size(MAX_MESSAGE_BYTES),
        Err(_) => return error_response(StatusCode::BAD_REQUEST, "Upgrade request required"),
    };
    let selected = upgrade.selected_protocol().and_then(|p| p.to_str().ok());
    if selected.is_none() && parts.headers.contains_key(SEC_WEBSOCKET_PROTOCOL) {
        let channels = ports::PROTOCOLS.join(", ");
        return error_response(
            StatusCode::BAD_REQUEST,
            format!("requested protocol(s) are not supported; supports {TUNNEL_PROTOCOL}, {channels}"),
        );
    }
    // Without channels of its own the connection is SPDY's.
    let channels = Protocol::named(selected);
    let query = parts.uri.query().unwrap_or_default();
    let ports = match channels.map_or(Ok(Vec::new()), |_| ports::from_query(query)) {
        Ok(ports) => ports,
        Err(error) => return error_response(StatusCode::BAD_REQUEST, error.to_string()),
    };
    let runtime = match streams::upgrade(&url, &[PORT_FORWARD.to_string()]).await {
        Ok(upgraded) => upgraded.stream,
        Err(error) => return error_response(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
    };
    upgrade.on_upgrade(move |socket| async move {
        let carried = match channels {
            Some(protocol) => ports::carry(socket, runtime, &ports, protocol).await,
            None => carry(socket, runtime).await.map_err(std::io::Error::other),
        };
        if let Err(error) = carried {
            tracing::debug!(%error, "a port-forward session ended with an error");
        }
        drop(permit);
    })
}

async fn port_forward_url(context: &Context, namespace: &str, pod: &str) -> Result<String, Box<Response>> {
    let not_found = || Box::new(error_response(StatusCode::NOT_FOUND, "pod does not exist"));
    let failed = |status: tonic::Status| {
        Box::new(error_response(StatusCode::INTERNAL_SERVER_ERROR, status.message().to_string()))
    };
    let found = context.pods.find(namespace, pod).ok_or_else(not_found)?;
    let selector = [(node_core::labels::POD_UID, spec::uid(&found))];
    let sandboxes = context.deps.cri.list_sandboxes(&selector).await.map_err(failed)?;
    let ready = sandboxes.iter().filter(|s| s.state() == cri::PodSandboxState::SandboxReady);
    let sandbox = ready.max_by_key(|s| s.created_at).ok_or_else(not_found)?;
    let request = cri::PortForwardRequest { pod_sandbox_id: sandbox.id.clone(), port: Vec::new() };
    context.deps.cri.port_forward_url(request).await.map_err(failed)
}

/// Relays SPDY between WebSocket messages and the runtime. Neither direction waits for the other.
async fn carry(socket: WebSocket, runtime: TcpStream) -> Result<(), axum::Error> {
    let (mut reader, mut writer) = runtime.into_split();
    let (mut client, mut messages) = socket.split();
    let to_pod = async {
        while let Some(message) = messages.next().await {
            match message? {
                // If the runtime takes no more, what it said last is still on its way to the client.
                Message::Binary(data) => drop(writer.write_all(&data).await),
                Message::Close(_) => break,
                _ => {}
            }
        }
        Ok::<(), axum::Error>(())
    };
    let to_client = async {
        let mut chunk = vec![0; CHUNK];
        loop {
            let count = reader.read(&mut chunk).await.map_err(axum::Error::new)?;
            if count == 0 {
                return Ok(());
            }
            let data = bytes::Bytes::copy_from_slice(&chunk[..count]);
            client.send(Message::Binary(data)).await?;
        }
    };
    let result = tokio::select! {
        result = to_pod => result,
        result = to_client => result,
    };
    drop((reader, writer));
    close(client, messages, None).await;
    result
}
