//! Values that kube-apiserver has encrypted with the keys of an EncryptionConfiguration: `k8s:enc:PROVIDER:v1:KEY:…`.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/storage/value/encrypt`.

use api_machinery::{ObjectExt, is_protobuf};
use aws_lc_rs::cipher::{DecryptionContext, PaddedBlockDecryptingKey, UnboundCipherKey};
use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::{aead, cipher};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use poly1305::Poly1305;
use poly1305::universal_hash::KeyInit;
use salsa20::XSalsa20;
use salsa20::cipher::{KeyIvInit, StreamCipher};

/// A function that decrypts a value that kube-apiserver has encrypted. Its arguments are the encryption key, the value's key in the store,
/// and the data that follows the prefix `k8s:enc:PROVIDER:v1:KEY:`.
type Decrypt = fn(&[u8], &[u8], &[u8]) -> Option<Vec<u8>>;

const PROVIDERS: [(&str, Decrypt); 3] = [("aescbc", aes_cbc), ("aesgcm", aes_gcm), ("secretbox", secretbox)];

/// The reason why the old cluster's `EncryptionConfiguration` cannot be read, or a value from its datastore cannot be decrypted.
#[derive(Debug, thiserror::Error)]
pub enum EncryptionError {
    // A parser's message would quote the secrets.
    #[error("it is not an EncryptionConfiguration in YAML or JSON")]
    Syntax,
    #[error("the secret of the {0} key {1:?} is not the base64 of 16, 24 or 32 bytes")]
    Secret(&'static str, String),
    #[error(
        "the KMS plugin {0:?} has encrypted it, and Xebec calls none. In the old cluster, put an aescbc provider first in the \
         EncryptionConfiguration, restart the API servers, and rewrite each encrypted resource \
         (`kubectl get secrets -A -o json | kubectl replace -f -`); then import again"
    )]
    Kms(String),
    #[error(
        "it is encrypted with the {0} key {1:?}: pass the API server's file that has this key as --encryption-provider-config"
    )]
    UnknownKey(String, String),
    #[error("the {0} key {1:?} does not decrypt it: pass this cluster's --encryption-provider-config")]
    WrongKey(String, String),
}

struct Key {
    provider: &'static str,
    name: String,
    secret: Vec<u8>,
    decrypt: Decrypt,
}

/// The keys of an EncryptionConfiguration, for all resources. Several keys may have the same name.
#[derive(Default)]
pub struct EncryptionConfig(Vec<Key>);

impl EncryptionConfig {
    pub fn parse(text: &str) -> Result<Self, EncryptionError> {
        let (config, _) = api_server::parse_yaml(text.as_bytes()).map_err(|_| EncryptionError::Syntax)?;
        if !config.kind().starts_with("EncryptionConfig") {
            return Err(EncryptionError::Syntax);
        }
        let mut keys = Vec::new();
        let resources = config.list(&["resources"]).iter();
        for entry in resources.flat_map(|resource| resource.list(&["providers"])) {
            for (provider, decrypt) in PROVIDERS {
                for key in entry.list(&[provider, "keys"]) {
                    let name = key.text(&["name"]).to_owned();
                    let secret = STANDARD.decode(key.text(&["secret"]).trim()).unwrap_or_default();
                    if !matches!(secret.len(), 16 | 24 | 32) {
                        return Err(EncryptionError::Secret(provider, name));
                    }
                    keys.push(Key { provider, name, secret, decrypt });
                }
            }
        }
        Ok(Self(keys))
    }

    /// Decrypts the value that is stored under the key `stored_at`. Returns `None` if the value is not encrypted.
    pub(crate) fn decrypt(&self, stored_at: &[u8], value: &[u8]) -> Result<Option<Vec<u8>>, EncryptionError> {
        let Some(value) = value.strip_prefix(b"k8s:enc:") else {
            return Ok(None);
        };
        let mut is_known = false;
        for key in &self.0 {
            // The name may have colons: k3s puts a time into it.
            let prefix = format!("{}:v1:{}:", key.provider, key.name);
            if let Some(data) = value.strip_prefix(prefix.as_bytes()) {
                is_known = true;
                if let Some(plain) = (key.decrypt)(&key.secret, stored_at, data) {
                    return Ok(Some(plain));
                }
            }
        }
        let mut parts = value.split(|byte| *byte == b':');
        let mut part = |skip| String::from_utf8_lossy(parts.nth(skip).unwrap_or_default()).into_owned();
        let (provider, name) = (part(0), part(1));
        Err(if is_known {
            EncryptionError::WrongKey(provider, name)
        } else if provider == "kms" {
            EncryptionError::Kms(name)
        } else {
            EncryptionError::UnknownKey(provider, name)
        })
    }
}

fn aes_cbc(secret: &[u8], _: &[u8], data: &[u8]) -> Option<Vec<u8>> {
    let algorithm = match secret.len() {
        16 => &cipher::AES_128,
        24 => &cipher::AES_192,
        _ => &cipher::AES_256,
    };
    let key = PaddedBlockDecryptingKey::cbc_pkcs7(UnboundCipherKey::new(algorithm, secret).ok()?).ok()?;
    let (iv, data) = data.split_first_chunk::<16>().filter(|(_, data)| !data.is_empty())?;
    let mut data = data.to_vec();
    let plain = key.decrypt(&mut data, DecryptionContext::Iv128(iv.into())).ok()?;
    // Nothing authenticates it, and one in 256 wrong keys leaves a valid padding.
    (is_protobuf(plain) || plain.starts_with(b"{\"")).then(|| plain.to_vec())
}

fn aes_gcm(secret: &[u8], stored_at: &[u8], data: &[u8]) -> Option<Vec<u8>> {
    let algorithm = match secret.len() {
        16 => &aead::AES_128_GCM,
        24 => &aead::AES_192_GCM,
        _ => &aead::AES_256_GCM,
    };
    let key = aead::LessSafeKey::new(aead::UnboundKey::new(algorithm, secret).ok()?);
    let (nonce, data) = data.split_first_chunk()?;
    let (nonce, mut data) = (aead::Nonce::assume_unique_for_key(*nonce), data.to_vec());
    let plain = key.open_in_place(nonce, aead::Aad::from(stored_at), &mut data);
    Some(plain.ok()?.to_vec())
}

/// Decrypts a value that the `secretbox` encryption provider wrote. As in NaCl, the first 32 bytes of the key stream are the Poly1305 key
/// that verifies the authentication tag.
fn secretbox(secret: &[u8], _: &[u8], data: &[u8]) -> Option<Vec<u8>> {
    let (nonce, data) = data.split_at_checked(24)?;
    let (tag, data) = data.split_at_checked(16)?;
    let mut plain = [&[0; 32], data].concat();
    XSalsa20::new_from_slices(secret, nonce).ok()?.apply_keystream(&mut plain);
    let computed = Poly1305::new_from_slice(&plain[..32]).ok()?.compute_unpadded(data);
    verify_slices_are_equal(&computed, tag).ok()?;
    Some(plain.split_off(32))
}
