//! Tests encryption over an in-memory store: what is stored, who can read it, and key rotations at every stage.

use std::sync::Arc;

use bytes::Bytes;
use expect_test::expect;

use super::key_ring::KeyRing;
use super::{EncryptedStore, EncryptionError, RING_KEY, RootKeys, new_root_key};
use crate::storage::memory::MemoryStore;
use crate::storage::store::{Compare, KeyRange, Op, Store, StoreError, Txn};

const SECRET: &str = "/registry/secrets/ns/a";

pub(super) struct Master {
    memory: MemoryStore,
    pub(super) encrypted: EncryptedStore,
    roots: Arc<Roots>,
}

#[derive(Debug)]
struct Roots(parking_lot::Mutex<String>);

#[dyn_async::dyn_async]
impl RootKeys for Roots {
    async fn read(&self) -> Result<String, StoreError> {
        Ok(self.0.lock().clone())
    }
}

fn roots(text: &str) -> Arc<Roots> {
    Arc::new(Roots(text.to_owned().into()))
}

pub(super) async fn master() -> Master {
    let (memory, roots) = (MemoryStore::default(), roots(&new_root_key(&[])));
    let encrypted = open(&memory, &roots).await.expect("opens");
    Master { memory, encrypted, roots }
}

async fn open(memory: &MemoryStore, roots: &Arc<Roots>) -> Result<EncryptedStore, EncryptionError> {
    EncryptedStore::open(Arc::new(memory.clone()), roots.clone()).await
}

pub(super) async fn put(store: &dyn Store, key: &str, value: &str) {
    let txn = Txn {
        then: vec![Op::Put {
            key: Bytes::copy_from_slice(key.as_bytes()),
            value: Bytes::copy_from_slice(value.as_bytes()),
            lease: 0,
        }],
        ..Txn::default()
    };
    store.txn(txn).await.expect("put");
}

async fn get(store: &dyn Store, key: &str) -> String {
    let entry = store.get(key.as_bytes()).await.expect("get").0;
    String::from_utf8_lossy(&entry.expect("there").value).into_owned()
}

async fn status(store: &EncryptedStore) -> String {
    serde_json::to_string(&store.status().await.expect("status")).expect("JSON")
}

#[tokio::test]
async fn secrets_are_stored_encrypted_and_other_objects_are_not() {
    let master = master().await;
    let mut watch = master.encrypted.watch(KeyRange::prefix(b"/registry/"), 2).await.expect("watch");
    put(&master.encrypted, SECRET, "{\"x\":1}").await;
    put(&master.encrypted, "/registry/configmaps/ns/a", "{}").await;
    let stored = get(&master.memory, SECRET).await;
    assert!(stored.starts_with("k8s:enc:aesgcm:v1:key1:"), "{stored}");
    assert_eq!(get(&master.encrypted, SECRET).await, "{\"x\":1}");
    assert_eq!(get(&master.memory, "/registry/configmaps/ns/a").await, "{}");
    let event = watch.next().await.expect("batch").events.remove(0);
    assert_eq!(event.current.expect("put").value, "{\"x\":1}");
    let range = KeyRange::prefix(b"/registry/secrets/");
    let list = master.encrypted.range(range, 0, 0).await.expect("range");
    assert_eq!(list.entries[0].value, "{\"x\":1}");
    let ring = get(&master.memory, RING_KEY).await;
    assert!(ring.starts_with("k8s:enc:aesgcm:v1:root1:"), "{ring}");
}

#[tokio::test]
async fn unencrypted_value_is_readable_but_a_value_copied_to_another_store_key_is_not_decrypted() {
    let master = master().await;
    put(&master.memory, SECRET, "{\"old\":1}").await;
    assert_eq!(get(&master.encrypted, SECRET).await, "{\"old\":1}");
    put(&master.encrypted, SECRET, "{}").await;
    let encrypted = master.memory.get(SECRET.as_bytes()).await.expect("get").0;
    let txn = Txn {
        then: vec![Op::Put {
            key: "/registry/secrets/mine/a".into(),
            value: encrypted.expect("there").value,
            lease: 0,
        }],
        ..Txn::default()
    };
    master.memory.txn(txn).await.expect("moved");
    let moved = get(&master.encrypted, "/registry/secrets/mine/a").await;
    assert!(moved.starts_with("k8s:enc:"), "it stays closed: {moved}");
}

#[tokio::test]
async fn key_rotation_re_encrypts_every_current_value_with_the_new_key() {
    let master = master().await;
    for n in 0..20 {
        put(&master.encrypted, &format!("/registry/secrets/ns/{n}"), &format!("{{\"n\":{n}}}")).await;
    }
    put(&master.memory, SECRET, "{\"plain\":1}").await;
    expect![[r#"{"keys":[{"name":"key1","state":"Active"}],"values":{"identity":1,"key1":20}}"#]]
        .assert_eq(&status(&master.encrypted).await);
    let before = master.memory.applied();
    master.encrypted.rotate().await.expect("rotates");
    expect![[r#"{"keys":[{"name":"key2","state":"Active"},{"name":"key1","state":"History"}],"values":{"key2":21}}"#]]
        .assert_eq(&status(&master.encrypted).await);
    assert_eq!(get(&master.encrypted, "/registry/secrets/ns/7").await, "{\"n\":7}");
    // A server that starts now reads a little of the past first.
    let again = open(&master.memory, &master.roots).await.expect("opens");
    let range = KeyRange::prefix(b"/registry/secrets/");
    let past = again.range(range, 0, before).await.expect("the past");
    assert!(past.entries.iter().all(|e| e.value.starts_with(b"{")));
    // The key goes with the history that needs it, and no sooner.
    master.encrypted.compact(before).await.expect("compacts");
    assert!(status(&master.encrypted).await.contains("key1"));
    let now = master.memory.applied();
    master.encrypted.compact(now).await.expect("compacts");
    expect![[r#"{"keys":[{"name":"key2","state":"Active"}],"values":{"key2":21}}"#]]
        .assert_eq(&status(&master.encrypted).await);
}

#[tokio::test]
async fn an_interrupted_encryption_key_rotation_is_completed_by_the_next_rotation() {
    let master = master().await;
    put(&master.encrypted, SECRET, "{\"a\":1}").await;
    let ring = master.encrypted.refresh().await.expect("ring");
    let replaced = master.encrypted.replace_ring(ring.with_new_key()).await;
    assert!(replaced.expect("replaced"));
    put(&master.encrypted, "/registry/secrets/ns/b", "{\"b\":1}").await;
    expect![[
        r#"{"keys":[{"name":"key2","state":"Active"},{"name":"key1","state":"Opening"}],"values":{"key1":1,"key2":1}}"#
    ]]
    .assert_eq(&status(&master.encrypted).await);
    master.encrypted.rotate().await.expect("goes on");
    expect![[r#"{"keys":[{"name":"key2","state":"Active"},{"name":"key1","state":"History"}],"values":{"key2":2}}"#]]
        .assert_eq(&status(&master.encrypted).await);
}

#[tokio::test]
async fn master_with_outdated_encryption_keys_still_writes_with_the_newest_key() {
    let master = master().await;
    let other = open(&master.memory, &master.roots).await.expect("another master");
    put(&master.encrypted, SECRET, "{\"v\":1}").await;
    master.encrypted.rotate().await.expect("rotates");
    assert_eq!(get(&other, SECRET).await, "{\"v\":1}");
    let third = open(&master.memory, &master.roots).await.expect("another master");
    master.encrypted.rotate().await.expect("rotates again");
    put(&third, SECRET, "{\"v\":2}").await;
    assert!(get(&master.memory, SECRET).await.starts_with("k8s:enc:aesgcm:v1:key3:"));
    // The condition of the write itself still decides.
    let stale = Txn {
        compares: vec![Compare::ModRevision { key: SECRET.into(), revision: 1 }],
        then: vec![Op::Put { key: SECRET.into(), value: "{}".into(), lease: 0 }],
        otherwise: vec![Op::Get { key: SECRET.into() }],
        fence: None,
    };
    let result = other.txn(stale).await.expect("txn");
    assert!(!result.succeeded);
    assert_eq!(result.gets.len(), 1);
    assert_eq!(result.gets[0].as_ref().expect("there").value, "{\"v\":2}", "opened");
}

#[tokio::test]
async fn opening_a_store_without_its_root_key_fails() {
    let master = master().await;
    let missing = open(&master.memory, &roots("")).await.err();
    assert!(matches!(missing, Some(EncryptionError::RootUnusable)));
    let other = new_root_key(&[]);
    let wrong = open(&master.memory, &roots(&other)).await.err().expect("refused");
    assert!(wrong.to_string().contains("under another root key"), "{wrong}");

    let both = format!("{other}\n{}", master.roots.0.lock());
    open(&master.memory, &roots(&both)).await.expect("the second key of that name fits");
}

#[tokio::test]
async fn root_key_is_replaced_by_putting_another_first_and_rotating() {
    let master = master().await;
    let other = open(&master.memory, &master.roots).await.expect("another master");
    put(&master.encrypted, SECRET, "{\"a\":1}").await;
    let old = master.roots.0.lock().clone();
    let new = new_root_key(&[&old]);
    *master.roots.0.lock() = format!("{new}\n{old}");
    master.encrypted.rotate().await.expect("rotates");
    *master.roots.0.lock() = new;
    assert!(get(&master.memory, RING_KEY).await.starts_with("k8s:enc:aesgcm:v1:root2:"));
    assert_eq!(get(&other, SECRET).await, "{\"a\":1}");
}

#[tokio::test]
async fn reading_a_value_encrypted_with_an_unknown_key_fails_instead_of_returning_not_found() {
    let master = master().await;
    let foreign = KeyRing::first().with_new_key();
    let value = foreign.primary().encrypt(SECRET.as_bytes(), b"{}");
    let txn = Txn { then: vec![Op::Put { key: SECRET.into(), value, lease: 0 }], ..Txn::default() };
    master.memory.txn(txn).await.expect("put");
    let error = master.encrypted.get(SECRET.as_bytes()).await.expect_err("unknown");
    assert!(matches!(&error, StoreError::Internal(why) if why.contains("key2")), "{error}");
}

#[tokio::test]
async fn watch_that_feeds_the_cache_omits_previous_values_of_secrets_but_other_watches_have_them() {
    let master = master().await;
    let store = &master.encrypted;
    let from = store.read_index().await.expect("a revision") + 1;
    for key in [SECRET, "/registry/events/ns/a"] {
        put(store, key, "1").await;
        put(store, key, "2").await;
    }
    let all = || KeyRange::prefix(b"/registry/");
    for (watch, expect) in
        [(store.watch(all(), from).await, ">1 1>2 >1 1>2"), (store.watch_for_cache(all(), from).await, ">1 >2 >1 1>2")]
    {
        let (mut watch, mut seen) = (watch.expect("a watch"), Vec::new());
        while seen.len() < 4 {
            for event in watch.next().await.expect("a batch").events {
                let [before, now] =
                    [event.previous, event.current].map(|entry| entry.map(|entry| entry.value).unwrap_or_default());
                seen.push(format!("{}>{}", before.escape_ascii(), now.escape_ascii()));
            }
        }
        assert_eq!(seen.join(" "), expect);
    }
}

#[tokio::test]
async fn keys_of_encrypted_objects_are_listed() {
    let master = master().await;
    put(&master.encrypted, SECRET, "{}").await;
    assert_eq!(master.encrypted.keys(KeyRange::prefix(b"/registry/secrets/"), 0).await.expect("keys"), [SECRET]);
}
