//! The state that the cluster stores for one add-on manifest file, and the rules by which each master's copy of the file updates that
//! state. It does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::Masters;
use crate::folder::File;
use crate::objects::{JOB_KEY, ObjectId};
use crate::prune_exemptions::Reason;

/// What `applied` holds for a Job that an earlier version has listed, and may have run.
pub const UNKNOWN: &str = "unknown";
/// How many replaced copies of a file are remembered.
const REPLACED_LIMIT: usize = 16;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Addon {
    /// The file's path in the manifests folder.
    pub file: String,
    /// Each master's copy of the file, by the master's name.
    pub sources: BTreeMap<String, Source>,
    /// The digest of the stored copy. It is empty, as is the field `manifest`, if there is none.
    pub digest: String,
    #[serde(skip)]
    pub manifest: Bytes,
    /// The digests of the stored copies that were replaced, the latest first.
    pub replaced: Vec<String>,
    /// Whether the last master that had the file has seen it disappear. The stored copy is then not applied. If the whole folder or the
    /// master has disappeared instead, the stored copy stays in effect.
    pub withdrawn: bool,
    /// The objects that may have been applied from this add-on's manifest, and that have not been pruned since.
    pub inventory: BTreeSet<ObjectId>,
    /// The digest of the definition with which each object was last applied, by [`ObjectId::key`].
    pub applied: BTreeMap<String, String>,
    /// The objects that no longer belong to the add-on's `inventory` but are not pruned, each with the reason. Only an administrator
    /// deletes them.
    pub held: BTreeSet<(ObjectId, Reason)>,
    /// The objects that a master saw being removed from the add-on's manifest file. They stay in this set until the leader has deleted them
    /// from the cluster.
    pub removed: BTreeSet<ObjectId>,
    /// The store's cluster id at the time when `removed`, the set of objects that await pruning, was recorded. A restore changes the
    /// cluster id, and `removed` is then ignored.
    pub removed_in: u64,
    /// The resourceVersion of the add-on's Secret, or empty if the Secret does not exist yet.
    #[serde(skip)]
    pub resource_version: String,
}

/// The state of one master's copy of an add-on's manifest file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Source {
    /// The id of the master's manifests folder. When the file has changed, the same id means that it was edited. Another id means that a
    /// new machine, with its own copy of the file, has replaced the master.
    folder: String,
    /// The cluster's id at the time when the master last saw this manifest file in its folder. A restore or reset changes the id.
    cluster_id: u64,
    /// The digest of the manifest file's content, from the last time that the master could read the file.
    digest: String,
    error: Option<String>,
    skipped: bool,
    /// Whether the file is skipped because of `--disable`, and not because of a `.skip` file.
    disabled: bool,
}

/// The identity of a master that reads its manifests folder and records the state of the files in the cluster.
pub struct Observer<'a> {
    pub master: &'a str,
    pub folder: &'a str,
    pub cluster_id: u64,
    pub masters: &'a Masters,
}

/// Returns whether `file` names a bundled manifest, which a flag enables.
pub fn is_bundled(file: &str) -> bool {
    file.starts_with("--") && !file.contains('.')
}

impl Addon {
    /// Records the state of this add-on's `file` in one master's manifests folder. The file replaces the stored copy if it differs from
    /// what this master last recorded, or if no copy is in effect. Nothing can tell the age of any other copy.
    ///
    /// A master that has missed edits may report one of them late. So its file does not bring back a copy that has been replaced.
    pub fn observe(&mut self, observer: &Observer<'_>, file: Option<&File>) {
        let &Observer { master, folder, cluster_id, masters } = observer;
        if file == Some(&File::Changing) {
            return;
        }
        self.sources.retain(|name, _| name == master || masters.contains(name));
        let before = self.sources.remove(master).filter(|source| source.folder == folder);
        let Some(file) = file else {
            if before.is_some() && self.sources.is_empty() {
                self.withdrawn = true;
                self.removed.clear();
            }
            // A flag can only be dropped by a restart.
            if is_bundled(&self.file) && before.is_some_and(|source| source.cluster_id == cluster_id) {
                self.confirm_removal(&self.inventory.clone(), cluster_id);
            }
            return;
        };
        let mut source = Source {
            folder: folder.to_owned(),
            cluster_id,
            digest: before.unwrap_or_default().digest,
            ..Source::default()
        };
        match file {
            File::Read(manifest) => {
                let is_late = source.digest != self.digest
                    && self.in_effect_on().is_some()
                    && self.replaced.contains(&manifest.digest);
                let is_edit = !source.digest.is_empty() && source.digest != manifest.digest && !is_late;
                let is_vacant = std::mem::take(&mut self.withdrawn)
                    || self.digest.is_empty()
                    || is_bundled(&self.file) && self.in_effect_on().is_none();
                if manifest.digest != self.digest && (is_edit || is_vacant) {
                    self.replaced.insert(0, std::mem::replace(&mut self.digest, manifest.digest.clone()));
                    self.replaced.retain(|digest| !digest.is_empty());
                    self.replaced.truncate(REPLACED_LIMIT);
                    self.manifest = manifest.compressed.clone();
                }
                if source.digest != manifest.digest {
                    self.removed.retain(|id| !id.is_in(&manifest.objects));
                }
                source.digest.clone_from(&manifest.digest);
            }
            File::Broken(error) | File::Unreadable(error) => source.error = Some(error.clone()),
            File::Skipped | File::Disabled | File::Changing => {
                (source.skipped, source.disabled) = (true, *file == File::Disabled);
                self.removed.clear();
            }
        }
        self.sources.insert(master.to_owned(), source);
    }

    /// Confirms that the objects in `written` were deliberately removed from the manifests, which allows the leader to prune them.
    pub fn confirm_removal(&mut self, written: &BTreeSet<ObjectId>, cluster_id: u64) {
        if written.is_empty() {
            return;
        }
        if std::mem::replace(&mut self.removed_in, cluster_id) != cluster_id {
            self.removed.clear();
        }
        // The leader may have seen the edit long before the folder settled.
        let unconfirmed = self.held.iter().filter(|(id, reason)| *reason == Reason::Unconfirmed && id.is_in(written));
        self.inventory.extend(unconfirmed.map(|(id, _)| id.clone()));
        self.held.retain(|(id, _)| !self.inventory.contains(id));
        self.removed.extend(self.inventory.iter().filter(|id| id.is_in(written)).cloned());
        if self.sources.is_empty() {
            (self.digest, self.manifest) = Default::default();
        }
    }

    /// Returns whether the file was deleted on the last master that had it. A bundled manifest has no file.
    pub fn is_deleted(&self) -> bool {
        self.sources.is_empty() && (self.withdrawn || self.digest.is_empty()) && !is_bundled(&self.file)
    }

    /// Forgets how the objects were applied that the add-on no longer has. It remembers Jobs, which may have ended and gone, so that they
    /// do not run again when their file returns. For that it needs no stored copy.
    pub fn forget_former_objects(&mut self) {
        let keys: BTreeSet<_> =
            self.inventory.iter().chain(self.held.iter().map(|(id, _)| id)).map(ObjectId::key).collect();
        self.applied.retain(|key, _| key.starts_with(JOB_KEY) || keys.contains(key));
        if self.sources.is_empty() && keys.is_empty() {
            (self.digest, self.manifest) = Default::default();
        }
    }

    pub fn has(&self, id: &ObjectId) -> bool {
        self.inventory.contains(id) || self.held.iter().any(|(held, _)| held == id)
    }

    pub fn is_removal_confirmed(&self, id: &ObjectId, cluster_id: u64) -> bool {
        self.removed_in == cluster_id && self.removed.contains(id)
    }

    /// Returns the name of a master whose copy of the add-on's manifest file has the same content as the version that the cluster currently
    /// applies, if there is such a master.
    fn in_effect_on(&self) -> Option<&str> {
        let found = self.sources.iter().find(|(_, source)| source.digest == self.digest);
        found.filter(|_| !self.digest.is_empty()).map(|(master, _)| master.as_str())
    }

    pub fn is_skipped(&self) -> bool {
        self.sources.values().any(|source| source.skipped)
    }

    pub fn has_skip_file(&self) -> bool {
        self.sources.values().any(|source| source.skipped && !source.disabled)
    }

    /// Returns whether masters have the file, but none has it as it is stored.
    pub fn has_only_other_copies(&self) -> bool {
        !self.sources.is_empty() && self.in_effect_on().is_none()
    }

    pub fn is_broken(&self) -> bool {
        self.sources.values().any(|source| source.error.is_some())
    }

    /// Returns whether the add-on's record holds nothing that must be kept: no master has a copy of its file, and it tracks no objects.
    pub fn is_gone(&self) -> bool {
        self.sources.is_empty() && self.inventory.is_empty() && self.held.is_empty() && self.applied.is_empty()
    }

    /// Returns a message for each problem with the add-on's manifest file on the masters: no master has it, one cannot read it, or one's
    /// copy differs from the copy that is applied.
    pub fn problems(&self) -> Vec<String> {
        if self.sources.is_empty() && !self.digest.is_empty() && !self.withdrawn {
            let secret = crate::secrets::name(&self.file);
            return vec![format!(
                "no master has it any more, so its stored copy is in effect; put it back, or delete the Secret kube-system/{secret} to leave its objects unmanaged"
            )];
        }
        let problems = self.sources.iter().filter_map(|(master, source)| {
            if let Some(error) = &source.error {
                return Some(format!("cannot be read on {master}, so nothing is pruned: {error}"));
            }
            let stored = self.in_effect_on().map_or("the stored copy".into(), |other| format!("the copy on {other}"));
            (source.digest != self.digest && !self.is_skipped()).then(|| {
                format!(
                    "differs on {master} from {stored}, which is in effect; replace or delete the file there, or, to apply it, \
                     change any of its objects, for instance by an annotation"
                )
            })
        });
        problems.collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::manifest::Manifest;

    /// Makes `addon` observe one master's copy of its manifest file. `step` is the master's letter followed by the file's state: a digit
    /// for a version, `!` for broken, `s` for skipped, or `-` for missing. A capital letter gives the master a new manifests folder.
    fn observe(addon: &mut Addon, step: &str) {
        let (folder, file) = step.split_at(1);
        let file = match file {
            "-" => None,
            "!" => Some(File::Broken("cut".into())),
            "s" => Some(File::Skipped),
            digest => Some(File::Read(Manifest { digest: digest.into(), ..Manifest::default() })),
        };
        let masters = ["a", "b", "c"].map(String::from).into();
        let observer = Observer { master: &folder.to_lowercase(), folder, cluster_id: 1, masters: &masters };
        addon.observe(&observer, file.as_ref());
    }

    #[test]
    fn latest_manifest_edit_on_any_master_takes_effect_and_a_missing_file_keeps_the_addon() {
        for (steps, in_effect, problems) in [
            ("a1 b-", "1", 0),
            ("a2 b1", "2", 1),
            ("a1 b1 b2 a1", "2", 1),
            ("a1 b1 a2 a3 b2", "3", 1),
            ("a1 b1 a2 a3 b4", "4", 1),
            ("a1 b1 a2 b2 b1", "1", 1),
            ("a1 b1 a2 a3 b2 a2", "2", 0),
            ("a1 b1 a2 a3 a- b2", "2", 0),
            ("a1 b2 a- b2", "1", 1),
            ("a1 b2 a- b3", "3", 0),
            ("a1 b1 a- b- b2", "2", 0),
            ("a1 a- a! a2", "2", 0),
            ("a1 A2", "1", 1),
            ("a1 b1 a-", "1", 0),
            ("a1 b1 a- b-", "1", 0),
            ("a1 a!", "1", 1),
            ("a! b1", "1", 1),
            ("a1 A- A-", "1", 1),
            ("a1 a- a1 A-", "1", 1),
            // x was removed from the cluster.
            ("x1 a-", "1", 1),
            ("x1 a2", "1", 1),
        ] {
            let mut addon = Addon::default();
            steps.split(' ').for_each(|step| observe(&mut addon, step));
            assert_eq!((&*addon.digest, addon.problems().len()), (in_effect, problems), "{steps}");
        }
    }

    proptest! {
        #[test]
        fn addon_record_stops_changing_once_the_manifest_files_on_the_masters_stop_changing(steps in prop::collection::vec("[abc][123!s-]", 1..12)) {
            let mut addon = Addon::default();
            let last: BTreeMap<_, _> = steps.iter().map(|step| (&step[..1], step)).collect();
            steps.iter().chain(last.values().copied()).for_each(|step| observe(&mut addon, step));
            let settled = addon.clone();
            for step in last.values() {
                observe(&mut addon, step);
                prop_assert_eq!(&addon, &settled);
            }
        }
    }
}
