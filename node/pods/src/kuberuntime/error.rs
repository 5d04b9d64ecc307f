//! The errors of building a container's configuration. The messages are the kubelet's, since they appear in the container's status and in
//! Events.

use std::path::PathBuf;

use crate::kuberuntime::container_config::NonRootError;
use crate::kuberuntime::env::EnvError;

/// An error in building a container's configuration. Its text becomes the message of a `CreateContainerConfigError`.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConfigError {
    #[error("unable to find target container {0}")]
    TargetNotFound(String),
    #[error(transparent)]
    Env(#[from] EnvError),
    #[error(transparent)]
    Objects(#[from] node_core::objects::CacheError),
    #[error(transparent)]
    Mount(#[from] VolumeMountError),
    #[error(transparent)]
    NonRoot(#[from] NonRootError),
    #[error(transparent)]
    Devices(#[from] node_resources::devices::DeviceError),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
}

/// Why a volume cannot be given to a container.
#[derive(Debug, thiserror::Error)]
pub(crate) enum VolumeMountError {
    #[error("volume \"{0}\" is not mounted")]
    NotMounted(String),
    #[error("error DevicePath `{0}` must be an absolute path")]
    RelativeDevicePath(String),
    #[error("cannot find volume \"{volume}\" to pass into container \"{container}\"")]
    DeviceNotFound { volume: String, container: String },
    #[error("missing value for subPathExpr \"{0}\"")]
    SubPathExpr(String),
    #[error("error SubPath `{0}` must not be an absolute path")]
    AbsoluteSubPath(String),
    #[error("unable to provision SubPath `{0}`: must not contain '..'")]
    SubPathBacksteps(String),
    #[error("failed to prepare subPath for volumeMount \"{volume}\" of container \"{container}\"")]
    SubPath { volume: String, container: String },
    #[error("failed to create subPath directory for volumeMount \"{volume}\" of container \"{container}\"")]
    SubPathDirectory { volume: String, container: String },
    #[error("the runtime cannot mount the subPath \"{subpath}\" of the image volume \"{volume}\"")]
    ImageSubPath { subpath: String, volume: String },
    #[error("unable to create nested volume mountpoints in \"{volume}\": {source}")]
    NestedMountPoints { volume: String, source: std::io::Error },
    #[error("failed to resolve recursive read-only mode: {0}")]
    RecursiveReadOnly(#[from] RecursiveReadOnlyError),
    #[error("failed to write {}: {source}", path.display())]
    Write { path: PathBuf, source: std::io::Error },
}

/// Why a mount's `recursiveReadOnly` cannot be honoured.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RecursiveReadOnlyError {
    #[error("volume \"{0}\" requested recursive read-only mode, but it is not read-only")]
    NotReadOnly(String),
    #[error(
        "volume \"{volume}\" requested recursive read-only mode, but it is not compatible with propagation \"{propagation}\""
    )]
    Propagation { volume: String, propagation: String },
    #[error("volume \"{0}\" requested recursive read-only mode, but it is not supported by the runtime")]
    Unsupported(String),
    #[error("unknown recursive read-only mode \"{0}\"")]
    UnknownMode(String),
}
