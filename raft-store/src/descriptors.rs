//! Limits the file descriptors that connections use, so that enough remain for the store's own files.
//!
//! The kernel always assigns the lowest free descriptor, so the number of a new connection's descriptor shows how many descriptors the
//! whole process has in use.

use std::io;
use std::net::TcpStream;
use std::os::fd::{AsRawFd, RawFd};
use std::time::Duration;

use rustix::process::{Resource, getrlimit};

/// The number of file descriptors that client connections may not use. They are reserved for the state's files (`set_max_open_files`), the
/// Raft log's files, and the streams between members.
const RESERVED_FOR_FILES: u64 = 512;
/// The interval between checks for a free file descriptor.
const PAUSE: Duration = Duration::from_millis(100);

/// Returns the lowest file descriptor that is reserved for the store's files, given the process's descriptor `limit`. A connection that
/// gets this descriptor or a higher one must wait until a lower one is free.
fn first_reserved(limit: Option<u64>) -> RawFd {
    let limit = limit.unwrap_or(u64::MAX);
    // Where there are few, half of them.
    let first = limit - RESERVED_FOR_FILES.min(limit / 2);
    RawFd::try_from(first).unwrap_or(RawFd::MAX)
}

/// Delays an accepted connection until enough other connections have closed to leave file descriptors for the store's files.
pub async fn wait_for_descriptor(mut stream: TcpStream) -> TcpStream {
    let first_reserved = first_reserved(getrlimit(Resource::Nofile).current);
    if stream.as_raw_fd() < first_reserved {
        return stream;
    }
    tracing::warn!("too many open files: new connections wait until others end");
    while stream.as_raw_fd() >= first_reserved {
        tokio::time::sleep(PAUSE).await;
        // The copy has the lowest descriptor that is free.
        if let Ok(copy) = stream.try_clone()
            && copy.as_raw_fd() < stream.as_raw_fd()
        {
            stream = copy;
        }
    }
    stream
}

/// Calls `open` to open one of the store's files, and retries for as long as no file descriptor is available. The store's writes are
/// blocked during that time.
#[allow(clippy::disallowed_methods)] // Nobody tells when a descriptor becomes free.
pub fn open_with_retry<T>(open: impl Fn() -> io::Result<T>) -> io::Result<T> {
    let mut logged = false;
    loop {
        match open() {
            Err(error) if is_out_of_descriptors(&error) => {
                if !std::mem::replace(&mut logged, true) {
                    tracing::error!(%error, "cannot open the next Raft log segment: writes are blocked");
                }
                std::thread::sleep(PAUSE);
            }
            opened => return opened,
        }
    }
}

fn is_out_of_descriptors(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn some_file_descriptors_are_kept_from_connections_so_that_the_store_can_open_files() {
        let check = |limit, expect| assert_eq!(first_reserved(limit), expect, "{limit:?}");
        check(Some(256), 128);
        check(Some(1024), 512);
        check(Some(1_048_576), 1_048_064);
        check(None, RawFd::MAX);
    }

    #[test]
    fn opening_a_file_waits_for_a_free_descriptor() {
        let tries = Cell::new(0);
        let opened = open_with_retry(|| {
            tries.set(tries.get() + 1);
            match tries.get() {
                1 => Err(io::Error::from_raw_os_error(libc::EMFILE)),
                2 => Err(io::Error::from_raw_os_error(libc::ENFILE)),
                tries => Ok(tries),
            }
        });
        assert_eq!(opened.unwrap(), 3);
        let refused = open_with_retry(|| Err::<(), _>(io::ErrorKind::NotFound.into()));
        assert_eq!(refused.unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}
