//! A key of the store that holds JSON, and is changed by compare-and-swap.

use anyhow::{Context, Result};
use bytes::Bytes;
use raft_store::{
    Compare, CompareOp, CompareTarget, KeyRange, PutRequest, RangeRequest, RequestOp, Store,
    TxnRequest,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The revision of the key's last change, and its value.
pub async fn get<T: DeserializeOwned>(store: &Store, key: Bytes) -> Result<Option<(i64, T)>> {
    let request = RangeRequest {
        range: KeyRange::single(key),
        ..RangeRequest::default()
    };
    let Some(kv) = store.range(request).await?.kvs.pop() else {
        return Ok(None);
    };
    let value = serde_json::from_slice(&kv.value)
        .with_context(|| format!("{} in the store is damaged", kv.key.escape_ascii()))?;
    Ok(Some((kv.mod_revision, value)))
}

/// Returns false if the key has changed since `revision`, which is 0 for a key that did not exist.
pub async fn put(
    store: &Store,
    key: Bytes,
    revision: i64,
    value: &(impl Serialize + Sync),
) -> Result<bool> {
    let request = TxnRequest {
        compare: vec![Compare {
            range: KeyRange::single(key.clone()),
            op: CompareOp::Equal,
            target: CompareTarget::ModRevision(revision),
        }],
        success: vec![RequestOp::Put(PutRequest {
            key,
            value: serde_json::to_vec(value)?.into(),
            ..PutRequest::default()
        })],
        ..TxnRequest::default()
    };
    Ok(store.with_reserve().txn(request).await?.succeeded)
}
