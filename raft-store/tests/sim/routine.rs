//! The kinds of bad blocks in a member's state, and the routine work that reaches them. The work may fail, but it may skip nothing.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use futures::TryStreamExt;
use raft_store::{Error, KeyRange, RangeRequest, Store, WatchError, WatchRequest};
use rand::Rng;

use super::host::files_in;
use super::world::{World, name};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Block {
    /// Reads of the blob files fail with EIO until the next crash.
    UnreadableBlob,
    /// A bit is flipped in the last value of each blob file.
    Blob,
    /// A bit is flipped in the first block of each table file of this column family.
    Table(&'static str),
}

impl Block {
    pub const ALL: [Self; 4] = [Self::UnreadableBlob, Self::Blob, Self::Table("rev"), Self::Table("current")];

    /// Returns the offset at which a file with this extension and content is to be damaged, if at all.
    fn offset(self, extension: &str, bytes: &[u8]) -> Option<usize> {
        const BLOB_FOOTER_BYTES: usize = 32;
        match (self, extension) {
            (Self::Blob, "blob") => bytes.len().checked_sub(BLOB_FOOTER_BYTES + 1),
            (Self::Table(family), "sst") => {
                // The end of the property `rocksdb.column.family.name`, and its value.
                let property = format!("name{family}");
                bytes.windows(property.len()).any(|window| window == property.as_bytes()).then_some(0)
            }
            _ => None,
        }
    }
}

/// The path and the content of a file with a flipped bit.
type Flipped = (PathBuf, Vec<u8>);

impl World {
    /// Damages the state of the running member on host `at`.
    pub fn break_block(&self, at: usize, block: Block) -> Vec<Flipped> {
        self.trace(&format!("{} gets a bad block: {block:?}", name(at)));
        if block == Block::UnreadableBlob {
            self.break_blobs(at);
            return Vec::new();
        }
        // A merge may remove a file meanwhile.
        let flip = |path: PathBuf| {
            let mut bytes = fs::read(&path).ok()?;
            let offset = block.offset(path.extension()?.to_str()?, &bytes)?;
            bytes[offset] ^= 1;
            File::options().write(true).open(&path).ok()?.write_all_at(&[bytes[offset]], offset as u64).ok()?;
            Some((path, bytes))
        };
        let mut attempts = (0..3).map(|_| Vec::from_iter(files_in(&self.state(at)).into_iter().filter_map(flip)));
        attempts.find(|flipped| !flipped.is_empty()).expect("it has such a file")
    }

    /// Clears the caches that would hide a bad block, by a compaction of one revision.
    pub fn clear_caches(&mut self, at: usize) {
        self.attempt(
            at,
            |store| async move { store.compact(store.compacted_revision().max(0) + 1, true).await.map(drop) },
        );
    }

    /// Waits until a repair or a merge has rid the member on host `at` of the `flipped` files, and all members serve.
    pub fn require_whole(&mut self, at: usize, flipped: &[Flipped]) {
        self.require("the damage is gone", |world| {
            let remains = flipped.iter().any(|(path, bytes)| fs::read(path).is_ok_and(|found| found == *bytes));
            if remains {
                merge(world, at);
            }
            world.pass(1_500);
            !remains && world.hosts[at].store().is_some_and(|store| store.damage().is_none())
        });
        self.calm();
    }

    /// Returns whether the member on host `at` runs, but serves not even serializable reads.
    pub fn is_stalled(&self, at: usize) -> bool {
        let request = RangeRequest { range: KeyRange::single("probe"), ..RangeRequest::default() };
        self.hosts[at].store().is_some_and(|store| store.range_serializable(&request) == Err(Error::NoLeader))
    }

    fn attempt<F: Future<Output = Result<(), Error>> + Send + 'static>(
        &mut self,
        at: usize,
        work: impl FnOnce(Store) -> F,
    ) {
        let pending = self.call(at, work);
        let response = self.await_response(&pending, 2_000);
        self.trace(&format!("its result: {response:?}"));
    }
}

/// A piece of routine work: its name, and the function that makes the member on a host do it.
type Work = (&'static str, fn(&mut World, usize));

pub const PURGE: &str = "a purge of the log";

pub const WORK: [Work; 7] = [
    ("a compaction", compact),
    ("an update", update),
    ("a snapshot", snapshot),
    (PURGE, purge),
    ("a merge", merge),
    ("a replay of history", replay),
    ("a restart", restart),
];

fn compact(world: &mut World, at: usize) {
    let revision = world.history.lock().watches[0].next - 1;
    world.attempt(at, |store| async move { store.compact(revision, true).await.map(drop) });
}

fn update(world: &mut World, at: usize) {
    let through = world.leader().filter(|_| world.random.random()).unwrap_or(at);
    let _ = world.put(through, "blob", 0);
}

fn snapshot(world: &mut World, at: usize) {
    world.attempt(at, |store| async move {
        let stream = store.snapshot().await?;
        let size = stream.size;
        let blocks: Vec<_> = stream.try_collect().await?;
        assert_eq!(blocks.concat().len() as u64, size, "a snapshot is incomplete");
        Ok(())
    });
}

fn purge(world: &mut World, at: usize) {
    let through = world.leader().unwrap_or(at);
    let _ = (0..24).try_for_each(|_| world.put(through, "filler", 40_000));
}

fn merge(world: &mut World, at: usize) {
    world.attempt(at, |store| async move { store.defragment().await });
}

/// Watches all stored history, as the API server's watch cache does at its start. The watch gets every revision, or ends as compacted.
fn replay(world: &mut World, at: usize) {
    world.attempt(at, |store| async move {
        let mut seen = store.compacted_revision().max(1);
        let newest = store.revision();
        let range = KeyRange::all();
        let request = WatchRequest { range, start_revision: seen + 1, prev_kv: true, ..WatchRequest::default() };
        let mut watcher = store.watch(request)?;
        while seen < newest {
            let batch = watcher.next().await.map_err(|error| match error {
                WatchError::Compacted { compact_revision } => Error::Compacted { compact_revision },
                WatchError::Closed => Error::Stopped,
                other => panic!("a replay ends with an error that clients do not get past: {other}"),
            })?;
            for event in batch.events {
                assert!(event.kv.mod_revision <= seen + 1, "a replay has skipped revision {}", seen + 1);
                seen = event.kv.mod_revision;
            }
        }
        Ok(())
    });
}

fn restart(world: &mut World, at: usize) {
    world.switch_off(at);
    world.switch_on(at);
}
