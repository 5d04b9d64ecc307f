//! Creates the first encryption keys of a new cluster, and encrypts values with them. This is for a store that is filled with objects
//! before any API server has opened it.

use bytes::Bytes;

use super::key_ring::KeyRing;
use super::{EncryptionError, RING_KEY, is_encrypted, ring_file, root};

/// The first data key of a new cluster.
pub struct InitialKeys(KeyRing);

impl InitialKeys {
    /// Creates the encryption keys of a new cluster. Besides the keys, it returns the store entry (key and value) that holds the key ring,
    /// encrypted with `root_key`. The caller must write that entry to the store.
    ///
    /// # Errors
    ///
    /// Fails if the root key is malformed.
    pub fn create(root_key: &str) -> Result<(Self, (Bytes, Bytes)), EncryptionError> {
        let ring = KeyRing::first();
        let stored = ring_file::encode(&ring, &root::parse(root_key)?);
        Ok((Self(ring), (RING_KEY.into(), stored)))
    }

    /// Returns the value in the form that the store must hold, which is encrypted if `key` belongs to a kind that is encrypted at rest.
    pub fn to_stored(&self, key: &[u8], value: Bytes) -> Bytes {
        if is_encrypted(key) { self.0.primary().encrypt(key, &value) } else { value }
    }
}
