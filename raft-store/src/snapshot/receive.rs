//! Receives a snapshot chunk by chunk. An interrupted transfer resumes where it stopped, and a complete snapshot is verified.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use super::SnapshotError;
use super::file::{self, Summary};

/// Receives a snapshot from another member. The chunks are appended to one file, which is named after the transfer's id.
#[derive(Debug)]
pub struct Receiver {
    path: PathBuf,
    file: File,
    received: u64,
}

impl Receiver {
    /// Begins or resumes receiving the snapshot that its sender calls `id`, in `folder`. Files of other transfers are removed, because a
    /// member receives one snapshot at a time. [`Receiver::offset`] tells where the sender must begin.
    pub fn begin(folder: &Path, id: u64) -> Result<Self, SnapshotError> {
        let path = folder.join(format!("{id:016x}.part"));
        let open = || -> io::Result<(File, u64)> {
            fs::create_dir_all(folder)?;
            for entry in fs::read_dir(folder)? {
                let other = entry?.path();
                if other != path {
                    fs::remove_file(other)?;
                }
            }
            let mut file = OpenOptions::new().create(true).truncate(false).read(true).write(true).open(&path)?;
            let received = file.seek(SeekFrom::End(0))?;
            Ok((file, received))
        };
        match open() {
            Ok((file, received)) => Ok(Self { path, file, received }),
            Err(source) => Err(SnapshotError::Io { path, source }),
        }
    }

    /// Returns the number of bytes received so far, which is the offset of the next chunk.
    pub fn offset(&self) -> u64 {
        self.received
    }

    /// Writes the chunk that begins at `offset`. A chunk that does not follow the previous one is rejected, and the transfer can resume at
    /// [`Receiver::offset`].
    pub fn write(&mut self, offset: u64, chunk: &[u8]) -> Result<(), SnapshotError> {
        if offset != self.received {
            return Err(SnapshotError::Damaged {
                path: self.path.clone(),
                offset,
                reason: format!("unexpected chunk offset: expected {}", self.received),
            });
        }
        self.file.write_all(chunk).map_err(|source| SnapshotError::Io { path: self.path.clone(), source })?;
        self.received += chunk.len() as u64;
        Ok(())
    }

    /// Ends the snapshot transfer. It verifies every checksum, and that the snapshot belongs to the cluster `cluster_id`. If that fails,
    /// the file is removed, so that the next transfer starts from the beginning. The call blocks while it reads the file.
    pub fn finish(self, cluster_id: u64) -> Result<Received, SnapshotError> {
        let checked = self.check(cluster_id);
        if checked.is_err() {
            // It may be gone already; what matters is that it is not continued.
            let _ = fs::remove_file(&self.path);
        }
        checked.map(|summary| Received { path: self.path, summary })
    }

    fn check(&self, cluster_id: u64) -> Result<Summary, SnapshotError> {
        self.file.sync_all().map_err(|source| SnapshotError::Io { path: self.path.clone(), source })?;
        let summary = file::verify(&self.path, false)?;
        if summary.header.cluster_id != cluster_id {
            return Err(SnapshotError::OtherCluster {
                path: self.path.clone(),
                found: summary.header.cluster_id,
                expected: cluster_id,
            });
        }
        Ok(summary)
    }
}

/// A received snapshot that has been verified. Its file is deleted when this value is dropped.
#[derive(Debug)]
pub struct Received {
    pub path: PathBuf,
    pub summary: Summary,
}

impl Drop for Received {
    fn drop(&mut self) {
        // If it stays, the next transfer or the next start removes it.
        let _ = fs::remove_file(&self.path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshot_receiver_accepts_only_consecutive_chunks_and_resumes_an_interrupted_transfer() {
        let dir = tempfile::tempdir().unwrap();
        let mut receiver = Receiver::begin(dir.path(), 1).unwrap();
        receiver.write(0, b"abc").unwrap();
        assert!(receiver.write(0, b"abc").is_err());
        drop(receiver);
        let mut receiver = Receiver::begin(dir.path(), 1).unwrap();
        assert_eq!(receiver.offset(), 3);
        receiver.write(3, b"def").unwrap();
        let error = receiver.finish(7).unwrap_err().to_string();
        assert!(error.ends_with("is damaged: offset 6: the file ends too early"), "{error}");
        let receiver = Receiver::begin(dir.path(), 1).unwrap();
        assert_eq!(receiver.offset(), 0, "a damaged file is not continued");
        drop(receiver);
        Receiver::begin(dir.path(), 2).unwrap();
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}
