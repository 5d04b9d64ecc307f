//! Decryption of a store's entries without an API server.

use bytes::Bytes;

use super::encrypted_store::decode;
use super::{EncryptionError, RING_KEY, is_encrypted, is_history};
use crate::storage::store::Entry;

/// Decrypts all entries of a store in place, and drops the history of Secrets. Without root keys, it removes the encrypted entries
/// instead.
///
/// # Errors
///
/// Fails if the root key is wrong or a value cannot be decrypted.
pub fn decrypt_entries(entries: &mut Vec<Entry>, root_keys: Option<&str>) -> Result<(), EncryptionError> {
    entries.retain(|entry| !is_history(&entry.key));
    let ring = entries.iter().find(|entry| entry.key == RING_KEY);
    let Some((ring, root_keys)) = ring.zip(root_keys) else {
        entries.retain(|entry| !is_encrypted(&entry.key));
        return Ok(());
    };
    let ring = decode(ring, root_keys)?;
    for entry in entries.iter_mut().filter(|entry| is_encrypted(&entry.key)) {
        let plain = ring.decrypt(&entry.key, &entry.value);
        entry.value = plain.map_err(|error| EncryptionError::Ring(format!("{}: {error}", entry.key.escape_ascii())))?;
    }
    Ok(())
}

/// Returns whether one of `root_keys` decrypts `ring`, which is the value of [`RING_KEY`].
pub fn opens_ring(root_keys: &str, ring: Bytes) -> bool {
    let entry = Entry { key: RING_KEY.into(), value: ring, create_revision: 0, mod_revision: 0, lease: 0 };
    decode(&entry, root_keys).is_ok()
}
