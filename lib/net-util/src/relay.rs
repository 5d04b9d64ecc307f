//! Relays bytes between two connections, and closes the connections without losing their last bytes.
//!
//! A closed socket answers any data that still arrives, even a ping, with a TCP reset, and discards what it has not sent yet. A connection
//! is therefore read until its peer closes it. This module must not depend on what the bytes mean.

use std::time::Duration;

use futures::{Stream, StreamExt};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, split};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

/// How long a slow peer gets to read the last bytes of a relayed connection before it is closed. kubectl itself gives up after a minute
/// without a response to its pings.
const LINGER: Duration = Duration::from_secs(60);
/// The size of the buffer with which bytes are relayed.
const CHUNK_BYTES: usize = 32 << 10;

/// Relays bytes in both directions until both sides have closed. If one side breaks, the bytes that it had already sent are still delivered
/// to the other side.
pub async fn join(a: impl AsyncRead + AsyncWrite, b: impl AsyncRead + AsyncWrite) {
    let ((from_a, to_a), (from_b, to_b)) = (split(a), split(b));
    let broke = Notify::new();
    let both = async { tokio::join!(copy(from_a, to_b, &broke), copy(from_b, to_a, &broke)) };
    let deadline = async {
        broke.notified().await;
        sleep(LINGER).await;
    };
    tokio::select! {
        _ = both => {}
        () = deadline => {}
    }
}

/// Copies from `from` to `to`, and keeps reading to the end even if nothing can be delivered any more.
async fn copy(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin, broke: &Notify) {
    let mut chunk = Vec::with_capacity(CHUNK_BYTES);
    let report = |error: &std::io::Error| {
        tracing::debug!(%error, "one side of a proxied connection failed");
        broke.notify_one();
    };
    let mut delivers = true;
    while let Ok(1..) = from.read_buf(&mut chunk).await.inspect_err(report) {
        if delivers {
            let sent = async { to.write_all(&chunk).await.and(to.flush().await) };
            delivers = sent.await.inspect_err(report).is_ok();
        }
        chunk.clear();
    }
    let _ = to.shutdown().await.inspect_err(report);
}

/// Discards a peer's messages until it closes the connection. Call it after sending the last message.
pub async fn linger(messages: impl Stream) {
    let _ = timeout(LINGER, messages.count()).await;
}

#[cfg(test)]
mod tests {
    use std::io;

    use futures::stream;
    use tokio::io::{BufWriter, duplex, repeat, sink};
    use tokio::net::{TcpListener, TcpSocket, TcpStream};
    use tokio::time::Instant;

    use super::*;

    async fn connection() -> io::Result<(TcpStream, TcpStream)> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let socket = TcpSocket::new_v4()?;
        socket.set_recv_buffer_size(4 << 10)?;
        let near = socket.connect(listener.local_addr()?).await?;
        Ok((near, listener.accept().await?.0))
    }

    #[tokio::test]
    async fn relay_delivers_the_last_bytes_to_a_client_that_reads_slowly_and_keeps_sending() -> io::Result<()> {
        for bytes in [1, 5_000, 100_000, 300_000] {
            let (mut client, near) = connection().await?;
            let (far, mut server) = duplex(bytes);
            server.write_all(&vec![7; bytes]).await?;
            drop(server);
            // With a buffer of its own, as TLS has.
            let joined = tokio::spawn(join(BufWriter::new(near), far));
            let mut read = 0;
            loop {
                client.write_all(b"ping").await?;
                tokio::task::yield_now().await;
                match client.read(&mut [0; 4 << 10]).await? {
                    0 => break,
                    more => read += more,
                }
            }
            assert_eq!(read, bytes);
            drop(client);
            timeout(LINGER / 2, joined).await??;
        }
        Ok(())
    }

    #[tokio::test(start_paused = true)]
    async fn relay_keeps_one_direction_open_after_the_other_is_closed() -> io::Result<()> {
        let ((mut client, near), (far, mut server)) = (duplex(8), duplex(8));
        tokio::spawn(join(near, far));
        client.write_all(b"ask").await?;
        client.shutdown().await?;
        let mut said = String::new();
        server.read_to_string(&mut said).await?;
        sleep(2 * LINGER).await;
        server.write_all(b" answer").await?;
        drop(server);
        client.read_to_string(&mut said).await?;
        assert_eq!(said, "ask answer");
        Ok(())
    }

    #[tokio::test(start_paused = true)]
    async fn relay_drops_a_peer_that_never_closes_its_connection_after_a_timeout() {
        let begun = Instant::now();
        let (gone, _) = duplex(8);
        let (silent, _open) = duplex(8);
        let talks_once = tokio::io::join(repeat(7).take(1).chain(silent), sink());
        join(gone, talks_once).await;
        linger(stream::pending::<()>()).await;
        assert_eq!(begun.elapsed(), 2 * LINGER);
    }
}
