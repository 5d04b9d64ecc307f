//! An encrypted on-disk copy of the node's offline store, with one file for each object. All calls block.
//!
//! A file's name is the SHA-256 of its object's key. The file holds the format's version number, a random nonce, and `KEY JSON` encrypted
//! with AES-256-GCM. The encryption key is the SHA-256 of the key file.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;
use file_util::atomic_file;

use crate::store::Snapshot;

const FORMAT: u8 = 1;
const MIN_KEY_BYTES: usize = 32;

/// The reason why the objects in the node's offline store cannot be read from disk or written to it.
#[derive(Debug, thiserror::Error)]
pub enum DirectoryError {
    #[error("cannot read {}", path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error(transparent)]
    Write(#[from] atomic_file::Error),
    #[error("the key file {} must have at least {MIN_KEY_BYTES} random bytes", .0.display())]
    ShortKey(PathBuf),
    #[error("the key file {} decrypts none of the stored objects", .0.display())]
    WrongKey(PathBuf),
}

fn unreadable(path: &Path) -> impl FnOnce(io::Error) -> DirectoryError {
    let path = path.to_owned();
    |source| DirectoryError::Read { path, source }
}

pub struct Directory {
    path: PathBuf,
    key_file: PathBuf,
    /// The API objects that the offline store's files are known to hold, as of the last load or save. The field `secret` has the content of
    /// the key file with which they were encrypted.
    written: Snapshot,
    secret: Vec<u8>,
}

impl Directory {
    /// Creates a handle to the encrypted directory at `path`. If `key_file` is missing, the first [`Self::save`] creates it.
    pub fn new(path: PathBuf, key_file: PathBuf) -> Directory {
        Directory { path, key_file, written: Snapshot::new(), secret: Vec::new() }
    }

    /// Reads all objects. A damaged file is skipped, so that it blocks only the pods that need it.
    ///
    /// # Errors
    ///
    /// Fails if there are files and the key is missing or is not the key that they were encrypted with.
    pub fn load(&mut self) -> Result<Snapshot, DirectoryError> {
        let mut names = self.names()?;
        names.retain(|name| !name.ends_with(atomic_file::DRAFT));
        if names.is_empty() {
            return Ok(Snapshot::new());
        }
        let cipher = self.cipher()?;
        let read = |name: &String| open(&cipher, name, std::fs::read(self.path.join(name)).ok()?);
        self.written = names.iter().filter_map(read).collect();
        if self.written.is_empty() {
            return Err(DirectoryError::WrongKey(self.key_file.clone()));
        }
        Ok(self.written.clone())
    }

    /// Saves `objects` durably, one file for each, and removes the files of all other objects. Only files that differ or are missing are
    /// written, or all of them if the encryption key has changed.
    ///
    /// # Errors
    ///
    /// Fails if a file cannot be written. Files that are no longer needed have been removed even then, also on a full disk.
    pub fn save(&mut self, objects: &Snapshot) -> Result<(), DirectoryError> {
        let present = self.names()?;
        let names: Vec<String> = objects.keys().map(|key| file_name(key)).collect();
        let needed: BTreeSet<String> = names.iter().cloned().collect();
        for name in present.difference(&needed) {
            atomic_file::remove(&self.path.join(name))?;
        }
        if !present.is_subset(&needed) {
            let synced = std::fs::File::open(&self.path).and_then(|folder| folder.sync_all());
            synced.map_err(unreadable(&self.path))?;
        }
        // A link to a key that is not there yet is not replaced.
        if self.key_file.symlink_metadata().is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
            let secret: [u8; MIN_KEY_BYTES] = rand::random();
            atomic_file::write_private(&self.key_file, hex::encode(secret) + "\n")?;
        }
        let cipher = self.cipher()?;
        self.written.retain(|key, _| objects.contains_key(key));
        for ((key, object), name) in objects.iter().zip(names) {
            if !present.contains(&name) || self.written.get(key) != Some(object) {
                atomic_file::write_private(&self.path.join(&name), seal(&cipher, key, object))?;
                self.written.insert(key.clone(), object.clone());
            }
        }
        Ok(())
    }

    fn names(&self) -> Result<BTreeSet<String>, DirectoryError> {
        let entries = match std::fs::read_dir(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(BTreeSet::new()),
            entries => entries.map_err(unreadable(&self.path))?.flatten(),
        };
        let files = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_file()));
        let files = files.filter(|entry| entry.path() != self.key_file);
        Ok(files.filter_map(|entry| entry.file_name().into_string().ok()).collect())
    }

    fn cipher(&mut self) -> Result<LessSafeKey, DirectoryError> {
        let secret = std::fs::read(&self.key_file).map_err(unreadable(&self.key_file))?;
        if secret.len() < MIN_KEY_BYTES {
            return Err(DirectoryError::ShortKey(self.key_file.clone()));
        }
        if secret != self.secret {
            (self.secret, self.written) = (secret, Snapshot::new());
        }
        let key = UnboundKey::new(&AES_256_GCM, digest(&SHA256, &self.secret).as_ref());
        Ok(LessSafeKey::new(key.expect("SHA-256 has the length of the cipher's key")))
    }
}

fn file_name(key: &str) -> String {
    hex::encode(digest(&SHA256, key.as_bytes()))
}

fn seal(cipher: &LessSafeKey, key: &str, object: &[u8]) -> Vec<u8> {
    let nonce: [u8; NONCE_LEN] = rand::random();
    let mut text = [key.as_bytes(), b"\n", object].concat();
    cipher
        .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from(file_name(key)), &mut text)
        .expect("an object is far shorter than the cipher's limit");
    [&[FORMAT], nonce.as_slice(), &text].concat()
}

fn open(cipher: &LessSafeKey, name: &str, mut file: Vec<u8>) -> Option<(String, Bytes)> {
    let [FORMAT, rest @ ..] = file.as_mut_slice() else {
        return None;
    };
    let (nonce, sealed) = rest.split_first_chunk_mut::<NONCE_LEN>()?;
    let text = cipher.open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::from(name), sealed);
    let (key, object) = str::from_utf8(text.ok()?).ok()?.split_once('\n')?;
    Some((key.to_owned(), Bytes::copy_from_slice(object.as_bytes())))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn objects(keys: &[&str]) -> Snapshot {
        keys.iter().map(|key| (key.to_string(), Bytes::from("\"password\""))).collect()
    }

    fn at(root: &tempfile::TempDir) -> Directory {
        Directory::new(root.path().join("objects"), root.path().join("key"))
    }

    #[test]
    fn offline_store_rewrites_only_changed_objects_and_a_damaged_file_loses_only_one_object() {
        let root = tempfile::tempdir().unwrap();
        let file = |key| root.path().join("objects").join(file_name(key));
        assert_eq!(at(&root).load().unwrap(), objects(&[]));
        at(&root).save(&objects(&["a", "b", "c", "d"])).unwrap();
        let first = std::fs::read(file("a")).unwrap();
        assert!(!String::from_utf8_lossy(&first).contains("password"));
        std::fs::write(file("b"), [FORMAT, 0]).unwrap();
        let mut directory = at(&root);
        assert_eq!(directory.load().unwrap(), objects(&["a", "c", "d"]));
        std::fs::remove_file(file("c")).unwrap();
        directory.save(&objects(&["a", "b", "c"])).unwrap();
        assert_eq!(at(&root).load().unwrap(), objects(&["a", "b", "c"]));
        assert_eq!(std::fs::read(file("a")).unwrap(), first);
    }

    #[test]
    fn offline_store_fails_to_load_after_its_encryption_key_changes_until_it_is_saved_again() {
        let root = tempfile::tempdir().unwrap();
        let (mut running, key) = (at(&root), root.path().join("key"));
        running.save(&objects(&["a"])).unwrap();
        std::fs::remove_file(&key).unwrap();
        assert!(matches!(at(&root).load(), Err(DirectoryError::Read { .. })));
        std::fs::write(&key, "short").unwrap();
        assert!(matches!(at(&root).load(), Err(DirectoryError::ShortKey(_))));
        std::fs::write(&key, [7; MIN_KEY_BYTES]).unwrap();
        assert!(matches!(at(&root).load(), Err(DirectoryError::WrongKey(_))));
        running.save(&objects(&["a"])).unwrap();
        assert_eq!(at(&root).load().unwrap(), objects(&["a"]));
    }
}
