//! Image pull records: a pulled image may be used only by pods with credentials that the registry has accepted. Otherwise a pod could run
//! another pod's private image just because both are on one node.
//!
//! An image that was not pulled through the agent was put here by the node's owner, and every pod may use it.
//!
//! Upstream: `pkg/kubelet/images/pullmanager`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use file_util::atomic_file;
use k8s_cri::v1::Image;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::cri::Cri;
use crate::images::keyring::{Credential, full_name, full_reference, repository};

/// The maximum number of credentials that are remembered as having access to one image name. For any further credentials, the registry is
/// asked again whether they have access.
const MAX_PULL_SECRETS: usize = 100;
/// The retry delay after the runtime did not respond.
const RUNTIME_RETRY: std::time::Duration = std::time::Duration::from_secs(1);

/// A record of credentials that a registry has accepted for an image pull. It holds their origin and a hash, but not the password.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct PullSecret {
    /// The UID of the Secret or service account that the credentials came from.
    secret: String,
    hash: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
enum Access {
    /// Every pod may use the image, since it was pulled without credentials or with the node's.
    All,
    Holders(Vec<PullSecret>),
}

/// The pull record of one image. It maps each name under which pods refer to the image to the credentials that a pod needs in order to use
/// it, if any.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    id: String,
    access: BTreeMap<String, Access>,
}

#[derive(Default)]
struct State {
    /// The pull records, keyed by image id.
    records: BTreeMap<String, Record>,
    /// The number of image pulls in progress, by image name. A pull that was interrupted by the agent's exit still counts as in progress
    /// until the restarted agent has determined its result.
    pulling: BTreeMap<String, usize>,
}

/// The image pull records of this node, in memory and on its disk.
pub struct PullRecords {
    pulled: PathBuf,
    pulling: PathBuf,
    state: Mutex<State>,
}

/// A guard for an image pull in progress, which is recorded on disk in an intent file. As in the kubelet, the file is removed when the
/// guard is dropped, whether or not the pull has succeeded.
pub(super) struct Intent<'a> {
    records: &'a PullRecords,
    image: &'a str,
}

impl Intent<'_> {
    /// Records that the pull has succeeded, with the credential that the registry accepted.
    pub(super) fn pulled(self, found: &Image, credential: Option<&Credential>) {
        let (records, image) = (self.records, self.image);
        let allowed = records.allow(&mut records.state.lock(), image, &found.id, credential);
        if let Err(error) = allowed {
            tracing::warn!(%error, image, "failed to write image pull record");
            self.keep();
        }
    }

    /// Leaves the intent file, for an image that may be here without a record. Only that file then keeps others from using it.
    pub(super) fn keep(self) {
        std::mem::forget(self);
    }
}

impl Drop for Intent<'_> {
    fn drop(&mut self) {
        let records = self.records;
        records.forget_pull(&mut records.state.lock(), self.image);
    }
}

impl PullRecords {
    /// Loads the records of image pulls that earlier runs of the agent saved in `directory`. It asks the container runtime which images
    /// still exist, and how the pulls that were interrupted have ended.
    pub async fn open(directory: &Path, cri: &Cri) -> PullRecords {
        let present = cri.list_images().await.ok();
        let present = present.map(|all| all.into_iter().map(|image| image.id).collect());
        let records = PullRecords::read(directory, present.as_ref());
        let cut_off: Vec<String> = records.state.lock().pulling.keys().cloned().collect();
        for image in cut_off {
            loop {
                match cri.image_status(&image).await {
                    Err(status) if status.code() == tonic::Code::Unavailable => {
                        tokio::time::sleep(RUNTIME_RETRY).await;
                    }
                    Err(_) => break,
                    Ok(found) => break records.resolve(&image, found.as_ref()),
                }
            }
        }
        records
    }

    /// Reads the pull records from disk, without those of images that are gone. `present` has the ids of all images, if the runtime has
    /// listed them.
    fn read(directory: &Path, present: Option<&BTreeSet<String>>) -> PullRecords {
        let (pulled, pulling) = (directory.join("pulled"), directory.join("pulling"));
        let mut state = State::default();
        for text in files(&pulled) {
            let Ok(record) = serde_json::from_slice::<Record>(&text) else {
                continue;
            };
            if present.is_none_or(|all| all.contains(&record.id)) {
                state.records.insert(record.id.clone(), record);
            } else {
                let _ = std::fs::remove_file(pulled.join(file_name(&record.id)));
            }
        }
        let names = files(&pulling).into_iter();
        let names = names.filter_map(|text| String::from_utf8(text).ok());
        state.pulling = names.map(|name| (name, 1)).collect();
        PullRecords { pulled, pulling, state: Mutex::new(state) }
    }

    /// Records the outcome of a pull of `image` that was interrupted. `found` is the image if the runtime has it. In that case, no pod may
    /// use the image until the registry has accepted that pod's credentials.
    fn resolve(&self, image: &str, found: Option<&Image>) {
        let mut state = self.state.lock();
        if let Some(found) = found {
            let mut record = state.records.get(&found.id).cloned().unwrap_or_default();
            record.id.clone_from(&found.id);
            if let Err(error) = self.store(&mut state, record) {
                tracing::warn!(%error, image, "failed to write image pull record");
                return;
            }
        }
        self.forget_pull(&mut state, image);
    }

    /// Records that an image is about to be pulled. This is written first, so that if the agent exits before it knows the result, the image
    /// is not mistaken for one that the node's owner provided.
    pub(super) fn begin<'a>(&'a self, image: &'a str) -> std::io::Result<Intent<'a>> {
        let mut state = self.state.lock();
        if !state.pulling.contains_key(image) {
            write(&self.pulling, image, image.as_bytes())?;
        }
        *state.pulling.entry(image.into()).or_default() += 1;
        Ok(Intent { records: self, image })
    }

    /// Removes the pull record of an image that was deleted.
    pub fn forget(&self, id: &str) {
        let mut state = self.state.lock();
        state.records.remove(id);
        let _ = std::fs::remove_file(self.pulled.join(file_name(id)));
    }

    fn forget_pull(&self, state: &mut State, image: &str) {
        let count = state.pulling.get(image).copied().unwrap_or(0);
        if count > 1 {
            state.pulling.insert(image.into(), count - 1);
            return;
        }
        state.pulling.remove(image);
        let _ = std::fs::remove_file(self.pulling.join(file_name(image)));
    }

    /// Returns whether a pod with these credentials may use the image `found`, which is already on the node. If not, the registry must
    /// first accept the pod's credentials.
    pub(in crate::images) fn allows(&self, image: &str, found: &Image, credentials: &[Credential]) -> bool {
        let mut state = self.state.lock();
        // A pull gives an image a digest in a repository. Without one it was imported by hand, whatever pull was cut off.
        let record = state.records.get(&found.id);
        let record = record.filter(|r| !r.access.is_empty() || !found.repo_digests.is_empty());
        let Some(record) = record else {
            let names = found.repo_tags.iter().chain(&found.repo_digests);
            let names = Vec::from_iter(names.map(String::as_str).chain([image]).map(full_reference));
            return !state.pulling.keys().any(|pulled| names.contains(&full_reference(pulled)));
        };
        if record.access.iter().any(|(name, access)| *access == Access::All && full_name(name) == full_name(image)) {
            return true;
        }
        let Some(Access::Holders(holders)) = record.access.get(repository(image)) else {
            return false;
        };
        let known = |c: &&Credential| {
            let mut all = holders.iter();
            all.any(|h| h.hash == c.hash || (h.secret == c.secret && !c.secret.is_empty()))
        };
        let Some(credential) = credentials.iter().find(known) else {
            return false;
        };
        // The same password in another Secret, or another in the same: both are good from now on.
        if let Err(error) = self.allow(&mut state, image, &found.id, Some(credential)) {
            tracing::warn!(%error, image, "failed to write image pull record");
        }
        true
    }

    /// Returns whether the image `id` was pulled with credentials that only certain pods have.
    pub(in crate::images) fn is_restricted(&self, id: &str) -> bool {
        let state = self.state.lock();
        state.records.get(id).is_some_and(|record| record.access.values().any(|access| *access != Access::All))
    }

    fn allow(&self, state: &mut State, image: &str, id: &str, credential: Option<&Credential>) -> std::io::Result<()> {
        let mut record = state.records.get(id).cloned().unwrap_or_default();
        record.id = id.into();
        let access = record.access.entry(repository(image).into());
        let access = access.or_insert(Access::Holders(Vec::new()));
        match credential {
            None => *access = Access::All,
            Some(credential) => {
                let pull_secret = PullSecret { secret: credential.secret.clone(), hash: credential.hash.clone() };
                if let Access::Holders(holders) = access
                    && !holders.contains(&pull_secret)
                    && holders.len() < MAX_PULL_SECRETS
                {
                    holders.retain(|h| h.secret != pull_secret.secret);
                    holders.push(pull_secret);
                }
            }
        }
        self.store(state, record)
    }

    fn store(&self, state: &mut State, record: Record) -> std::io::Result<()> {
        if state.records.get(&record.id) != Some(&record) {
            write(&self.pulled, &record.id, &serde_json::to_vec(&record)?)?;
            state.records.insert(record.id.clone(), record);
        }
        Ok(())
    }
}

/// Returns the file name for an image name. It is a hash, since image names may be longer than file names.
fn file_name(name: &str) -> String {
    hex::encode(Sha256::digest(name.as_bytes()))
}

fn files(directory: &Path) -> Vec<Vec<u8>> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    // Drafts that a crash left have an extension.
    entries.filter(|e| e.path().extension().is_none()).filter_map(|e| std::fs::read(e.path()).ok()).collect()
}

fn write(directory: &Path, name: &str, content: &[u8]) -> std::io::Result<()> {
    std::fs::create_dir_all(directory)?;
    let path = directory.join(file_name(name));
    Ok(atomic_file::write(&path, content, 0o644)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn credential(secret: &str, hash: &str) -> Credential {
        Credential { auth: Default::default(), hash: hash.into(), secret: secret.into() }
    }

    fn image(id: &str) -> Image {
        Image { id: id.into(), repo_digests: vec![format!("r/x@{id}")], ..Default::default() }
    }

    #[test]
    fn present_image_is_usable_only_with_credentials_that_the_registry_accepted() {
        let directory = tempfile::tempdir().expect("a directory");
        let records = PullRecords::read(directory.path(), None);
        let (private, public) = (image("private"), image("public"));
        let (alice, bob) = (credential("a", "1"), credential("b", "2"));
        let may = |records: &PullRecords, name: &str, of: &Image, who: &[Credential]| records.allows(name, of, who);
        assert!(may(&records, "loaded:1", &image("loaded"), &[]), "the owner's");
        let intent = records.begin("r/x:1").expect("noted");
        assert!(!may(&records, "r/x:1", &private, &[]), "not known yet");
        intent.pulled(&private, Some(&alice));
        records.begin("r/y:1").expect("noted").pulled(&public, None);
        let check = |records: &PullRecords| {
            assert!(may(records, "r/x:2", &private, &[bob.clone(), alice.clone()]));
            assert!(!may(records, "r/x:1", &private, std::slice::from_ref(&bob)));
            assert!(!may(records, "r/x:1", &private, &[]));
            assert!(!may(records, "r/z:1", &private, std::slice::from_ref(&alice)), "another name");
            assert!(may(records, "r/y:1", &public, &[]));
        };
        check(&records);
        check(&PullRecords::read(directory.path(), None));
        // Another Secret with the same password, then that Secret with another password.
        assert!(may(&records, "r/x:1", &private, &[credential("c", "1")]));
        assert!(may(&records, "r/x:1", &private, &[credential("c", "3")]));
        assert!(!may(&records, "r/x:1", &private, &[credential("d", "4")]));
        let left = PullRecords::read(directory.path(), Some(&BTreeSet::from(["public".into()])));
        assert!(may(&left, "r/x:1", &private, &[]), "gone, and loaded since");
    }

    #[test]
    fn image_of_an_interrupted_pull_is_not_usable_by_pods_without_verified_credentials() {
        let directory = tempfile::tempdir().expect("a directory");
        let records = PullRecords::read(directory.path(), None);
        // As when the agent is killed.
        std::mem::forget(records.begin("r/x:1").expect("noted"));
        drop(records.begin("r/x:1").expect("noted"));
        let restarted = PullRecords::read(directory.path(), None);
        assert!(!restarted.allows("r/x:1", &image("i"), &[]));
        let named = Image { repo_tags: vec!["r/x:1".into()], ..image("i") };
        assert!(!restarted.allows("i", &named, &[]));
        drop(restarted.begin("r/x:1").expect("noted"));
        assert!(!restarted.allows("r/x:1", &image("i"), &[]), "by trying");
        restarted.resolve("r/x:1", Some(&image("i")));
        assert!(!restarted.allows("r/x:1", &image("i"), &[]));
        assert!(!PullRecords::read(directory.path(), None).allows("other", &image("i"), &[]));
        std::mem::forget(restarted.begin("r/y:1").expect("noted"));
        let again = PullRecords::read(directory.path(), None);
        again.resolve("r/y:1", None);
        assert!(again.allows("r/y:1", &image("j"), &[]), "never got here");
    }

    #[test]
    fn failed_or_interrupted_pull_does_not_block_use_of_an_image_imported_from_an_archive() {
        let imported = Image { repo_digests: Vec::new(), ..image("i") };
        let cancelled = |records: &PullRecords| drop(records.begin("r/x:1"));
        let killed = |records: &PullRecords| {
            std::mem::forget(records.begin("r/x:1"));
            records.resolve("r/x:1", Some(&image("i")));
        };
        let unwritable = |records: &PullRecords| {
            std::fs::write(&records.pulling, "").expect("a file instead of the directory");
            assert!(records.begin("r/x:1").is_err());
        };
        let half_noted = |records: &PullRecords| {
            std::fs::create_dir(&records.pulling).expect("a directory");
            std::fs::write(records.pulling.join("0.new"), "r/x:1").expect("a draft");
        };
        let ends: [fn(&PullRecords); 4] = [cancelled, killed, unwritable, half_noted];
        for (number, end) in ends.into_iter().enumerate() {
            let directory = tempfile::tempdir().expect("a directory");
            let records = PullRecords::read(directory.path(), None);
            end(&records);
            for records in [records, PullRecords::read(directory.path(), None)] {
                assert!(records.allows("r/x:1", &imported, &[]), "end {number}");
            }
        }
    }
}
