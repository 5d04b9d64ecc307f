//! The forms of a response body: bytes, a list streamed from shared objects, chunks that are produced on demand, or an endless stream.

mod incoming;
mod items;
mod list;
mod request;
mod unsent;

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use api_machinery::Status;
use bytes::{Bytes, BytesMut};
use flow_control::Reservation;
use futures::{Stream, StreamExt};
use http_body::{Body, Frame, SizeHint};
use tokio::time::timeout;

pub(crate) use incoming::IncomingBody;
pub(crate) use items::Items;
pub(crate) use list::ListBody;
pub(crate) use request::{BODY_BYTES_LIMIT, RequestBody};
pub(crate) use unsent::Unsent;

/// How long a client may take to read one chunk of a response, typically some tens of kilobytes, before the response is aborted.
pub(crate) const UNREAD_TIMEOUT: Duration = Duration::from_secs(300);

/// The maximum size of a response that an in-process caller reads, if that response is proxied from another server.
const FOREIGN_BYTES_LIMIT: usize = 256 << 20;
/// The idle timeout while an in-process caller reads a response that is proxied from another server.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the error for a response that is aborted because its client does not read.
fn unread() -> std::io::Error {
    std::io::Error::new(std::io::ErrorKind::TimedOut, "the client does not read")
}

/// A stream of body chunks. An error aborts the connection.
pub(crate) type ByteStream = Pin<Box<dyn Stream<Item = Result<Bytes, std::io::Error>> + Send>>;

/// The chunks of a finite body, each produced on demand. Producing one may take a few milliseconds.
pub(crate) type Pieces = Box<dyn Iterator<Item = Result<Bytes, std::io::Error>> + Send>;

/// The body of a response.
pub(crate) enum ResponseBody {
    Bytes(Bytes),
    List(Box<ListBody>),
    Pieces(Pieces),
    Stream(ByteStream),
}

impl Default for ResponseBody {
    fn default() -> Self {
        Self::Bytes(Bytes::new())
    }
}

impl ResponseBody {
    /// Collects the whole body, for in-process callers, which request no endless streams.
    ///
    /// # Errors
    ///
    /// Fails if the body is aborted, or if another server's body is too large or stalls.
    pub async fn collect(self) -> Result<Bytes, Status> {
        self.collect_within(FOREIGN_BYTES_LIMIT).await
    }

    /// Collects the whole body. A body that is streamed from another server may have at most `limit` bytes.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`ResponseBody::collect`].
    pub async fn collect_within(self, limit: usize) -> Result<Bytes, Status> {
        match self {
            Self::Bytes(bytes) => Ok(bytes),
            Self::List(list) => Ok(list.into_bytes()),
            Self::Pieces(pieces) => joined(pieces).map_err(Status::internal_error),
            Self::Stream(stream) => received(stream, limit).await.map_err(Status::internal_error),
        }
    }

    /// Keeps `reservation` for as long as a chunked body is being sent.
    pub fn holding(self, reservation: Reservation<'static>) -> Self {
        match self {
            Self::List(mut list) => {
                list.reservation.replace(reservation);
                Self::List(list)
            }
            Self::Pieces(pieces) => Self::Pieces(Box::new(pieces.inspect(move |_| {
                let _held = &reservation;
            }))),
            other => other,
        }
    }

    /// Buffers a chunked body into one piece if it has at most `limit` bytes. A larger body stays chunked.
    pub fn gathered(self, limit: usize) -> Self {
        match self {
            Self::List(list) if list.remaining() <= limit as u64 => Self::Bytes(list.into_bytes()),
            Self::Pieces(pieces) => gathered(pieces, limit),
            other => other,
        }
    }
}

async fn received(mut stream: ByteStream, limit: usize) -> Result<Bytes, std::io::Error> {
    let mut all = BytesMut::new();
    while let Some(piece) = timeout(SILENCE_TIMEOUT, stream.next()).await? {
        let piece = piece?;
        if all.len() + piece.len() > limit {
            let text = format!("the response exceeds {limit} bytes");
            return Err(std::io::Error::other(text));
        }
        all.extend_from_slice(&piece);
    }
    Ok(all.freeze())
}

fn gathered(mut pieces: Pieces, limit: usize) -> ResponseBody {
    let mut all = BytesMut::new();
    let next = loop {
        match pieces.next() {
            Some(Ok(piece)) if all.len() + piece.len() <= limit => all.extend_from_slice(&piece),
            Some(next) => break next,
            None => return ResponseBody::Bytes(all.freeze()),
        }
    };
    let taken = [Ok(all.freeze()), next];
    ResponseBody::Pieces(Box::new(taken.into_iter().chain(pieces)))
}

fn joined(pieces: Pieces) -> Result<Bytes, std::io::Error> {
    let mut all = BytesMut::new();
    for piece in pieces {
        all.extend_from_slice(&piece?);
    }
    Ok(all.freeze())
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = std::io::Error;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        match self.get_mut() {
            Self::Bytes(bytes) if bytes.is_empty() => Poll::Ready(None),
            Self::Bytes(bytes) => Poll::Ready(Some(Ok(Frame::data(std::mem::take(bytes))))),
            Self::List(list) => Poll::Ready(list.next_chunk().map(|c| c.map(Frame::data))),
            Self::Pieces(pieces) => Poll::Ready(pieces.next().map(|p| p.map(Frame::data))),
            Self::Stream(stream) => stream.poll_next_unpin(cx).map(|p| p.map(|r| r.map(Frame::data))),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Bytes(bytes) => bytes.is_empty(),
            Self::List(list) => list.remaining() == 0,
            Self::Pieces(_) | Self::Stream(_) => false,
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Bytes(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Self::List(list) => SizeHint::with_exact(list.remaining()),
            Self::Pieces(_) | Self::Stream(_) => SizeHint::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn chunked_response_body_is_buffered_only_if_it_fits_the_limit_and_loses_no_bytes() {
        for (limit, in_one_piece) in [(5, false), (6, true)] {
            let pieces = ["ab", "cd", "ef"].map(|piece| Ok(Bytes::from(piece)));
            let body = ResponseBody::Pieces(Box::new(pieces.into_iter())).gathered(limit);
            assert_eq!(matches!(body, ResponseBody::Bytes(_)), in_one_piece);
            assert_eq!(body.collect().await.expect("whole"), "abcdef");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn collecting_an_endless_or_stalled_remote_body_fails() {
        let piece = || Ok(Bytes::from("ab"));
        let endless = futures::stream::repeat_with(piece).boxed();
        let silent = futures::stream::iter([piece()]).chain(futures::stream::pending());
        for stream in [endless, silent.boxed()] {
            let body = ResponseBody::Stream(stream);
            body.collect_within(100).await.expect_err("no end");
        }
        let body = ResponseBody::Stream(futures::stream::iter([piece(), piece()]).boxed());
        assert_eq!(body.collect_within(4).await.expect("whole"), "abab");
    }
}
