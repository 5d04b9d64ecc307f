//! Waits for changes in one directory, using inotify.
//!
//! This module must not depend on what the files in the directory are used for.

use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::path::Path;

use node_io::async_fd;
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, Reader, WatchFlags};
use tokio::io::unix::AsyncFd;

/// The size of the buffer for reading inotify events. It holds several events, each of which needs at most 16 bytes and a file name.
const BUFFER_BYTES: usize = 4096;

/// The changes in a watched directory since they were last read.
#[derive(Debug, Default)]
pub struct Changes {
    /// The names of the files that changed.
    pub names: Vec<String>,
    /// Whether the kernel dropped events: anything may have changed.
    pub overflow: bool,
}

/// A watched directory.
#[derive(Debug)]
pub struct DirWatch {
    fd: AsyncFd<OwnedFd>,
}

impl DirWatch {
    pub fn new(dir: &Path, events: WatchFlags) -> std::io::Result<DirWatch> {
        let fd = inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC)?;
        inotify::add_watch(&fd, dir, events)?;
        Ok(DirWatch { fd: async_fd(fd)? })
    }

    /// Adds `dir` to the directories that are watched for `events`. The watch ends when the directory is removed.
    pub fn add(&self, dir: &Path, events: WatchFlags) -> std::io::Result<()> {
        Ok(inotify::add_watch(self.fd.get_ref(), dir, events).map(drop)?)
    }

    /// Waits until inotify reports changes in the watched directory, and returns all changes that are pending.
    pub async fn changes(&self) -> std::io::Result<Changes> {
        let mut ready = self.fd.readable().await?;
        let mut changes = Changes::default();
        let mut buffer = [MaybeUninit::uninit(); BUFFER_BYTES];
        let mut reader = Reader::new(self.fd.get_ref(), &mut buffer);
        // The first read that finds nothing ends the loop: only then is the descriptor no longer ready.
        while let Ok(event) = reader.next() {
            changes.overflow |= event.events().contains(ReadFlags::QUEUE_OVERFLOW);
            changes.names.extend(event.file_name().and_then(|name| name.to_str().ok()).map(str::to_owned));
        }
        ready.clear_ready();
        Ok(changes)
    }
}
