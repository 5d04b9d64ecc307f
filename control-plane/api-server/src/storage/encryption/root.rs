//! The root keys, which encrypt the key ring of data keys. They are stored in a file with one line `NAME:BASE64` per key. The first key
//! encrypts the ring, and any of the keys can decrypt it. A root key can therefore be replaced by adding a new first line, rotating the
//! keys, and then removing the old line.

use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use pki::files;

use super::EncryptionError;
use super::transformer::{AesGcmKey, SECRET_BYTES};

/// Reads the root keys from a file. Returns `None` if the file does not exist.
pub(super) fn read(path: &Path) -> Result<Option<Vec<AesGcmKey>>, EncryptionError> {
    let Some(text) = files::read_if_there(path).map_err(file_error)? else {
        return Ok(None);
    };
    let unusable = |reason: &str| EncryptionError::Unusable { path: path.to_owned(), reason: reason.into() };
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    let keys: Vec<AesGcmKey> = lines
        .map(|line| parse(line).ok_or_else(|| unusable("a line is not NAME:BASE64 of 32 bytes")))
        .collect::<Result<_, _>>()?;
    if keys.is_empty() {
        return Err(unusable("it holds no key"));
    }
    Ok(Some(keys))
}

/// Creates the root key file with one new key.
pub(super) fn create(path: &Path) -> Result<Vec<AesGcmKey>, EncryptionError> {
    let key = AesGcmKey::random("root1".into());
    let line = format!("{}:{}\n", key.name, STANDARD.encode(key.secret()));
    files::write(path, line.as_bytes(), files::PRIVATE).map_err(file_error)?;
    Ok(vec![key])
}

fn parse(line: &str) -> Option<AesGcmKey> {
    let (name, secret) = line.split_once(':')?;
    let secret: [u8; SECRET_BYTES] = STANDARD.decode(secret.trim()).ok()?.try_into().ok()?;
    (!name.is_empty()).then(|| AesGcmKey::new(name.to_owned(), secret))
}

fn file_error(error: pki::PkiError) -> EncryptionError {
    match error {
        pki::PkiError::File { action, path, source } => EncryptionError::File { action, path, source },
        other => EncryptionError::Ring(other.to_string()),
    }
}
