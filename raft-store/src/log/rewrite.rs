//! Copies a stopped member's Raft log and leaves the copy uncompressed, so that Xebec 0.4 can read it (ADR 0151).

use std::fs::File;
use std::io;
use std::path::Path;

use super::flusher::{Flusher, Shared};
use super::head::create_empty;
use super::offline::Offline;
use super::record::Record;
use super::segment::Directory;
use super::storage::LogReader;
use crate::raft::{LogId, Vote};
use crate::{OpenError, limits};

/// The log's metadata apart from its entries: the vote, and the ids of the last purged, committed and appended entries.
#[derive(Debug, Default, PartialEq)]
struct Bounds {
    vote: Option<Vote>,
    purged: Option<LogId>,
    committed: Option<LogId>,
    last: Option<LogId>,
}

impl Offline {
    fn bounds(&self) -> Bounds {
        let state = self.log.shared.state.lock();
        Bounds { vote: state.vote, purged: state.purged, committed: state.committed, last: state.last }
    }

    /// Writes an uncompressed copy of this log to the directory `to`, which must not exist yet. The copy is synced to disk and then
    /// verified.
    pub fn rewrite(&self, to: &Path, member: u64) -> Result<(), OpenError> {
        create_empty(to).map_err(OpenError::Log)?;
        let bounds = self.bounds();
        if bounds != Bounds::default() {
            let directory = Directory::open(to.to_owned(), limits::LOG_SEGMENT_BYTES);
            let (state, flusher) = Flusher::open(&directory.map_err(OpenError::Log)?, member)?;
            let shared = Shared::new(state, member, Default::default(), Default::default());
            self.copy(&bounds, &shared, flusher).and_then(|()| File::open(to)?.sync_all()).map_err(OpenError::Log)?;
        }
        let copy = Self::read(to, member)?;
        if let Some(damage) = copy.damage(bounds.purged) {
            return Err(damage.into());
        }
        if copy.bounds() != bounds {
            let why = format!("the copy has {:?} in place of {bounds:?}", copy.bounds());
            return Err(OpenError::Log(io::Error::other(why)));
        }
        Ok(())
    }

    fn copy(&self, bounds: &Bounds, shared: &Shared, mut flusher: Flusher) -> io::Result<()> {
        let mut write = |records: Vec<Record>| {
            shared.enqueue(records.into_iter(), None);
            flusher.try_flush_queued(shared)
        };
        let first = [bounds.purged.map(Record::Purged), bounds.vote.map(Record::Vote)];
        write(first.into_iter().flatten().collect())?;
        let after = |id: Option<LogId>| id.map_or(0, |id| id.index + 1);
        let (mut next, end) = (after(bounds.purged), after(bounds.last));
        let mut reader = LogReader::new(self.log.clone());
        while next < end {
            let state = self.log.shared.state.lock();
            let until = state.end_within(next, end, limits::MAX_BYTES_PER_ENTRY);
            drop(state);
            let entries = reader.entries(next..until)?;
            if entries.len() as u64 != until - next {
                return Err(io::Error::other(format!("an entry before {until} is missing")));
            }
            write(entries.into_iter().map(Record::Entry).collect())?;
            next = until;
        }
        // In a write of its own, which shows that the last entries were durable.
        write(vec![Record::Committed(bounds.committed)])
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::super::record::Framed;
    use super::*;
    use crate::PutRequest;
    use crate::command::{Batch, Command};
    use crate::raft::{Entry, Payload, log_id};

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
        (log.bounds(), entries)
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
        fn compressed_log_and_its_uncompressed_rewrite_have_the_same_content_as_a_plain_log(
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
            compressed.rewrite(&dir.path().join("copy"), MEMBER).unwrap();
            let copy = Offline::read(&dir.path().join("copy"), MEMBER).unwrap();
            prop_assert_eq!([&plain, &compressed, &copy].map(has_compressed_records), [false, true, false]);
            prop_assert_eq!(content(&compressed), content(&plain));
            prop_assert_eq!(content(&copy), content(&plain));
        }
    }
}
