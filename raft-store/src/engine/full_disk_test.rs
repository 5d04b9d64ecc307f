//! Tests the storage engine on a small in-memory file system that runs full. Needs root.

use std::time::{Duration, Instant};

use testbed_core::fill_disk::{self, SmallDisk};

use super::Engine;
use crate::disk::{FOR_STATE, WriteError};
use crate::mvcc::engine::{Family, Read, WriteSet};

#[test]
fn flush_that_failed_on_a_full_disk_succeeds_once_the_space_reserved_for_it_is_freed() {
    let disk = SmallDisk::mount(FOR_STATE.bytes).unwrap();
    let path = disk.path().join("state");
    let engine = Engine::open(&path, 1 << 20).unwrap();
    let mut writes = WriteSet::default();
    writes.put(Family::Meta, "key", "value");
    engine.commit(&writes).unwrap();
    fill_disk::bytes(disk.path()).unwrap();
    // Retries must not delay the recovery.
    for _ in 0..100 {
        assert!(engine.flush().unwrap_err().is_disk_full());
    }

    fill_disk::undo(disk.path()).unwrap();
    let deadline = Instant::now() + Duration::from_secs(60);
    while let Err(error) = engine.flush() {
        assert!(error.is_disk_full() && Instant::now() < deadline, "{error}");
        std::thread::park_timeout(Duration::from_millis(200));
    }
    let flushed = Engine::open_read_only(&path).unwrap().unwrap();
    assert!(flushed.get(Family::Meta, b"key").unwrap().is_some());
    engine.commit(&writes).unwrap();
}
