//! The directories that hold local volumes: the one in which new volumes are created, and formerly configured ones for as long as they
//! still hold volumes.
//!
//! Each such directory outside the data directory is recorded and gets a marker file. If a recorded directory has no marker, its disk is
//! not mounted. Its volumes must then not count as lost, and no new volumes may be created below the empty mount point.

use std::io;
use std::path::{Path, PathBuf};

use file_util::atomic_file;
use node_core::removal::remove_tree;
use tonic::Status;

use super::DIRECTORY;
use super::folder::{Folders, failed, volumes_in};
use crate::driver::Result;

/// The file in the agent's directory that lists the volume directories in use, one path per line.
const RECORD: &str = "storage-paths";
const MARKER: &str = ".xebec-volumes";

/// Returns the local volume directories outside the data directory, as listed in the agent's record file in `agent_dir`.
fn recorded(agent_dir: &Path) -> io::Result<Vec<PathBuf>> {
    match std::fs::read_to_string(agent_dir.join(RECORD)) {
        Ok(text) => {
            let lines = text.lines().filter(|line| !line.is_empty());
            Ok(lines.map(PathBuf::from).collect())
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

/// Returns the directories of the local volumes that are stored outside the agent's data directory.
pub fn outside_volumes(agent_dir: &Path) -> Vec<PathBuf> {
    let roots = recorded(agent_dir).unwrap_or_default().into_iter();
    let roots = roots.filter_map(|root| root.canonicalize().ok());
    roots.flat_map(|root| volumes_in(&root).unwrap_or_default()).collect()
}

/// Deletes the kept data of deleted volumes, also outside the data directory. The agent must not be running.
///
/// # Errors
///
/// Fails if some of the data could not be deleted.
pub fn remove_kept_volumes(agent_dir: &Path) -> io::Result<()> {
    let mut roots = recorded(agent_dir)?;
    roots.push(agent_dir.join(DIRECTORY));
    let remove = |root: &PathBuf| remove_tree(Folders::kept_in(root).root());
    roots.iter().try_for_each(remove)
}

/// Returns the node's directories for local volumes. The first is the one in which new volumes are created, and the others were used
/// earlier and still hold volumes. Each appears once, even if several symbolic links lead to it.
pub(super) fn open(agent_dir: &Path, configured: Option<&Path>) -> Result<Vec<PathBuf>> {
    let record = agent_dir.join(RECORD);
    let before = recorded(agent_dir).map_err(failed(&record))?;
    if let Some(missing) = before.iter().find(|root| !root.join(MARKER).exists()) {
        return Err(Status::unavailable(format!(
            "the local volumes in {} are missing: mount their disk, or remove that line from {}",
            missing.display(),
            record.display()
        )));
    }
    let default = agent_dir.join(DIRECTORY);
    let (mut roots, mut keep) = (Vec::<PathBuf>::new(), Vec::new());
    let earlier = before.iter().map(PathBuf::as_path);
    for path in configured.into_iter().chain([&*default]).chain(earlier) {
        let folders = Folders::open(path)?;
        let is_needed = roots.is_empty()
            || Folders::kept_in(path).root().exists()
            || !volumes_in(path).map_err(failed(path))?.is_empty();
        if is_needed && !roots.iter().any(|root| root == folders.root()) {
            roots.push(folders.root().to_owned());
            keep.extend((path != default).then(|| path.to_owned()));
        }
    }
    if keep != before {
        let write = |path: &Path, text: String| {
            atomic_file::write(path, text, 0o600).map_err(|error| failed(path)(error.source))
        };
        for root in keep.iter().filter(|root| !before.contains(root)) {
            write(&root.join(MARKER), String::new())?;
        }
        let lines = keep.iter().map(|root| format!("{}\n", root.display()));
        write(&record, lines.collect())?;
    }
    Ok(roots)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn previous_local_storage_directory_stays_in_use_as_long_as_it_holds_volumes() {
        let scratch = tempfile::tempdir().unwrap();
        let base = scratch.path().canonicalize().unwrap();
        let roots = |configured: Option<&str>| {
            let all = open(&base, configured.map(|name| base.join(name)).as_deref())?;
            let names = all.iter().map(|root| root.strip_prefix(&base).unwrap());
            let names: Vec<_> = names.map(|name| name.to_string_lossy()).collect();
            Result::Ok(names.join(" "))
        };
        let add_volume = |root: &str| {
            std::fs::create_dir(base.join(root).join("v")).unwrap();
            std::fs::write(base.join(root).join("v/volume.json"), "damaged").unwrap();
        };
        assert_eq!(roots(None).unwrap(), "storage");
        assert!(!base.join(RECORD).exists());
        add_volume("storage");
        assert_eq!(roots(Some("a")).unwrap(), "a storage");
        assert_eq!(roots(Some("b")).unwrap(), "b storage");
        add_volume("b");
        assert_eq!(roots(None).unwrap(), "storage b");
        assert_eq!(roots(Some("storage/../b")).unwrap(), "b storage");
        assert_eq!(roots(Some("b")).unwrap(), "b storage");

        // The disk is not mounted.
        std::fs::rename(base.join("b"), base.join("away")).unwrap();
        std::fs::create_dir(base.join("b")).unwrap();
        for configured in [Some("b"), None] {
            let message = roots(configured).unwrap_err().message().to_owned();
            assert!(message.contains("/b are missing: mount"), "{message}");
        }
    }
}
