//! The masters' keys in a store: the bundle, encrypted with the server token, and the list of retired keys.
//!
//! Upstream: `cmd/kubeadm/app/phases/copycerts`.

use anyhow::{Context, Result};
use bytes::Bytes;
use raft_store::{
    Compare, CompareOp, CompareTarget, KeyRange, KeyValue, PutRequest, RangeRequest, RequestOp, StoppedMember, Store,
    TxnRequest,
};

use super::Bundle;
use super::bundle::SettingsFile;
use super::credential::Fingerprints;
use super::decide::{Position, Source};
use crate::join_token::JoinToken;
use crate::json_key;

/// The store key of the bundle. It is outside the key prefix of Kubernetes objects.
pub const KEY: Bytes = Bytes::from_static(b"/xebec/masters-bundle");
/// The store key of the retired keys' fingerprints. It changes only together with [`KEY`].
const RETIRED: Bytes = Bytes::from_static(b"/xebec/retired-keys");
pub const NO_KEYS: &str = "the store contains no cluster keys";

/// The keys in a store, still encrypted.
pub struct Entry {
    encrypted: Bytes,
    pub retired: Fingerprints,
    pub position: Position,
}

/// The keys in a store, decrypted.
#[derive(Clone)]
pub struct Opened {
    pub keys: Source,
    pub settings: SettingsFile,
}

impl Entry {
    pub async fn read(store: &Store) -> Result<Option<Self>> {
        let Some(bundle) = get(store, KEY).await? else {
            return Ok(None);
        };
        let retired = get(store, RETIRED).await?.map(|kv| kv.value);
        Self::new(store.status().cluster_id, bundle, retired).map(Some)
    }

    pub fn of(member: &StoppedMember) -> Result<Option<Self>> {
        let cluster = member.predecessor()?.map_or(member.cluster_id(), |former| former.cluster_id);
        let bundle = member.range(KeyRange::single(KEY))?.pop();
        bundle.map(|bundle| Self::new(cluster, bundle, member.get(&RETIRED)?)).transpose()
    }

    fn new(cluster: u64, bundle: KeyValue, retired: Option<Bytes>) -> Result<Self> {
        Ok(Self {
            encrypted: bundle.value,
            retired: retired.map(|json| json_key::decode(&RETIRED, &json)).transpose()?.unwrap_or_default(),
            position: Position { cluster, revision: bundle.mod_revision },
        })
    }

    /// Returns a text that identifies this entry in whichever store it is.
    pub fn digest(&self) -> String {
        pki::fingerprint(&self.encrypted)
    }

    /// Decrypts the keys with the first of `tokens` that fits, if one does.
    pub fn open(&self, tokens: impl IntoIterator<Item = JoinToken>) -> Result<Option<Opened>> {
        for token in tokens {
            if let Some((mut bundle, settings)) = Bundle::decrypt(&self.encrypted, &token.bootstrap.secret)? {
                if bundle.token().is_none() {
                    bundle.set_token(&token);
                }
                let retired = &self.retired | &bundle.retired();
                return Ok(Some(Opened { keys: Source { bundle, retired, position: Some(self.position) }, settings }));
            }
        }
        Ok(None)
    }
}

pub async fn get(store: &Store, key: Bytes) -> Result<Option<KeyValue>, raft_store::Error> {
    Ok(store.range(RangeRequest { range: KeyRange::single(key), ..RangeRequest::default() }).await?.kvs.pop())
}

/// Returns whether the store has keys, which it lacks only until the first start of a new or imported cluster has stored them.
pub async fn is_stored(store: &Store) -> Result<bool, raft_store::Error> {
    Ok(get(store, KEY).await?.is_some())
}

/// A change of another key that is committed together with the keys, and only if that key still has `revision`.
pub struct Beside {
    pub key: Bytes,
    pub revision: i64,
    pub value: Bytes,
}

/// Stores `keys`, encrypted with their own token, unless the stored bundle has changed since `revision`. Returns whether it did.
pub async fn put(
    store: &Store,
    keys: &Source,
    settings: &SettingsFile,
    revision: i64,
    beside: Option<Beside>,
) -> Result<bool> {
    let token = keys.bundle.token().context("this master has no server token")?;
    let bundle = Beside { key: KEY, revision, value: keys.bundle.encrypt(settings, &token.bootstrap.secret)?.into() };
    let put = |key, value| RequestOp::Put(PutRequest { key, value, ..PutRequest::default() });
    let mut txn = TxnRequest::default();
    txn.success.push(put(RETIRED, serde_json::to_vec(&keys.retired)?.into()));
    for Beside { key, revision, value } in [bundle].into_iter().chain(beside) {
        let range = KeyRange::single(key.clone());
        txn.compare.push(Compare { range, op: CompareOp::Equal, target: CompareTarget::ModRevision(revision) });
        txn.success.push(put(key, value));
    }
    Ok(store.with_reserve().txn(txn).await?.succeeded)
}
