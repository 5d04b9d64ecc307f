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
    Ok(Box::new(stream))
}
