//! Keeps the boundaries of TLS records on an upgraded connection, as a proxy written in Go does.
//!
//! The official Python client polls its socket before it reads each WebSocket frame. If two frames share a record, the second
//! waits unnoticed in the TLS library's buffer. Servers send a record for each frame, but `tokio-rustls` joins them in one read.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncBufRead, AsyncRead, AsyncWrite, ReadBuf};

/// A TLS stream whose reads return at most one record.
pub(crate) struct ByRecord<S>(pub S);

impl<S: AsyncBufRead + Unpin> AsyncRead for ByRecord<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let record = ready!(Pin::new(&mut self.0).poll_fill_buf(cx))?;
        let length = record.len().min(buffer.remaining());
        if length > 0 {
            buffer.put_slice(&record[..length]);
            Pin::new(&mut self.0).consume(length);
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ByRecord<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}
