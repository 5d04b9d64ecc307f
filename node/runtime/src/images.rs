//! Gets container images onto the node. An image is either pulled from a registry (`pull`, `keyring`, `node_credentials`) or imported. The
//! imported images are the built-in pause image and the archives in `DATA_DIR/agent/images/`.
//!
//! Imports use containerd's own `ctr` tool, which is part of every containerd package. An import must upload the content, walk the image
//! index, apply each layer's diff and create a snapshot, and `ctr` already does all of that inside one containerd lease. The import code
//! must not depend on pods or the Kubernetes API.
//!
//! Upstream: `pkg/kubelet/images`.

mod archive;
mod credential_provider;
mod decompress;
mod importer;
pub(crate) mod keyring;
mod label;
mod layers;
pub mod node_credentials;
mod pause;
pub mod pull;
mod record;
pub mod sharing;
mod watcher;

use std::path::{Path, PathBuf};

pub(crate) use label::imported_images;
pub use watcher::watch;

use crate::containerd::ContainerdError;

const ARCHIVES: &str = "images";
/// The file that records the imported archives. It is beside containerd's content, so that wiping the content also wipes the record.
const RECORD: &str = "containerd/root/xebec-imported.json";

/// Returns whether the agent whose data directory is `agent_dir` has imported every file in its folder of image archives.
pub fn has_imported_archives(agent_dir: &Path) -> bool {
    let record = record::Record::load(&agent_dir.join(RECORD));
    let mut files = std::fs::read_dir(agent_dir.join(ARCHIVES)).into_iter().flatten().flatten();
    files.all(|file| record.contains(&file.file_name().to_string_lossy()))
}

/// Returns the names of the imported images whose archive files are still in the archive folder below `agent_dir`.
pub(crate) fn archived_images(agent_dir: &Path) -> Vec<String> {
    let record = record::Record::load(&agent_dir.join(RECORD));
    let present = record.images().filter(|(archive, _)| agent_dir.join(ARCHIVES).join(archive).exists());
    present.flat_map(|(_, images)| images.to_vec()).collect()
}

/// The configuration of image imports: the folder from which archives are read, and the containerd into which they are imported.
#[derive(Debug, Clone)]
pub struct ImagesConfig {
    /// `DATA_DIR/agent`: archives are read from `images/` below it.
    pub agent_dir: PathBuf,
    /// containerd's socket, from [`crate::containerd::Containerd::socket`].
    pub containerd: PathBuf,
    pub snapshotter: String,
}

impl ImagesConfig {
    fn archives(&self) -> PathBuf {
        self.agent_dir.join(ARCHIVES)
    }

    fn record(&self) -> PathBuf {
        self.agent_dir.join(RECORD)
    }

    fn synced_layers(&self) -> PathBuf {
        self.agent_dir.join("containerd/root/xebec-synced-layers.json")
    }
}

/// Why an image could not be imported.
#[derive(Debug, thiserror::Error)]
pub enum ImageError {
    #[error("cannot import {what}: {source}")]
    Import {
        /// The name of the archive or image that failed.
        what: String,
        #[source]
        source: ContainerdError,
    },
    #[error("{0} has no image with a name: save the images by their tags")]
    NoImages(String),
    #[error("containerd: {}", .0.message())]
    Api(#[from] tonic::Status),
    /// There is no built-in pause program for this CPU architecture.
    #[error("there is no built-in pause image for the architecture {0}")]
    Architecture(String),
    /// A file could not be read or written.
    #[error("{action} {path}: {source}")]
    File {
        /// The file operation that failed, as a verb for the error message.
        action: &'static str,
        /// The file or directory on which the operation failed.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: std::io::Error,
    },
}

impl ImageError {
    fn file(action: &'static str, path: &Path, source: std::io::Error) -> ImageError {
        ImageError::File { action, path: path.to_owned(), source }
    }
}
