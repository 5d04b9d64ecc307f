//! The format of the trace file. Each record consists of its length (excluding the four bytes of the length itself), its kind and its
//! fields. Numbers are little endian: the length has four bytes, and all other numbers have eight. A final byte string extends to the end
//! of the record.

/// One file system change, or the start or end of a sync. Inode numbers identify files and folders; a new file may reuse the number of a
/// deleted one.
pub enum Record<'a> {
    /// A trace record of kind 0: a process has started, and traces the changes in `folder`.
    Root { folder: u64 },
    /// A trace record of kind 1: an empty file called `name` was created in `folder`.
    File { folder: u64, inode: u64, name: &'a [u8] },
    /// A trace record of kind 2: an empty folder called `name` was created in `folder`.
    Folder { folder: u64, inode: u64, name: &'a [u8] },
    /// A trace record of kind 3: bytes were written at an offset in a file.
    Write { inode: u64, offset: u64, bytes: &'a [u8] },
    /// A trace record of kind 4: `len` zero bytes were written at an offset in a file.
    Zeros { inode: u64, offset: u64, len: u64 },
    /// A trace record of kind 5: a file was resized to `size`. Added bytes are zero.
    Size { inode: u64, size: u64 },
    /// A trace record of kind 6: the entry `name` was removed from `folder`.
    Remove { folder: u64, name: &'a [u8] },
    /// A trace record of kind 7: a file or folder was renamed, replacing any entry that had the new name. The old name is NUL-terminated.
    Rename { from: u64, to: u64, names: (&'a [u8], &'a [u8]) },
    /// A trace record of kind 8: a sync of the file `inode` has started. Syncs are numbered from 1 in each process.
    SyncBegins { inode: u64, number: u64 },
    /// A trace record of kind 9: the sync of the file `inode` has succeeded. `number` identifies that sync call in the trace.
    SyncEnds { inode: u64, number: u64 },
}

impl Record<'_> {
    pub fn encode(&self) -> Vec<u8> {
        let (kind, numbers, parts): (u8, &[u64], [&[u8]; 3]) = match self {
            Record::Root { folder } => (0, &[*folder], [b"", b"", b""]),
            Record::File { folder, inode, name } => (1, &[*folder, *inode], [name, b"", b""]),
            Record::Folder { folder, inode, name } => (2, &[*folder, *inode], [name, b"", b""]),
            Record::Write { inode, offset, bytes } => (3, &[*inode, *offset], [bytes, b"", b""]),
            Record::Zeros { inode, offset, len } => (4, &[*inode, *offset, *len], [b"", b"", b""]),
            Record::Size { inode, size } => (5, &[*inode, *size], [b"", b"", b""]),
            Record::Remove { folder, name } => (6, &[*folder], [name, b"", b""]),
            Record::Rename { from, to, names } => (7, &[*from, *to], [names.0, b"\0", names.1]),
            Record::SyncBegins { inode, number } => (8, &[*inode, *number], [b"", b"", b""]),
            Record::SyncEnds { inode, number } => (9, &[*inode, *number], [b"", b"", b""]),
        };
        let len = 1 + 8 * numbers.len() + parts.iter().map(|part| part.len()).sum::<usize>();
        let mut record = Vec::with_capacity(4 + len);
        // Nothing that is written at once is larger.
        record.extend_from_slice(&u32::try_from(len).unwrap_or(u32::MAX).to_le_bytes());
        record.push(kind);
        for number in numbers {
            record.extend_from_slice(&number.to_le_bytes());
        }
        for part in parts {
            record.extend_from_slice(part);
        }
        record
    }
}
