//! Encrypts and decrypts data with the secret of a token, using AES-256-GCM with a key that PBKDF2 derives from the secret. It does no I/O,
//! apart from generating the random salt and nonce.

use std::num::NonZeroU32;

use anyhow::{Context, Result, anyhow, ensure};
use aws_lc_rs::aead::{AES_256_GCM, Aad, NONCE_LEN, Nonce, RandomizedNonceKey};
use aws_lc_rs::pbkdf2;
use rand::Rng;

/// The format version: the first byte of the encrypted data.
const VERSION: u8 = 1;
const SALT_BYTES: usize = 16;
/// The number of PBKDF2 iterations. It need not be high, because a generated secret holds 82 random bits and a weak pre-shared token gets a
/// warning.
const ITERATIONS: NonZeroU32 = NonZeroU32::new(100_000).expect("it is not zero");
/// The additional authenticated data for AES-GCM. It keeps any other ciphertext from being mistaken for the encrypted bundle of the
/// masters' keys.
const PURPOSE: &[u8] = b"xebec masters bundle";

/// Encrypts `plain` with a key derived from `secret`. The result is `VERSION | salt | nonce | ciphertext and tag`.
pub fn encrypt(secret: &str, plain: &[u8]) -> Result<Vec<u8>> {
    let mut salt = [0; SALT_BYTES];
    rand::rng().fill(&mut salt);
    let mut data = plain.to_vec();
    let nonce = key(secret, &salt)?
        .seal_in_place_append_tag(Aad::from(PURPOSE), &mut data)
        .map_err(|_| anyhow!("failed to encrypt the cluster keys"))?;
    let mut encrypted = vec![VERSION];
    encrypted.extend(salt);
    encrypted.extend(nonce.as_ref());
    encrypted.extend(data);
    Ok(encrypted)
}

/// Decrypts the output of [`encrypt`]. Fails if `secret` is wrong.
pub fn decrypt(secret: &str, encrypted: &[u8]) -> Result<Vec<u8>> {
    let (version, rest) = encrypted.split_first().context("the encrypted data is empty")?;
    ensure!(*version == VERSION, "the data was encrypted by another version of Xebec");
    let parts =
        rest.split_at_checked(SALT_BYTES).and_then(|(salt, rest)| Some((salt, rest.split_at_checked(NONCE_LEN)?)));
    let (salt, (nonce, data)) = parts.context("the encrypted data is truncated")?;
    let nonce = Nonce::try_assume_unique_for_key(nonce).map_err(|_| anyhow!("the encrypted data is truncated"))?;
    let mut data = data.to_vec();
    let plain = key(secret, salt)?
        .open_in_place(nonce, Aad::from(PURPOSE), &mut data)
        .map_err(|_| anyhow!("the data was encrypted with another token"))?;
    Ok(plain.to_vec())
}

/// Encrypts a string like [`encrypt`], and returns the result in hexadecimal.
pub fn encrypt_text(secret: &str, plain: &str) -> Result<String> {
    encrypt(secret, plain.as_bytes()).map(hex::encode)
}

/// Decrypts the output of [`encrypt_text`]. Returns `None` if the secret is wrong or the text is damaged.
pub fn decrypt_text(secret: &str, encrypted: &str) -> Option<String> {
    String::from_utf8(decrypt(secret, &hex::decode(encrypted).ok()?).ok()?).ok()
}

fn key(secret: &str, salt: &[u8]) -> Result<RandomizedNonceKey> {
    let mut key = [0; 32];
    pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, ITERATIONS, salt, secret.as_bytes(), &mut key);
    RandomizedNonceKey::new(&AES_256_GCM, &key).map_err(|_| anyhow!("failed to derive the encryption key"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encrypted_data_can_be_decrypted_only_with_the_secret_that_encrypted_it() {
        let encrypted = encrypt("0123456789abcdef", b"keys").expect("encrypted");
        assert_eq!(decrypt("0123456789abcdef", &encrypted).expect("opened"), b"keys");
        assert!(!encrypted.windows(4).any(|part| part == b"keys"));
        let again = encrypt("0123456789abcdef", b"keys").expect("encrypted");
        assert_ne!(encrypted, again);
        let check = |secret: &str, encrypted: &[u8], expect: &str| {
            let error = decrypt(secret, encrypted).expect_err("refused").to_string();
            assert!(error.contains(expect), "{error}");
        };
        check("0123456789abcdee", &encrypted, "another token");
        let mut changed = encrypted.clone();
        *changed.last_mut().expect("a byte") ^= 1;
        check("0123456789abcdef", &changed, "another token");
        check("0123456789abcdef", &encrypted[..20], "truncated");
        check("0123456789abcdef", &[], "empty");
        check("0123456789abcdef", &[9, 9], "another version");
    }
}
