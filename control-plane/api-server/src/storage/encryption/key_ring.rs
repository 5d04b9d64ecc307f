//! The key ring of data encryption keys: the first key encrypts, and all keys decrypt. An old key is kept until no readable revision needs
//! it.
//!
//! This module does no I/O. It decrypts and classifies values, and computes the next state of a key ring.

use bytes::Bytes;

use super::transformer::{AesGcmKey, DecryptError, parts};
use crate::storage::store::Revision;

/// One data key in the key ring that encrypts values at rest.
#[derive(Clone, Debug)]
pub(super) struct RingKey {
    pub(super) key: AesGcmKey,
    /// The store revision since which no stored value is encrypted with this key any more, or `None` while some values may still be.
    pub(super) unused_since: Option<Revision>,
}

/// The set of encryption keys, as it was at one revision of the store.
#[derive(Clone, Debug)]
pub(super) struct KeyRing {
    /// The data keys, with the encrypting key first. Never empty.
    pub(super) keys: Vec<RingKey>,
    /// The store revision at which this key ring was last modified.
    pub(super) revision: Revision,
}

impl KeyRing {
    /// Creates the first key ring of a new cluster.
    pub(super) fn first() -> Self {
        Self { keys: vec![fresh(1)], revision: 0 }
    }

    /// Returns the primary key, which encrypts new values.
    pub(super) fn primary(&self) -> &AesGcmKey {
        &self.keys.first().expect("a ring holds at least one key").key
    }

    /// Decrypts a stored value. A plaintext value is returned unchanged.
    pub(super) fn decrypt(&self, key: &[u8], value: &Bytes) -> Result<Bytes, DecryptError> {
        let Some((name, encrypted)) = parts(value)? else {
            return Ok(value.clone());
        };
        let known = self.keys.iter().find(|k| k.key.name == name);
        known.ok_or_else(|| DecryptError::UnknownKey(name.to_owned()))?.key.decrypt(key, encrypted)
    }

    /// Returns whether a stored value is encrypted under the primary key.
    pub(super) fn is_current(&self, value: &[u8]) -> bool {
        matches!(parts(value), Ok(Some((name, _))) if name == self.primary().name)
    }

    /// Whether values may still be encrypted under an older key.
    pub(super) fn is_rotating(&self) -> bool {
        self.keys[1..].iter().any(|k| k.unused_since.is_none())
    }

    /// Returns this key ring with a newly generated encryption key in first place, which makes it the primary key.
    pub(super) fn with_new_key(mut self) -> Self {
        let number = |k: &RingKey| k.key.name.strip_prefix("key")?.parse::<u64>().ok();
        let last = self.keys.iter().filter_map(number).max().unwrap_or(0);
        self.keys.insert(0, fresh(last + 1));
        self
    }

    /// Returns this key ring with its old keys marked as unused since `revision`. The old keys are all keys except the first, which
    /// encrypts new values. A key that is already marked keeps its earlier revision.
    pub(super) fn with_old_keys_unused(mut self, revision: Revision) -> Self {
        for old in &mut self.keys[1..] {
            old.unused_since.get_or_insert(revision);
        }
        self
    }

    /// Returns this key ring without the encryption keys that are needed only to decrypt the store's history before `revision`. Returns
    /// `None` if there are no such keys.
    pub(super) fn without_history_before(mut self, revision: Revision) -> Option<Self> {
        let before = self.keys.len();
        self.keys.retain(|k| k.unused_since.is_none_or(|since| since > revision));
        (self.keys.len() < before).then_some(self)
    }
}

fn fresh(number: u64) -> RingKey {
    RingKey { key: AesGcmKey::random(format!("key{number}")), unused_since: None }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(ring: &KeyRing) -> Vec<&str> {
        ring.keys.iter().map(|k| k.key.name.as_str()).collect()
    }

    #[test]
    fn rotated_encryption_key_still_decrypts_until_no_revision_in_the_history_needs_it() {
        let ring = KeyRing::first();
        let old = ring.primary().encrypt(b"/a", b"x");
        assert!(ring.is_current(&old) && !ring.is_rotating());
        let ring = ring.with_new_key();
        assert_eq!(names(&ring), ["key2", "key1"]);
        assert!(ring.is_rotating() && !ring.is_current(&old) && !ring.is_current(b"{}"));
        assert_eq!(ring.decrypt(b"/a", &old).expect("opens"), "x");
        let ring = ring.with_old_keys_unused(50);
        assert!(!ring.is_rotating());
        let ring = ring.with_new_key();
        let ring = ring.with_old_keys_unused(70);
        assert_eq!(names(&ring), ["key3", "key2", "key1"]);
        let ring = ring.without_history_before(60).expect("one goes");
        assert_eq!(names(&ring), ["key3", "key2"]);
        assert_eq!(ring.decrypt(b"/a", &old), Err(DecryptError::UnknownKey("key1".into())));
        assert!(ring.without_history_before(69).is_none());
    }
}
