//! One named AES-256-GCM key, and the format in which Kubernetes writes an encrypted value: `k8s:enc:aesgcm:v1:NAME:` followed by nonce,
//! ciphertext and tag. The storage key is authenticated with the value, so that an encrypted value cannot be decrypted under another
//! storage key.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/storage/value/encrypt/aes`.

use std::fmt;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use bytes::Bytes;

/// The prefix of every encrypted value, whichever provider encrypted it.
const ENCRYPTED_MARK: &[u8] = b"k8s:enc:";
const PREFIX: &[u8] = b"k8s:enc:aesgcm:v1:";
pub(super) const SECRET_BYTES: usize = 32;

/// A key that encrypts and decrypts.
pub(super) struct AesGcmKey {
    pub(super) name: String,
    secret: [u8; SECRET_BYTES],
    aead: LessSafeKey,
}

/// The reason why an encrypted value cannot be decrypted.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum DecryptError {
    #[error("the value is encrypted with unknown key {0:?}")]
    UnknownKey(String),
    #[error("the value failed authentication: it was moved, modified or corrupted")]
    NotAuthentic,
    #[error("the value is encrypted with an unsupported provider")]
    UnsupportedProvider,
}

impl Clone for AesGcmKey {
    fn clone(&self) -> Self {
        Self::new(self.name.clone(), self.secret)
    }
}

impl AesGcmKey {
    pub(super) fn new(name: String, secret: [u8; SECRET_BYTES]) -> Self {
        let key = UnboundKey::new(&AES_256_GCM, &secret).expect("a key of 32 bytes");
        Self { name, secret, aead: LessSafeKey::new(key) }
    }

    pub(super) fn random(name: String) -> Self {
        Self::new(name, rand::random())
    }

    pub(super) fn secret(&self) -> &[u8; SECRET_BYTES] {
        &self.secret
    }

    /// Encrypts `plain` for the storage key `key` under a fresh random nonce.
    pub(super) fn encrypt(&self, key: &[u8], plain: &[u8]) -> Bytes {
        let nonce: [u8; NONCE_LEN] = rand::random();
        let head = PREFIX.len() + self.name.len() + 1 + NONCE_LEN;
        let mut encrypted = Vec::with_capacity(head + plain.len() + AES_256_GCM.tag_len());
        encrypted.extend_from_slice(PREFIX);
        encrypted.extend_from_slice(self.name.as_bytes());
        encrypted.push(b':');
        encrypted.extend_from_slice(&nonce);
        encrypted.extend_from_slice(plain);
        let tag = self
            .aead
            .seal_in_place_separate_tag(Nonce::assume_unique_for_key(nonce), Aad::from(key), &mut encrypted[head..])
            .expect("values are far below the cipher's limit");
        encrypted.extend_from_slice(tag.as_ref());
        encrypted.into()
    }

    /// Decrypts a stored value. `encrypted` is the nonce and ciphertext that follow the encryption key's name in the value, and `key` is
    /// the store key under which the value is stored.
    pub(super) fn decrypt(&self, key: &[u8], encrypted: &[u8]) -> Result<Bytes, DecryptError> {
        let (nonce, body) = encrypted.split_at_checked(NONCE_LEN).ok_or(DecryptError::NotAuthentic)?;
        let nonce = Nonce::try_assume_unique_for_key(nonce).map_err(|_| DecryptError::NotAuthentic)?;
        let mut body = body.to_vec();
        let plain =
            self.aead.open_in_place(nonce, Aad::from(key), &mut body).map_err(|_| DecryptError::NotAuthentic)?.len();
        body.truncate(plain);
        Ok(body.into())
    }
}

impl fmt::Debug for AesGcmKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AesGcmKey").field("name", &self.name).finish_non_exhaustive()
    }
}

/// Splits an encrypted value into its key's name and the ciphertext. Returns `None` for a plaintext value.
///
/// # Errors
///
/// Fails if the value was encrypted by an unsupported provider.
pub(super) fn parts(value: &[u8]) -> Result<Option<(&str, &[u8])>, DecryptError> {
    if !value.starts_with(ENCRYPTED_MARK) {
        return Ok(None);
    }
    let rest = value.strip_prefix(PREFIX).ok_or(DecryptError::UnsupportedProvider)?;
    let end = memchr::memchr(b':', rest).ok_or(DecryptError::UnsupportedProvider)?;
    let name = std::str::from_utf8(&rest[..end]).map_err(|_| DecryptError::UnsupportedProvider)?;
    Ok(Some((name, &rest[end + 1..])))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encrypted_value_can_be_decrypted_only_for_the_storage_key_that_it_was_written_to() {
        let key = AesGcmKey::random("key1".into());
        let encrypted = key.encrypt(b"/registry/secrets/a/b", b"plain");
        assert!(encrypted.starts_with(b"k8s:enc:aesgcm:v1:key1:"));
        let (name, rest) = parts(&encrypted).expect("known").expect("encrypted");
        assert_eq!(name, "key1");
        let open = |storage_key: &[u8], bytes: &[u8]| key.decrypt(storage_key, bytes);
        assert_eq!(open(b"/registry/secrets/a/b", rest).expect("open"), "plain");
        assert_eq!(open(b"/registry/secrets/a/c", rest), Err(DecryptError::NotAuthentic));
        for cut in 0..rest.len() {
            assert_eq!(open(b"/registry/secrets/a/b", &rest[..cut]), Err(DecryptError::NotAuthentic));
        }
        let again = key.encrypt(b"/registry/secrets/a/b", b"plain");
        assert_ne!(encrypted, again, "every nonce is fresh");
    }

    #[test]
    fn values_encrypted_in_the_upstream_aesgcm_format_can_be_decrypted() {
        // By another implementation: the key 00..1f, the nonce 00..0b, then ciphertext and tag.
        let secret: [u8; 32] = std::array::from_fn(|i| i as u8);
        let key = AesGcmKey::new("k".into(), secret);
        let nonce: [u8; NONCE_LEN] = std::array::from_fn(|i| i as u8);
        let body = hex::decode("376eb772abd70827c043a61a7e3c62a5866e0f8d21").expect("hex");
        let value = [b"k8s:enc:aesgcm:v1:k:".as_slice(), &nonce, &body].concat();
        let (name, rest) = parts(&value).expect("known").expect("encrypted");
        assert_eq!(name, "k");
        let plain = key.decrypt(b"/registry/secrets/a/b", rest);
        assert_eq!(plain.expect("opens"), "plain");
        assert_eq!(parts(b"{\"kind\":\"Secret\"}"), Ok(None));
        assert_eq!(parts(b"k8s:enc:secretbox:v1:k:x"), Err(DecryptError::UnsupportedProvider));
    }
}
