//! Accepts TCP connections that end when their peer has vanished.
//!
//! A peer that loses power or its link closes nothing. Without the kernel's keepalive, its connections would keep their slots at a
//! listener for as long as the process runs. A listener that is full all the same says so.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::LazyLock;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

/// How long a connection is silent before the first probe, and between probes. As in Go, the ninth unanswered one ends it.
const PROBE_INTERVAL: Duration = Duration::from_secs(15);
const PROBES: u32 = 9;
/// How long a listener waits for one of its connections to end before it counts as full.
const FULL_AFTER: Duration = Duration::from_secs(1);

static FULL: LazyLock<watch::Sender<Vec<String>>> = LazyLock::new(watch::Sender::default);

/// Accepts the next connection, which ends 150 s after an idle peer has vanished. A peer that only pauses its reading keeps it.
///
/// As in Go, small writes are sent at once. Otherwise the second of two would wait 40 ms for the peer's delayed acknowledgement.
///
/// # Errors
///
/// Returns the errors of [`TcpListener::accept`].
pub async fn tcp(listener: &TcpListener) -> io::Result<(TcpStream, SocketAddr)> {
    let (stream, peer) = listener.accept().await?;
    keep_alive(&stream)?;
    stream.set_nodelay(true)?;
    Ok((stream, peer))
}

/// Makes a connection end 150 s after an idle peer has vanished.
///
/// # Errors
///
/// Fails if the kernel rejects the socket's options.
pub fn keep_alive(stream: &TcpStream) -> io::Result<()> {
    let keepalive = TcpKeepalive::new().with_time(PROBE_INTERVAL).with_interval(PROBE_INTERVAL).with_retries(PROBES);
    SockRef::from(stream).set_tcp_keepalive(&keepalive)
}

/// Accepts like [`tcp`], but the connection also ends once data or a probe has gone unacknowledged for `limit`. That cuts off a peer that
/// pauses its reading too, so it is only for peers that connect again and lose nothing.
///
/// # Errors
///
/// Returns the errors of [`TcpListener::accept`].
pub async fn tcp_with_user_timeout(listener: &TcpListener, limit: Duration) -> io::Result<(TcpStream, SocketAddr)> {
    let (stream, peer) = tcp(listener).await?;
    SockRef::from(&stream).set_tcp_user_timeout(Some(limit))?;
    Ok((stream, peer))
}

/// Returns the name by which a message calls `listener`.
pub fn name_of(listener: &TcpListener) -> String {
    listener.local_addr().map_or_else(|_| "a port".to_owned(), |address| format!("the port {}", address.port()))
}

/// The mark of a listener that is full. The listener is one of the [`full_listeners`] until its mark is dropped.
pub struct Full(String);

impl Full {
    /// Marks the listener with this `name`, and logs that.
    pub fn new(name: &str) -> Self {
        tracing::warn!("{name} has too many connections, and accepts no more until one ends");
        FULL.send_modify(|names| names.push(name.to_owned()));
        Self(name.to_owned())
    }
}

impl Drop for Full {
    fn drop(&mut self) {
        FULL.send_modify(|names| names.retain(|name| *name != self.0));
    }
}

/// Waits for `slot`, a free place among the connections of the listener with this `name`. If that lasts, the listener is [`Full`] meanwhile.
pub async fn wait_for_slot<T>(name: &str, slot: impl Future<Output = T>) -> T {
    let mut slot = pin!(slot);
    if let Ok(slot) = tokio::time::timeout(FULL_AFTER, &mut slot).await {
        return slot;
    }
    let _full = Full::new(name);
    slot.await
}

/// Returns a receiver of the names of this process's listeners that are full.
pub fn full_listeners() -> watch::Receiver<Vec<String>> {
    FULL.subscribe()
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;

    use super::*;

    /// Writes to `stream` until that fails.
    async fn flood(mut stream: TcpStream) -> io::Error {
        loop {
            if let Err(error) = stream.write_all(&[0; 1 << 16]).await {
                return error;
            }
        }
    }

    #[tokio::test]
    async fn accepted_connection_sends_small_writes_at_once() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let _client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        assert!(tcp(&listener).await.unwrap().0.nodelay().unwrap());
    }

    #[tokio::test(start_paused = true)]
    async fn listener_is_full_while_it_waits_long_for_a_slot() {
        for (wait, expected) in [(FULL_AFTER / 2, false), (3 * FULL_AFTER, true)] {
            let slot = async {
                tokio::time::sleep(wait).await;
                *full_listeners().borrow() == ["the port"]
            };
            assert_eq!(wait_for_slot("the port", slot).await, expected);
            assert!(full_listeners().borrow().is_empty());
        }
    }

    #[tokio::test]
    async fn only_a_user_timeout_cuts_off_a_reader_that_pauses() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let connect = || TcpStream::connect(listener.local_addr().unwrap());
        let _paused = (connect().await.unwrap(), connect().await.unwrap());
        let (patient, _) = tcp(&listener).await.unwrap();
        let (strict, _) = tcp_with_user_timeout(&listener, Duration::from_secs(1)).await.unwrap();
        let socket = SockRef::from(&patient);
        assert!(socket.keepalive().unwrap() && socket.tcp_user_timeout().unwrap().is_none());
        tokio::select! {
            biased;
            error = flood(patient) => panic!("{error}"),
            error = flood(strict) => assert_eq!(error.kind(), io::ErrorKind::TimedOut),
        }
    }
}
