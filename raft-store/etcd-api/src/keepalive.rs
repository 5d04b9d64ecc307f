//! Keepalive pings: a client that has stopped responding is detected, and its connection closed.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use h2::{Ping, PingPong};
use tokio::time::{Instant, Sleep, sleep};

/// The interval between keepalive pings, as in etcd.
const INTERVAL: Duration = Duration::from_secs(2 * 60 * 60);
/// How long a client may take to answer a ping before its connection is closed.
const TIMEOUT: Duration = Duration::from_secs(20);

/// The keepalive ping state of one connection.
pub(crate) struct Keepalive {
    pings: PingPong,
    /// The timer for the next ping or, while a ping is outstanding, for the deadline of its response.
    due: Pin<Box<Sleep>>,
    asked: bool,
}

impl Keepalive {
    pub fn new(pings: PingPong) -> Self {
        Self { pings, due: Box::pin(sleep(INTERVAL)), asked: false }
    }

    /// Sends a ping if one is due.
    ///
    /// # Errors
    ///
    /// Fails if the client is gone: it has not answered the last ping in time, or the connection is broken.
    pub fn poll(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        if self.asked
            && let Poll::Ready(pong) = self.pings.poll_pong(cx)
        {
            pong.map_err(io::Error::other)?;
            self.asked = false;
            self.due.as_mut().reset(Instant::now() + INTERVAL);
        }
        while self.due.as_mut().poll(cx).is_ready() {
            if self.asked {
                return Err(io::ErrorKind::TimedOut.into());
            }
            let sent = self.pings.send_ping(Ping::opaque());
            sent.map_err(io::Error::other)?;
            self.asked = true;
            self.due.as_mut().reset(Instant::now() + TIMEOUT);
            // Its waker is needed for the response.
            if let Poll::Ready(Err(error)) = self.pings.poll_pong(cx) {
                return Err(io::Error::other(error));
            }
        }
        Ok(())
    }
}
