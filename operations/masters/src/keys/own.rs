//! A master's keys on its own disk: the saved copy with a checksum, and the key files that are written from it.
//!
//! A change is first saved as [`NEXT`]. That file is renamed once the key files agree with it, so every start can complete the change.

use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context, Result};
use file_util::atomic_file::{self, write_private};
use serde::{Deserialize, Serialize};

use super::decide::Source;
use super::{Bundle, Credential};
use crate::version::Version;
use crate::{data_dir, staging};

/// The file of the saved keys in `DATA_DIR/server`. It is outside `tls` and `store`, so that it outlasts the loss of both.
pub const SAVED: &str = "keys.json";
const SAVED_SINCE: Version = Version::new(0, 7, 0);
const NEXT: &str = "keys.next.json";
/// The folder in which Xebec 0.6 keeps retired keys, each named by its fingerprint.
const RETIRED_FOLDER: &str = "tls/retired";
/// The journal of a change of the key files that Xebec 0.6 would complete after a rollback.
const FORMER_JOURNAL: &str = "tls/taking-over.json";

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Saved {
    pub keys: Source,
    /// The digest of a stored bundle that was compared with these keys while the store was stopped. They replace it once the store runs.
    pub replaces: Option<String>,
}

/// What a master's disk has.
#[derive(Default)]
pub struct Own {
    pub saved: Option<Saved>,
    pub files: Source,
    pub are_files_newer: bool,
}

impl Own {
    /// Reads the master's keys, after it has completed an interrupted change.
    pub fn load(server: &Path) -> Result<Self> {
        if let Some(next) = Saved::read(&server.join(NEXT))? {
            next.complete(server)?;
        }
        Self::read(server)
    }

    pub fn read(server: &Path) -> Result<Self> {
        let bundle = Bundle::read(server)?;
        let mut retired = bundle.retired();
        let kept = std::fs::read_dir(server.join(RETIRED_FOLDER)).into_iter().flatten().flatten();
        retired.extend(kept.filter_map(|file| Some(file.path().file_stem()?.to_str()?.to_owned())));
        let saved = Saved::read(&server.join(SAVED))?;
        let are_files_newer = data_dir::was_last_used_before(server, &SAVED_SINCE)
            && Credential::Ca.keys(&bundle).is_some()
            && saved.as_ref().is_some_and(|saved| saved.keys.bundle != bundle);
        Ok(Self { saved, files: Source { bundle, retired, position: None }, are_files_newer })
    }
}

/// Returns the keys that the master in `server` has, and changes nothing.
pub fn bundle_on(server: &Path) -> Result<Bundle> {
    if let Some(next) = Saved::read(&server.join(NEXT))? {
        return Ok(next.keys.bundle);
    }
    let Own { saved, files, are_files_newer } = Own::read(server)?;
    Ok(saved.filter(|_| !are_files_newer).map_or(files, |saved| saved.keys).bundle)
}

impl Saved {
    /// Reads a file that has a line with a checksum, and then JSON. Returns `None` if it is missing or damaged.
    fn read(path: &Path) -> Result<Option<Self>> {
        let bytes = match std::fs::read(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            read => read.with_context(|| format!("cannot read {}", path.display()))?,
        };
        let text = String::from_utf8_lossy(&bytes);
        let whole = text.split_once('\n').filter(|(sum, json)| *sum == pki::fingerprint(json.as_bytes()));
        let saved = whole.and_then(|(_, json)| serde_json::from_str(json).ok());
        if saved.is_none() {
            tracing::warn!(file = %path.display(), "this master's saved keys are damaged: using its key files and its store");
        }
        Ok(saved)
    }

    fn write(&self, path: &Path) -> Result<()> {
        let json = serde_json::to_string(self)?;
        Ok(write_private(path, format!("{}\n{json}", pki::fingerprint(json.as_bytes())))?)
    }

    /// Saves keys that the key files have already. A failure is only logged, because a master must start on a full disk.
    pub fn note(&self, server: &Path) {
        if let Err(error) = self.write(&server.join(SAVED)) {
            tracing::warn!(
                error = format!("{error:#}"),
                "failed to save the cluster's keys; their files are unchanged"
            );
        }
    }

    /// Commits the keys in `folder`, which is `DATA_DIR/server` or its staging directory. [`Own::load`] then writes their files.
    pub fn commit(&self, folder: &Path) -> Result<()> {
        self.write(&folder.join(NEXT))
    }

    /// Commits the keys, and writes their files.
    pub fn apply(&self, server: &Path) -> Result<()> {
        self.commit(server)?;
        self.complete(server)
    }

    fn complete(&self, server: &Path) -> Result<()> {
        let (held, wanted) = (Bundle::read(server)?, &self.keys.bundle);
        let files = Vec::from_iter(Credential::all_files().filter(|name| held.get(name) != wanted.get(name)));
        if let Some(aside) = staging::keep_copies(server, &files)? {
            tracing::warn!(?files, former = %aside.display(), "replacing key files with the cluster's; the former ones are kept");
        } else if !files.is_empty() {
            tracing::info!(?files, "writing the cluster's key files");
        }
        atomic_file::remove(&server.join(FORMER_JOURNAL))?;
        for name in files {
            match wanted.get(name) {
                Some(text) => write_private(&server.join(name), text)?,
                None => atomic_file::remove(&server.join(name))?,
            }
        }
        self.write(&server.join(SAVED))?;
        Ok(atomic_file::remove(&server.join(NEXT))?)
    }
}

#[cfg(test)]
mod tests {
    use super::super::decide::tests::{cluster, rotated};
    use super::*;

    fn saved(keys: Source) -> Saved {
        Saved { keys, replaces: None }
    }

    #[test]
    fn change_of_the_keys_that_is_killed_at_any_step_is_completed_and_keeps_the_former_files() {
        let old = saved(cluster());
        let new = saved(Credential::ALL.into_iter().fold(old.keys.clone(), |keys, what| rotated(&keys, what)));
        let files = Vec::from_iter(Credential::all_files());
        // The last two steps are the saved keys, and the removal of the journal.
        for steps in 0..=files.len() + 1 {
            let directory = tempfile::tempdir().unwrap();
            let server = directory.path();
            old.apply(server).unwrap();
            new.commit(server).unwrap();
            if steps > 0 {
                staging::keep_copies(server, &files).unwrap();
            }
            for name in files.iter().take(steps) {
                new.keys.bundle.get(name).iter().for_each(|text| write_private(&server.join(name), text).unwrap());
            }
            if steps > files.len() {
                new.note(server);
            }
            assert!(bundle_on(server).unwrap() == new.keys.bundle);
            let own = Own::load(server).unwrap();
            assert!(own.saved == Some(new.clone()) && own.files.bundle == new.keys.bundle, "after {steps} steps");
            assert!(!server.join(NEXT).exists());
            let mut kept = std::fs::read_dir(server.join("replaced")).unwrap();
            assert!(kept.any(|aside| Bundle::read(&aside.unwrap().path()).unwrap() == old.keys.bundle));
        }
    }

    #[test]
    fn saved_keys_with_any_changed_byte_count_as_lost() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(SAVED);
        saved(cluster()).note(directory.path());
        let whole = std::fs::read(&path).unwrap();
        assert!(Saved::read(&path).unwrap().is_some());
        for at in (0..whole.len()).step_by(97) {
            let mut damaged = whole.clone();
            damaged[at] ^= 1;
            std::fs::write(&path, damaged).unwrap();
            assert!(Saved::read(&path).unwrap().is_none(), "byte {at}");
        }
    }
}
