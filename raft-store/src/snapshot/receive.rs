//! Receives a snapshot chunk by chunk, and builds a state database from it while it arrives. The snapshot itself is never stored.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::SnapshotError;
use super::file::{Reader, Summary};
use crate::engine::{Bulk, Engine};
use crate::mvcc::engine::Family;
use crate::mvcc::reference::Reference;

/// The size of the block cache of a database that is only written.
const CACHE_BYTES: usize = 1 << 20;

/// Receives one snapshot from another member. Dropping it removes what it has built.
pub struct Receiver {
    reader: Reader<VecDeque<u8>>,
    state: NewState,
}

struct NewState {
    /// The database, from the first rows on.
    engine: Option<Engine>,
    /// The total size of the values to which the rows written so far only refer.
    referenced_bytes: u64,
    // After the database: its directory goes once it is closed.
    directory: Directory,
}

/// A directory that is removed when this is dropped. Each has a name of its own, so a transfer never touches the state that another one
/// has built, which may be about to be installed.
#[derive(Debug)]
struct Directory(PathBuf);

impl Drop for Directory {
    fn drop(&mut self) {
        // If it stays, the next start removes it.
        let _ = fs::remove_dir_all(&self.0);
    }
}

impl NewState {
    fn engine(&mut self) -> Result<&Engine, SnapshotError> {
        let path = &self.directory.0;
        let engine = match self.engine.take() {
            Some(engine) => engine,
            None => {
                fs::create_dir_all(path).map_err(|source| SnapshotError::Io { path: path.clone(), source })?;
                Engine::open(path, CACHE_BYTES)?
            }
        };
        Ok(self.engine.insert(engine))
    }

    fn write(&mut self, family: Family, rows: &[(Bytes, Bytes)]) -> Result<(), SnapshotError> {
        if family == Family::Current {
            let references = rows.iter().filter_map(|(_, row)| Reference::decode(row));
            self.referenced_bytes += references.map(|reference| u64::from(reference.len)).sum::<u64>();
        }
        let mut bulk = Bulk::new(self.engine()?);
        for (key, value) in rows {
            bulk.put(family, key, value)?;
        }
        Ok(bulk.finish()?)
    }
}

impl Receiver {
    /// Begins to receive a snapshot, into a new directory in `folder`.
    pub fn begin(folder: &Path) -> Self {
        let path = folder.join(format!("{:016x}", rand::random::<u64>()));
        Self {
            reader: Reader::new(&path, VecDeque::new(), 0),
            state: NewState { engine: None, referenced_bytes: 0, directory: Directory(path) },
        }
    }

    /// Returns the number of bytes received so far, which is the offset of the next chunk.
    pub fn offset(&self) -> u64 {
        self.reader.size()
    }

    /// Returns how many bytes, before compression, [`Self::finish`] will write for the references received so far.
    pub fn referenced_bytes(&self) -> u64 {
        self.state.referenced_bytes
    }

    /// Verifies and writes the next bytes of the snapshot. After an error the receiver must be dropped. The call blocks.
    pub fn write(&mut self, chunk: &[u8]) -> Result<(), SnapshotError> {
        self.reader.push(chunk, &mut |family, rows| self.state.write(family, &rows))
    }

    /// Ends the transfer. It verifies that the snapshot is complete and belongs to the cluster `cluster_id`, and then makes the new state
    /// durable and closes it. The call blocks.
    pub fn finish(self, cluster_id: u64) -> Result<Received, SnapshotError> {
        let Self { reader, mut state } = self;
        let summary = reader.finish(false, &mut |family, rows| state.write(family, &rows))?;
        if summary.header.cluster_id != cluster_id {
            let path = state.directory.0.clone();
            return Err(SnapshotError::OtherCluster { path, found: summary.header.cluster_id, expected: cluster_id });
        }
        // This member's data format may have no references.
        state.engine()?.expand_references()?;
        let NewState { engine, directory, .. } = state;
        drop(engine);
        Ok(Received { directory, summary })
    }
}

/// The closed, durable state database of a verified snapshot. It is deleted when this value is dropped.
#[derive(Debug)]
pub struct Received {
    directory: Directory,
    pub summary: Summary,
}

impl Received {
    /// Durably moves the database to `to`, which must not exist. The call blocks.
    pub fn move_to(self, to: &Path) -> io::Result<()> {
        fs::rename(&self.directory.0, to)?;
        let mut parents = [self.directory.0.as_path(), to].into_iter().filter_map(Path::parent);
        parents.try_for_each(|parent| File::open(parent)?.sync_all())
    }
}
