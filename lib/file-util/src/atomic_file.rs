//! Atomic file replacement (write, fsync, rename): a crash leaves either the old file or the new one.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

/// The error of a file operation: which action failed on which file.
#[derive(Debug, thiserror::Error)]
#[error("cannot {action} {}", path.display())]
pub struct Error {
    action: &'static str,
    pub path: PathBuf,
    pub source: io::Error,
}

/// Keeps the `io::ErrorKind`, so that a full disk can be distinguished from other causes.
impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        Self::new(error.source.kind(), format!("{error}: {}", error.source))
    }
}

type Result<T> = std::result::Result<T, Error>;

/// The suffix of the temporary file that is written before it replaces its target.
pub const DRAFT: &str = ".part";

static SYNCS: AtomicBool = AtomicBool::new(true);

/// Turns fsync off or on for the whole process. Only a test cluster may turn it off, because its files are discarded when it stops.
pub fn set_sync(is_on: bool) {
    SYNCS.store(is_on, Ordering::Relaxed);
}

/// A temporary file that is being written beside the file that it will replace. It is removed when dropped.
pub struct Draft {
    file: File,
    path: PathBuf,
    target: PathBuf,
}

impl Draft {
    pub fn create(target: &Path, mode: u32) -> Result<Self> {
        let mut path = target.as_os_str().to_owned();
        path.push(DRAFT);
        // One that a crash left may have another mode.
        let _ = fs::remove_file(&path);
        let file = File::options().write(true).create_new(true).mode(mode).open(&path);
        Ok(Self { file: explain("write", target, file)?, path: path.into(), target: target.to_owned() })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn append(&mut self, bytes: &[u8]) -> Result<()> {
        explain("write", &self.target, self.file.write_all(bytes))
    }

    pub fn finish(self) -> Result<()> {
        let finish = || {
            if !SYNCS.load(Ordering::Relaxed) {
                return fs::rename(&self.path, &self.target);
            }
            self.file.sync_all()?;
            fs::rename(&self.path, &self.target)?;
            File::open(self.target.with_file_name("."))?.sync_all()
        };
        explain("write", &self.target, finish())
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        // Not there once it is finished.
        let _ = fs::remove_file(&self.path);
    }
}

fn explain<T>(action: &'static str, path: &Path, outcome: io::Result<T>) -> Result<T> {
    outcome.map_err(|source| Error { action, path: path.to_owned(), source })
}

/// Returns whether the file already has this content and `mode`, apart from the group and other bits that a umask may clear. If so, it
/// syncs the file to disk.
fn is_there(target: &Path, bytes: &[u8], mode: u32) -> io::Result<bool> {
    let found = fs::symlink_metadata(target)?;
    let similar = found.is_file() && found.len() == bytes.len() as u64;
    let differences = (found.mode() & 0o7777) ^ mode;
    if !similar || differences & !(mode & 0o077) != 0 || fs::read(target)? != bytes {
        return Ok(false);
    }
    // Its writer may have been killed before it had synced the name.
    File::open(target)?.sync_all()?;
    File::open(target.with_file_name("."))?.sync_all()?;
    Ok(true)
}

/// Writes a file atomically. An unchanged file is left alone, so that this succeeds on a full disk.
pub fn write(target: &Path, bytes: impl AsRef<[u8]>, mode: u32) -> Result<()> {
    if is_there(target, bytes.as_ref(), mode).unwrap_or(false) {
        return Ok(());
    }
    let mut draft = Draft::create(target, mode)?;
    draft.append(bytes.as_ref())?;
    draft.finish()
}

/// Writes a file that only its owner can access, creating its parent directories.
pub fn write_private(target: &Path, bytes: impl AsRef<[u8]>) -> Result<()> {
    target.parent().map_or(Ok(()), private_folder)?;
    write(target, bytes, 0o600)
}

/// Creates a directory and its missing parents, accessible only to their owner.
pub fn private_folder(folder: &Path) -> Result<()> {
    let made = fs::DirBuilder::new().recursive(true).mode(0o700).create(folder);
    explain("create the directory", folder, made)
}

/// Removes a file if it is there.
pub fn remove(path: &Path) -> Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => explain("remove", path, removed),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_file_is_replaced_only_if_content_or_mode_differ() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("key");
        write(&file, "old", 0o700).unwrap();
        for (content, mode, replaced) in
            [("old", 0o700, false), ("new", 0o700, true), ("new", 0o600, true), ("new", 0o700, true)]
        {
            let before = fs::metadata(&file).unwrap().ino();
            write(&file, content, mode).unwrap();
            let after = fs::metadata(&file).unwrap().ino();
            assert_eq!(before != after, replaced, "{content} {mode:o}");
        }
    }

    #[test]
    fn interrupted_atomic_write_leaves_the_file_unchanged_and_does_not_block_later_ones() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("below/key");
        write_private(&file, "old").unwrap();
        let mut draft = Draft::create(&file, 0o644).unwrap();
        draft.append(b"half").unwrap();
        // As after a crash: the draft stays on the disk.
        std::mem::forget(draft);
        assert_eq!(fs::read(&file).unwrap(), b"old");

        write_private(&file, "new").unwrap();
        assert_eq!(fs::read(&file).unwrap(), b"new");
        let mode = fs::metadata(&file).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        assert_eq!(fs::read_dir(file.parent().unwrap()).unwrap().count(), 1);
    }
}
