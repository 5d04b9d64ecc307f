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
    HISTORY_SECRETS_PREFIX, KeyRange, Op, Revision, Store, StoreError, Txn, from_store,
};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::api::Change;
use crate::states::States;

/// All keys of the journal begin with this. It is outside of `/xebec/`, all of which a master of 0.3 reads at its start.
pub const PREFIX: &str = "/xebec-history/";
pub(crate) const NAMESPACES: (&str, &str) = ("", "namespaces");
pub(crate) const ENDPOINTS: (&str, &str) = ("", "endpoints");
pub(crate) const SECRETS: (&str, &str) = ("", "secrets");
pub(crate) const CLAIMS: (&str, &str) = ("", "persistentvolumeclaims");
pub(crate) const CRDS: (&str, &str) = ("apiextensions.k8s.io", "customresourcedefinitions");

/// What an entry counts beside its object. It bounds the number of entries, and with it the cost of a scan.
const ENTRY_BYTES: u64 = 4096;
const PAGE_ENTRIES: usize = 4000;
/// Two operations each, within etcd's limit of 128.
const DELETIONS_PER_TXN: usize = 64;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Entry {
    pub change: Change,
    /// Makes the keys unique.
    pub suffix: String,
    /// The version in which the object was stored.
    pub api_version: String,
    pub is_custom: bool,
    /// Tells a namespace from earlier ones of its name.
    pub namespace_uid: String,
    /// The UIDs of a deleted object's owners.
    pub owners: Vec<String>,
    /// The number of objects that a deleted CRD had.
    pub instances: usize,
    /// The volume of a deleted claim.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub volume: Option<FormerVolume>,
    pub states_bytes: u64,
}

impl Entry {
    /// Keys in the order of time keep new entries together in the store's files.
    pub fn new_suffix(now: Timestamp) -> String {
        format!(
            "{:014x}{:016x}",
            now.as_microsecond(),
            rand::random::<u64>()
        )
    }

    /// The namespace to whose history the change belongs; empty for the cluster.
    pub fn scope(&self) -> &str {
        match self.change.group_resource() {
            NAMESPACES => &self.change.name,
            _ => &self.change.namespace,
        }
    }

    /// What it counts against the journal's limit, in bytes.
    pub fn weight(&self) -> u64 {
        ENTRY_BYTES + self.states_bytes
    }

    fn key(&self) -> Bytes {
        [PREFIX, "changes/", self.scope(), "/", &self.suffix]
            .concat()
            .into()
    }

    fn states_key(&self) -> Bytes {
        match self.change.group_resource() {
            SECRETS => [HISTORY_SECRETS_PREFIX, &self.suffix].concat().into(),
            _ => [PREFIX, "objects/", &self.suffix].concat().into(),
        }
    }
}

pub(crate) fn puts(entry: &Entry, states: Bytes) -> Vec<Op> {
    let put = |key, value| Op::Put {
        key,
        value,
        lease: 0,
    };
    let json = serde_json::to_vec(entry).expect("an entry is JSON");
    let states = (!states.is_empty()).then(|| put(entry.states_key(), states));
    [put(entry.key(), json.into())]
        .into_iter()
        .chain(states)
        .collect()
}

/// None if the entry has no states, was dropped meanwhile, or cannot be decrypted.
pub(crate) async fn states(store: &dyn Store, entry: &Entry) -> Result<Option<States>, Status> {
    match store.get(&entry.states_key()).await {
        Ok((found, _)) => Ok(found.and_then(|found| States::decode(&found.value))),
        Err(StoreError::Internal(error)) => {
            tracing::warn!(
                error,
                change = entry.change.id,
                "failed to read an object from the journal"
            );
            Ok(None)
        }
        Err(error) => Err(from_store(error)),
    }
}

pub(crate) async fn delete(store: &dyn Store, entries: &[Entry]) -> Result<(), Status> {
    for entries in entries.chunks(DELETIONS_PER_TXN) {
        let keys = entries
            .iter()
            .flat_map(|entry| [entry.key(), entry.states_key()]);
        let then = keys.map(|key| Op::Delete { key }).collect();
        store
            .txn(Txn {
                then,
                ..Txn::default()
            })
            .await
            .map_err(from_store)?;
    }
    Ok(())
}

/// Reads entries page by page, all at one revision. They are not in the order of their IDs.
pub(crate) struct Scan<'a> {
    store: &'a dyn Store,
    ranges: Vec<KeyRange>,
    revision: Revision,
}

impl<'a> Scan<'a> {
    /// Of the whole journal if `scopes` is empty.
    pub fn new(store: &'a dyn Store, scopes: &[&str]) -> Self {
        let range = |below: &str| KeyRange::prefix(format!("{PREFIX}changes/{below}").as_bytes());
        let ranges = match scopes {
            [] => vec![range("")],
            _ => scopes
                .iter()
                .map(|scope| range(&format!("{scope}/")))
                .collect(),
        };
        Self {
            store,
            ranges,
            revision: 0,
        }
    }

    pub async fn next_page(&mut self) -> Result<Option<Vec<Entry>>, Status> {
        let Some(range) = self.ranges.pop() else {
            return Ok(None);
        };
        tokio::task::yield_now().await;
        let page = self
            .store
            .range(range.clone(), PAGE_ENTRIES, self.revision)
            .await
            .map_err(from_store)?;
        if self.revision == 0 {
            self.revision = page.revision;
        }
        if let Some(last) = page.entries.last().filter(|_| page.more) {
            let start = [&last.key[..], b"\0"].concat().into();
            self.ranges.push(KeyRange { start, ..range });
        }
        let entries = page.entries.iter().filter_map(|stored| {
            let mut entry: Entry = serde_json::from_slice(&stored.value).ok()?;
            entry.change.id = stored.create_revision;
            Some(entry)
        });
        Ok(Some(entries.collect()))
    }

    /// The entries that pass `test`, the oldest first.
    pub async fn collect(mut self, test: impl Fn(&Entry) -> bool) -> Result<Vec<Entry>, Status> {
        let mut found = Vec::new();
        while let Some(page) = self.next_page().await? {
            found.extend(page.into_iter().filter(&test));
        }
        found.sort_by_key(|entry| entry.change.id);
        Ok(found)
    }

    /// Deletes the entries that pass `test`, and returns their number.
    pub async fn delete(mut self, test: impl Fn(&Entry) -> bool) -> Result<usize, Status> {
        let mut count = 0;
        while let Some(mut page) = self.next_page().await? {
            page.retain(&test);
            delete(self.store, &page).await?;
            count += page.len();
        }
        Ok(count)
    }
}
