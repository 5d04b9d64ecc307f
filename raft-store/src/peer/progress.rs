//! Tells a caller that its long message is still arriving. On a slow link the caller's ping waits behind that message, and the caller would
//! otherwise conclude from the silence that the member is dead.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::frame::{Frame, Kind};
use crate::limits;

pub struct ProgressReader<R> {
    read: R,
    out: mpsc::Sender<Frame>,
    /// When the current frame from a peer began to arrive, or when the peer was last told that the frame is still arriving.
    since: Option<Instant>,
}

impl<R> ProgressReader<R> {
    pub fn new(read: R, out: mpsc::Sender<Frame>) -> Self {
        Self { read, out, since: None }
    }

    pub fn frame_ended(&mut self) {
        self.since = None;
    }

    /// Tells the caller now and then that its frame is not lost, so that it keeps the connection.
    pub fn note_progress(&mut self) {
        let now = Instant::now();
        if now - *self.since.get_or_insert(now) >= limits::PEER_PROGRESS_INTERVAL {
            self.since = Some(now);
            // Every version reads this as the response to a ping. If the queue is full, the caller hears enough.
            let _ = self.out.try_send(Frame { kind: Kind::Reply, number: 0, body: Bytes::new() });
        }
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for ProgressReader<R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.read).poll_read(context, buffer))?;
        self.note_progress();
        Poll::Ready(Ok(()))
    }
}
