//! An index of the size and age of every journal entry, so that the journal can be trimmed without reading it. The index is loaded once,
//! and then kept current by a watch on the store.

use std::collections::BTreeMap;

use api_machinery::{Status, Timestamp};
use api_server::{Entry as StoreEntry, Revision, Store, StoreWatch, from_store};
use serde::Deserialize;

use crate::journal::{self, Deletion, ENTRY_BYTES, SECRETS, Scan};
use crate::retention::{Weighed, excess};

pub(crate) struct Index {
    scopes: BTreeMap<Box<str>, BTreeMap<Suffix, Summary>>,
    /// The store watch that delivers the journal's changes. It is read only when the index is brought up to date, so a write wakes no task.
    watch: Box<dyn StoreWatch>,
    /// The store revision up to which the journal's changes have been read from `watch` and added to the index.
    revision: Revision,
    /// The size with which all entries count against the journal's limit.
    pub bytes: u64,
}

/// A journal entry's key suffix, stored as the two numbers that [`journal::Entry::new_suffix`] formats. The numbers need only a third of
/// the memory that their text does.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Suffix {
    microsecond: i64,
    random: u64,
}

impl Suffix {
    fn parse(text: &str) -> Option<Self> {
        let (time, random) = text.split_at_checked(text.len().checked_sub(16)?)?;
        Some(Self {
            microsecond: u64::from_str_radix(time, 16).ok()? as i64,
            random: u64::from_str_radix(random, 16).ok()?,
        })
    }

    fn text(self) -> String {
        journal::suffix(self.microsecond, self.random)
    }
}

/// The fields of a journal entry that are needed to trim the journal.
struct Summary {
    id: u64,
    states_bytes: u32,
    is_secret: bool,
}

impl Summary {
    fn weight(&self) -> u64 {
        ENTRY_BYTES + u64::from(self.states_bytes)
    }

    fn decode(stored: &StoreEntry) -> Option<Self> {
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct EntryFields<'a> {
            #[serde(borrow)]
            change: ChangeFields<'a>,
            states_bytes: u32,
        }
        #[derive(Deserialize)]
        struct ChangeFields<'a> {
            group: &'a str,
            resource: &'a str,
        }
        let entry: EntryFields = serde_json::from_str(str::from_utf8(&stored.value).ok()?).ok()?;
        Some(Self {
            id: stored.create_revision,
            states_bytes: entry.states_bytes,
            is_secret: (entry.change.group, entry.change.resource) == SECRETS,
        })
    }
}

impl Index {
    /// Builds the index from all journal entries. They are read in pages, each at a possibly different revision, so the index is consistent
    /// only once [`Self::follow`] has reached the newest revision.
    pub async fn load(store: &dyn Store) -> Result<Self, Status> {
        let revision = store.read_index().await.map_err(from_store)?;
        let watch = store.watch(journal::all_entries(), revision + 1).await;
        let mut index = Self { scopes: BTreeMap::new(), watch: watch.map_err(from_store)?, revision, bytes: 0 };
        let mut scan = Scan::new(store, &[]);
        while let Some(page) = scan.next_newest().await? {
            for stored in &page {
                index.set(&stored.key, Summary::decode(stored));
            }
        }
        Ok(index)
    }

    /// Updates this index of the change journal with the store's watch events up to `revision`. The store must already have reached that
    /// revision. After an error, the index must be loaded again.
    pub async fn follow(&mut self, revision: Revision) -> Result<(), Status> {
        while self.revision < revision {
            let batch = self.watch.next().await.map_err(from_store)?;
            for event in &batch.events {
                self.set(&event.key, event.current.as_ref().and_then(Summary::decode));
            }
            self.revision = batch.revision;
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    fn set(&mut self, key: &[u8], summary: Option<Summary>) {
        let parsed = journal::parse_key(key).and_then(|(scope, text)| Some((scope, Suffix::parse(text)?)));
        let Some((scope, suffix)) = parsed else {
            return;
        };
        let entries = self.scopes.entry(scope.into()).or_default();
        self.bytes += summary.as_ref().map_or(0, Summary::weight);
        let former = match summary {
            Some(summary) => entries.insert(suffix, summary),
            None => entries.remove(&suffix),
        };
        self.bytes -= former.as_ref().map_or(0, Summary::weight);
        if entries.is_empty() {
            self.scopes.remove(scope);
        }
    }

    /// Returns the journal entries to delete: those older than `oldest`, and enough others to bring the journal's total
    /// size down to `limit` bytes.
    pub fn deletions(&self, limit: u64, oldest: Option<Timestamp>) -> Vec<Deletion> {
        let oldest = oldest.map_or(i64::MIN, Timestamp::as_microsecond);
        let is_expired = |suffix: &Suffix| suffix.microsecond < oldest;
        let weigh = |entries: &BTreeMap<Suffix, Summary>| {
            let kept = entries.iter().filter(|(suffix, _)| !is_expired(suffix));
            kept.map(|(_, entry)| Weighed { id: entry.id, bytes: entry.weight() }).collect()
        };
        let dropped = excess(self.scopes.values().map(weigh).collect(), limit);
        let mut deletions = Vec::new();
        for (scope, entries) in &self.scopes {
            for (suffix, entry) in entries {
                if is_expired(suffix) || dropped.binary_search(&entry.id).is_ok() {
                    let suffix = suffix.text();
                    let keys = [journal::entry_key(scope, &suffix), journal::states_key(entry.is_secret, &suffix)];
                    deletions.push(Deletion { keys, weight: entry.weight() });
                }
            }
        }
        deletions
    }
}

#[cfg(test)]
mod tests {
    use api_server::{MemoryStore, Op, Txn};
    use bytes::Bytes;
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;
    use crate::api::Change;
    use crate::journal::{CRDS, Entry, NAMESPACES};

    fn time(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn entry() -> impl Strategy<Value = Entry> {
        let kinds = select(vec![NAMESPACES, SECRETS, CRDS, ("example.com", "secrets")]);
        (kinds, "[ab]?", "[ab]", ".{0,9}", 0..100_i64, 0..9000_u64).prop_map(
            |((group, resource), namespace, name, user, second, states_bytes)| Entry {
                change: Change {
                    group: group.into(),
                    resource: resource.into(),
                    namespace,
                    name,
                    user,
                    time: time(second),
                    ..Change::default()
                },
                suffix: Entry::new_suffix(time(second)),
                states_bytes,
                ..Entry::default()
            },
        )
    }

    /// Returns the store keys that must be deleted to trim the change journal to `limit` bytes and to entries not older than `oldest`. It
    /// decodes every entry instead of using the index, so that tests can compare the two results.
    async fn by_scan(store: &dyn Store, limit: u64, oldest: Timestamp) -> Vec<Deletion> {
        let all = Scan::new(store, &[]).collect(|_| true).await.unwrap();
        let mut scopes = BTreeMap::<&str, Vec<Weighed>>::new();
        for entry in &all {
            let kept = (entry.change.time >= oldest).then(|| Weighed { id: entry.change.id, bytes: entry.weight() });
            scopes.entry(entry.scope()).or_default().extend(kept);
        }
        let dropped = excess(scopes.into_values().collect(), limit);
        let goes = |entry: &&Entry| entry.change.time < oldest || dropped.contains(&entry.change.id);
        let keys = |entry: &Entry| {
            let rows = journal::rows(entry, Bytes::from_static(b"states"));
            Deletion { keys: [rows[0].0.clone(), rows[1].0.clone()], weight: entry.weight() }
        };
        let mut keys = Vec::from_iter(all.iter().filter(goes).map(keys));
        keys.sort();
        keys
    }

    async fn record(store: &dyn Store, entry: &Entry) {
        let put = |(key, value)| Op::Put { key, value, lease: 0 };
        let then = journal::rows(entry, Bytes::new()).into_iter().map(put).collect();
        store.txn(Txn { then, ..Txn::default() }).await.unwrap();
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn journal_index_selects_the_same_entries_for_trimming_as_a_full_scan(rounds in vec((vec(entry(), 0..12), 0..60_000_u64, 0..40_i64), 1..5)) {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async {
                let (store, mut index) = (MemoryStore::default(), None);
                for (entries, limit, oldest) in rounds {
                    for entry in &entries {
                        record(&store, entry).await;
                    }
                    let mut current = match index.take() {
                        Some(index) => index,
                        None => Index::load(&store).await.unwrap(),
                    };
                    current.follow(store.read_index().await.unwrap()).await.unwrap();
                    let all = Scan::new(&store, &[]).collect(|_| true).await.unwrap();
                    assert_eq!(current.bytes, all.iter().map(Entry::weight).sum::<u64>());
                    let mut keys = current.deletions(limit, Some(time(oldest)));
                    keys.sort();
                    assert_eq!(keys, by_scan(&store, limit, time(oldest)).await);
                    journal::delete(&store, keys).await.unwrap();
                    index = Some(current);
                }
            });
        }
    }
}
