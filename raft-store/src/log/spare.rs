//! Prepares the next log segment in advance on a separate thread, by writing every block of the file once. This makes later syncs faster:
//! the first sync of a block that was only preallocated causes an extra write by the file system, and takes twice as long. That delay
//! hardly matters for large writes, so while most writes are large, the blocks are only preallocated.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use super::segment::{Directory, preallocate};
use crate::{limits, threads};

/// Creates Raft log segment files in the background before they are needed, one at a time.
pub struct SpareMaker {
    directory: Directory,
    stopping: Arc<AtomicBool>,
    making: Option<JoinHandle<()>>,
    /// The recent size of the log's writes in bytes, as a mean in which later writes weigh more.
    write_bytes: u64,
}

impl SpareMaker {
    pub fn new(directory: Directory) -> Self {
        Self { directory, stopping: Arc::default(), making: None, write_bytes: 0 }
    }

    /// Records that `bytes` were written to the log and synced together. It updates the moving average of the size of such writes.
    pub fn note_write(&mut self, bytes: u64) {
        self.write_bytes = (7 * self.write_bytes + bytes) / 8;
    }

    /// Starts creating the Raft log's next segment file in the background, unless such a spare file exists or is being created. Returns at
    /// once.
    pub fn wake(&mut self) {
        let busy = self.making.as_ref().is_some_and(|it| !it.is_finished());
        // Without one, segments are shorter: that is all.
        if busy || threads::simulated() || self.directory.has_spare().unwrap_or(true) {
            return;
        }
        let (directory, stopping) = (self.directory.clone(), self.stopping.clone());
        let needs_zeros = self.write_bytes < limits::LOG_LARGE_WRITE_BYTES;
        let thread = std::thread::Builder::new().name("log-spare".to_owned());
        let making = thread.spawn(move || {
            if let Err(error) = directory.make_spare(needs_zeros, &stopping) {
                tracing::debug!(%error, "failed to preallocate the next Raft log segment");
            }
        });
        self.making = making.ok();
    }
}

impl Drop for SpareMaker {
    fn drop(&mut self) {
        self.stopping.store(true, Ordering::SeqCst);
        if let Some(making) = self.making.take() {
            let _ = making.join();
        }
    }
}

impl Directory {
    fn make_spare(&self, needs_zeros: bool, stopping: &AtomicBool) -> io::Result<()> {
        let path = self.path_in_making();
        let mut options = OpenOptions::new();
        let file = options.write(true).create(true).truncate(true).open(&path)?;
        let made = if needs_zeros {
            fill(&file, self.segment_bytes(), stopping)
        } else {
            allocate(&file, self.segment_bytes(), stopping)
        };
        match made {
            Ok(true) => self.adopt_spare(),
            stopped_or_failed => {
                fs::remove_file(&path)?;
                stopped_or_failed.map(drop)
            }
        }
    }
}

/// Allocates the blocks of a new file. Returns whether it finished before `stopping` was set.
fn allocate(file: &File, len: u64, stopping: &AtomicBool) -> io::Result<bool> {
    preallocate(file, len)?;
    if file.metadata()?.blocks() * 512 < len {
        // This file system reserves space only for what is written.
        return fill(file, len, stopping);
    }
    file.sync_all().map(|()| true)
}

/// Fills a new file with zeros in small steps. Returns whether it finished before `stopping` was set.
pub fn fill(file: &File, len: u64, stopping: &AtomicBool) -> io::Result<bool> {
    preallocate(file, len)?;
    let zeros = vec![0; limits::LOG_FILL_BYTES];
    let mut at = 0;
    while at < len {
        if stopping.load(Ordering::SeqCst) {
            return Ok(false);
        }
        let step = zeros.len().min((len - at) as usize);
        file.write_all_at(&zeros[..step], at)?;
        // The log's own syncs wait for no more than this.
        file.sync_data()?;
        at += step as u64;
    }
    forget_pages(file);
    Ok(true)
}

/// Drops the file's pages from the page cache. They are of no use, because the log's writes bypass that cache.
fn forget_pages(file: &File) {
    use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
    // A hint, and no more.
    let _ = posix_fadvise(file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn preallocated_log_segment_reads_as_zeros_whether_or_not_zeros_were_written_to_it() {
        const BYTES: u64 = 1 << 20;
        for write_bytes in [300, 8 * limits::LOG_LARGE_WRITE_BYTES] {
            let dir = tempfile::tempdir().unwrap();
            let directory = Directory::open(dir.path().to_owned(), BYTES).unwrap();
            let mut maker = SpareMaker::new(directory.clone());
            maker.note_write(write_bytes);
            maker.wake();
            maker.making.take().unwrap().join().unwrap();
            assert!(directory.has_spare().unwrap());
            assert_eq!(directory.create(1, 0).unwrap().capacity, BYTES);
            assert!(fs::read(directory.path_of(1)).unwrap() == vec![0; BYTES as usize]);
        }
    }
}
