//! The database's files: classifying RocksDB's errors about them, checking whether they hold data, creating them on a full disk, and
//! copying them without opening the database.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use rocksdb::{Env, ErrorKind};

use crate::damage::BAD_BLOCK_ERRORS;
use crate::disk::DISK_FULL_ERRORS;
use crate::mvcc::engine::EngineError;

/// Classifies a RocksDB error as an [`EngineError`]. RocksDB's C API reports an `errno` only as the C library's message text.
pub(super) fn failed(error: rocksdb::Error) -> EngineError {
    typed(error.kind(), error.into_string())
}

pub(super) fn typed(kind: ErrorKind, message: String) -> EngineError {
    let names = |code: &i32| {
        let text = io::Error::from_raw_os_error(*code).to_string();
        text.split_once(" (os error").is_some_and(|(text, _)| message.contains(text))
    };
    let is_lost = BAD_BLOCK_ERRORS.iter().chain(&[libc::ENOENT]).any(names);
    match kind {
        _ if DISK_FULL_ERRORS.iter().any(names) => EngineError::DiskFull(message),
        ErrorKind::Corruption => EngineError::Unreadable(message),
        ErrorKind::IOError | ErrorKind::NotFound if is_lost => EngineError::Unreadable(message),
        _ => EngineError::Io(message),
    }
}

/// Returns whether `error` is about a table, and not a blob file. RocksDB's C API names the file only in its message.
pub(super) fn is_about_a_table(error: &EngineError) -> bool {
    error.to_string().contains(".sst")
}

fn list(path: &Path) -> io::Result<Vec<PathBuf>> {
    match fs::read_dir(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries?.map(|entry| Ok(entry?.path())).collect(),
    }
}

/// Returns whether `file` is a table or a blob file. These files hold the rows, and never change.
fn holds_rows(file: &Path) -> bool {
    file.extension().is_some_and(|extension| extension == "sst" || extension == "blob")
}

/// Returns whether RocksDB has ever flushed rows to the database directory `path`.
pub(super) fn has_rows(path: &Path) -> Result<bool, EngineError> {
    let files = list(path).map_err(EngineError::from)?;
    Ok(files.iter().any(|file| holds_rows(file)))
}

/// Returns an environment in which RocksDB makes its small files out of the reserved files in `directory`.
#[expect(unsafe_code, reason = "the crate rocksdb takes an environment only as a pointer")]
pub(super) fn env_with_reserved_files(directory: &Path) -> Env {
    let path = directory.as_os_str().as_encoded_bytes();
    // SAFETY: the function copies the path, and returns a new environment, of which `Env` becomes the only owner.
    unsafe { Env::from_raw(librocksdb_sys::xebec_env_with_reserved_files(path.as_ptr(), path.len())) }
}

/// Makes a durable copy of the closed database `from` in the directory `to`, which must not exist yet. Table and blob files are hard-linked
/// instead of copied if the file system supports that.
pub fn copy_database(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    for file in list(from)?.into_iter().filter(|file| file.is_file()) {
        let copy = to.join(file.file_name().unwrap_or_default());
        if !holds_rows(&file) || fs::hard_link(&file, &copy).is_err() {
            fs::copy(&file, &copy)?;
            File::open(&copy)?.sync_all()?;
        }
    }
    [to, &to.join("..")].into_iter().try_for_each(|directory| File::open(directory)?.sync_all())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_io_errors_that_indicate_corrupt_or_missing_files_count_as_database_damage() {
        for (code, expected) in [
            (libc::EIO, true),
            (libc::EBADMSG, true),
            (libc::ENOENT, true),
            (libc::ENOSPC, false),
            (libc::EDQUOT, false),
            (libc::EACCES, false),
            (libc::EMFILE, false),
        ] {
            let error = io::Error::from_raw_os_error(code);
            let message = format!("IO error: While pread offset 0 len 9: 000012.blob: {error}");
            let error = typed(ErrorKind::IOError, message);
            assert_eq!(error.damage().is_some(), expected, "{error}");
            let is_full = matches!(error, EngineError::DiskFull(_));
            assert_eq!(is_full, DISK_FULL_ERRORS.contains(&code), "{error}");
        }
    }
}
