//! The record of which images were imported from which archive, so that an unchanged archive is not read again at every start.
//!
//! This module must not depend on how an archive is imported.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use file_util::atomic_file;
use serde::{Deserialize, Serialize};

use super::ImageError;

/// An archive's size and modification time, which are compared in place of its content to detect changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Stamp {
    bytes: u64,
    modified_nanoseconds: u64,
}

impl Stamp {
    pub(super) fn of(path: &Path) -> Result<Stamp, ImageError> {
        let metadata = std::fs::metadata(path).map_err(|source| ImageError::file("cannot read", path, source))?;
        let modified = metadata.modified().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        let modified_nanoseconds = modified.map_or(0, |time| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX));
        Ok(Stamp { bytes: metadata.len(), modified_nanoseconds })
    }

    /// Whether the file was written to within `period`, and so may not be complete.
    pub(super) fn is_younger_than(self, period: Duration) -> bool {
        let modified = UNIX_EPOCH + Duration::from_nanos(self.modified_nanoseconds);
        let age = SystemTime::now().duration_since(modified);
        age.is_ok_and(|age| age < period)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Entry {
    stamp: Stamp,
    images: Vec<String>,
}

/// The import record as stored on disk: the images that each archive contained, by archive name.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    archives: BTreeMap<String, Entry>,
}

impl Record {
    /// Loads the import record. If it is missing or unreadable, the archives are just imported again.
    pub(super) fn load(path: &Path) -> Record {
        let bytes = std::fs::read(path).unwrap_or_default();
        let mut record: Record = serde_json::from_slice(&bytes).unwrap_or_default();
        // With containerd 2, version 0.2.0 recorded no names.
        record.archives.retain(|_, entry| !entry.images.is_empty());
        record
    }

    pub(super) fn save(&self, path: &Path) -> Result<(), ImageError> {
        let bytes = serde_json::to_vec(self).expect("a map of strings is valid JSON");
        atomic_file::write(path, bytes, 0o644).map_err(|error| ImageError::file("cannot write", path, error.source))
    }

    /// Returns whether the image archive needs no new import: its file still has the recorded `stamp`, and all images that were imported
    /// from it are in `present`.
    pub(super) fn holds(&self, archive: &str, stamp: Stamp, present: &[String]) -> bool {
        self.archives
            .get(archive)
            .is_some_and(|entry| entry.stamp == stamp && entry.images.iter().all(|image| present.contains(image)))
    }

    /// Returns each archive's name, with the names of the images that it contains.
    pub(super) fn images(&self) -> impl Iterator<Item = (&String, &[String])> {
        self.archives.iter().map(|(archive, entry)| (archive, &entry.images[..]))
    }

    pub(super) fn contains(&self, archive: &str) -> bool {
        self.archives.contains_key(archive)
    }

    pub(super) fn insert(&mut self, archive: &str, stamp: Stamp, images: Vec<String>) {
        self.archives.insert(archive.to_owned(), Entry { stamp, images });
    }

    /// Removes from the record of imported image archives every archive that is not in `archives`.
    pub(super) fn retain(&mut self, archives: &[String]) {
        self.archives.retain(|name, _| archives.contains(name));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unchanged_image_archive_is_not_imported_again_while_its_images_exist() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let archive = dir.path().join("a.tar");
        std::fs::write(&archive, "1").expect("write");
        let stamp = Stamp::of(&archive).expect("stamp");
        let image = "docker.io/library/a:1".to_owned();
        let mut record = Record::default();
        assert!(!record.holds("a.tar", stamp, std::slice::from_ref(&image)));
        record.insert("a.tar", stamp, vec![image.clone()]);
        let file = dir.path().join("record.json");
        record.save(&file).expect("save");
        let record = Record::load(&file);
        assert!(record.holds("a.tar", stamp, std::slice::from_ref(&image)));
        assert!(!record.holds("a.tar", stamp, &[]), "the image was removed");
        std::fs::write(&archive, "12").expect("write");
        assert!(!record.holds("a.tar", Stamp::of(&archive).expect("stamp"), &[image]), "the archive has changed");
    }
}
