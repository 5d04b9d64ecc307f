//! Tests when the format version of a data directory is raised, and that converting the directory back for Xebec 0.4 changes nothing that a
//! client can see.

use std::fs;
use std::path::Path;
use std::time::Duration;

use raft_store::*;

use crate::harness::{Cluster, await_closed, open, put, within};

fn format(dir: &Path) -> u64 {
    let identity = fs::read(dir.join("store.json")).unwrap();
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
async fn members_are_converted_to_the_0_4_format_one_at_a_time_and_keep_their_history() {
    let mut cluster = Cluster::bootstrap(3).await;
    for at in 0..3 {
        let dir = cluster.configs[at].data_dir.clone();
        until_raised(&dir).await;
        write(cluster.member(at), &format!("round {at}")).await;
        let before = history(cluster.member(at)).await;
        cluster.shutdown(at).await;
        assert!(downgrade_data(&dir).unwrap());
        cluster.start(at).await;
        assert!(history(cluster.member(at)).await == before);
        assert_eq!(format(&dir), 1, "an existing directory waits for an hour");
        cluster.check_equal().await;
        assert!(!dir.join("lost+found").exists());
    }
    cluster.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn downgraded_data_format_is_upgraded_again_on_request_or_after_the_delay() {
    let dir = tempfile::tempdir().unwrap();
    let (path, config) = (dir.path(), Config::new(dir.path()));
    let store = open(&config).await;
    write(&store, "new").await;
    assert!(downgrade_data(path).is_err(), "the member runs");
    stop(store, path).await;
    assert!(!upgrade_data(path).unwrap());
    assert!(downgrade_data(path).unwrap());
    assert!(!downgrade_data(path).unwrap());
    assert!(upgrade_data(path).unwrap());
    assert!(downgrade_data(path).unwrap());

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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_data_format_downgrade_is_rejected_while_the_log_is_damaged() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&Config::new(dir.path())).await;
    write(&store, "only").await;
    stop(store, dir.path()).await;
    let segment = dir.path().join("log/0000000000000001.log");
    let whole = fs::read(&segment).unwrap();
    fs::write(&segment, &whole[..whole.len() / 2]).unwrap();
    let error = downgrade_data(dir.path()).unwrap_err().to_string();
    assert!(error.contains("once it is repaired"), "{error}");
    assert_eq!(format(dir.path()), 3);
    fs::write(&segment, whole).unwrap();
    assert!(downgrade_data(dir.path()).unwrap());
}

/// Checks that the format conversion fails if a large value is damaged. A start of the member does not read the values, so only the
/// conversion itself can detect this damage.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn downgrade_of_the_data_format_fails_if_a_large_value_is_damaged() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&Config::new(dir.path())).await;
    put(&store, "large", &"value ".repeat(9_000)).await;
    stop(store, dir.path()).await;
    let files = fs::read_dir(dir.path().join("state")).unwrap();
    let mut files = files.map(|file| file.unwrap().path());
    let blob = files.find(|file| file.extension().is_some_and(|end| end == "blob"));
    let blob = blob.unwrap();
    let mut bytes = fs::read(&blob).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&blob, bytes).unwrap();
    let error = downgrade_data(dir.path()).unwrap_err().to_string();
    assert!(error.contains("once it is repaired"), "{error}");
    assert!(error.contains("restore a snapshot"), "{error}");
    assert_eq!(format(dir.path()), 3);
    assert!(!dir.path().join("state.1").exists());
}
