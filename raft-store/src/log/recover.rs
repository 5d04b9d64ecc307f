//! Log recovery at a start: reads every segment, truncates a torn tail, and reports corruption by file and offset.

use bytes::Bytes;

use super::record::{Framed, Record, find_valid};
use super::segment::{Directory, Segment, read_all};
use super::state::{Position, State};
use crate::config::OpenError;
use crate::damage::log_read_failed;

/// The result of recovering the log at a start.
pub struct Recovered {
    pub state: State,
    /// The segment to continue appending to and the offset in it, or `None` if a new segment is needed.
    pub active: Option<(Segment, u64)>,
    /// The number to give the next new segment.
    pub next_number: u64,
    /// The numbers of the segments on disk, in ascending order.
    pub segments: Vec<u64>,
    /// The number of bytes of a torn write that were truncated from the end of the log.
    pub torn_bytes: u64,
}

/// The newest segment of the Raft log, as recovery finds it if the segment does not end with a `Closed` record.
pub struct Tail {
    number: u64,
    /// The offset at which the segment's valid records end.
    offset: u64,
    /// The number of bytes that a torn write left after the valid records.
    leftovers: u64,
}

/// Reads the log of `member` into `state`, without writing to disk. Returns the newest segment if it has no closing record. If an error
/// occurs, `state` holds the records that were read before the error.
pub fn scan(directory: &Directory, member: u64, state: &mut State) -> Result<Option<Tail>, OpenError> {
    let tail = scan_segments(directory, member, state);
    if state.committed > state.last {
        // An earlier version wrote this ahead of the entries that it commits. Without it the next leader finds it out.
        state.committed = None;
    }
    tail
}

fn scan_segments(directory: &Directory, member: u64, state: &mut State) -> Result<Option<Tail>, OpenError> {
    let numbers = directory.segments().map_err(OpenError::Log)?;
    for (at, &number) in numbers.iter().enumerate() {
        if at > 0 && numbers[at - 1] + 1 != number {
            let missing = numbers[at - 1] + 1;
            return Err(corrupt(directory, missing, 0, "the segment is missing"));
        }
        let file = directory.path_of(number);
        let mut scan = Scan {
            directory,
            number,
            member,
            bytes: read_all(&file).map_err(log_read_failed(&file))?,
            offset: 0,
            state,
        };
        let is_closed = scan.run()?;
        if is_closed {
            continue;
        }
        if at + 1 < numbers.len() {
            return Err(scan.corrupt("the record is damaged"));
        }
        return Ok(Some(Tail { number, offset: scan.offset as u64, leftovers: scan.check_tail()? }));
    }
    Ok(None)
}

/// Reads the log of `member`, and makes it ready for appends.
pub fn recover(directory: &Directory, member: u64) -> Result<Recovered, OpenError> {
    let mut state = State::default();
    let tail = scan(directory, member, &mut state)?;
    let segments = directory.segments().map_err(OpenError::Log)?;
    let mut found = Recovered {
        state,
        active: None,
        next_number: segments.last().map_or(1, |last| last + 1),
        segments,
        torn_bytes: 0,
    };
    let Some(tail) = tail else {
        return Ok(found);
    };
    if tail.offset == 0 {
        // The start was interrupted while it made this segment. Its number is used again, or the next start would find a gap;
        // its file is not, because records in it would be valid under that number.
        std::fs::remove_file(directory.path_of(tail.number)).map_err(OpenError::Log)?;
        directory.sync().map_err(OpenError::Log)?;
        found.next_number = tail.number;
        found.segments.pop();
        return Ok(found);
    }
    let segment = directory.open_segment(tail.number).map_err(OpenError::Log)?;
    if tail.leftovers > 0 {
        found.torn_bytes = tail.leftovers;
        close(&segment, tail.offset).map_err(OpenError::Log)?;
    } else {
        found.active = Some((segment, tail.offset));
    }
    Ok(found)
}

/// Writes a closing record into the log segment at `offset`, so that the bytes after it can never be read as further records.
fn close(segment: &Segment, offset: u64) -> std::io::Result<()> {
    use std::os::unix::fs::FileExt;
    let mut record = Vec::new();
    Record::Closed.encode(&mut record);
    super::record::finish_header(&mut record, segment.number, offset);
    segment.file.write_all_at(&record, offset)?;
    segment.file.sync_all()
}

fn corrupt(directory: &Directory, number: u64, offset: usize, reason: &str) -> OpenError {
    OpenError::LogCorrupt { file: directory.path_of(number), offset: offset as u64, reason: reason.to_owned() }
}

/// A scan over the records of one segment.
struct Scan<'a> {
    directory: &'a Directory,
    number: u64,
    member: u64,
    bytes: Bytes,
    offset: usize,
    state: &'a mut State,
}

impl Scan<'_> {
    /// Reads the records of one log segment until one is invalid. Returns whether the segment ended with a `Closed` record.
    fn run(&mut self) -> Result<bool, OpenError> {
        while let Some(framed) = Framed::at(&self.bytes, self.offset, self.number) {
            let (len, plain_len) = (framed.len, framed.plain_len());
            let record = framed.decode().map_err(|error| self.corrupt(&error.to_string()))?;
            if record == Record::Closed {
                return Ok(true);
            }
            self.take(record, len, plain_len)?;
            self.offset += len;
        }
        Ok(false)
    }

    fn take(&mut self, record: Record, len: usize, plain_len: usize) -> Result<(), OpenError> {
        let state = &mut *self.state;
        match record {
            Record::Opened { member } if member != self.member => {
                return Err(self.corrupt("the segment belongs to another member"));
            }
            Record::Opened { .. } | Record::Closed => {}
            Record::Vote(vote) => state.vote = Some(vote),
            Record::Committed(id) => state.committed = id,
            Record::Purged(id) => state.purge(id),
            Record::TruncatedAfter(id) => {
                state.truncate_after(id);
                state.truncate_positions(id);
            }
            Record::Entry(entry) => {
                let index = entry.log_id.index;
                let follows = state.last.is_none_or(|last| last.index + 1 == index);
                // After a purge, entries before it may still be met: they are gone all the same.
                if state.purged.is_some_and(|purged| index <= purged.index) {
                    return Ok(());
                }
                if !follows && state.position(index.saturating_sub(1)).is_some() {
                    return Err(self.corrupt("the entry does not follow the one before it"));
                }
                let position = Position {
                    segment: self.number,
                    offset: self.offset as u32,
                    len: len as u32,
                    plain_len: plain_len as u32,
                };
                state.append(entry, plain_len);
                state.written(index, position);
                state.evict();
            }
        }
        Ok(())
    }

    /// Checks the data that follows the last valid record of a log segment. Returns the number of bytes that a torn write left there. Fails
    /// if a later record shows that the invalid record was once durable, which means corruption.
    fn check_tail(&self) -> Result<u64, OpenError> {
        let leftovers = find_valid(&self.bytes, self.offset, self.number);
        if leftovers.iter().any(|framed| framed.synced > self.offset as u64) {
            return Err(self.corrupt("the record is damaged, though later ones show that it was complete"));
        }
        Ok(leftovers.iter().map(|framed| framed.len as u64).sum())
    }

    fn corrupt(&self, reason: &str) -> OpenError {
        corrupt(self.directory, self.number, self.offset, reason)
    }
}
