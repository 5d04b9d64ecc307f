//! Decides whether a missing manifest file was removed deliberately, or is missing because its folder is unmounted, emptied or half copied.
//! It does no I/O.
//!
//! Only removals that this process observed count. So neither a restart nor a restore causes the objects of a manifest to be removed
//! (docs/adr/0110).

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use crate::folder::{Entries, File};
use crate::objects::ObjectId;

/// The number of consecutive scans without a change after which a folder counts as settled.
const QUIET_SCANS: usize = 3;

/// Detects deliberately removed manifests. Each time the manifests folder has stopped changing, it compares the folder with its previous
/// stable state.
#[derive(Default)]
pub struct Removals {
    /// The manifests folder's files as they were when it last stayed unchanged for several scans. A file that is now invalid is represented
    /// by its last valid version.
    settled: Entries,
    /// The files that the folder had in its last settled state, and that were missing in at least one scan since then. A folder has settled
    /// when several consecutive scans found no change.
    missed: BTreeSet<String>,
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

    /// Processes `now`, the entries that a scan of the manifest folder has found, in order to detect removed manifests. It must be called
    /// for every scan.
    pub fn observe(&mut self, now: &Entries) {
        let missing = self.settled.keys().filter(|name| !now.contains_key(*name));
        self.missed.extend(missing.cloned());
        if *now != self.latest {
            (self.latest, self.quiet_scans) = (now.clone(), 0);
            self.confirmed.clear();
            // A file that was complete before the first one went missing counts as untouched.
            let complete = now.iter().filter(|(_, entry)| matches!(entry.file, File::Read(_)));
            for (name, entry) in complete.filter(|_| self.missed.is_empty()) {
                self.settled.entry(name.clone()).or_insert_with(|| entry.clone()).stamp = entry.stamp;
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
        let missed = std::mem::take(&mut self.missed);
        if !missed.iter().all(|name| self.most_files_stayed(name, &before, &missed)) {
            return;
        }
        for (name, before) in before {
            let File::Read(old) = &before.file else {
                continue;
            };
            let removed = match self.settled.get_mut(&name) {
                None => (*old.objects).clone(),
                Some(now) if missed.contains(&name) || now.directory != before.directory => {
                    continue;
                }
                Some(now) => match &now.file {
                    File::Read(new) if old.ends_with_newline && !new.ends_with_newline => continue,
                    File::Read(new) => &*old.objects - &*new.objects,
                    File::Broken(_) | File::Unreadable(_) => {
                        now.file = before.file;
                        continue;
                    }
                    File::Skipped | File::Changing => continue,
                },
            };
            self.confirmed.insert(name, removed);
        }
    }

    /// Returns whether most manifests in the directory of the missing `file` are still in place. It counts that directory's files: those
    /// that are unchanged since the earlier scan `before` must be at least as many as those in `missed`.
    fn most_files_stayed(&self, file: &str, before: &Entries, missed: &BTreeSet<String>) -> bool {
        let directory = Path::new(file).parent().unwrap_or(Path::new(""));
        let is_there = |name: &str| Path::new(name).starts_with(directory);
        let untouched = before.iter().filter(|(name, before)| {
            let stamp = self.latest.get(*name).and_then(|now| now.stamp);
            is_there(name) && !missed.contains(*name) && stamp.is_some() && stamp == before.stamp
        });
        untouched.count() >= missed.iter().filter(|name| is_there(name)).count()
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
            ("a=x b=y | a=x", "y"),
            ("a=x b=y | ", ""),
            ("a=x b=y c=z | a=x", ""),
            ("a=x b=y | a=xz", ""),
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
