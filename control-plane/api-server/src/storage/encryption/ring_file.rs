//! The stored form of the encryption key ring: versioned JSON, encrypted with a root key.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::RING_KEY;
use super::key_ring::{KeyRing, RingKey};
use super::transformer::{AesGcmKey, DecryptError, SECRET_BYTES, parts};
use crate::storage::store::{Entry, Revision};

const VERSION: u32 = 1;

#[derive(Serialize, Deserialize)]
struct Stored {
    version: u32,
    keys: Vec<StoredKey>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct StoredKey {
    name: String,
    secret: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    unused_since: Option<Revision>,
}

/// The reason why the stored ring of encryption keys cannot be read.
#[derive(Debug, thiserror::Error)]
pub(super) enum RingError {
    #[error(transparent)]
    Decrypt(#[from] DecryptError),
    #[error("{0}")]
    Content(String),
}

/// Serializes a key ring, and encrypts it with the first root key.
pub(super) fn encode(ring: &KeyRing, roots: &[AesGcmKey]) -> Bytes {
    let keys = ring.keys.iter().map(|k| StoredKey {
        name: k.key.name.clone(),
        secret: STANDARD.encode(k.key.secret()),
        unused_since: k.unused_since,
    });
    let stored = Stored { version: VERSION, keys: keys.collect() };
    let json = serde_json::to_vec(&stored).expect("a ring is JSON");
    let root = roots.first().expect("a root file holds at least one key");
    root.encrypt(RING_KEY.as_bytes(), &json)
}

/// Decrypts and parses the key ring with any of the root keys.
pub(super) fn decode(entry: &Entry, roots: &[AesGcmKey]) -> Result<KeyRing, RingError> {
    let content = |reason: String| RingError::Content(reason);
    let (name, encrypted) = parts(&entry.value)?.ok_or_else(|| content("the key ring is not encrypted".into()))?;
    // A restore merges two key files, whose names may collide.
    let attempts = roots.iter().filter(|root| root.name == name).map(|root| root.decrypt(&entry.key, encrypted));
    let json = attempts.reduce(Result::or).ok_or_else(|| DecryptError::UnknownKey(name.to_owned()))??;
    let stored: Stored = serde_json::from_slice(&json).map_err(|e| content(e.to_string()))?;
    if stored.version != VERSION {
        return Err(content(format!("unsupported key ring version {}", stored.version)));
    }
    let keys: Option<Vec<RingKey>> = stored.keys.into_iter().map(key).collect();
    let keys =
        keys.filter(|keys| !keys.is_empty()).ok_or_else(|| content("the key ring holds no usable key".into()))?;
    Ok(KeyRing { keys, revision: entry.mod_revision })
}

fn key(stored: StoredKey) -> Option<RingKey> {
    let secret: [u8; SECRET_BYTES] = STANDARD.decode(stored.secret).ok()?.try_into().ok()?;
    Some(RingKey { key: AesGcmKey::new(stored.name, secret), unused_since: stored.unused_since })
}
