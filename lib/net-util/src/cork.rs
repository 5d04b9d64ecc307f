//! Buffers a connection's writes until the connection's owner flushes them, so that many small responses cost one system call.
//!
//! The HTTP/2 library flushes whenever it has nothing more to write. Those flushes are ignored, because only the loop that serves the
//! connection knows whether more responses will follow at once. This module must not depend on HTTP.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;

/// A write of at least this many bytes goes directly to the connection instead of being buffered, provided that the buffer is empty.
const DIRECT_BYTES: usize = 16 * 1024;
/// The capacity, in bytes, to which a connection's write buffer shrinks after a flush.
const RETAINED_BYTES: usize = 16 * 1024;
/// How long a connection counts as busy after it has sent something.
const BUSY: Duration = Duration::from_millis(20);

struct Buffered<IO> {
    io: IO,
    out: Vec<u8>,
    /// How many bytes at the start of the write buffer have already been sent on the connection.
    written: usize,
    limit: usize,
}

/// The buffered connection that is handed to the HTTP/2 layer. Flushing it does nothing, so writes stay buffered until the connection's
/// owner flushes them.
pub struct Corked<IO>(Arc<Mutex<Buffered<IO>>>);

/// The handle with which the owner of a corked connection flushes it. A corked connection buffers its writes until they are flushed.
pub struct Cork<IO>(Arc<Mutex<Buffered<IO>>>);

/// Wraps a connection so that its writes are buffered until the `Cork` flushes them. Once `limit` bytes are buffered, writing waits for the
/// peer.
pub fn cork<IO>(io: IO, limit: usize) -> (Corked<IO>, Cork<IO>) {
    let buffered = Arc::new(Mutex::new(Buffered { io, out: Vec::new(), written: 0, limit }));
    (Corked(buffered.clone()), Cork(buffered))
}

impl<IO: AsyncWrite + Unpin> Buffered<IO> {
    fn poll_write_out(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.written < self.out.len() {
            let rest = &self.out[self.written..];
            match ready!(Pin::new(&mut self.io).poll_write(cx, rest))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                n => self.written += n,
            }
        }
        self.out.clear();
        self.out.shrink_to(RETAINED_BYTES);
        self.written = 0;
        Poll::Ready(Ok(()))
    }
}

impl<IO: AsyncWrite + Unpin> Cork<IO> {
    /// Runs `work`, which owns the connection whose writes this `Cork` buffers, and flushes the buffered writes whenever `work` waits or
    /// ends. Before a busy connection is flushed, the other ready tasks get to run, since they may add more writes to the buffer. A quiet one
    /// is flushed at once, because a task that yields makes the runtime wake another thread.
    ///
    /// # Errors
    ///
    /// Fails if the connection breaks.
    pub async fn around<T>(self, work: impl Future<Output = T>) -> io::Result<T> {
        let mut work = pin!(work);
        let mut has_yielded = false;
        let mut busy_until = Instant::now();
        let step = |cx: &mut Context<'_>| {
            if let Poll::Ready(done) = work.as_mut().poll(cx) {
                return Poll::Ready(io::Result::Ok(done));
            }
            if !has_yielded && !self.0.lock().out.is_empty() {
                let now = Instant::now();
                let is_busy = now < busy_until;
                busy_until = now + BUSY;
                if is_busy {
                    has_yielded = true;
                    cx.waker().wake_by_ref();
                    return Poll::Pending;
                }
            }
            ready!(self.poll_flush(cx))?;
            has_yielded = false;
            Poll::Pending
        };
        let done = poll_fn(step).await?;
        poll_fn(|cx| self.poll_flush(cx)).await?;
        Ok(done)
    }

    /// Flushes the buffered writes to the connection.
    pub fn poll_flush(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut buffered = self.0.lock();
        ready!(buffered.poll_write_out(cx))?;
        Pin::new(&mut buffered.io).poll_flush(cx)
    }
}

impl<IO: AsyncRead + Unpin> AsyncRead for Corked<IO> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.lock().io).poll_read(cx, buffer)
    }
}

impl<IO: AsyncWrite + Unpin> AsyncWrite for Corked<IO> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut buffered = self.0.lock();
        let len = pieces.iter().map(|piece| piece.len()).sum();
        if buffered.out.len() + len > buffered.limit {
            ready!(buffered.poll_write_out(cx))?;
        }
        if buffered.out.is_empty() && len >= DIRECT_BYTES {
            return Pin::new(&mut buffered.io).poll_write_vectored(cx, pieces);
        }
        for piece in pieces {
            buffered.out.extend_from_slice(piece);
        }
        Poll::Ready(Ok(len))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut buffered = self.0.lock();
        ready!(buffered.poll_write_out(cx))?;
        Pin::new(&mut buffered.io).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    const HELD_BYTES: usize = 32 << 10;

    #[tokio::test]
    async fn buffered_writes_are_flushed_when_the_wrapped_future_waits_or_ends() {
        let (io, mut peer) = tokio::io::duplex(2);
        let (mut corked, cork) = cork(io, HELD_BYTES);
        let work = async move {
            corked.write_all(b"question").await.unwrap();
            let answer = corked.read_u8().await.unwrap();
            corked.write_all(b"last words").await.unwrap();
            answer
        };
        let work = tokio::spawn(cork.around(work));
        peer.read_exact(&mut [0; 8]).await.unwrap();
        peer.write_u8(7).await.unwrap();
        let mut rest = String::new();
        peer.read_to_string(&mut rest).await.unwrap();
        assert_eq!((work.await.unwrap().unwrap(), &*rest), (7, "last words"));
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_busy_connection_yields_before_it_is_flushed() {
        let (io, mut peer) = tokio::io::duplex(16);
        let (mut corked, cork) = cork(io, HELD_BYTES);
        let mut serving = pin!(cork.around(std::future::pending::<()>()));
        for (pause, polls) in [(BUSY, 1), (BUSY / 2, 2), (BUSY, 1)] {
            tokio::time::advance(pause).await;
            corked.write_u8(7).await.unwrap();
            for poll in 1..=polls {
                assert!(futures::poll!(&mut serving).is_pending());
                assert_eq!(futures::poll!(Box::pin(peer.read_u8())).is_ready(), poll == polls);
            }
        }
    }

    #[tokio::test]
    async fn corked_stream_sends_nothing_until_the_cork_is_flushed() {
        let (io, mut peer) = tokio::io::duplex(1 << 20);
        let (mut corked, cork) = cork(io, HELD_BYTES);
        for word in ["one ", "two ", "three"] {
            corked.write_all(word.as_bytes()).await.unwrap();
            corked.flush().await.unwrap();
        }
        let mut found = vec![0; 13];
        let early = futures::poll!(Box::pin(peer.read_exact(&mut found)));
        assert!(early.is_pending());
        poll_fn(|cx| cork.poll_flush(cx)).await.unwrap();
        peer.read_exact(&mut found).await.unwrap();
        assert_eq!(found, b"one two three");
    }

    #[tokio::test]
    async fn writer_waits_for_the_peer_when_the_buffer_is_full() {
        let (io, _peer) = tokio::io::duplex(16);
        let (mut corked, _cork) = cork(io, HELD_BYTES);
        for _ in 0..HELD_BYTES {
            corked.write_u8(0).await.unwrap();
        }
        assert!(futures::poll!(Box::pin(corked.write_u8(0))).is_pending());
    }

    #[tokio::test]
    async fn buffered_connection_delivers_all_data_when_writes_exceed_its_buffer_limit() {
        let (io, mut peer) = tokio::io::duplex(16);
        let (mut corked, _cork) = cork(io, HELD_BYTES);
        let sent: Vec<u8> = (0..3 * HELD_BYTES).map(|n| n as u8).collect();
        let all = sent.clone();
        let writer = tokio::spawn(async move {
            // In pieces too small to be sent past the buffer.
            for piece in all.chunks(1000) {
                corked.write_all(piece).await.unwrap();
            }
            corked.shutdown().await.unwrap();
        });
        let mut found = Vec::new();
        peer.read_to_end(&mut found).await.unwrap();
        writer.await.unwrap();
        assert!(found == sent);
    }
}
