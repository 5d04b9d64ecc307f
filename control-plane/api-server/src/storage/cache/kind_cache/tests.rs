//! Tests that every way to read from the cache of a kind returns exactly the objects that the request covers (its `Scope`), such as those
//! of one namespace.

use std::collections::BTreeSet;
use std::task::{Context, Waker};

use api_machinery::KindTable;
use bytes::Bytes;
use features::Features;
use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;
use crate::storage::cache::Change;
use crate::storage::scope::ReadRevision;
use crate::storage::selection::Selection;
use crate::storage::store::Entry;

/// Namespace names that test the bounds of key ranges. Some are prefixes of others, and continue with a character that sorts before or
/// after the `/` that follows a namespace in a key.
const NAMESPACES: [&str; 8] = ["a", "a-b", "a.b", "a0", "aa", "ab", "b", "default"];

fn put(cache: &KindCache, namespace: &str, name: &str, revision: Revision) {
    let key = Bytes::from(format!("/registry/secrets/{namespace}/{name}"));
    let value = format!(r#"{{"metadata":{{"namespace":"{namespace}","name":"{name}"}}}}"#);
    let entry =
        Entry { key: key.clone(), value: value.into(), create_revision: revision, mod_revision: revision, lease: 0 };
    cache.apply(&[StoreEvent { key, revision, current: Some(entry), previous: None }]);
}

fn keys<'a>(objects: impl IntoIterator<Item = &'a Arc<CachedObject>>) -> BTreeSet<String> {
    objects.into_iter().map(|o| o.key.to_string()).collect()
}

/// Returns the keys that a watch has ready to send, as two sets: the keys of its initial objects, and the keys of its change events.
fn sent(mut watch: Watch) -> (BTreeSet<String>, BTreeSet<String>) {
    // Ready or not: what is there is taken.
    let _ = watch.poll_more(&mut Context::from_waker(Waker::noop()));
    let (mut existing, mut changed) = (BTreeSet::new(), BTreeSet::new());
    while let Some(change) = watch.next_change() {
        match change {
            Change::Exists(object) => existing.insert(object.key.to_string()),
            Change::Event(event, _) => changed.insert(event.key().to_owned()),
            Change::Complete(_) => continue,
        };
    }
    (existing, changed)
}

#[test]
fn bookmark_is_never_older_than_the_start_of_the_watch_or_its_last_event() {
    let prefix = "/registry/secrets/".to_owned();
    let cache = KindCache::new(prefix, Layout::Whole, Arc::default(), 5);
    let watch = cache.watch_after(10, Scope::everything().into());
    let mut watch = watch.expect("a revision that the cache has not reached");
    assert!(!watch.allows_bookmark(9) && watch.allows_bookmark(10));

    put(&cache, "a", "x", 12);
    let polled = watch.poll_more(&mut Context::from_waker(Waker::noop()));
    assert!(polled.is_ready() && watch.next_change().is_some());
    assert!(!watch.allows_bookmark(11) && watch.allows_bookmark(12));
}

#[test]
fn reads_of_a_namespace_exclude_namespaces_with_similar_names() {
    let cache = KindCache::new("/registry/secrets/".into(), Layout::Whole, Arc::default(), 0);
    cache.reset(BTreeMap::new(), 1);
    let mut revision = 1;
    let mut write = |name: &str| {
        for namespace in NAMESPACES {
            revision += 1;
            put(&cache, namespace, name, revision);
        }
        revision
    };
    let old = write("x");
    write("y");
    for namespace in NAMESPACES {
        let scope = Arc::new(Scope::in_namespace(namespace));
        let own = |names: &[&str]| -> BTreeSet<String> { names.iter().map(|n| format!("{namespace}/{n}")).collect() };
        let (x, y, both, none) = (own(&["x"]), own(&["y"]), own(&["x", "y"]), own(&[]));
        let page = Page::default();
        assert_eq!(keys(&cache.all(&scope)), both, "list");
        let then = cache.select_at(old, &scope, &page).expect("held");
        assert_eq!(keys(&then.objects), x, "list at a revision");
        let started = cache.watch_from_now(scope.clone(), true);
        assert_eq!(sent(started), (both, none.clone()), "watch from now");
        let silent = cache.watch_from_now(scope.clone(), false);
        assert_eq!(sent(silent), (none.clone(), none.clone()));
        let resumed = cache.watch_after(old, scope.clone()).expect("held");
        assert_eq!(sent(resumed), (none, y.clone()), "watch after a revision");
        let behind = Page { from: "x\0".into(), limit: 5 };
        let rest = cache.select(&scope, &behind);
        assert_eq!(keys(&rest.objects), y, "next page");
        assert_eq!((rest.more, rest.remaining), (false, Some(0)));
    }
}

#[test]
fn watch_cache_returns_the_objects_changed_since_a_revision_or_falls_back_to_a_full_list() {
    let cache = KindCache::new("/registry/secrets/".into(), Layout::Whole, Arc::default(), 0);
    for (name, revision) in [("a", 1), ("b", 2), ("c", 3), ("b", 4)] {
        put(&cache, "n", name, revision);
    }
    cache.apply(&[StoreEvent { key: "/registry/secrets/n/c".into(), revision: 5, current: None, previous: None }]);
    let since = |revision| {
        let changed = cache.changed_since(revision);
        assert_eq!(changed.revision, 5);
        let show = |o: &ChangedObject| format!("{}/{}@{} {}", o.namespace, o.name, o.revision, o.json.is_some());
        (changed.is_full_list, Vec::from_iter(changed.objects.iter().map(show)).join(", "))
    };
    let all = (true, "n/a@1 true, n/b@4 true".to_owned());
    assert_eq!(since(Some(1)), (false, "n/b@4 true, n/c@5 false".to_owned()));
    assert_eq!(since(Some(5)), (false, String::new()));
    assert_eq!(since(None), all);
    cache.state.write().history = History::new(4);
    assert_eq!(since(Some(3)), all);
}

/// Writes the `states` of one Secret in turn, where `null` deletes it. Returns what a watcher of `scope` observes after each write: the
/// event's type, `-` if the watcher is not woken, or `nothing` if it is woken but gets no event.
fn woken(scope: Scope, states: &[Value]) -> String {
    let cache = KindCache::new(SECRETS_PREFIX.into(), Layout::Whole, Arc::default(), 0);
    let mut watch = cache.watch_from_now(Arc::new(scope), false);
    let key = Bytes::from(format!("{SECRETS_PREFIX}n/a"));
    let mut seen = Vec::new();
    for (revision, state) in (1..).zip(states) {
        let current = (!state.is_null()).then(|| Entry {
            key: key.clone(),
            value: state.to_string().into(),
            create_revision: 1,
            mod_revision: revision,
            lease: 0,
        });
        cache.apply(&[StoreEvent { key: key.clone(), revision, current, previous: None }]);
        let polled = watch.poll_more(&mut Context::from_waker(Waker::noop()));
        seen.push(match watch.next_change() {
            Some(Change::Event(_, event_type)) => event_type.as_str(),
            _ if polled.is_ready() => "nothing",
            _ => "-",
        });
    }
    seen.join(" ")
}

#[test]
fn watcher_is_woken_for_a_change_that_its_selectors_exclude_only_if_the_object_is_large() {
    let secret = |app: &str, secret_type: &str, bytes: usize| {
        let metadata = json!({"labels": {"app": app}, "annotations": {"a": "x".repeat(bytes)}});
        json!({"metadata": metadata, "type": secret_type})
    };
    let states = [
        secret("b", "t", 1),
        secret("a", "t", 1),
        secret("a", "t", 2),
        secret("a", "u", 2),
        secret("b", "u", 2),
        secret("b", "u", 100_000),
        secret("a", "t", 100_000),
        Value::Null,
    ];
    let kinds = KindTable::of(Features::NEWEST);
    let kind = kinds.kind("", "Secret").expect("a known kind");
    let selection = Selection::new(kind, "app=a", "type=t").expect("valid selectors");
    let scope = Scope::new("n", Keys::in_namespace("n"), selection, ReadRevision::Any);
    assert_eq!(woken(scope, &states), "- ADDED MODIFIED DELETED - nothing ADDED DELETED");
}

#[test]
fn metadata_watcher_is_woken_only_when_a_watched_field_changes() {
    let states = [
        json!({"metadata": {"uid": "1"}}),
        json!({"metadata": {"uid": "1", "labels": {"uid": "2"}}, "finalizers": ["a"]}),
        json!({"metadata": {"uid": "1", "finalizers": ["a"]}}),
        json!({"type": "x".repeat(100_000), "metadata": {"uid": "1", "finalizers": ["a"]}}),
        json!({"metadata": {"uid": "1", "finalizers": ["b"]}}),
        json!({"metadata": {"uid": "1"}}),
        json!({"metadata": {"uid": "2"}}),
        Value::Null,
    ];
    assert_eq!(
        woken(Scope::of_metadata(&["uid", "finalizers"]), &states),
        "ADDED - MODIFIED - MODIFIED MODIFIED MODIFIED DELETED"
    );
}

/// Generates the states of a Secret, small and large, with `null` for its deletion.
fn secret_states() -> impl Strategy<Value = Vec<Value>> {
    let padding = prop::sample::select(vec![0, 1, 2, 3, 40_000]);
    let secret = ("[ab]", "[tu]", "[12]", padding).prop_map(|(app, secret_type, uid, bytes)| {
        let annotations = json!({"a": "x".repeat(bytes)});
        let metadata = json!({"annotations": annotations, "labels": {"app": app}, "uid": uid});
        json!({"metadata": metadata, "type": secret_type})
    });
    let state = prop::option::weighted(0.8, secret).prop_map(Option::unwrap_or_default);
    prop::collection::vec(state, 1..8)
}

/// Returns the event types that a watcher would report for the successive `states` of an object if it received every change and filtered
/// afterwards. `shows` says whether a state is visible to the watcher, and `reports` whether an update between two visible states is
/// reported.
fn filtered_afterwards(
    states: &[Value],
    shows: impl Fn(&Value) -> bool,
    reports: impl Fn(&Value, &Value) -> bool,
) -> String {
    let before = std::iter::once(&Value::Null).chain(states);
    let event = |(before, now): (&Value, &Value)| match (shows(before), shows(now)) {
        (false, true) => "ADDED",
        (true, false) => "DELETED",
        (true, true) if reports(before, now) => "MODIFIED",
        _ => "-",
    };
    Vec::from_iter(before.zip(states).map(event)).join(" ")
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn filtering_events_before_waking_a_watcher_gives_the_same_events_as_filtering_after(states in secret_states()) {
        let kinds = KindTable::of(Features::NEWEST);
        let kind = kinds.kind("", "Secret").expect("a known kind");
        let selection = Selection::new(kind, "app=a", "type=t").expect("valid selectors");
        let scope = Scope::new("n", Keys::in_namespace("n"), selection, ReadRevision::Any);
        let is_selected = |state: &Value| state["metadata"]["labels"]["app"] == "a" && state["type"] == "t";
        prop_assert_eq!(woken(scope, &states).replace("nothing", "-"), filtered_afterwards(&states, is_selected, |_, _| true));
        let is_replaced = |before: &Value, now: &Value| before["metadata"]["uid"] != now["metadata"]["uid"];
        prop_assert_eq!(woken(Scope::of_metadata(&["uid"]), &states), filtered_afterwards(&states, Value::is_object, is_replaced));
    }
}

/// Copies each object, and records how many of the originals are still in memory at that time.
#[derive(Debug)]
struct Copies {
    originals: Vec<std::sync::Weak<CachedObject>>,
    in_memory: Mutex<Vec<usize>>,
}

impl Presentation for Copies {
    fn of(&self, object: &CachedObject, _: &mut GrowthBudget) -> Option<Arc<CachedObject>> {
        self.in_memory.lock().push(self.originals.iter().filter(|original| original.strong_count() > 0).count());
        CachedObject::new(object.key.clone(), &object.rewritten(object.parse())).map(Arc::new)
    }
}

#[test]
fn new_presentation_frees_each_object_before_it_copies_the_next() {
    let cache = KindCache::new("/registry/secrets/".to_owned(), Layout::Whole, Arc::default(), 0);
    for revision in 1..=3 {
        put(&cache, "a", &revision.to_string(), revision);
    }
    cache.state.write().history = History::new(3);
    let originals = cache.all(&Scope::everything()).iter().map(Arc::downgrade).collect();
    let copies = Arc::new(Copies { originals, in_memory: Mutex::default() });
    cache.present(Some(copies.clone()));
    assert_eq!(*copies.in_memory.lock(), [3, 2, 1]);
}
