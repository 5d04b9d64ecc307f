//! The root keys, which encrypt the key ring of data keys. They are a text with one line `NAME:BASE64` per key. The first key encrypts the
//! ring, and any of the keys can decrypt it. A root key is therefore replaced by adding a new first line, rotating the data key, and then
//! removing the old line.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use dyn_async::dyn_async;

use super::EncryptionError;
use super::transformer::{AesGcmKey, SECRET_BYTES};
use crate::storage::store::StoreError;

/// The source of the root keys. It is asked each time that the ring is read or written, so the keys may change while the server runs.
#[dyn_async]
pub trait RootKeys: std::fmt::Debug + Send + Sync {
    /// Returns the text of the keys. The first must be one that every server of the cluster can get.
    async fn read(&self) -> Result<String, StoreError>;
}

/// Returns the line of each root key in `text`, or `None` if it has no key or a malformed one.
pub fn root_key_lines(text: &str) -> Option<Vec<&str>> {
    let lines = Vec::from_iter(text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#')));
    (!lines.is_empty() && lines.iter().all(|line| parse_line(line).is_some())).then_some(lines)
}

/// Returns the line of a new root key, whose number follows those of the `former` lines.
pub fn new_root_key(former: &[&str]) -> String {
    let number = |line: &&str| line.split_once(':')?.0.strip_prefix("root")?.parse::<u32>().ok();
    let last = former.iter().filter_map(number).max().unwrap_or(0);
    let key = AesGcmKey::random(format!("root{}", u64::from(last) + 1));
    format!("{}:{}", key.name, STANDARD.encode(key.secret()))
}

pub(super) fn parse(text: &str) -> Result<Vec<AesGcmKey>, EncryptionError> {
    let lines = root_key_lines(text).ok_or(EncryptionError::RootUnusable)?;
    Ok(lines.into_iter().filter_map(parse_line).collect())
}

fn parse_line(line: &str) -> Option<AesGcmKey> {
    let (name, secret) = line.split_once(':')?;
    let secret: [u8; SECRET_BYTES] = STANDARD.decode(secret.trim()).ok()?.try_into().ok()?;
    (!name.is_empty()).then(|| AesGcmKey::new(name.to_owned(), secret))
}
