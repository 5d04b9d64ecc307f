//! Connects to a host name that may have several addresses, of which some refuse connections or silently drop packets.
//!
//! The attempts are staggered as in RFC 8305 (Happy Eyeballs), and the first that succeeds wins.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{Instant, timeout, timeout_at};

/// The delay after which the next address is tried in parallel with those that have not responded yet, as RFC 8305 recommends.
pub const ATTEMPT_DELAY: Duration = Duration::from_millis(250);
/// The timeout of [`tcp`], which is about the time after which Linux gives up a connection attempt.
const TCP_TIMEOUT: Duration = Duration::from_secs(120);
/// The maximum number of addresses that [`try_last`] remembers.
const MAX_FAILED: usize = 64;

/// The server addresses that new connections try last, because a caller passed them to [`try_last`] after a failure. The most recent one is
/// at the end.
static FAILED: Mutex<Vec<SocketAddr>> = Mutex::new(Vec::new());

/// Opens a TCP connection to the first address of `host` that accepts it.
///
/// # Errors
///
/// See [`any_address`].
pub async fn tcp(host: &str, port: u16) -> io::Result<TcpStream> {
    any_address(host, port, TCP_TIMEOUT, TcpStream::connect::<SocketAddr>).await
}

/// Runs `open` for the addresses of `host`, and returns the first success. If `open` includes a handshake, a server that accepts
/// connections but is frozen is passed over too.
///
/// # Errors
///
/// Fails if no attempt succeeds within `limit`. If the host has several addresses, the error names each with its cause.
pub async fn any_address<T, F: Future<Output = io::Result<T>>>(
    host: &str,
    port: u16,
    limit: Duration,
    open: impl Fn(SocketAddr) -> F,
) -> io::Result<T> {
    let deadline = Instant::now() + limit;
    let late = |_| io::Error::new(ErrorKind::TimedOut, "the DNS lookup timed out");
    let found = timeout_at(deadline, resolve(host, port)).await;
    let addresses = found.map_err(late)??;
    any_of(addresses, deadline, open).await
}

/// Returns the addresses of `host` in the order in which to try them. An IPv6 address may be in brackets, as in a URL.
///
/// # Errors
///
/// Fails if the name cannot be resolved.
pub async fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    let found = lookup_host((host.trim_matches(['[', ']']), port)).await?;
    Ok(in_order(found.collect(), &FAILED.lock()))
}

/// Makes later connections of this process try `address` after the other addresses of its name. It is for a server that accepts connections
/// but fails requests, so that a retry reaches another server.
pub fn try_last(address: SocketAddr) {
    let mut failed = FAILED.lock();
    failed.retain(|other| *other != address);
    if failed.len() == MAX_FAILED {
        failed.remove(0);
    }
    failed.push(address);
}

/// Runs `attempt` for each candidate, and returns the first success. Each attempt begins `delay` after the one before it, or as soon as an
/// attempt fails.
///
/// # Errors
///
/// Returns the errors of all attempts, in the order in which they failed.
pub async fn staggered<C, T, E, F: Future<Output = Result<T, E>>>(
    candidates: Vec<C>,
    delay: Duration,
    attempt: impl Fn(C) -> F,
) -> Result<T, Vec<E>> {
    let (mut candidates, mut attempts) = (candidates.into_iter(), FuturesUnordered::new());
    let mut errors = Vec::new();
    loop {
        if let Some(candidate) = candidates.next() {
            attempts.push(attempt(candidate));
        }
        match timeout(delay, attempts.next()).await {
            Ok(Some(Ok(connection))) => return Ok(connection),
            Ok(Some(Err(error))) => errors.push(error),
            Ok(None) => return Err(errors),
            Err(_) => {}
        }
    }
}

async fn any_of<T, F: Future<Output = io::Result<T>>>(
    addresses: Vec<SocketAddr>,
    deadline: Instant,
    open: impl Fn(SocketAddr) -> F,
) -> io::Result<T> {
    let attempt = move |address: SocketAddr| {
        let opening = timeout_at(deadline, open(address));
        async move {
            let late = |_| Err(io::Error::new(ErrorKind::TimedOut, "connection timed out"));
            let opened = opening.await.unwrap_or_else(late);
            opened.map_err(|error| (address, error))
        }
    };
    let connected = staggered(addresses, ATTEMPT_DELAY, attempt).await;
    connected.map_err(combined)
}

/// Orders addresses so that the two IP families alternate, and those in `failed` come last.
fn in_order(found: Vec<SocketAddr>, failed: &[SocketAddr]) -> Vec<SocketAddr> {
    let mut counts = [0_usize; 2];
    let mut ranked = Vec::new();
    for address in found {
        let count = &mut counts[usize::from(address.is_ipv6())];
        *count += 1;
        let failure = failed.iter().position(|other| *other == address);
        ranked.push(((failure, *count), address));
    }
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, address)| address).collect()
}

/// Combines the connection errors for all addresses of a host into one error, which has the `ErrorKind` of the earliest.
fn combined(mut errors: Vec<(SocketAddr, io::Error)>) -> io::Error {
    let kind = match errors.as_slice() {
        [] => return io::Error::new(ErrorKind::NotFound, "no such host"),
        [_] => return errors.remove(0).1,
        [(_, earliest), ..] => earliest.kind(),
    };
    errors.sort_by_key(|(address, _)| *address);
    let causes = errors.iter().map(|(address, error)| format!("{address}: {error}"));
    io::Error::new(kind, Vec::from_iter(causes).join("; "))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SILENT: &str = "127.0.0.1:1";
    const REFUSING: &str = "127.0.0.2:1";
    const GOOD: &str = "127.0.0.3:1";

    fn parsed(addresses: &[&str]) -> Vec<SocketAddr> {
        addresses.iter().map(|text| text.parse().unwrap()).collect()
    }

    /// Simulates connecting to `addresses`. Returns the address that connected first, or else the error message, and the elapsed
    /// milliseconds.
    async fn race(addresses: &[&str]) -> (String, u128) {
        let open = |address: SocketAddr| async move {
            match address.to_string().as_str() {
                SILENT => std::future::pending().await,
                REFUSING => Err(io::Error::other("refused")),
                good => Ok(good.to_owned()),
            }
        };
        let began = Instant::now();
        let outcome = any_of(parsed(addresses), began + Duration::from_secs(5), open).await;
        let text = outcome.unwrap_or_else(|error| error.to_string());
        (text, began.elapsed().as_millis())
    }

    #[tokio::test(start_paused = true)]
    async fn next_address_is_tried_soon_if_a_connect_hangs_and_at_once_if_it_is_refused() {
        assert_eq!(race(&[SILENT, GOOD]).await, (GOOD.to_owned(), 250));
        assert_eq!(race(&[REFUSING, GOOD]).await, (GOOD.to_owned(), 0));
    }

    #[tokio::test(start_paused = true)]
    async fn connection_error_names_each_address_that_was_tried_with_its_cause() {
        let both = format!("{SILENT}: connection timed out; {REFUSING}: refused");
        assert_eq!(race(&[SILENT, REFUSING]).await, (both, 5000));
        assert_eq!(race(&[REFUSING]).await, ("refused".to_owned(), 0));
    }

    #[test]
    fn ip_families_alternate_and_the_address_that_failed_most_recently_comes_last() {
        let found = parsed(&["[::1]:1", "[::2]:1", SILENT, GOOD]);
        let alternating = parsed(&["[::1]:1", SILENT, "[::2]:1", GOOD]);
        assert_eq!(in_order(found.clone(), &[]), alternating);
        assert_eq!(in_order(found, &parsed(&[SILENT, "[::1]:1"])), parsed(&["[::2]:1", GOOD, SILENT, "[::1]:1"]));
    }
}
