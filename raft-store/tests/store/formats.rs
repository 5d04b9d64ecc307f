//! Tests when the format of a data directory is raised, and that raising it changes nothing that a client can see.

use std::fs;
use std::path::Path;
use std::time::Duration;

use raft_store::*;

use crate::harness::{await_closed, open, put, within};

fn format(dir: &Path) -> u64 {
    let identity = fs::read(identity_file(dir)).unwrap();
    let identity: serde_json::Value = serde_json::from_slice(&identity).unwrap();
    identity["format"].as_u64().unwrap()
}

async fn until_raised(dir: &Path) {
    within(async {
        while format(dir) != 3 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
}

/// Writes values that are compressed in the log. Some of them are so large that the storage engine stores them by reference.
async fn write(store: &Store, round: &str) {
    for number in 0..6 {
        let value = format!("{round}-{number} ").repeat([50, 9_000][number % 2]);
        put(store, &format!("k{}", number % 3), &value).await;
    }
}

/// Reads all keys at every revision of the store.
async fn history(store: &Store) -> Vec<Vec<KeyValue>> {
    let mut states = Vec::new();
    for revision in 1..=within(store.read_index()).await.unwrap() {
        let request = RangeRequest { range: KeyRange::all(), revision, ..Default::default() };
        states.push(store.range(request).await.unwrap().kvs);
    }
    states
}

async fn stop(store: Store, dir: &Path) {
    store.shutdown().await;
    drop(store);
    await_closed(dir).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn older_format_is_raised_after_the_delay_and_keeps_the_history() {
    let dir = tempfile::tempdir().unwrap();
    let (path, config) = (dir.path(), Config::new(dir.path()));
    let store = open(&config).await;
    until_raised(path).await;
    stop(store, path).await;
    let identity = fs::read_to_string(identity_file(path)).unwrap();
    fs::write(identity_file(path), identity.replace(r#""format": 3"#, r#""format": 1"#)).unwrap();
    let store = open(&config).await;
    write(&store, "old").await;
    stop(store, path).await;
    assert_eq!(format(path), 1, "an existing directory waits for an hour");

    let mut options = Options::default();
    options.format_delay = Some(Duration::from_millis(1));
    let store = Store::open_with(config.clone(), options).await.unwrap();
    write(&store, "before").await;
    until_raised(path).await;
    write(&store, "after").await;
    let before = history(&store).await;
    stop(store, path).await;
    let store = open(&config).await;
    assert!(history(&store).await == before);
    store.shutdown().await;
}
