//! The head marker: an empty file whose name gives the number and length of the log's newest segment. Without it, a log whose end was
//! deleted or truncated would look like an intact shorter log.
//!
//! The marker is renamed after the segment's first sync. The rename need not be durable, because an outdated name only understates the
//! log's length. For the same reason it does no harm that older versions do not update the marker.
//!
//! Before the first segment exists, the marker is named `empty.head`, which older versions ignore. That distinguishes a new log from a lost
//! one.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use super::record::Framed;
use super::segment::{self, Directory, Segment};
use crate::OpenError;
use crate::damage::log_read_failed;

const SUFFIX: &str = ".head";
const EMPTY: &str = "empty.head";

/// Creates the log directory of a new member, durably.
pub fn create_empty(path: &Path) -> io::Result<()> {
    fs::create_dir_all(path)?;
    File::create(path.join(EMPTY))?;
    [path, &path.join("..")].into_iter().try_for_each(|directory| File::open(directory)?.sync_all())
}

/// Returns whether the log directory `path` is unused: it holds no segment file, and no marker file that names the newest segment.
pub fn is_unused(path: &Path) -> bool {
    let names = Directory::read_only(path.to_owned()).names();
    names.is_ok_and(|names| names.iter().all(|name| !name.ends_with(segment::SUFFIX) && parse(name).is_none()))
}

/// Returns whether the log directory has the marker file `empty.head`, which says that the log has never had a durable record.
pub(super) fn is_marked_empty(directory: &Directory) -> bool {
    directory.path().join(EMPTY).exists()
}

fn parse(name: &str) -> Option<(u64, u64)> {
    let (number, length) = name.strip_suffix(SUFFIX)?.split_once('-')?;
    Some((u64::from_str_radix(number, 16).ok()?, length.parse().ok()?))
}

/// Records that `segment` is the newest log segment with durable records. That fact is stored in the name of an empty file, the head
/// marker.
pub fn set_head(directory: &Directory, segment: &Segment) -> io::Result<()> {
    let path = directory.path();
    let new = path.join(format!("{:016x}-{}{SUFFIX}", segment.number, segment.capacity));
    let mut heads = directory.names()?;
    heads.retain(|name| name.ends_with(SUFFIX));
    let Some(old) = heads.pop() else {
        return File::create(new).map(drop);
    };
    heads.iter().try_for_each(|other| fs::remove_file(path.join(other)))?;
    fs::rename(path.join(old), new)
}

/// Fails if the newest part of the log is lost: its last known segment is missing, has been truncated, or has a damaged first record.
pub(super) fn check_head(directory: &Directory) -> Result<(), OpenError> {
    let names = directory.names().map_err(OpenError::Log)?;
    let Some((number, length)) = names.iter().filter_map(|name| parse(name)).max() else {
        return Ok(());
    };
    if directory.segments().map_err(OpenError::Log)?.last() > Some(&number) {
        return Ok(());
    }
    let file = directory.path_of(number);
    let (offset, reason) = match fs::read(&file) {
        Ok(found) if (found.len() as u64) < length => (found.len() as u64, "the segment was cut short"),
        Ok(found) => match Framed::at(&found.into(), 0, number) {
            Some(_) => return Ok(()),
            // Recovery would take it for a segment that was never used.
            None => (0, "the segment's first record is damaged"),
        },
        Err(error) if error.kind() == io::ErrorKind::NotFound => (0, "the segment is missing"),
        Err(error) => return Err(log_read_failed(&file)(error)),
    };
    Err(OpenError::LogCorrupt { file, offset, reason: reason.to_owned() })
}
