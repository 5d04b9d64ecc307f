//! A test cluster's temporary directory. Its owner holds a lock on it, so the next cluster can remove what a killed one has left.

use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use nix::unistd::geteuid;

use crate::real_node::cgroups;

const PREFIX: &str = "xebec-run-";
/// The name of the marker file that is created once the lock is held. A directory without it is still being created, or does not belong to
/// a test cluster.
const MARKER: &str = ".test-cluster";

/// A test cluster's temporary directory, which is removed when this value is dropped.
pub(crate) struct TempDir {
    pub path: PathBuf,
    _lock: File,
}

impl TempDir {
    /// Creates a temporary directory in `$TMPDIR` if this user can write there, or else in `default_parent`.
    pub fn create(default_parent: &str) -> Result<Self> {
        if let Some(parent) = std::env::var_os("TMPDIR").filter(|path| !path.is_empty()) {
            match Self::create_in(Path::new(&parent)) {
                Ok(directory) => return Ok(directory),
                Err(error) => {
                    eprintln!("note: using {default_parent}, since TMPDIR cannot be used: {error}")
                }
            }
        }
        Self::create_in(Path::new(default_parent))
            .with_context(|| format!("cannot create a directory in {default_parent}; TMPDIR chooses another place"))
    }

    fn create_in(parent: &Path) -> std::io::Result<Self> {
        remove_abandoned(parent);
        let path = parent.canonicalize()?.join(format!("{PREFIX}{:08x}", rand::random::<u32>()));
        DirBuilder::new().mode(0o700).create(&path)?;
        let lock = File::open(&path)?;
        lock.lock()?;
        let directory = Self { path, _lock: lock };
        File::create(directory.path.join(MARKER)).map(|_| directory)
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        remove(&self.path);
    }
}

fn remove_abandoned(parent: &Path) {
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        if entry.file_name().to_string_lossy().starts_with(PREFIX)
            && entry.metadata().is_ok_and(|found| found.is_dir() && found.uid() == geteuid().as_raw())
            && entry.path().join(MARKER).exists()
            && let Ok(lock) = File::open(entry.path())
            && lock.try_lock().is_ok()
        {
            remove(&entry.path());
        }
    }
}

fn remove(path: &Path) {
    if let Err(error) = cgroups::remove(path).and_then(|()| node::remove_tree(path)) {
        tracing::error!(%error, path = %path.display(), "failed to remove a test cluster's directory or cgroups");
    }
}
