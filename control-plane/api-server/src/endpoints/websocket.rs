//! Streams watches and logs over a WebSocket, for clients that can read no other kind of stream. The server only sends, and ignores
//! everything from the client but the close.
//!
//! Upstream: `staging/src/k8s.io/apimachinery/pkg/util/httpstream/wsstream`.

use api_machinery::Status;
use auth::without_token;
use axum::extract::FromRequestParts;
use axum::extract::ws::{Message, Utf8Bytes, WebSocket, WebSocketUpgrade};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{Buf, Bytes};
use futures::{SinkExt, StreamExt};
use http::header::{SEC_WEBSOCKET_PROTOCOL, UPGRADE};
use net_util::relay;

use crate::endpoints::body::{ByteStream, ResponseBody, UNREAD_TIMEOUT};
use crate::endpoints::{Context, Response};

/// The maximum size of a WebSocket message from the client. The server discards the content of such messages.
const RECEIVED_BYTES_LIMIT: usize = 64 << 10;
/// The WebSocket subprotocol in which a stream's bytes are sent unchanged. They are also sent that way if the client asks for no
/// subprotocol.
const BINARY: &str = "binary.k8s.io";
const BASE64: &str = "base64.binary.k8s.io";

/// How the chunks of a response are split into WebSocket messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Messages {
    /// Each line of the response stream is sent as one WebSocket text message.
    Lines,
    /// One binary WebSocket message for each length-prefixed frame of a protobuf watch stream. The message omits the frame's four-byte
    /// length prefix.
    Frames,
    Binary,
    Base64,
}

impl Messages {
    fn of(self, mut piece: Bytes) -> Vec<Message> {
        let mut messages = Vec::new();
        match self {
            Self::Lines => {
                while !piece.is_empty() {
                    let end = memchr::memchr(b'\n', &piece).map_or(piece.len(), |at| at + 1);
                    messages.push(text(piece.split_to(end)));
                }
            }
            Self::Frames => {
                while let Ok(length) = piece.try_get_u32() {
                    let length = piece.len().min(length as usize);
                    messages.push(Message::Binary(piece.split_to(length)));
                }
            }
            Self::Binary => messages.push(Message::Binary(piece)),
            Self::Base64 => messages.push(Message::Text(STANDARD.encode(piece).into())),
        }
        messages
    }

    /// Returns the empty WebSocket message that tells the client that the stream has begun, or `None` if this message format has no such
    /// message.
    fn initial_message(self) -> Option<Message> {
        match self {
            Self::Lines | Self::Frames => None,
            Self::Binary => Some(Message::Binary(Bytes::new())),
            Self::Base64 => Some(Message::Text(Utf8Bytes::default())),
        }
    }
}

fn text(bytes: Bytes) -> Message {
    match Utf8Bytes::try_from(bytes.clone()) {
        Ok(text) => Message::Text(text),
        Err(_) => Message::Binary(bytes),
    }
}

/// A client that asks for its response over a WebSocket.
pub(crate) struct WebSocketClient(WebSocketUpgrade);

impl WebSocketClient {
    /// Returns the WebSocket client if the request asks for that upgrade, and otherwise `None`.
    ///
    /// # Errors
    ///
    /// Returns 400 for an invalid upgrade request.
    pub async fn of(cx: &Context) -> Result<Option<Self>, Status> {
        let upgrade = cx.headers.get(UPGRADE).and_then(|v| v.to_str().ok());
        if !upgrade.is_some_and(|protocol| protocol.eq_ignore_ascii_case("websocket")) {
            return Ok(None);
        }
        let Some(connection) = cx.upgrade.lock().take() else {
            return Ok(None);
        };
        let (mut parts, ()) = http::Request::new(()).into_parts();
        parts.headers = cx.headers.clone();
        // A browser's token stands among the protocols, and is none.
        let offered = cx.headers.get_all(SEC_WEBSOCKET_PROTOCOL).iter();
        let offered: Vec<_> = offered.filter_map(without_token).collect();
        parts.headers.remove(SEC_WEBSOCKET_PROTOCOL);
        for protocols in offered {
            parts.headers.append(SEC_WEBSOCKET_PROTOCOL, protocols);
        }
        parts.extensions.insert(connection);
        let client = WebSocketUpgrade::from_request_parts(&mut parts, &()).await;
        let client = client.map_err(|refused| Status::bad_request(refused.body_text()))?;
        // Whatever a client of a watch calls its protocol, the first is agreed to: there is but one.
        let first = parts.headers.get(SEC_WEBSOCKET_PROTOCOL);
        let first = first.and_then(|v| v.to_str().ok()?.split(',').next());
        let first = first.map(|protocol| protocol.trim().to_owned());
        let protocols = [BINARY.to_owned(), BASE64.to_owned()];
        Ok(Some(Self(client.max_message_size(RECEIVED_BYTES_LIMIT).protocols(protocols.into_iter().chain(first)))))
    }

    /// Returns the kind of WebSocket message, binary or base64, in which the negotiated subprotocol carries raw bytes.
    pub fn bytes(&self) -> Messages {
        match self.0.selected_protocol() {
            Some(protocol) if protocol == BASE64 => Messages::Base64,
            _ => Messages::Binary,
        }
    }

    /// Builds the upgrade response, and sends the stream's chunks until the stream ends or the client disconnects.
    pub fn response(self, pieces: ByteStream, messages: Messages) -> Response {
        let response = self.0.on_upgrade(move |socket| carry(socket, pieces, messages));
        Response { status: response.status(), headers: response.headers().clone(), body: ResponseBody::default() }
    }
}

async fn carry(socket: WebSocket, mut pieces: ByteStream, messages: Messages) {
    let (mut client, mut received) = socket.split();
    let mut waiting: Vec<Message> = messages.initial_message().into_iter().collect();
    loop {
        for message in waiting.drain(..) {
            // The socket copies the message. The original keeps its reservation in a memory budget until that copy is sent.
            let sent = tokio::time::timeout(UNREAD_TIMEOUT, client.send(message.clone())).await;
            if !matches!(sent, Ok(Ok(()))) {
                return;
            }
        }
        tokio::select! {
            piece = pieces.next() => match piece {
                Some(Ok(piece)) => waiting = messages.of(piece),
                _ => break,
            },
            message = received.next() => match message {
                Some(Ok(Message::Close(_))) => break,
                Some(Err(_)) | None => return,
                Some(Ok(_)) => {}
            },
        }
    }
    drop(pieces);
    // Sends a close frame, or replies to the client's.
    let _ = client.close().await;
    relay::linger(received).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_watch_event_is_sent_as_a_separate_websocket_message() {
        let check = |messages: Messages, piece: &'static [u8], expect: &[Message]| {
            assert_eq!(messages.of(Bytes::from_static(piece)), expect);
        };
        let text = |text: &'static str| Message::Text(Utf8Bytes::from_static(text));
        let binary = |bytes: &'static [u8]| Message::Binary(Bytes::from_static(bytes));
        check(Messages::Lines, b"{}\n{1}\n", &[text("{}\n"), text("{1}\n")]);
        let frames = b"\0\0\0\x02ab\0\0\0\x01c";
        check(Messages::Frames, frames, &[binary(b"ab"), binary(b"c")]);
        check(Messages::Frames, b"\0\0\0\x09ab", &[binary(b"ab")]);
        check(Messages::Binary, b"a\nb", &[binary(b"a\nb")]);
        check(Messages::Base64, b"abc", &[text("YWJj")]);
    }
}
