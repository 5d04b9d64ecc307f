//! A wrapper for a request body that is still arriving. Its reader may stop early, in which case the unread rest is drained.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use tokio::runtime::Handle;

/// The maximum number of bytes that are drained from the unread rest of a request body.
const REST_BYTES_LIMIT: usize = 64 << 20;
/// The maximum time for which the unread rest of a request body is drained.
const REST_TIMEOUT: Duration = Duration::from_secs(10);

/// A request body that drains itself: if it is not read to its end, the rest is read and discarded for a limited time. If the connection
/// were closed while the client still sends, the client could lose the response and never learn why its request was rejected.
pub(crate) struct IncomingBody {
    /// The underlying body, or `None` once it has ended.
    body: Option<Incoming>,
    /// Whether the client waits for permission before it sends the body (`Expect: 100-continue`).
    is_held_back: bool,
}

impl IncomingBody {
    pub fn new(body: Incoming, is_held_back: bool) -> Self {
        let ended = body.is_end_stream();
        Self { body: (!ended).then_some(body), is_held_back }
    }
}

impl Body for IncomingBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        // To be read is to be asked for.
        self.is_held_back = false;
        let Some(body) = &mut self.body else {
            return Poll::Ready(None);
        };
        let frame = ready!(Pin::new(body).poll_frame(cx));
        if !matches!(frame, Some(Ok(_))) {
            self.body = None;
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or(SizeHint::with_exact(0), Body::size_hint)
    }
}

impl Drop for IncomingBody {
    fn drop(&mut self) {
        let Some(body) = self.body.take() else { return };
        if body.is_end_stream() || self.is_held_back {
            return;
        }
        if let Ok(runtime) = Handle::try_current() {
            runtime.spawn(tokio::time::timeout(REST_TIMEOUT, throw_away(body)));
        }
    }
}

async fn throw_away(mut body: Incoming) {
    let mut taken = 0;
    while let Some(Ok(frame)) = body.frame().await {
        taken += frame.data_ref().map_or(0, Bytes::len);
        if taken > REST_BYTES_LIMIT {
            return;
        }
    }
}
