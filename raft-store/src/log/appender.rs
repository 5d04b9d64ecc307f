//! Appends to the log in whole blocks, bypassing the page cache where the file system allows it.
//!
//! A sync then only waits for the disk: there are no dirty pages to write back, and all blocks of a segment were written in advance
//! ([`super::spare`]), so the file system has no metadata to write either. The last, partly filled block is written again with the data
//! that follows; its first bytes stay the same.

use std::fs::{File, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt, OpenOptionsExt};

use super::segment::{Directory, Segment};
use crate::limits;

/// The alignment of direct writes, in the file and in memory. It is at least the block size of every disk and file system seen so far.
const BLOCK: usize = 4096;

/// A segment that is being appended to, and the offset of its next record.
pub struct Appender {
    pub segment: Segment,
    pub end: u64,
    /// The segment's file opened for direct I/O, or `None` if the file system does not support that.
    direct: Option<File>,
}

impl Appender {
    /// Continues appending to `segment` at the offset `end`. The preceding bytes of the last block are loaded into `blocks`.
    pub fn new(directory: &Directory, segment: Segment, end: u64, blocks: &mut Blocks) -> io::Result<Self> {
        let direct = open_direct(directory, segment.number);
        blocks.begin(&segment.file, end)?;
        Ok(Self { segment, end, direct })
    }

    /// Returns whether `len` more bytes fit into the segment.
    pub fn has_space(&self, len: u64) -> bool {
        self.end + len <= self.segment.capacity
    }

    /// Appends `bytes` to the segment. They are durable after a sync.
    pub fn append(&mut self, bytes: &[u8], blocks: &mut Blocks) -> io::Result<()> {
        match &self.direct {
            Some(direct) => {
                let start = self.end - self.end % BLOCK as u64;
                let written = direct.write_all_at(blocks.with(bytes), start);
                match written {
                    // Opened, but not to be written to.
                    Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                        self.direct = None;
                        self.segment.file.write_all_at(bytes, self.end)?;
                    }
                    written => written?,
                }
                blocks.keep_last();
            }
            None => self.segment.file.write_all_at(bytes, self.end)?,
        }
        self.end += bytes.len() as u64;
        Ok(())
    }

    pub fn sync(&self) -> io::Result<()> {
        self.segment.file.sync_data()
    }
}

fn open_direct(directory: &Directory, number: u64) -> Option<File> {
    let mut options = OpenOptions::new();
    options.write(true).custom_flags(libc::O_DIRECT);
    options.open(directory.path_of(number)).ok()
}

/// An aligned memory buffer for writing whole disk blocks to the log file. It holds the data that is already in the file's last block,
/// followed by the new bytes to write.
#[derive(Default)]
pub struct Blocks {
    memory: Vec<u8>,
    /// The number of bytes at the start of the buffer that are skipped to reach an aligned address.
    skip: usize,
    /// The number of record bytes in the buffer.
    len: usize,
}

impl Blocks {
    /// Loads into the buffer the partly filled last block of a log file, so that new records can be appended to it. `end` is the offset at
    /// which the file's records end.
    fn begin(&mut self, file: &File, end: u64) -> io::Result<()> {
        self.len = 0;
        let held = (end % BLOCK as u64) as usize;
        self.reserve(held);
        let room = self.range(0..held);
        file.read_exact_at(&mut self.memory[room], end - held as u64)?;
        self.len = held;
        Ok(())
    }

    /// Appends `bytes` to the buffer, after the content of its last partial block, and pads the buffer with zeros to a whole number of
    /// blocks. Returns those blocks, which are to be written to the log file.
    fn with(&mut self, bytes: &[u8]) -> &[u8] {
        let (from, to) = (self.len, self.len + bytes.len());
        self.reserve(to);
        let room = self.range(from..to);
        self.memory[room].copy_from_slice(bytes);
        self.len = to;
        let padded = to.next_multiple_of(BLOCK);
        let padding = self.range(to..padded);
        self.memory[padding].fill(0);
        let whole = self.range(0..padded);
        &self.memory[whole]
    }

    /// Drops the full disk blocks from the log's write buffer, and keeps only the last, partly filled block.
    fn keep_last(&mut self) {
        let full = self.len - self.len % BLOCK;
        let held = self.range(full..self.len);
        self.memory.copy_within(held, self.skip);
        self.len -= full;
        if self.memory.len() > limits::LOG_BUFFER_BYTES {
            self.reallocate(BLOCK);
        }
    }

    fn range(&self, of: Range<usize>) -> Range<usize> {
        self.skip + of.start..self.skip + of.end
    }

    /// Reserves capacity for `len` bytes and their padding.
    fn reserve(&mut self, len: usize) {
        let wanted = len.next_multiple_of(BLOCK).max(BLOCK);
        if self.skip + wanted > self.memory.len() {
            self.reallocate(wanted);
        }
    }

    fn reallocate(&mut self, wanted: usize) {
        let mut memory = vec![0; wanted.next_power_of_two() + BLOCK];
        let skip = memory.as_ptr().align_offset(BLOCK);
        let held = self.range(0..self.len);
        memory[skip..skip + self.len].copy_from_slice(&self.memory[held]);
        (self.memory, self.skip) = (memory, skip);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_segment_file_holds_exactly_the_bytes_that_were_appended_to_it() {
        let dir = tempfile::tempdir().unwrap();
        let directory = Directory::open(dir.path().to_owned(), 4 * 1024 * 1024).unwrap();
        let mut blocks = Blocks::default();
        let segment = directory.create(1, 4 * 1024 * 1024).unwrap();
        let mut appender = Appender::new(&directory, segment, 0, &mut blocks).unwrap();
        let mut expected = Vec::new();
        for (round, len) in [1, 7, 4088, 4096, 12_288, 1, 900_000, 300, 8191, 1].into_iter().enumerate() {
            let bytes = vec![round as u8 + 1; len];
            appender.append(&bytes, &mut blocks).unwrap();
            appender.sync().unwrap();
            expected.extend(bytes);
            if round % 3 == 2 {
                // As after a restart, or with the memory of another segment.
                let segment = directory.open_segment(1).unwrap();
                let end = appender.end;
                appender = Appender::new(&directory, segment, end, &mut blocks).unwrap();
            }
        }
        let found = std::fs::read(directory.path_of(1)).unwrap();
        assert_eq!(appender.end, expected.len() as u64);
        assert!(found[..expected.len()] == expected);
        assert!(found[expected.len()..].iter().all(|byte| *byte == 0));
    }
}
