//! The data directory of a master or node: which version used it last, and whether a process uses it now.

use std::fs::File;
use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use file_util::atomic_file;

use crate::settings::{LastStart, last_start};
use crate::version::{self, Version};

/// Where all state lives unless `--data-dir` says otherwise.
pub const DATA_DIR: &str = "/var/lib/xebec";
/// The directories that Xebec makes in a data directory.
const PARTS: [&str; 3] = ["server", "agent", "witness"];
/// The paths that exist in a k3s data directory but never in Xebec's, and so identify one. The top-level directories cannot be used for
/// that, because they have the same names in both.
const OF_K3S: [&str; 2] = ["server/cred", "agent/k3scontroller.kubeconfig"];
const VERSION: &str = "version";
/// How long to wait for a killed process to exit and release the data directory.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Fails if the data directory belongs to k3s, or was last used by a version of Xebec that is too new for this program.
pub fn check(data_dir: &Path) -> Result<()> {
    refuse_k3s(data_dir)?;
    for part in PARTS {
        let folder = data_dir.join(part);
        if let Some(last) = recorded(&folder)? {
            version::check_data(&last, &version::own())
                .with_context(|| format!("{} was last used by Xebec {last}", folder.display()))?;
        }
    }
    Ok(())
}

/// Returns whether the master or witness in `folder` has a store. One that cannot be looked at counts, so that no second one is made.
pub fn has_store(folder: &Path) -> bool {
    !matches!(raft_store::identity_file(&folder.join("store")).try_exists(), Ok(false))
}

fn refuse_k3s(data_dir: &Path) -> Result<()> {
    ensure!(
        !OF_K3S.iter().any(|name| data_dir.join(name).exists()),
        "{} is the data directory of k3s: give another --data-dir; `xebec import` takes its cluster over",
        data_dir.display()
    );
    Ok(())
}

fn recorded(folder: &Path) -> Result<Option<Version>> {
    let path = folder.join(VERSION);
    let version = match std::fs::read_to_string(&path) {
        Ok(text) => text.trim().parse().map_err(anyhow::Error::new),
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => Err(error.into()),
    };
    version.map(Some).with_context(|| {
        format!("cannot read {}; write the version of Xebec that last ran here into it", path.display())
    })
}

/// Returns whether `folder`, such as `DATA_DIR/server`, is known to have last been used by a version before `version`.
pub(crate) fn was_last_used_before(folder: &Path, version: &Version) -> bool {
    recorded(folder).is_ok_and(|last| last.is_some_and(|last| last < *version))
}

/// Creates the subdirectory `part` (`server`, `agent` or `witness`) of the data directory. Returns a file that holds a shared lock: the
/// data directory counts as in use while that file is open.
pub fn open(data_dir: &Path, part: &str) -> Result<File> {
    let folder = data_dir.join(part);
    atomic_file::private_folder(&folder)?;
    let used = File::open(data_dir).and_then(|used| used.lock_shared().map(|()| used));
    let used = used.with_context(|| format!("cannot lock {}", data_dir.display()))?;
    check(data_dir)?;
    // Certificates may have to be renewed before the store is opened.
    raft_store::release_reserve_for_start(&folder.join("store"));
    // An older version does not keep that file current.
    if was_last_used_before(&folder, &Version::new(0, 4, 0))
        && matches!(LastStart::read(&folder), LastStart::Ran { .. })
    {
        atomic_file::remove(&folder.join(last_start::FILE))?;
    }
    Ok(used)
}

/// Records this Xebec version in the subdirectory `part` of the data directory, which keeps much older versions out. Call it only once the
/// cluster has accepted this start, so that the former version can still start after a rejected one.
pub fn record_version(data_dir: &Path, part: &str) -> Result<()> {
    let version = format!("{}\n", version::own());
    match atomic_file::write(&data_dir.join(part).join(VERSION), version, 0o600) {
        Err(error) if error.source.kind() == ErrorKind::StorageFull => {
            tracing::warn!(%error, "the disk is full: the data directory's version will be recorded at the next start");
            Ok(())
        }
        written => Ok(written?),
    }
}

/// Locks the data directory, which keeps servers and agents out while the returned file is open. Fails if a server or agent runs there,
/// or if it belongs to k3s, which takes no such lock.
pub fn seize(data_dir: &Path) -> Result<File> {
    refuse_k3s(data_dir)?;
    let name = data_dir.display();
    let directory = File::open(data_dir).with_context(|| format!("cannot open {name}"))?;
    let (sender, seized) = std::sync::mpsc::channel();
    std::thread::spawn(move || sender.send(directory.lock().map(|()| directory)));
    let seized = seized.recv_timeout(EXIT_TIMEOUT);
    Ok(seized.map_err(|_| anyhow!("a server or agent still runs on {name}: stop it first"))??)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_directory_of_k3s_is_not_seized_for_a_purge() {
        let data_dir = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(data_dir.path().join("server/cred")).unwrap();
        let error = seize(data_dir.path()).unwrap_err();
        assert!(error.to_string().contains("data directory of k3s"), "{error}");
    }

    #[test]
    fn data_directory_last_used_by_k3s_or_by_a_much_newer_xebec_is_rejected() {
        let own = version::own().to_string();
        for (file, content, expected) in [
            ("server/version", own.as_str(), None),
            ("agent/version", "0.1.0\n", None),
            ("witness/version", "0.99.0\n", Some("last used by Xebec 0.99.0")),
            ("server/version", "damaged", Some("cannot read")),
            ("agent/k3scontroller.kubeconfig", "", Some("data directory of k3s")),
        ] {
            let data_dir = tempfile::tempdir().unwrap();
            atomic_file::write_private(&data_dir.path().join(file), content).unwrap();
            let found = check(data_dir.path()).err().map(|error| error.to_string());
            match (found, expected) {
                (Some(found), Some(part)) => assert!(found.contains(part), "{file}: {found}"),
                (found, _) => assert_eq!(found.as_deref(), expected, "{file}"),
            }
        }
    }
}
