//! Copies a data directory, and injects faults into single files of it.

use std::fs;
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
}

impl Fault {
    pub const ALL: [Fault; 4] = [Fault::Remove, Fault::Truncate, Fault::Revert, Fault::Flip];

    /// Returns whether injecting this fault would change `file`. `older` is the path of an earlier version of the file, to which
    /// `Fault::Revert` would revert it, and need not exist.
    pub fn changes(self, file: &Path, older: &Path) -> Result<bool> {
        Ok(match self {
            Fault::Remove => true,
            Fault::Truncate | Fault::Flip => file.metadata()?.len() > 0,
            Fault::Revert => older.exists() && fs::read(older)? != fs::read(file)?,
        })
    }

    pub fn apply(self, file: &Path, older: &Path) -> Result<()> {
        let mut bytes = fs::read(file)?;
        // It may be a link to the saved copy.
        fs::remove_file(file)?;
        match self {
            Fault::Remove => return Ok(()),
            Fault::Truncate => bytes.truncate(bytes.len() / 2),
            Fault::Revert => bytes = fs::read(older)?,
            Fault::Flip => {
                let written = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0);
                bytes[written / 2] ^= 1;
            }
        }
        Ok(fs::write(file, bytes)?)
    }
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
    // RocksDB never changes such a file.
    if from.extension().is_some_and(|end| end == "sst" || end == "blob") {
        fs::hard_link(from, to)?;
    } else {
        fs::copy(from, to)?;
    }
    Ok(())
}
