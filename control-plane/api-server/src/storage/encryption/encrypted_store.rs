//! A [`Store`] that encrypts and decrypts the values of some keys, and passes everything else through.
//!
//! Every write of an encrypted value is conditional on the key ring being unchanged. So no master ever uses a retired key again, however
//! late it learns of the change. An unknown key is looked up in the store before a read fails.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use arc_swap::ArcSwap;
use bytes::Bytes;
use dyn_async::dyn_async;
use tokio::sync::watch;

use super::key_ring::KeyRing;
use super::ring_file::RingError;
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
    root_path: PathBuf,
    ring: ArcSwap<KeyRing>,
    /// The lock that allows only one key rotation at a time in this process. Concurrent rotations by other processes are prevented through
    /// the store.
    rotating: tokio::sync::Mutex<()>,
}

impl EncryptedStore {
    /// Reads the store's key ring, or creates it and the root key file if there is none yet.
    ///
    /// # Errors
    ///
    /// Fails if the root key is missing or wrong, or the store does not respond.
    pub async fn open(store: Arc<dyn Store>, root_path: &Path) -> Result<Self, EncryptionError> {
        let ring = match store.get(RING_KEY.as_bytes()).await?.0 {
            Some(entry) => decode(&entry, root_path)?,
            None => init_key_ring(store.as_ref(), root_path).await?,
        };
        // Only now are the root keys known to be right, and a snapshot must have them once the API is ready.
        store.keep_root_keys().await?;
        Ok(Self(Arc::new(Shared {
            store,
            root_path: root_path.to_owned(),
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
        let entry = self.inner().get(RING_KEY.as_bytes()).await?.0;
        let entry = entry.ok_or_else(|| EncryptionError::Ring("the key ring was deleted".into()))?;
        self.adopt(&entry)?;
        decode(&entry, &self.0.root_path)
    }

    fn adopt(&self, entry: &Entry) -> Result<(), EncryptionError> {
        let ring = Arc::new(decode(entry, &self.0.root_path)?);
        // Responses may come in another order than they were asked for.
        self.0.ring.rcu(|held| if held.revision < ring.revision { ring.clone() } else { held.clone() });
        Ok(())
    }

    /// Writes `ring` to the store as the new encryption key ring. Returns `false`, and leaves the stored ring as it is, if that has changed
    /// since `ring.revision`.
    pub(super) async fn replace_ring(&self, ring: KeyRing) -> Result<bool, EncryptionError> {
        let roots = roots(&self.0.root_path)?;
        self.inner().keep_root_keys().await?;
        let replaced = put_ring(self.inner(), &ring, &roots).await?;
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
                    self.adopt(&ring).map_err(internal)?;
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

fn roots(path: &Path) -> Result<Vec<super::transformer::AesGcmKey>, EncryptionError> {
    root::read(path)?.ok_or_else(|| EncryptionError::RootMissing { path: path.to_owned() })
}

pub(super) fn decode(entry: &Entry, root_path: &Path) -> Result<KeyRing, EncryptionError> {
    ring_file::decode(entry, &roots(root_path)?).map_err(|error| match error {
        RingError::Decrypt(error) => {
            EncryptionError::OtherRoot { path: root_path.to_owned(), reason: error.to_string() }
        }
        RingError::Content(reason) => EncryptionError::Ring(reason),
    })
}

/// Creates the first key ring of a store, or returns another master's ring if that was stored first.
async fn init_key_ring(store: &dyn Store, root_path: &Path) -> Result<KeyRing, EncryptionError> {
    let roots = match root::read(root_path)? {
        Some(roots) => roots,
        None => root::create(root_path)?,
    };
    put_ring(store, &KeyRing::first(), &roots).await?;
    let entry = store.get(RING_KEY.as_bytes()).await?.0;
    let entry = entry.ok_or_else(|| EncryptionError::Ring("the key ring was deleted".into()))?;
    decode(&entry, root_path)
}

async fn put_ring(
    store: &dyn Store,
    ring: &KeyRing,
    roots: &[super::transformer::AesGcmKey],
) -> Result<bool, EncryptionError> {
    let key = Bytes::from_static(RING_KEY.as_bytes());
    let txn = Txn {
        compares: vec![Compare::ModRevision { key: key.clone(), revision: ring.revision }],
        then: vec![Op::Put { key, value: ring_file::encode(ring, roots), lease: 0 }],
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

    fn applied(&self) -> watch::Receiver<Revision> {
        self.inner().applied()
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
