//! Closes a client's WebSocket gracefully.

use axum::extract::ws::{CloseFrame, Message, WebSocket, close_code};
use futures::SinkExt;
use futures::stream::{SplitSink, SplitStream};
use net_util::relay;

/// The maximum length of a close reason in characters. A close frame holds a reason of 123 bytes, and a character has up to four.
const MAX_REASON_CHARACTERS: usize = 123 / 4;

/// Sends the close frame, and waits until the client has received everything before it.
pub(super) async fn close(
    mut client: SplitSink<WebSocket, Message>,
    messages: SplitStream<WebSocket>,
    failure: Option<String>,
) {
    // Clients take any code but NORMAL, even none, for a failure.
    let (code, reason) = match failure {
        None => (close_code::NORMAL, String::new()),
        Some(text) => (close_code::ERROR, text.chars().take(MAX_REASON_CHARACTERS).collect()),
    };
    let frame = CloseFrame { code, reason: reason.into() };
    let _ = client.send(Message::Close(Some(frame))).await;
    relay::linger(messages).await;
}
