//! A key of the store that holds JSON, and is changed by compare-and-swap.

use bytes::Bytes;
use raft_store::{Compare, CompareOp, CompareTarget, KeyRange, PutRequest, RangeRequest, RequestOp, Store, TxnRequest};
use serde::Serialize;
use serde::de::DeserializeOwned;

#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    #[error(transparent)]
    Store(#[from] raft_store::Error),
    #[error("{} in the store is damaged", .key.escape_ascii())]
    Damaged { key: Bytes, source: serde_json::Error },
}

pub fn decode<T: DeserializeOwned>(key: &Bytes, value: &[u8]) -> Result<T, KeyError> {
    serde_json::from_slice(value).map_err(|source| KeyError::Damaged { key: key.clone(), source })
}

/// Reads a key that holds JSON, and returns the revision of its last change and its parsed value.
pub async fn get<T: DeserializeOwned>(store: &Store, key: Bytes) -> Result<Option<(i64, T)>, KeyError> {
    let request = RangeRequest { range: KeyRange::single(key), ..RangeRequest::default() };
    let Some(kv) = store.range(request).await?.kvs.pop() else {
        return Ok(None);
    };
    Ok(Some((kv.mod_revision, decode(&kv.key, &kv.value)?)))
}

/// Writes `value` as JSON by compare-and-swap. Returns false if the key has changed since `revision`, which is 0 for a key that did not
/// exist.
pub async fn put(
    store: &Store,
    key: Bytes,
    revision: i64,
    value: &(impl Serialize + Sync),
) -> Result<bool, raft_store::Error> {
    let request = TxnRequest {
        compare: vec![Compare {
            range: KeyRange::single(key.clone()),
            op: CompareOp::Equal,
            target: CompareTarget::ModRevision(revision),
        }],
        success: vec![RequestOp::Put(PutRequest {
            key,
            value: serde_json::to_vec(value).expect("the value is JSON").into(),
            ..PutRequest::default()
        })],
        ..TxnRequest::default()
    };
    Ok(store.with_reserve().txn(request).await?.succeeded)
}
