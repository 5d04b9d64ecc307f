//! A [`Store`] that encrypts and decrypts the values of some keys, and passes everything else through.
//!
//! Every write of an encrypted value is conditional on the key ring being unchanged. So no master ever uses a retired key again, however
//! late it learns of the change. An unknown key is looked up in the store before a read fails.

use std::sync::Arc;

use arc_swap::ArcSwap;
use bytes::Bytes;
use dyn_async::dyn_async;

use super::key_ring::KeyRing;
use super::ring_file::RingError;
use super::root::RootKeys;
use super::transformer::DecryptError;
use super::{EncryptionError, RING_KEY, is_encrypted, ring_file, root};
use crate::storage::store::{
    Compare, Entry, KeyRange, Op, RangeResult, Revision, Store, StoreError, StoreWatch, Txn, TxnResult, WatchBatch,
};

/// The maximum number of attempts for a write that has to be repeated because the encryption key ring changed meanwhile. The key ring
/// changes only a few times a year.
const RING_CHANGES_LIMIT: usize = 8;

/// A [`Store`] wrapper that encrypts Secrets on write and decrypts them on read. Cheap to clone.
#[derive(Clone)]
pub(crate) struct EncryptedStore(Arc<Shared>);

struct Shared {
    store: Arc<dyn Store>,
    root_keys: Arc<dyn RootKeys>,
    ring: ArcSwap<KeyRing>,
    /// The lock that allows only one key rotation at a time in this process. Concurrent rotations by other processes are prevented through
    /// the store.
    rotating: tokio::sync::Mutex<()>,
}

impl EncryptedStore {
    /// Reads the store's key ring, or creates it if there is none yet.
    ///
    /// # Errors
    ///
    /// Fails if the root key is missing or wrong, or the store does not respond.
    pub async fn open(store: Arc<dyn Store>, root_keys: Arc<dyn RootKeys>) -> Result<Self, EncryptionError> {
        if store.get(RING_KEY.as_bytes()).await?.0.is_none() {
            // Another master may be faster.
            put_ring(store.as_ref(), &KeyRing::first(), root_keys.as_ref()).await?;
        }
        let ring = read_ring(store.as_ref(), root_keys.as_ref()).await?;
        Ok(Self(Arc::new(Shared {
            store,
            root_keys,
            ring: ArcSwap::from_pointee(ring),
            rotating: tokio::sync::Mutex::default(),
        })))
    }

    pub(super) fn inner(&self) -> &dyn Store {
        self.0.store.as_ref()
    }

    pub(super) fn rotating(&self) -> &tokio::sync::Mutex<()> {
        &self.0.rotating
    }

    pub(super) fn ring(&self) -> Arc<KeyRing> {
        self.0.ring.load_full()
    }

    /// Reloads the key ring from the store and returns it.
    pub(super) async fn refresh(&self) -> Result<KeyRing, EncryptionError> {
        let ring = read_ring(self.inner(), self.0.root_keys.as_ref()).await?;
        let shared = Arc::new(ring.clone());
        // Responses may come in another order than they were asked for.
        self.0.ring.rcu(|held| if held.revision < shared.revision { shared.clone() } else { held.clone() });
        Ok(ring)
    }

    /// Writes `ring` to the store as the new encryption key ring. Returns `false`, and leaves the stored ring as it is, if that has changed
    /// since `ring.revision`.
    pub(super) async fn replace_ring(&self, ring: KeyRing) -> Result<bool, EncryptionError> {
        let replaced = put_ring(self.inner(), &ring, self.0.root_keys.as_ref()).await?;
        self.refresh().await?;
        Ok(replaced)
    }

    /// Decrypts an entry in place. An entry that cannot be decrypted is left unchanged, and will not parse as an object.
    async fn decrypt_entry(&self, entry: &mut Entry) -> Result<(), StoreError> {
        if !is_encrypted(&entry.key) {
            return Ok(());
        }
        let mut outcome = self.ring().decrypt(&entry.key, &entry.value);
        if matches!(outcome, Err(DecryptError::UnknownKey(_))) {
            self.refresh().await.map_err(internal)?;
            outcome = self.ring().decrypt(&entry.key, &entry.value);
        }
        let key = String::from_utf8_lossy(&entry.key);
        match outcome {
            Ok(plain) => entry.value = plain,
            // Whoever restores the key gets the value back: nothing may take it for absent.
            Err(error @ DecryptError::UnknownKey(_)) => {
                return Err(StoreError::Internal(format!("{key}: {error}")));
            }
            Err(error) => tracing::error!(%key, %error, "failed to decrypt a stored value"),
        }
        Ok(())
    }

    async fn decrypt_gets(&self, result: &mut TxnResult) -> Result<(), StoreError> {
        for entry in result.gets.iter_mut().flatten() {
            self.decrypt_entry(entry).await?;
        }
        Ok(())
    }

    /// Returns a copy of the transaction with its values encrypted, and the revision of the key ring that encrypted them. The copy succeeds
    /// only if the stored key ring still has that revision.
    fn encrypt(&self, txn: &Txn) -> (Txn, Revision) {
        let ring = self.ring();
        let mut encrypted = txn.clone();
        for op in &mut encrypted.then {
            if let Op::Put { key, value, .. } = op
                && is_encrypted(key)
            {
                *value = ring.primary().encrypt(key, value);
            }
        }
        encrypted
            .compares
            .push(Compare::ModRevision { key: Bytes::from_static(RING_KEY.as_bytes()), revision: ring.revision });
        encrypted.otherwise.push(Op::Get { key: Bytes::from_static(RING_KEY.as_bytes()) });
        (encrypted, ring.revision)
    }

    async fn encrypted_txn(&self, txn: Txn) -> Result<TxnResult, StoreError> {
        let reads = |op: &Op| matches!(op, Op::Get { .. });
        if !txn.otherwise.iter().all(reads) {
            let why = "the failure branch of a transaction on encrypted values must be read-only";
            return Err(StoreError::Internal(why.into()));
        }
        for _ in 0..RING_CHANGES_LIMIT {
            let (encrypted, ring_revision) = self.encrypt(&txn);
            let mut result = self.inner().txn(encrypted).await?;
            if !result.succeeded {
                let ring = result.gets.pop().flatten();
                let ring = ring.ok_or_else(|| StoreError::Internal("the encryption key ring was deleted".into()))?;
                if ring.mod_revision != ring_revision {
                    self.refresh().await.map_err(internal)?;
                    continue;
                }
            }
            self.decrypt_gets(&mut result).await?;
            return Ok(result);
        }
        let why = "the encryption key ring keeps changing";
        Err(StoreError::Unavailable(why.into()))
    }

    /// Removes the old data encryption keys that were needed only to decrypt revisions before `revision`. It is called after those
    /// revisions have been compacted.
    async fn forget_keys(&self, revision: Revision) -> Result<(), EncryptionError> {
        let unused = |ring: &KeyRing| ring.keys.iter().any(|k| k.unused_since.is_some());
        if !unused(&self.ring()) {
            return Ok(());
        }
        if let Some(ring) = self.refresh().await?.without_history_before(revision) {
            self.replace_ring(ring).await?;
        }
        Ok(())
    }
}

fn internal(error: EncryptionError) -> StoreError {
    match error {
        EncryptionError::Store(error) => error,
        other => StoreError::Internal(other.to_string()),
    }
}

pub(super) fn decode(entry: &Entry, root_keys: &str) -> Result<KeyRing, EncryptionError> {
    ring_file::decode(entry, &root::parse(root_keys)?).map_err(|error| match error {
        RingError::Decrypt(error) => EncryptionError::OtherRoot(error.to_string()),
        RingError::Content(reason) => EncryptionError::Ring(reason),
    })
}

async fn read_ring(store: &dyn Store, root_keys: &dyn RootKeys) -> Result<KeyRing, EncryptionError> {
    let read = || async {
        let entry = store.get(RING_KEY.as_bytes()).await?.0;
        let entry = entry.ok_or_else(|| EncryptionError::Ring("the key ring was deleted".into()))?;
        decode(&entry, &root_keys.read().await?)
    };
    match read().await {
        // A rotation of the root key may have ended between the two reads.
        Err(EncryptionError::OtherRoot(_)) => read().await,
        outcome => outcome,
    }
}

async fn put_ring(store: &dyn Store, ring: &KeyRing, root_keys: &dyn RootKeys) -> Result<bool, EncryptionError> {
    let roots = root::parse(&root_keys.read().await?)?;
    let key = Bytes::from_static(RING_KEY.as_bytes());
    let txn = Txn {
        compares: vec![Compare::ModRevision { key: key.clone(), revision: ring.revision }],
        then: vec![Op::Put { key, value: ring_file::encode(ring, &roots), lease: 0 }],
        ..Txn::default()
    };
    Ok(store.txn(txn).await?.succeeded)
}

#[dyn_async]
impl Store for EncryptedStore {
    async fn get(&self, key: &[u8]) -> Result<(Option<Entry>, Revision), StoreError> {
        let (mut entry, revision) = self.inner().get(key).await?;
        if let Some(entry) = &mut entry {
            self.decrypt_entry(entry).await?;
        }
        Ok((entry, revision))
    }

    async fn range(&self, range: KeyRange, limit: usize, revision: Revision) -> Result<RangeResult, StoreError> {
        let mut result = self.inner().range(range, limit, revision).await?;
        for entry in &mut result.entries {
            self.decrypt_entry(entry).await?;
        }
        Ok(result)
    }

    async fn keys(&self, range: KeyRange, revision: Revision) -> Result<Vec<Bytes>, StoreError> {
        self.inner().keys(range, revision).await
    }

    async fn txn(&self, txn: Txn) -> Result<TxnResult, StoreError> {
        let encrypts = |op: &Op| matches!(op, Op::Put { key, .. } if is_encrypted(key));
        if txn.then.iter().chain(&txn.otherwise).any(encrypts) {
            return self.encrypted_txn(txn).await;
        }
        let mut result = self.inner().txn(txn).await?;
        self.decrypt_gets(&mut result).await?;
        Ok(result)
    }

    async fn watch(&self, range: KeyRange, from: Revision) -> Result<Box<dyn StoreWatch>, StoreError> {
        let watch = self.inner().watch(range, from).await?;
        Ok(Box::new(DecryptedWatch { watch, store: self.clone(), has_previous: true }))
    }

    async fn watch_for_cache(&self, range: KeyRange, from: Revision) -> Result<Box<dyn StoreWatch>, StoreError> {
        let watch = self.inner().watch(range, from).await?;
        Ok(Box::new(DecryptedWatch { watch, store: self.clone(), has_previous: false }))
    }

    async fn read_index(&self) -> Result<Revision, StoreError> {
        self.inner().read_index().await
    }

    async fn unhurried_read_index(&self) -> Result<Revision, StoreError> {
        self.inner().unhurried_read_index().await
    }

    fn applied(&self) -> Revision {
        self.inner().applied()
    }

    fn commits(&self) -> bool {
        self.inner().commits()
    }

    fn is_stalled(&self) -> bool {
        self.inner().is_stalled()
    }

    async fn compact(&self, revision: Revision) -> Result<(), StoreError> {
        self.inner().compact(revision).await?;
        self.forget_keys(revision).await.map_err(internal)
    }

    async fn lease_grant(&self, ttl_seconds: i64) -> Result<i64, StoreError> {
        self.inner().lease_grant(ttl_seconds).await
    }
}

struct DecryptedWatch {
    watch: Box<dyn StoreWatch>,
    store: EncryptedStore,
    /// Whether watch events for encrypted keys include the key's previous value.
    has_previous: bool,
}

#[dyn_async]
impl StoreWatch for DecryptedWatch {
    async fn next(&mut self) -> Result<WatchBatch, StoreError> {
        let mut batch = self.watch.next().await?;
        for event in batch.events.iter_mut().filter(|e| is_encrypted(&e.key)) {
            if !self.has_previous {
                event.previous = None;
            }
            for entry in [&mut event.current, &mut event.previous].into_iter().flatten() {
                self.store.decrypt_entry(entry).await?;
            }
        }
        Ok(batch)
    }
}
