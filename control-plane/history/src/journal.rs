//! The journal's keys and values in the store.
//!
//! | Key below [`PREFIX`] | Value |
//! |---|---|
//! | `changes/NAMESPACE/SUFFIX` | an [`Entry`] as JSON. Its creation revision is the ID of the change. |
//! | `objects/SUFFIX`, `secrets/SUFFIX` | the object before and after the change; Secrets are encrypted |
//!
//! Entries are small, so a scan reads no objects.

use api_client::FormerVolume;
use api_machinery::{Status, Timestamp};
use api_server::{
    Entry as StoreEntry, HISTORY_SECRETS_PREFIX, KeyRange, Op, Revision, Store, StoreError, Txn, from_store,
};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::api::Change;
use crate::states::States;

/// The prefix of all keys of the change journal. It is outside of `/xebec/`, because a master of version 0.3 reads every key below
/// `/xebec/` when it starts.
pub const PREFIX: &str = "/xebec-history/";
const CHANGES: &str = "changes/";
pub(crate) const NAMESPACES: (&str, &str) = ("", "namespaces");
pub(crate) const ENDPOINTS: (&str, &str) = ("", "endpoints");
pub(crate) const SECRETS: (&str, &str) = ("", "secrets");
pub(crate) const CLAIMS: (&str, &str) = ("", "persistentvolumeclaims");
pub(crate) const VOLUMES: (&str, &str) = ("", "persistentvolumes");
pub(crate) const CRDS: (&str, &str) = ("apiextensions.k8s.io", "customresourcedefinitions");

/// The fixed number of bytes that each journal entry counts towards the journal's size, in addition to the size of its object. It bounds
/// the number of entries that remain after a trim, and so the cost of a scan.
pub(crate) const ENTRY_BYTES: u64 = 4096;
const PAGE_ENTRIES: usize = 4000;
/// The weight of the entries that one transaction deletes. The store reads what it deletes, and all other writes wait for that. A trim takes
/// turns with the writers, so it would fall behind them with much less.
const DELETED_BYTES_PER_TXN: u64 = 4 << 20;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Entry {
    pub change: Change,
    /// The suffix that is appended to the store keys of this journal entry to make them unique.
    pub suffix: String,
    /// The API version in which the changed object was stored.
    pub api_version: String,
    pub is_custom: bool,
    /// The UID of the object's namespace, which distinguishes it from earlier namespaces with the same name.
    pub namespace_uid: String,
    /// The UIDs of a deleted object's owners.
    pub owners: Vec<String>,
    /// If this entry records the deletion of a CRD, the number of custom resources of that CRD that existed then.
    pub instances: usize,
    /// The PersistentVolume that the object was bound to, if the entry records the deletion of a PersistentVolumeClaim.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub volume: Option<FormerVolume>,
    pub states_bytes: u64,
}

impl Entry {
    /// Generates a unique suffix for the store keys of a new journal entry. Suffixes sort by time, which keeps new entries together in the
    /// store's files.
    pub fn new_suffix(now: Timestamp) -> String {
        suffix(now.as_microsecond(), rand::random())
    }

    /// Returns the namespace under which the journal lists this change, or an empty string if it is listed with the cluster-scoped objects.
    /// A change of a Namespace object is listed under that namespace itself.
    pub fn scope(&self) -> &str {
        match self.change.group_resource() {
            NAMESPACES => &self.change.name,
            _ => &self.change.namespace,
        }
    }

    /// Returns the number of bytes that the entry counts against the journal's size limit.
    pub fn weight(&self) -> u64 {
        ENTRY_BYTES + self.states_bytes
    }

    fn key(&self) -> Bytes {
        entry_key(self.scope(), &self.suffix)
    }

    fn states_key(&self) -> Bytes {
        states_key(self.change.group_resource() == SECRETS, &self.suffix)
    }
}

pub(crate) fn suffix(microsecond: i64, random: u64) -> String {
    format!("{microsecond:014x}{random:016x}")
}

pub(crate) fn entry_key(scope: &str, suffix: &str) -> Bytes {
    [PREFIX, CHANGES, scope, "/", suffix].concat().into()
}

pub(crate) fn states_key(is_secret: bool, suffix: &str) -> Bytes {
    if is_secret {
        [HISTORY_SECRETS_PREFIX, suffix].concat().into()
    } else {
        [PREFIX, "objects/", suffix].concat().into()
    }
}

/// Returns the range of store keys that holds all entries of the change journal.
pub(crate) fn all_entries() -> KeyRange {
    KeyRange::prefix([PREFIX, CHANGES].concat().as_bytes())
}

/// Splits the store key of a journal entry, which ends in `changes/SCOPE/SUFFIX`, into the scope and the suffix. The scope stands for the
/// changed object's namespace, and the suffix identifies the entry.
pub(crate) fn parse_key(key: &[u8]) -> Option<(&str, &str)> {
    let path = str::from_utf8(key.get(PREFIX.len() + CHANGES.len()..)?).ok()?;
    path.split_once('/')
}

/// Returns the store keys and values that record one change in the journal: the entry itself and, unless `states` is empty, the object's
/// states before and after the change.
pub(crate) fn rows(entry: &Entry, states: Bytes) -> Vec<(Bytes, Bytes)> {
    let json = serde_json::to_vec(entry).expect("an entry is JSON");
    let states = (!states.is_empty()).then(|| (entry.states_key(), states));
    [(entry.key(), json.into())].into_iter().chain(states).collect()
}

/// Reads the copies of the object that the journal has stored for `entry`, from before and after the change. Returns `None` if the entry
/// has no such copies, if it has been removed from the journal in the meantime, or if the copies cannot be decrypted.
pub(crate) async fn states(store: &dyn Store, entry: &Entry) -> Result<Option<States>, Status> {
    match store.get(&entry.states_key()).await {
        Ok((found, _)) => Ok(found.and_then(|found| States::decode(&found.value))),
        Err(StoreError::Internal(error)) => {
            tracing::warn!(error, change = entry.change.id, "failed to read an object from the history");
            Ok(None)
        }
        Err(error) => Err(from_store(error)),
    }
}

/// A journal entry that is to be deleted.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Deletion {
    /// The key of the entry itself, and that of the object's states before and after the change.
    pub keys: [Bytes; 2],
    pub weight: u64,
}

/// Deletes journal entries, in transactions of a limited weight.
pub(crate) async fn delete(store: &dyn Store, entries: Vec<Deletion>) -> Result<(), Status> {
    let mut entries = entries.into_iter().peekable();
    while entries.peek().is_some() {
        let mut then = Vec::new();
        let mut bytes = 0;
        while let Some(entry) = entries.next_if(|entry| bytes == 0 || bytes + entry.weight <= DELETED_BYTES_PER_TXN) {
            bytes += entry.weight;
            then.extend(entry.keys.map(|key| Op::Delete { key }));
        }
        store.txn(Txn { then, ..Txn::default() }).await.map_err(from_store)?;
    }
    Ok(())
}

/// A reader that returns the change journal's entries page by page, all from the same store revision. It does not return the entries in the
/// order of their IDs.
pub(crate) struct Scan<'a> {
    store: &'a dyn Store,
    ranges: Vec<KeyRange>,
    revision: Revision,
}

impl<'a> Scan<'a> {
    /// Starts a scan of the entries in `scopes`, or of the whole journal if `scopes` is empty.
    pub fn new(store: &'a dyn Store, scopes: &[&str]) -> Self {
        let range = |below: &str| KeyRange::prefix(format!("{PREFIX}{CHANGES}{below}").as_bytes());
        let ranges = match scopes {
            [] => vec![all_entries()],
            _ => scopes.iter().map(|scope| range(&format!("{scope}/"))).collect(),
        };
        Self { store, ranges, revision: 0 }
    }

    async fn next_stored(&mut self) -> Result<Option<Vec<StoreEntry>>, Status> {
        let Some(range) = self.ranges.pop() else {
            return Ok(None);
        };
        tokio::task::yield_now().await;
        let page = self.store.range(range.clone(), PAGE_ENTRIES, self.revision).await.map_err(from_store)?;
        if self.revision == 0 {
            self.revision = page.revision;
        }
        if let Some(last) = page.entries.last().filter(|_| page.more) {
            let start = [&last.key[..], b"\0"].concat().into();
            self.ranges.push(KeyRange { start, ..range });
        }
        Ok(Some(page.entries))
    }

    /// Reads the next page of the scan at the store's newest revision. That is several times faster than reading at the revision of the
    /// scan's first page.
    pub async fn next_newest(&mut self) -> Result<Option<Vec<StoreEntry>>, Status> {
        self.revision = 0;
        self.next_stored().await
    }

    pub async fn next_page(&mut self) -> Result<Option<Vec<Entry>>, Status> {
        let Some(page) = self.next_stored().await? else {
            return Ok(None);
        };
        let entries = page.iter().filter_map(|stored| {
            let mut entry: Entry = serde_json::from_slice(&stored.value).ok()?;
            entry.change.id = stored.create_revision;
            Some(entry)
        });
        Ok(Some(entries.collect()))
    }

    /// Reads the rest of this scan of the change journal, and returns the entries for which `test` is true, the oldest first.
    pub async fn collect(mut self, test: impl Fn(&Entry) -> bool) -> Result<Vec<Entry>, Status> {
        let mut found = Vec::new();
        while let Some(page) = self.next_page().await? {
            found.extend(page.into_iter().filter(&test));
        }
        found.sort_by_key(|entry| entry.change.id);
        Ok(found)
    }

    /// Reads the rest of this scan of the change journal, deletes the entries for which `test` is true, and returns their number.
    pub async fn delete(mut self, test: impl Fn(&Entry) -> bool) -> Result<usize, Status> {
        let mut count = 0;
        while let Some(mut page) = self.next_page().await? {
            page.retain(&test);
            let deletion = |entry: &Entry| Deletion { keys: [entry.key(), entry.states_key()], weight: entry.weight() };
            delete(self.store, page.iter().map(deletion).collect()).await?;
            count += page.len();
        }
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use api_server::MemoryStore;

    use super::*;

    #[tokio::test]
    async fn purge_deletes_a_limited_weight_in_each_transaction() {
        for (count, states_bytes, transactions) in [(20, 1_000_000, 5), (2, 9_000_000, 2), (1025, 0, 2)] {
            let store = MemoryStore::default();
            for number in 0..count {
                let entry = Entry { suffix: suffix(number, 0), states_bytes, ..Entry::default() };
                let put = |(key, value)| Op::Put { key, value, lease: 0 };
                let then = rows(&entry, Bytes::new()).into_iter().map(put).collect();
                store.txn(Txn { then, ..Txn::default() }).await.unwrap();
            }
            let before = store.read_index().await.unwrap();
            assert_eq!(Scan::new(&store, &[]).delete(|_| true).await.unwrap(), count as usize);
            assert_eq!(store.read_index().await.unwrap() - before, transactions, "{count} of {states_bytes}");
        }
    }
}
