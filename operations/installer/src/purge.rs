//! `--purge`: lists what it would destroy for good, asks for confirmation at a terminal, and deletes the data.

mod links;

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use machine::data_disk::VOLUMES;

/// Prints what a purge of `data_dir` destroys, and fails unless the operator confirms that. Without a terminal it does not ask, so that
/// scripts keep working. `has_other_masters` tells whether the cluster outlives this machine's datastore.
pub fn confirm(data_dir: &Path, has_other_masters: bool) -> Result<()> {
    let losses = losses(data_dir, has_other_masters);
    if losses.is_empty() {
        return Ok(());
    }
    eprintln!("--purge deletes for good, in {}:\n  {}", data_dir.display(), losses.join("\n  "));
    admin::prompt::confirm_at_terminal("Delete them?")
}

/// Deletes the folders `parts` of a halted machine's `data_dir`. If that would leave keys or data behind a link, it fails and deletes nothing.
pub fn delete(data_dir: &Path, parts: &[&str]) -> Result<()> {
    links::check(data_dir, parts)?;
    let kept = if parts.contains(&"agent") { volumes_on_other_disks(data_dir) } else { Vec::new() };
    for part in parts {
        let deleted = if *part == "agent" { node::wipe(data_dir) } else { node::remove_tree(&data_dir.join(part)) };
        deleted.with_context(|| format!("cannot delete the data in {}", data_dir.join(part).display()))?;
    }
    for volume in kept.iter().filter(|volume| volume.exists()) {
        eprintln!("warning: the volume {} is kept, because it is outside the data directory", volume.display());
    }
    Ok(())
}

fn volumes_on_other_disks(data_dir: &Path) -> Vec<PathBuf> {
    let mut volumes = node::outside_volumes(&data_dir.join("agent"));
    let storage = data_dir.join(VOLUMES);
    if let Some(target) = storage.canonicalize().ok().filter(|_| storage.is_symlink()) {
        volumes.extend(visible_entries(&target).into_iter().map(|name| target.join(name)));
    }
    volumes
}

fn losses(data_dir: &Path, has_other_masters: bool) -> Vec<String> {
    let mut losses = Vec::new();
    if data_dir.join("server/store").exists() {
        losses.push(if has_other_masters {
            "this master's copy of the datastore and of the cluster's keys".to_owned()
        } else {
            "the whole cluster, with all its objects and keys, because this is its last master".to_owned()
        });
    }
    for (folder, what) in
        [("server/snapshots", "snapshot"), ("server/replaced", "former datastore"), (VOLUMES, "volume")]
    {
        losses.extend(deleted_entries(&data_dir.join(folder)).into_iter().map(|name| format!("the {what} {name}")));
    }
    losses
}

/// Returns the sorted names in `folder`, without hidden ones. The list is empty if `folder` is a link or a mount point, because a purge
/// follows neither.
fn deleted_entries(folder: &Path) -> Vec<String> {
    let parent_device = folder.with_file_name(".").metadata().map(|parent| parent.dev()).ok();
    if !folder.symlink_metadata().is_ok_and(|found| found.is_dir() && Some(found.dev()) == parent_device) {
        return Vec::new();
    }
    visible_entries(folder)
}

fn visible_entries(folder: &Path) -> Vec<String> {
    let entries = folder.read_dir().into_iter().flatten().flatten();
    let mut names = Vec::from_iter(entries.map(|entry| entry.file_name().to_string_lossy().into_owned()));
    names.retain(|name| !name.starts_with('.'));
    names.sort();
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn purge_names_the_last_master_its_snapshots_and_the_volumes_that_it_deletes() {
        let root = tempfile::tempdir().unwrap();
        let data_dir = root.path().join("data");
        assert!(losses(&data_dir, false).is_empty());
        for folder in ["server/store", "server/snapshots/daily", "agent/storage/pvc-1", "agent/storage/.hidden"] {
            std::fs::create_dir_all(data_dir.join(folder)).unwrap();
        }
        let found = losses(&data_dir, false);
        assert!(found[0].contains("last master"), "{found:?}");
        assert_eq!(found[1..], ["the snapshot daily", "the volume pvc-1"]);

        let second_disk = root.path().join("disk");
        std::fs::rename(data_dir.join(VOLUMES), &second_disk).unwrap();
        std::os::unix::fs::symlink(second_disk, data_dir.join(VOLUMES)).unwrap();
        let found = losses(&data_dir, true);
        assert!(!found[0].contains("last master"), "{found:?}");
        assert_eq!(found[1..], ["the snapshot daily"]);
        assert_eq!(volumes_on_other_disks(&data_dir), [root.path().canonicalize().unwrap().join("disk/pvc-1")]);
    }

    #[test]
    fn purge_that_would_leave_the_datastore_fails_until_its_link_is_gone() {
        let root = tempfile::tempdir().unwrap();
        let [key, link, stored] =
            ["data/server/token", "data/server/store", "disk/store.json"].map(|path| root.path().join(path));
        for file in [&key, &stored] {
            file_util::atomic_file::write_private(file, "").unwrap();
        }
        std::os::unix::fs::symlink(root.path().join("disk"), &link).unwrap();
        let purge = || delete(&root.path().join("data"), &["server"]);
        assert!(purge().is_err() && purge().is_err() && key.exists());
        std::fs::remove_file(link).unwrap();
        purge().unwrap();
        assert!(!key.exists() && stored.exists());
    }
}
