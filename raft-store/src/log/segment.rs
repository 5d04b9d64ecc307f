//! The segment files of the Raft log. Each is named by its number, is filled with zeros before it is used, and is reused once its entries
//! have been purged.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;

use bytes::Bytes;

use super::record::HEADER;
use super::spare::fill;
use crate::descriptors::open_with_retry;
use crate::limits;

/// An open segment file of the Raft log.
#[derive(Debug)]
pub struct Segment {
    pub number: u64,
    pub file: File,
    /// The segment's length in bytes, all of which is allocated from the start.
    pub capacity: u64,
}

impl Segment {
    pub fn is_cut_short(&self) -> io::Result<bool> {
        // Not by `stat`, after which newer kernels update the file's times with every write.
        Ok((&self.file).seek(SeekFrom::End(0))? < self.capacity)
    }
}

/// The directory that holds the segments.
#[derive(Clone, Debug)]
pub struct Directory {
    path: PathBuf,
    /// The size of an ordinary segment in bytes. A segment that must hold a larger record is larger.
    segment_bytes: u64,
}

pub(super) const SUFFIX: &str = ".log";
const SPARE: &str = ".spare";
const NEXT_SPARE: &str = "next.spare";
const WRITTEN_BACK: &str = "deleted.copy";
const IN_MAKING: &str = "next.making";

impl Directory {
    /// Opens the directory of the Raft log's segment files, and creates it if it is missing.
    pub fn open(path: PathBuf, segment_bytes: u64) -> io::Result<Self> {
        fs::create_dir_all(&path)?;
        let directory = Self { path, segment_bytes };
        match fs::remove_file(directory.path_in_making()) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(directory),
        }
    }

    /// Opens the directory for reading, without changing it.
    pub fn read_only(path: PathBuf) -> Self {
        Self { path, segment_bytes: limits::LOG_SEGMENT_BYTES }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn segment_bytes(&self) -> u64 {
        self.segment_bytes
    }

    /// Returns the path at which the next log segment file is preallocated, before the log needs it.
    pub fn path_in_making(&self) -> PathBuf {
        self.path.join(IN_MAKING)
    }

    /// Renames the log segment file that was prepared in the background, which marks it as ready to become the next segment.
    pub fn adopt_spare(&self) -> io::Result<()> {
        fs::rename(self.path_in_making(), self.path.join(NEXT_SPARE))
    }

    pub fn has_spare(&self) -> io::Result<bool> {
        Ok(!self.spares()?.is_empty())
    }

    /// Returns the numbers of the log's segment files, in ascending order.
    pub fn segments(&self) -> io::Result<Vec<u64>> {
        let mut numbers = Vec::new();
        for name in self.names()? {
            if let Some(number) = name.strip_suffix(SUFFIX) {
                let number = u64::from_str_radix(number, 16);
                numbers.push(number.map_err(|_| io::Error::other(format!("unexpected file {name} in the log")))?);
            }
        }
        numbers.sort_unstable();
        Ok(numbers)
    }

    pub fn names(&self) -> io::Result<Vec<String>> {
        let entries = open_with_retry(|| fs::read_dir(&self.path))?;
        entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
    }

    pub fn path_of(&self, number: u64) -> PathBuf {
        self.path.join(format!("{number:016x}{SUFFIX}"))
    }

    pub fn open_segment(&self, number: u64) -> io::Result<Segment> {
        let path = self.path_of(number);
        let file = open_with_retry(|| OpenOptions::new().read(true).write(true).open(&path))?;
        let capacity = file.metadata()?.len();
        Ok(Segment { number, file, capacity })
    }

    /// Makes the content and the directory entry of a segment durable.
    pub fn sync_segment(&self, number: u64) -> io::Result<()> {
        File::open(self.path_of(number))?.sync_all()?;
        self.sync()
    }

    /// Creates log segment `number` with capacity for at least `bytes`. It reuses an old or preallocated segment file if there is one.
    /// Otherwise it creates a short segment, because that is ready sooner.
    pub fn create(&self, number: u64, bytes: u64) -> io::Result<Segment> {
        let path = self.path_of(number);
        // The oldest, so that no purged entry stays on the disk for good.
        if let Some(spare) = self.spares()?.iter().min() {
            fs::rename(spare, &path)?;
            // Else what is written into it may stand, after a loss of power, in the segment that it was before.
            self.sync()?;
        }
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false);
        let file = open_with_retry(|| options.open(&path))?;
        let capacity = file.metadata()?.len();
        let short = self.segment_bytes.min(limits::LOG_SHORT_SEGMENT_BYTES);
        let wanted = capacity.max(bytes).max(short);
        if capacity < wanted {
            fill(&file, wanted, &AtomicBool::new(false))?;
        }
        // Nothing may stand where the first record goes until that is written.
        file.write_all_at(&[0; HEADER], 0)?;
        file.sync_all()?;
        self.sync()?;
        Ok(Segment { number, file, capacity: wanted })
    }

    fn spares(&self) -> io::Result<Vec<PathBuf>> {
        let names = self.names()?;
        Ok(names.iter().filter(|name| name.ends_with(SPARE)).map(|name| self.path.join(name)).collect())
    }

    /// Recreates the file of a segment that was deleted while it was open, by copying its content from the open file.
    pub fn write_back(&self, deleted: &Segment) -> io::Result<()> {
        // The whole directory may have been deleted.
        if let Err(error) = fs::create_dir(&self.path)
            && error.kind() != io::ErrorKind::AlreadyExists
        {
            return Err(error);
        }
        open_with_retry(|| File::open(self.path.join("..")))?.sync_all()?;
        let temporary = self.path.join(WRITTEN_BACK);
        let (mut from, mut to) = (&deleted.file, open_with_retry(|| File::create(&temporary))?);
        from.rewind()?;
        io::copy(&mut from, &mut to)?;
        to.sync_all()?;
        fs::rename(temporary, self.path_of(deleted.number))?;
        self.sync()
    }

    /// Disposes of a purged segment file. If it has the standard size and there are not enough spare files, it is kept as a spare for
    /// reuse. Otherwise it is deleted.
    pub fn retire(&self, number: u64) -> io::Result<()> {
        let path = self.path_of(number);
        let ordinary = match fs::metadata(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            found => found?.len() == self.segment_bytes,
        };
        if ordinary && self.spares()?.len() < limits::LOG_SPARE_SEGMENTS {
            fs::rename(&path, self.path.join(format!("{number:016x}{SPARE}")))
        } else {
            fs::remove_file(&path)
        }
    }

    /// Syncs the directory, so that the creation, renaming and removal of its files are durable.
    pub fn sync(&self) -> io::Result<()> {
        open_with_retry(|| File::open(&self.path))?.sync_all()
    }
}

/// Allocates disk blocks for `bytes` bytes of a file.
pub fn preallocate(file: &File, bytes: u64) -> io::Result<()> {
    use nix::fcntl::{FallocateFlags, fallocate};
    let len = i64::try_from(bytes).map_err(io::Error::other)?;
    match fallocate(file, FallocateFlags::empty(), 0, len) {
        Ok(()) => Ok(()),
        // A file system without fallocate: a sparse file will do.
        Err(nix::errno::Errno::EOPNOTSUPP) => file.set_len(bytes),
        Err(errno) => Err(errno.into()),
    }
}

/// Reads a whole file.
pub fn read_all(path: &Path) -> io::Result<Bytes> {
    fs::read(path).map(Bytes::from)
}
