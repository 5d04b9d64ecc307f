//! Keeps join tokens deleted when a restore, a reset or a repair brings their Secrets back.
//!
//! Restoring a later snapshot after the master has run on an earlier one also deletes the tokens that were created between the two.

use std::collections::BTreeSet;
use std::path::Path;

use raft_store::{DeleteRangeRequest, KeyRange, RangeRequest, Store};

use crate::join_token::{NAME_PREFIX, NAMESPACE};
use crate::known_tokens::Known;

/// Returns the store's keys of the Secrets of all bootstrap tokens.
pub fn range() -> KeyRange {
    KeyRange::prefix(format!("{}/secrets/{NAMESPACE}/{NAME_PREFIX}", api_machinery::STORAGE_ROOT))
}

/// Deletes the tokens that are older than the record of the master in `server` but missing from it, and records the others.
pub async fn keep_deleted(store: &Store, server: &Path) -> anyhow::Result<()> {
    let known = Known::read_or_start_over(server)?;
    let stored = store.range(RangeRequest { range: range(), keys_only: true, ..RangeRequest::default() }).await?;
    let mut kept = BTreeSet::new();
    for token in stored.kvs {
        if token.create_revision > known.join_tokens_revision || known.join_tokens.contains(&token.create_revision) {
            kept.insert(token.create_revision);
            continue;
        }
        tracing::warn!(key = %token.key.escape_ascii(), "the store has a join token that was deleted: deleting it again");
        store.delete_range(DeleteRangeRequest { range: KeyRange::single(token.key), prev_kv: false }).await?;
    }
    Known::update(server, |known| {
        known.join_tokens_revision = stored.revision;
        known.join_tokens = kept;
    });
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn token_that_is_missing_from_the_record_is_deleted_unless_it_is_newer() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(raft_store::Config::new(dir.path())).await.unwrap();
        let server = tempfile::tempdir().unwrap();
        std::fs::create_dir(server.path().join("tls")).unwrap();
        let key = |id: &str| format!("{}/secrets/{NAMESPACE}/{NAME_PREFIX}{id}", api_machinery::STORAGE_ROOT);
        for id in ["a", "b", "c"] {
            store.put(raft_store::PutRequest { key: key(id).into(), ..Default::default() }).await.unwrap();
        }
        let all = || RangeRequest { range: range(), ..RangeRequest::default() };
        let tokens = store.range(all()).await.unwrap().kvs;
        Known::update(server.path(), |known| {
            known.join_tokens_revision = tokens[1].create_revision;
            known.join_tokens = BTreeSet::from([tokens[1].create_revision]);
        });
        keep_deleted(&store, server.path()).await.unwrap();
        assert_eq!(store.range(all()).await.unwrap().kvs, &tokens[1..]);
        store.shutdown().await;
    }
}
