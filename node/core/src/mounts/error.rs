//! The errors of mounting and unmounting.

use std::io;
use std::path::PathBuf;

use nix::errno::Errno;
use tonic::Status;

/// An I/O error or an errno.
pub type Cause = Box<dyn std::error::Error + Send + Sync>;

/// Why something cannot be mounted or unmounted.
#[derive(Debug, thiserror::Error)]
pub enum MountError {
    #[error("read /proc/self/mountinfo: {0}")]
    MountInfo(#[source] io::Error),
    #[error("mount {fs_type} on {}: {source}", target.display())]
    Mount { fs_type: String, target: PathBuf, source: Errno },
    #[error("bind {} to {}: {source}", from.display(), to.display())]
    Bind { from: PathBuf, to: PathBuf, source: Errno },
    #[error("bind the subPath \"{subpath}\": {source}")]
    SubPath { subpath: String, source: Cause },
    #[error("snapshots of type {0} cannot be mounted")]
    SnapshotType(String),
    #[error("unmount {}: {source}", path.display())]
    Unmount { path: PathBuf, source: Errno },
    #[error("{} is not empty", .0.display())]
    NotEmpty(PathBuf),
    #[error("remove the mount point {}: {source}", path.display())]
    RemoveMountPoint { path: PathBuf, source: io::Error },
    #[error("detach the loop device {}: {source}", device.display())]
    Detach { device: PathBuf, source: Cause },
}

/// Converts a mount error to a gRPC status, for the volume drivers inside the agent.
impl From<MountError> for Status {
    fn from(error: MountError) -> Status {
        Status::internal(error.to_string())
    }
}

/// Converts a mount error into an I/O error that has only its message and no source. The message already includes the cause, which CLI
/// commands would otherwise print twice, because they also print an error's sources.
impl From<MountError> for io::Error {
    fn from(error: MountError) -> io::Error {
        io::Error::other(error.to_string())
    }
}
