//! Tests that a compressed log reads like a plain one.

use std::path::Path;

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;

use super::flusher::{Flusher, Shared};
use super::offline::Offline;
use super::record::{Framed, Record};
use super::segment::Directory;
use crate::PutRequest;
use crate::command::{Batch, Command};
use crate::raft::{Entry, LogId, Payload, Vote, log_id};

/// The vote, and the ids of the last purged, committed and appended entries.
type Bounds = (Option<Vote>, [Option<LogId>; 3]);

const MEMBER: u64 = 3;

fn entry(index: u64, value: Vec<u8>) -> Entry {
    let put = PutRequest { value: value.into(), ..PutRequest::default() };
    let batch = Batch { commands: vec![Command::Put(put)], ..Batch::default() };
    Entry { log_id: log_id(1, index), payload: Payload::Normal(batch.into()) }
}

fn write(path: &Path, records: &[Record], compresses: bool) -> Offline {
    let directory = Directory::open(path.to_owned(), 4096).unwrap();
    let (state, mut flusher) = Flusher::open(&directory, MEMBER).unwrap();
    let shared = Shared::new(state, MEMBER, Default::default(), Default::default());
    shared.compresses.store(compresses, std::sync::atomic::Ordering::SeqCst);
    for records in records.chunks(3) {
        shared.enqueue(records.iter().cloned(), None);
        flusher.try_flush_queued(&shared).unwrap();
    }
    drop(flusher);
    Offline::read(path, MEMBER).unwrap()
}

/// Returns the metadata of a Raft log, such as its vote and last log id, and each of its entries with its uncompressed length.
fn content(log: &Offline) -> (Bounds, Vec<(Entry, u32)>) {
    let mut entries = Vec::new();
    let mut keep = |entry: Entry| {
        let position = log.log.shared.state.lock().position(entry.log_id.index);
        entries.push((entry, position.unwrap().plain_len));
        Ok(())
    };
    log.read_after(log.log.purged(), &mut keep).unwrap();
    let state = log.log.shared.state.lock();
    ((state.vote, [state.purged, state.committed, state.last]), entries)
}

fn has_compressed_records(log: &Offline) -> bool {
    let directory = &log.log.directory;
    directory.segments().unwrap().into_iter().any(|number| {
        let bytes = Bytes::from(std::fs::read(directory.path_of(number)).unwrap());
        let mut at = 0;
        let mut records = std::iter::from_fn(|| Framed::at(&bytes, at, number).inspect(|framed| at += framed.len));
        records.any(|framed| framed.plain_len() != framed.len)
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(8))]
    #[test]
    fn compressed_log_has_the_same_content_as_a_plain_log(
        values in vec((vec(any::<u8>(), 0..400), 0..9_usize), 4..10), purged in proptest::option::of(0..3_u64),
    ) {
        let mut records = vec![Record::Vote(Vote::new_committed(1, MEMBER))];
        let entries = (0..).zip(&values).map(|(index, (run, times))| entry(index, run.repeat(*times)));
        records.extend(entries.map(Record::Entry));
        let last = values.len() as u64 - 1;
        records.push(Record::TruncatedAfter(Some(log_id(1, last - 1))));
        records.push(Record::Entry(entry(last, vec![b'x'; 5000])));
        records.push(Record::Committed(Some(log_id(1, 2))));
        records.extend(purged.map(|index| Record::Purged(log_id(1, index))));

        let dir = tempfile::tempdir().unwrap();
        let plain = write(&dir.path().join("plain"), &records, false);
        let compressed = write(&dir.path().join("compressed"), &records, true);
        prop_assert_eq!([&plain, &compressed].map(has_compressed_records), [false, true]);
        prop_assert_eq!(content(&compressed), content(&plain));
    }
}
