//! Copies a data directory, and injects faults into single files of it.

use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::Result;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    Remove,
    /// The file is truncated to half of its length.
    Truncate,
    /// The file is reverted to its content before the last writes.
    Revert,
    /// One bit is flipped in the middle of the file's written data.
    Flip,
    /// The same happens to a table or blob file after the member has started.
    FlipWhileRunning,
}

impl Fault {
    pub const ALL: [Fault; 5] = [Fault::Remove, Fault::Truncate, Fault::Revert, Fault::Flip, Fault::FlipWhileRunning];

    /// Returns whether injecting this fault would change `file`. `older` is the path of an earlier version of the file, to which
    /// `Fault::Revert` would revert it, and need not exist.
    pub fn changes(self, file: &Path, older: &Path) -> Result<bool> {
        Ok(match self {
            Fault::Remove => true,
            Fault::Truncate | Fault::Flip => file.metadata()?.len() > 0,
            Fault::FlipWhileRunning => is_immutable(file) && file.metadata()?.len() > 0,
            Fault::Revert => older.exists() && fs::read(older)? != fs::read(file)?,
        })
    }

    /// Injects the fault before the start. For [`Fault::FlipWhileRunning`], it only prepares the file for [`flip`].
    pub fn apply(self, file: &Path, older: &Path) -> Result<()> {
        let mut bytes = fs::read(file)?;
        // It may be a link to the saved copy.
        fs::remove_file(file)?;
        match self {
            Fault::Remove => return Ok(()),
            Fault::Truncate => bytes.truncate(bytes.len() / 2),
            Fault::Revert => bytes = fs::read(older)?,
            Fault::Flip => {
                let offset = middle(&bytes);
                bytes[offset] ^= 1;
            }
            Fault::FlipWhileRunning => {}
        }
        Ok(fs::write(file, bytes)?)
    }
}

/// Flips a bit in place, so that a process which has the file open sees it.
pub fn flip(mut file: &File) -> Result<()> {
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    let offset = middle(&bytes);
    Ok(file.write_all_at(&[bytes[offset] ^ 1], offset as u64)?)
}

/// Returns the middle of a file's written data.
fn middle(bytes: &[u8]) -> usize {
    bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0) / 2
}

/// Returns whether `file` is a table or blob file, which RocksDB never changes.
pub fn is_immutable(file: &Path) -> bool {
    file.extension().is_some_and(|end| end == "sst" || end == "blob")
}

/// Returns the paths of the files below `folder`, relative to it and sorted. Placeholder files that only reserve disk space or inodes are
/// left out.
pub fn list(folder: &Path) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder)? {
        let (name, path) = entry.map(|entry| (PathBuf::from(entry.file_name()), entry.path()))?;
        let is_filler = ["ballast", "reserved-inodes"].iter().any(|filler| name.ends_with(filler))
            || name.extension().is_some_and(|end| end == "spare" || end == "making");
        if is_filler {
            continue;
        }
        if path.is_dir() {
            found.extend(list(&path)?.into_iter().map(|below| name.join(below)));
        } else {
            found.push(name);
        }
    }
    found.sort();
    Ok(found)
}

/// Replaces the directory `to` with a copy of `from`.
pub fn copy(from: &Path, to: &Path) -> Result<()> {
    if to.exists() {
        fs::remove_dir_all(to)?;
    }
    list(from)?.iter().try_for_each(|file| copy_file(&from.join(file), &to.join(file)))
}

pub fn copy_file(from: &Path, to: &Path) -> Result<()> {
    to.parent().map(fs::create_dir_all).transpose()?;
    if to.exists() {
        fs::remove_file(to)?;
    }
    if is_immutable(from) {
        fs::hard_link(from, to)?;
    } else {
        fs::copy(from, to)?;
    }
    Ok(())
}
