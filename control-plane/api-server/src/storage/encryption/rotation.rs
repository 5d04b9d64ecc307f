//! Rotates the data key. The rotation can safely be interrupted after each of its steps. A new primary key is added, every value that is
//! not encrypted under it is rewritten, and only then are the old keys marked as unused. They are dropped when the history that needs them
//! is compacted. An interrupted rotation resumes when it is started again.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use serde::Serialize;

use super::encrypted_store::EncryptedStore;
use super::key_ring::KeyRing;
use super::transformer::parts;
use super::{ENCRYPTED_PREFIXES, EncryptionError, SECRETS_PREFIX, is_history};
use crate::storage::store::{Compare, Entry, KeyRange, Op, Revision, Store, Txn};

/// The number of entries that one range read fetches during a key rotation.
const PAGE_ENTRIES: usize = 100;
/// The number of re-encrypted values that a key rotation writes concurrently, so that the store can flush them together.
const CONCURRENT: usize = 16;

/// What `xebec secrets-encrypt status` shows.
#[derive(Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct EncryptionStatus {
    pub keys: Vec<KeyStatus>,
    /// The number of stored values by the name of the key that encrypted them. Plaintext values are counted under `identity`.
    pub values: BTreeMap<String, usize>,
}

/// The status of one data key.
#[derive(Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct KeyStatus {
    pub name: String,
    /// The state of the encryption key. It is `Active` if new values are encrypted with the key, `Opening` if current values may still be
    /// encrypted with it, and `History` if only old revisions need it.
    pub state: &'static str,
}

impl EncryptedStore {
    /// Returns the data keys and the number of values encrypted under each.
    ///
    /// # Errors
    ///
    /// Fails if the store does not respond.
    pub async fn status(&self) -> Result<EncryptionStatus, EncryptionError> {
        let ring = self.refresh().await?;
        let mut values = BTreeMap::new();
        let mut pages = Pages::new(SECRETS_PREFIX);
        while let Some(page) = pages.next(self).await? {
            for entry in page {
                let name = match parts(&entry.value) {
                    Ok(Some((name, _))) => name,
                    Ok(None) => "identity",
                    Err(_) => "unknown",
                };
                *values.entry(name.to_owned()).or_default() += 1;
            }
        }
        let state = |at: usize, unused: bool| match (at, unused) {
            (0, _) => "Active",
            (_, false) => "Opening",
            (_, true) => "History",
        };
        let keys = ring
            .keys
            .iter()
            .enumerate()
            .map(|(at, k)| KeyStatus { name: k.key.name.clone(), state: state(at, k.unused_since.is_some()) });
        Ok(EncryptionStatus { keys: keys.collect(), values })
    }

    /// Adds a new data key and re-encrypts every encrypted value. If a rotation was interrupted, completes that one instead.
    ///
    /// # Errors
    ///
    /// Fails if the store fails. Everything stays readable, and another call resumes the rotation.
    pub async fn rotate(&self) -> Result<EncryptionStatus, EncryptionError> {
        let _one = self.rotating().lock().await;
        let mut ring = self.refresh().await?;
        if !ring.is_rotating() {
            // Another master may have been faster; then this one helps.
            self.replace_ring(ring.with_new_key()).await?;
            ring = self.refresh().await?;
        }
        let unused_since = self.rewrite(&ring).await?;
        // If the ring is another one by now, a further change is under way and cares for these keys too.
        self.replace_ring(ring.with_old_keys_unused(unused_since)).await?;
        self.status().await
    }

    /// Re-encrypts all stored values that are not encrypted with the key ring's primary key. Returns a store revision at which every value
    /// is encrypted with that key.
    async fn rewrite(&self, ring: &KeyRing) -> Result<Revision, EncryptionError> {
        // Whatever is written from now on is bound to this ring, or a newer one.
        self.each_old(ring, |entry| self.write_again(entry)).await?;
        let left = self.each_old(ring, |_| async { Ok(()) }).await?;
        match left {
            0 => Ok(self.inner().read_index().await?),
            left => Err(EncryptionError::NotRewritten(left)),
        }
    }

    /// Runs `work` on each entry that is not encrypted under the ring's primary key, and returns their number.
    async fn each_old<W, F>(&self, ring: &KeyRing, work: W) -> Result<usize, EncryptionError>
    where
        W: Fn(Entry) -> F,
        F: Future<Output = Result<(), EncryptionError>>,
    {
        let mut count = 0;
        for prefix in ENCRYPTED_PREFIXES {
            let mut pages = Pages::new(prefix);
            while let Some(mut page) = pages.next(self).await? {
                page.retain(|entry| !ring.is_current(&entry.value));
                count += page.len();
                futures::stream::iter(page).map(&work).buffer_unordered(CONCURRENT).try_collect::<()>().await?;
            }
        }
        Ok(count)
    }

    /// Re-encrypts an entry, unless another writer has changed it since, in which case it already uses the new key.
    async fn write_again(&self, entry: Entry) -> Result<(), EncryptionError> {
        if let Some(rate) = self.inner().bulk_bytes_per_second() {
            tokio::time::sleep(Duration::from_secs_f64((entry.value.len() * CONCURRENT) as f64 / rate.get() as f64))
                .await;
        }
        let key = entry.key.clone();
        let op = match self.ring().decrypt(&entry.key, &entry.value) {
            Ok(value) => Op::Put { key, value, lease: entry.lease },
            Err(_) if is_history(&key) => Op::Delete { key },
            Err(error) => {
                let key = String::from_utf8_lossy(&entry.key);
                return Err(EncryptionError::Ring(format!("{key}: {error}")));
            }
        };
        let txn = Txn {
            compares: vec![Compare::ModRevision { key: entry.key, revision: entry.mod_revision }],
            then: vec![op],
            ..Txn::default()
        };
        self.txn(txn).await?;
        Ok(())
    }
}

/// Reads encrypted store entries page by page, without decrypting them. Each page is of the latest revision, because a rotation's own
/// writes may get an earlier one compacted.
struct Pages {
    range: Option<KeyRange>,
}

impl Pages {
    fn new(prefix: &str) -> Self {
        Self { range: Some(KeyRange::prefix(prefix.as_bytes())) }
    }

    async fn next(&mut self, store: &EncryptedStore) -> Result<Option<Vec<Entry>>, EncryptionError> {
        let Some(mut range) = self.range.take() else {
            return Ok(None);
        };
        let inner = store.inner();
        let page = inner.range(range.clone(), PAGE_ENTRIES, 0).await?;
        if let (true, Some(last)) = (page.more, page.entries.last()) {
            range.start = Bytes::from([&last.key[..], b"\0"].concat());
            self.range = Some(range);
        }
        Ok(Some(page.entries))
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{master, put};
    use super::*;

    #[tokio::test]
    async fn pages_go_on_after_a_compaction() {
        let store = master().await.encrypted;
        for index in 0..=PAGE_ENTRIES {
            put(&store, &format!("{SECRETS_PREFIX}ns/{index}"), "{}").await;
        }
        let mut pages = Pages::new(SECRETS_PREFIX);
        assert!(pages.next(&store).await.expect("read").is_some());
        put(&store, &format!("{SECRETS_PREFIX}ns/0"), "{}").await;
        store.compact(store.applied()).await.expect("compacted");
        assert_eq!(pages.next(&store).await.expect("read").map(|page| page.len()), Some(1));
    }
}
