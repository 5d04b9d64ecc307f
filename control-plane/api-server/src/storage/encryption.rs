//! Encryption at rest: Secrets are encrypted in the store and are plaintext only in the caches.
//!
//! [`EncryptedStore`] sits between the API server and its store. It encrypts the values of the kinds in [`ENCRYPTED_PREFIXES`] when they
//! are written and decrypts them when they are read. The values of all other keys pass through unchanged. The data keys, which encrypt the
//! values, are themselves in the store, encrypted under the root key, which every master has. So all masters have the same data
//! keys at the same revision, and a change of the data keys is one transaction. This module does not depend on API requests.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/storage/value`.

mod encrypted_store;
mod initial_keys;
mod key_ring;
mod offline;
mod ring_file;
mod root;
mod rotation;
mod transformer;

use crate::storage::store::StoreError;

pub(crate) use encrypted_store::EncryptedStore;
pub use initial_keys::InitialKeys;
pub use offline::{decrypt_entries, opens_ring};
pub use root::{RootKeys, new_root_key, root_key_lines};

/// The name of the file below `DATA_DIR/server` that holds the root encryption key. It has the mode 600, and the same content on all
/// masters.
pub const ENCRYPTION_KEY_FILE: &str = "encryption.key";

const SECRETS_PREFIX: &str = "/registry/secrets/";
/// The key prefix under which the change journal keeps earlier states of Secrets.
pub const HISTORY_SECRETS_PREFIX: &str = "/xebec-history/secrets/";
/// The key prefixes whose values are encrypted. They cover Secrets, which is the minimum that Kubernetes recommends.
const ENCRYPTED_PREFIXES: &[&str] = &[SECRETS_PREFIX, HISTORY_SECRETS_PREFIX];
/// The store key under which the encrypted data keys are stored. It is outside the key range that the caches read.
pub const RING_KEY: &str = "/xebec/encryption-keys";

/// Why encrypted values cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum EncryptionError {
    #[error(
        "the root key is missing, or is not NAME:BASE64 of 32 bytes: copy {ENCRYPTION_KEY_FILE} from another master"
    )]
    RootUnusable,
    #[error(
        "the store's secrets are encrypted under another root key than {ENCRYPTION_KEY_FILE} holds ({0}); if this master has missed a rotation \
         of the server token, copy the file `token` from another master"
    )]
    OtherRoot(String),
    #[error("failed to read the store's encryption keys: {0}")]
    Ring(String),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("{0} secrets are still encrypted under an old key; nothing is lost: rotate again")]
    NotRewritten(usize),
}

/// Whether the value of this key is to be encrypted.
fn is_encrypted(key: &[u8]) -> bool {
    ENCRYPTED_PREFIXES.iter().any(|prefix| key.starts_with(prefix.as_bytes()))
}

/// Returns whether the store key holds an earlier state of a Secret in the change journal. Such a value may be impossible to decrypt, if
/// the encryption key was rotated while the cluster was rolled back to Xebec 0.3. That must not block other operations.
fn is_history(key: &[u8]) -> bool {
    key.starts_with(HISTORY_SECRETS_PREFIX.as_bytes())
}

#[cfg(test)]
mod tests;
