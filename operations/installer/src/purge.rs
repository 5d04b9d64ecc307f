//! Lists what `--purge` would destroy for good, and asks for confirmation at a terminal.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::Result;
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
    }
}
