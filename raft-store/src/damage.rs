//! Damage: the error type for stored data that cannot be read back as it was written. A repair is triggered only by an error of this type,
//! never by the text of an error message.

use std::io;
use std::path::{Path, PathBuf};

use crate::OpenError;
use crate::disk::WriteError;
use crate::mvcc::engine::EngineError;

/// The `errno` values with which a disk or file system reports an unreadable block: a bad sector, or a failed checksum of Btrfs, ZFS, ext4
/// or XFS.
pub const BAD_BLOCK_ERRORS: [i32; 3] = [libc::EIO, libc::EBADMSG, libc::EUCLEAN];

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Damage {
    #[error("the log is damaged: {}: offset {offset}: {reason}", .file.display())]
    Log { file: PathBuf, offset: u64, reason: String },
    #[error("the state database is damaged: {0}")]
    State(String),
}

impl Damage {
    pub fn log(file: &Path, offset: u64, reason: impl ToString) -> Self {
        Self::Log { file: file.to_owned(), offset, reason: reason.to_string() }
    }
}

/// Whether a read failed because of the data, and not for lack of permissions, memory or descriptors.
pub fn is_bad_block(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::UnexpectedEof
        || error.raw_os_error().is_some_and(|code| BAD_BLOCK_ERRORS.contains(&code))
}

/// Returns a function that converts an I/O error from reading the log file `file` into an [`OpenError`]. An error caused by a bad disk
/// block is reported as damage at offset 0 of that file.
pub fn log_read_failed(file: &Path) -> impl FnOnce(io::Error) -> OpenError {
    move |error| {
        if is_bad_block(&error) { Damage::log(file, 0, error).into() } else { OpenError::Log(error) }
    }
}

/// An [`OpenError`] that is classified as corrupt data, a full disk or anything else. It is a separate type because adding a variant to the
/// public `OpenError` would be a breaking change.
#[derive(Debug, thiserror::Error)]
pub enum DataError {
    #[error(transparent)]
    Damaged(Damage),
    #[error(transparent)]
    DiskFull(OpenError),
    #[error(transparent)]
    Other(OpenError),
}

impl DataError {
    /// Returns the [`Damage`] if this error reports damaged data. Any other error is returned as an [`OpenError`].
    pub fn into_damage(self) -> Result<Damage, OpenError> {
        match self {
            Self::Damaged(damage) => Ok(damage),
            Self::DiskFull(error) | Self::Other(error) => Err(error),
        }
    }
}

impl From<Damage> for OpenError {
    fn from(damage: Damage) -> Self {
        match damage {
            Damage::Log { file, offset, reason } => Self::LogCorrupt { file, offset, reason },
            Damage::State(reason) => Self::State(reason),
        }
    }
}

impl From<OpenError> for DataError {
    fn from(error: OpenError) -> Self {
        match error {
            OpenError::LogCorrupt { file, offset, reason } => Self::Damaged(Damage::log(&file, offset, reason)),
            OpenError::DataDir { ref source, .. } | OpenError::Log(ref source) if source.is_disk_full() => {
                Self::DiskFull(error)
            }
            other => Self::Other(other),
        }
    }
}

impl From<EngineError> for DataError {
    fn from(error: EngineError) -> Self {
        match error.damage() {
            Some(damage) => Self::Damaged(damage),
            None if error.is_disk_full() => Self::DiskFull(OpenError::State(error.to_string())),
            None => Self::Other(OpenError::State(error.to_string())),
        }
    }
}

impl From<DataError> for OpenError {
    fn from(error: DataError) -> Self {
        error.into_damage().map_or_else(|other| other, Self::from)
    }
}
