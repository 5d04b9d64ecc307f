//! Direct connections, over this machine's own network.

use std::io::Error;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::TcpStream;

use super::Stream;

/// The timeout for connecting to an address directly, without a tunnel. It is shorter than the dialer's overall timeout, so that the
/// dialer's error can report why each route failed.
const DIRECT_TIMEOUT: Duration = Duration::from_secs(8);

pub(super) async fn direct(address: SocketAddr) -> Result<Stream, Error> {
    let stream = tokio::time::timeout(DIRECT_TIMEOUT, TcpStream::connect(address)).await??;
    stream.set_nodelay(true)?;
    // A followed log sends nothing to its node, and would wait for ever once that has vanished.
    net_util::accept::keep_alive(&stream)?;
    Ok(Box::new(stream))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn idle_connection_is_probed() {
        const KEEPALIVE_TIMER: &str = "02:";
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let _stream = direct(address).await.unwrap();
        let (sockets, peer) = (std::fs::read_to_string("/proc/net/tcp").unwrap(), format!(":{:04X}", address.port()));
        let mut rows = sockets.lines().map(|line| Vec::from_iter(line.split_whitespace()));
        assert!(rows.any(|row| row[2].ends_with(&peer) && row[5].starts_with(KEEPALIVE_TIMER)), "{sockets}");
    }
}
