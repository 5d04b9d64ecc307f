//! An empty file whose name gives the number and length of the newest segment. Without it, a log whose end was deleted or cut off
//! looks like a shorter log.
//!
//! It is renamed after the segment's first sync and need not be durable itself: an outdated name only proves less. So it does
//! no harm that older versions leave it as it is.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use super::record::Framed;
use super::segment::{Directory, Segment};
use crate::{OpenError, limits};

const SUFFIX: &str = ".head";

fn parse(name: &str) -> Option<(u64, u64)> {
    let (number, length) = name.strip_suffix(SUFFIX)?.split_once('-')?;
    Some((u64::from_str_radix(number, 16).ok()?, length.parse().ok()?))
}

/// Records that `segment` holds durable records.
pub fn set_head(directory: &Directory, segment: &Segment) -> io::Result<()> {
    let path = directory.path();
    let new = path.join(format!(
        "{:016x}-{}{SUFFIX}",
        segment.number, segment.capacity
    ));
    match directory.names()?.iter().find(|name| parse(name).is_some()) {
        Some(old) => fs::rename(path.join(old), new),
        None => File::create(new).map(drop),
    }
}

/// Fails if the log in `path` has lost its end.
pub fn check_head(path: &Path) -> Result<(), OpenError> {
    let directory =
        Directory::open(path.to_owned(), limits::LOG_SEGMENT_BYTES).map_err(OpenError::Log)?;
    let names = directory.names().map_err(OpenError::Log)?;
    let Some((number, length)) = names.iter().filter_map(|name| parse(name)).max() else {
        return Ok(());
    };
    if directory.segments().map_err(OpenError::Log)?.last() > Some(&number) {
        return Ok(());
    }
    let file = directory.path_of(number);
    let (offset, reason) = match fs::read(&file) {
        Ok(found) if (found.len() as u64) < length => {
            (found.len() as u64, "the segment was cut short")
        }
        Ok(found) => match Framed::at(&found.into(), 0, number) {
            Some(_) => return Ok(()),
            // Recovery would take it for a segment that was never used.
            None => (0, "the segment's first record is damaged"),
        },
        Err(error) if error.kind() == io::ErrorKind::NotFound => (0, "the segment is missing"),
        Err(error) => return Err(OpenError::Log(error)),
    };
    Err(OpenError::LogCorrupt {
        file,
        offset,
        reason: reason.to_owned(),
    })
}
