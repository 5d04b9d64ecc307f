//! What a response's body is made of: bytes, a list streamed from shared objects, pieces made on demand, or a stream without
//! end.

mod incoming;
mod items;
mod list;
mod request;

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use api_machinery::Status;
use bytes::{Bytes, BytesMut};
use futures::{Stream, StreamExt};
use http_body::{Body, Frame, SizeHint};
use tokio::time::timeout;

pub(crate) use incoming::IncomingBody;
pub(crate) use items::Items;
pub(crate) use list::ListBody;
pub(crate) use request::{BODY_BYTES_LIMIT, RequestBody};

/// How long a client may take for one piece of a response, mostly some ten kilobytes. Then the response breaks off.
pub(crate) const UNREAD_TIMEOUT: Duration = Duration::from_secs(300);

/// What callers in the process take of another server's response,
const FOREIGN_BYTES_LIMIT: usize = 256 << 20;
/// and how long that server may be silent meanwhile.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(60);

/// Why.
fn unread() -> std::io::Error {
    std::io::Error::new(std::io::ErrorKind::TimedOut, "the client does not read")
}

/// Pieces of a body; an error breaks the connection off.
pub(crate) type ByteStream = Pin<Box<dyn Stream<Item = Result<Bytes, std::io::Error>> + Send>>;

/// Pieces of a body that ends, each made when it is asked for; to make one may take a few milliseconds.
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
    /// The whole body; for callers in the process, which ask for nothing endless.
    ///
    /// # Errors
    /// Where it breaks off, and for another server's that is too large or does not go on.
    pub async fn collect(self) -> Result<Bytes, Status> {
        self.collect_within(FOREIGN_BYTES_LIMIT).await
    }

    /// The whole body, of which another server may send so many bytes.
    ///
    /// # Errors
    /// As [`AnswerBody::collect`].
    pub async fn collect_within(self, limit: usize) -> Result<Bytes, Status> {
        match self {
            Self::Bytes(bytes) => Ok(bytes),
            Self::List(list) => Ok(list.into_bytes()),
            Self::Pieces(pieces) => joined(pieces).map_err(Status::internal_error),
            Self::Stream(stream) => received(stream, limit)
                .await
                .map_err(Status::internal_error),
        }
    }

    /// The same body in one piece, if it ends within so many bytes.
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

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        match self.get_mut() {
            Self::Bytes(bytes) if bytes.is_empty() => Poll::Ready(None),
            Self::Bytes(bytes) => Poll::Ready(Some(Ok(Frame::data(std::mem::take(bytes))))),
            Self::List(list) => Poll::Ready(list.next_chunk().map(|c| c.map(Frame::data))),
            Self::Pieces(pieces) => Poll::Ready(pieces.next().map(|p| p.map(Frame::data))),
            Self::Stream(stream) => stream
                .poll_next_unpin(cx)
                .map(|p| p.map(|r| r.map(Frame::data))),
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
    async fn a_body_is_gathered_up_to_a_limit_and_whole_in_any_case() {
        for (limit, in_one_piece) in [(5, false), (6, true)] {
            let pieces = ["ab", "cd", "ef"].map(|piece| Ok(Bytes::from(piece)));
            let body = ResponseBody::Pieces(Box::new(pieces.into_iter())).gathered(limit);
            assert_eq!(matches!(body, ResponseBody::Bytes(_)), in_one_piece);
            assert_eq!(body.collect().await.expect("whole"), "abcdef");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn other_servers_may_neither_go_on_nor_wait_for_ever() {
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
