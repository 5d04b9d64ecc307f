//! Decides whether an object was deliberately removed from its file, or is missing because the folder is unmounted, emptied or half copied.
//! It does no I/O.
//!
//! Only edits that this process observed count. So neither a restart, a restore nor the deletion of a file causes objects to be removed
//! (docs/adr/0110).

use std::collections::{BTreeMap, BTreeSet};

use crate::folder::{Entries, File};
use crate::objects::ObjectId;

/// The number of consecutive scans without a change after which a folder counts as settled.
const QUIET_SCANS: usize = 3;

/// Detects deliberately removed objects. Each time the manifests folder has stopped changing, it compares the folder with its previous
/// stable state.
#[derive(Default)]
pub struct Removals {
    /// The manifests folder's files as they were when it last stayed unchanged for several scans. A file that is now invalid is represented
    /// by its last valid version.
    settled: Entries,
    /// Whether a file of `settled` was missing in any scan since then. The folder may then be half copied.
    has_missed_file: bool,
    latest: Entries,
    quiet_scans: usize,
    /// The objects that may be pruned because their removal from a manifest was confirmed, keyed by the name of the manifest file. The
    /// caller removes an entry once the confirmation is stored in the cluster.
    pub confirmed: BTreeMap<String, BTreeSet<ObjectId>>,
}

impl Removals {
    pub fn is_settled(&self) -> bool {
        self.quiet_scans >= QUIET_SCANS
    }

    /// Processes `now`, the entries that a scan of the manifest folder has found. It must be called for every scan.
    pub fn observe(&mut self, now: &Entries) {
        self.has_missed_file |= self.settled.keys().any(|name| !now.contains_key(name));
        if *now != self.latest {
            (self.latest, self.quiet_scans) = (now.clone(), 0);
            self.confirmed.clear();
            // A new file may be edited before the folder has settled.
            for (name, entry) in now.iter().filter(|(_, entry)| matches!(entry.file, File::Read(_))) {
                self.settled.entry(name.clone()).or_insert_with(|| entry.clone());
            }
        } else if !self.is_settled() {
            self.quiet_scans += 1;
            if self.is_settled() {
                self.settle();
            }
        }
    }

    fn settle(&mut self) {
        let before = std::mem::replace(&mut self.settled, self.latest.clone());
        if std::mem::take(&mut self.has_missed_file) {
            return;
        }
        // An object may have moved to a file whose copy on this master is not the one in effect.
        let defined = self.latest.values().filter_map(|entry| match &entry.file {
            File::Read(manifest) => Some(&*manifest.objects),
            _ => None,
        });
        let defined = BTreeSet::from_iter(defined.flatten());
        for (name, before) in before {
            let now = self.settled.get_mut(&name).filter(|now| now.directory == before.directory);
            let (File::Read(old), Some(now)) = (&before.file, now) else {
                continue;
            };
            match &now.file {
                File::Read(new) if new.ends_with_newline || !old.ends_with_newline => {
                    let removed = old.objects.iter().filter(|id| !defined.contains(id));
                    self.confirmed.insert(name, removed.cloned().collect());
                }
                File::Broken(_) | File::Unreadable(_) => now.file = before.file,
                _ => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::folder::Entry;
    use crate::manifest::Manifest;

    /// Builds a scanned folder from text. Each word is `FILE=OBJECTS`, with a letter for each object. A `~` at the end stands for a missing
    /// last newline, and `!` for a broken file.
    fn folder(text: &str) -> Entries {
        let entry = |word: &str| {
            let (name, content) = word.split_once('=').unwrap();
            let id = |name: char| ObjectId {
                group: String::new(),
                kind: "ConfigMap".into(),
                namespace: String::new(),
                name: name.into(),
            };
            let file = match content {
                "!" => File::Broken("not YAML".into()),
                _ => File::Read(Manifest {
                    objects: Arc::new(content.trim_end_matches('~').chars().map(id).collect()),
                    ends_with_newline: !content.ends_with('~'),
                    ..Manifest::default()
                }),
            };
            let stamp = Some((0, content.len() as u64, 0, 0));
            (name.to_owned(), Entry { file, stamp, directory: None })
        };
        text.split_whitespace().map(entry).collect()
    }

    #[test]
    fn objects_are_pruned_only_if_their_removal_from_the_manifests_looks_deliberate() {
        // The states of the folder, each until it has settled, and the objects that may then be pruned.
        for (states, expected) in [
            ("a=xy | a=x", "y"),
            ("a=x b=y | a=x", ""),
            ("a=xy b=z | a=x", ""),
            ("a=xy b=z | a=xy | a=x", "y"),
            ("a=x b=y | ", ""),
            ("a=x b=y c=z | a=x", ""),
            ("a=x b=y | a=xz", ""),
            ("a=xyz | a=x b=y", "z"),
            ("a=xyz | a=x~", ""),
            ("a=xy | a=!", ""),
            ("a=xy | a=! | a=x", "y"),
            ("a=x b=y sub/c=z | a=x b=y", ""),
        ] {
            let mut removals = Removals::default();
            for state in states.split('|').map(folder) {
                (0..=QUIET_SCANS).for_each(|_| removals.observe(&state));
                assert!(removals.is_settled());
            }
            let objects = removals.confirmed.values().flatten();
            assert_eq!(String::from_iter(objects.map(|id| id.name.as_str())), expected, "{states}");
        }
    }
}
