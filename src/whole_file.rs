//! Files that get their name only when they are whole and on the disk: a crash leaves the old one or the new one.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

/// What the name of a draft ends with.
pub const DRAFT: &str = ".part";

/// A file that is being written beside its place. Removed when dropped.
pub struct Draft {
    file: File,
    path: PathBuf,
    place: PathBuf,
}

impl Draft {
    pub fn create(place: &Path, mode: u32) -> Result<Self> {
        let mut path = place.as_os_str().to_owned();
        path.push(DRAFT);
        // One that a crash left may have another mode.
        let _ = fs::remove_file(&path);
        let file = File::options()
            .write(true)
            .create_new(true)
            .mode(mode)
            .open(&path);
        Ok(Self {
            file: explain(place, file)?,
            path: path.into(),
            place: place.to_owned(),
        })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn append(&mut self, bytes: &[u8]) -> Result<()> {
        explain(&self.place, self.file.write_all(bytes))
    }

    pub fn finish(self) -> Result<()> {
        let finish = || {
            self.file.sync_all()?;
            fs::rename(&self.path, &self.place)?;
            File::open(self.place.with_file_name("."))?.sync_all()
        };
        explain(&self.place, finish())
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        // Not there once it is finished.
        let _ = fs::remove_file(&self.path);
    }
}

fn explain<T>(place: &Path, outcome: io::Result<T>) -> Result<T> {
    outcome.with_context(|| format!("cannot write {}", place.display()))
}

/// Writes a file in one go.
pub fn write(place: &Path, bytes: impl AsRef<[u8]>, mode: u32) -> Result<()> {
    let mut draft = Draft::create(place, mode)?;
    draft.append(bytes.as_ref())?;
    draft.finish()
}

/// Writes a file for its owner alone, with the directories that lead to it.
pub fn write_private(place: &Path, bytes: impl AsRef<[u8]>) -> Result<()> {
    place.parent().map_or(Ok(()), private_folder)?;
    write(place, bytes, 0o600)
}

/// Makes the directories that are missing, for their owner alone.
pub fn private_folder(folder: &Path) -> Result<()> {
    let made = fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(folder);
    made.with_context(|| format!("cannot create the directory {}", folder.display()))
}

/// Removes a file if it is there.
pub fn remove(path: &Path) -> Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.with_context(|| format!("cannot remove {}", path.display())),
    }
}
