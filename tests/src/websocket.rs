//! A WebSocket client that returns each message unchanged, in the requested protocol. It sees what browsers and the Python and JavaScript
//! libraries see.

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::Response;
use http::request::Builder;
use hyper_util::rt::TokioIo;
use kube::Client;
use kube::client::Body;
use tokio::io::AsyncReadExt;

/// The opcode of a WebSocket close frame.
const CLOSE: u8 = 8;

/// Returns every message that `path` sends over a WebSocket, until the server ends the stream.
///
/// # Errors
///
/// Fails if the server does not accept the WebSocket upgrade, or chooses another protocol.
pub async fn websocket_messages(client: &Client, path: &str, protocol: Option<&str>) -> Result<Vec<Vec<u8>>> {
    let mut request = over_websocket(http::Request::get(path));
    if let Some(protocol) = protocol {
        request = request.header("sec-websocket-protocol", protocol);
    }
    let response = client.send(request.body(Body::empty())?).await?;
    let agreed = response.headers().get("sec-websocket-protocol");
    let agreed = agreed.and_then(|value| value.to_str().ok());
    ensure!(response.status() == 101 && agreed == protocol, "{response:?}");
    messages_of(response).await
}

/// Adds the WebSocket upgrade to a request.
pub fn over_websocket(request: Builder) -> Builder {
    request
        .header("connection", "Upgrade")
        .header("upgrade", "websocket")
        .header("sec-websocket-version", "13")
        .header("sec-websocket-key", STANDARD.encode([7; 16]))
}

/// Returns the messages that a server sends after it has accepted the WebSocket upgrade, until it closes the WebSocket.
///
/// # Errors
///
/// Fails if the stream ends without a close frame.
pub async fn messages_of(response: Response<Body>) -> Result<Vec<Vec<u8>>> {
    let mut stream = TokioIo::new(hyper::upgrade::on(response).await?);
    let mut messages = Vec::new();
    loop {
        let opcode = stream.read_u8().await.context("no end was told")? & 0xf;
        let length = match stream.read_u8().await? {
            126 => u64::from(stream.read_u16().await?),
            127 => stream.read_u64().await?,
            short => u64::from(short),
        };
        let mut message = vec![0; usize::try_from(length)?];
        stream.read_exact(&mut message).await?;
        if opcode == CLOSE {
            return Ok(messages);
        }
        messages.push(message);
    }
}
