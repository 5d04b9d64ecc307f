//! Keeps join tokens deleted when a restore, a reset or a repair brings their Secrets back.

use std::collections::BTreeSet;
use std::path::Path;

use raft_store::{DeleteRangeRequest, KeyRange, RangeRequest, Store};

use crate::join_token::{NAME_PREFIX, NAMESPACE};
use crate::known_keys::Known;

/// Returns the store's keys of the Secrets of all bootstrap tokens.
pub fn range() -> KeyRange {
    KeyRange::prefix(format!("{}/secrets/{NAMESPACE}/{NAME_PREFIX}", api_machinery::STORAGE_ROOT))
}

/// Deletes the tokens that are older than the record of the master in `server` but missing from it, and records the others.
pub async fn keep_deleted(store: &Store, server: &Path) -> Result<(), raft_store::Error> {
    let known = Known::read(server);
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
