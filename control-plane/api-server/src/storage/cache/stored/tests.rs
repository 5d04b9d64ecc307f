//! Tests that all layouts of the watch cache return the same results. A cache that indexes its objects by node, and a cache that holds only
//! keys and reads the objects from the store, are compared with a plain cache of whole objects.

use std::task::{Context, Waker};

use api_machinery::KindTable;
use bytes::Bytes;
use features::Features;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use serde_json::json;
use tokio_util::sync::CancellationToken;

use super::*;
use crate::storage::cache::Change;
use crate::storage::memory::MemoryStore;
use crate::storage::scope::{Keys, ReadRevision};
use crate::storage::selection::Selection;
use crate::storage::store::{Op, Store, Txn};

/// One key prefix for each way in which the watch cache can hold a kind: as whole objects, as whole objects indexed by node, and as keys
/// only.
const PREFIXES: [&str; 3] = ["/registry/secrets/", "/registry/pods/", "/registry/events/"];

/// Makes the same random put or delete under each of the three key `PREFIXES`, in one transaction. Returns the transaction's revision.
async fn write(store: &MemoryStore, random: &mut StdRng) -> Revision {
    let [namespace, name, node, action] = [2, 8, 3, 4].map(|end| random.random_range(0..end));
    let value = json!({"metadata": {"name": format!("{namespace}{name}")}, "spec": {"nodeName": "n".repeat(node)}});
    let op = |prefix| {
        let key = format!("{prefix}{namespace}/{name}").into();
        match action {
            0 => Op::Delete { key },
            _ => Op::Put { key, value: value.to_string().into(), lease: 0 },
        }
    };
    let txn = Txn { then: PREFIXES.map(op).into(), ..Txn::default() };
    store.txn(txn).await.expect("written").revision
}

fn scopes(table: &KindTable) -> Vec<Arc<Scope>> {
    let pods = table.iter().find(|kind| kind.kind == "Pod").expect("built in");
    let scope = |namespace, fields| {
        let selection = Selection::new(pods, "", fields).expect("valid");
        Arc::new(Scope::new(namespace, Keys::in_namespace(namespace), selection, ReadRevision::Any))
    };
    let selectors = ["", "spec.nodeName=n", "spec.nodeName=", "spec.nodeName!=n"];
    selectors.iter().flat_map(|fields| [scope("", fields), scope("0", fields)]).collect()
}

fn shown(selected: &Selected) -> (Vec<Bytes>, bool) {
    (selected.objects.iter().map(|object| object.json().into_owned()).collect(), selected.more)
}

fn sent(mut watch: Watch) -> Vec<Bytes> {
    let _ = watch.poll_more(&mut Context::from_waker(Waker::noop()));
    let line = |change| match change {
        Change::Exists(object) => object.json().into_owned(),
        Change::Complete(revision) => revision.to_string().into(),
        Change::Event(event, event_type) => event.line(event_type),
    };
    std::iter::from_fn(|| watch.next_change()).map(line).collect()
}

#[tokio::test]
async fn watch_cache_gives_the_same_results_with_whole_objects_a_node_index_or_only_keys() {
    let (store, table) = (MemoryStore::default(), KindTable::of(Features::NEWEST));
    let mut random = StdRng::seed_from_u64(1);
    // So many that the start loads objects, and does not only replay changes.
    while write(&store, &mut random).await < 1100 {}
    let caches = Arc::new(Caches::new(Arc::new(store.clone()), &table));
    let feed = caches.clone();
    tokio::spawn(async move { feed.run(CancellationToken::new()).await });
    let all = PREFIXES.map(|prefix| caches.at_prefix(prefix));
    let [plain, indexed, events] = &all;
    for scope in scopes(&table).iter().cycle().take(80) {
        let before = caches.catch_up().await.expect("current");
        let mut watches = Vec::new();
        for cache in &all {
            watches.push(caches.watch_from_now(cache, scope.clone(), true).await.expect("read"));
        }
        for _ in 0..6 {
            write(&store, &mut random).await;
        }
        let now = caches.catch_up().await.expect("current");
        let lines: Vec<_> = watches.into_iter().map(sent).collect();
        assert_eq!([&lines[1], &lines[2]], [&lines[0]; 2]);
        assert_eq!((events.len(), events.all(scope).len()), (plain.len(), 0));
        for limit in 0..8 {
            let page = Page { from: "1".repeat(random.random_range(0..2)), limit };
            assert_eq!(shown(&indexed.select(scope, &page)), shown(&plain.select(scope, &page)));
            for revision in [100, before, now] {
                let expected = plain.select_at(revision, scope, &page).expect("held");
                let by_index = indexed.select_at(revision, scope, &page).expect("held");
                assert_eq!(shown(&by_index), shown(&expected));
                for cache in &all {
                    let stored = caches.select_stored(cache, scope, &page, revision).await.expect("read");
                    assert_eq!(shown(&stored), shown(&expected));
                    let again = caches.select_stored(cache, scope, &page, revision).await;
                    let mut pairs = again.expect("read").objects.into_iter().zip(&stored.objects);
                    assert!(pairs.all(|(a, b)| Arc::ptr_eq(&a, b)), "readers share");
                    assert!(revision < now || stored.remaining == expected.remaining);
                }
            }
        }
    }
}
