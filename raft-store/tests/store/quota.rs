//! Tests of the store's size quota and of its alarms.

use std::time::Duration;

use bytes::Bytes;
use raft_store::*;

use crate::harness::{Cluster, free_url, open, within};

async fn put(store: &Store, key: &str, bytes: usize) -> Result<i64, Error> {
    let request = PutRequest {
        key: Bytes::from(key.to_owned()),
        // Does not compress.
        value: (0..bytes).map(|_| rand::random::<u8>()).collect(),
        ..Default::default()
    };
    store.put(request).await.map(|response| response.revision)
}

async fn count(store: &Store) -> i64 {
    let request = RangeRequest { range: KeyRange::all(), count_only: true, ..Default::default() };
    store.range(request).await.expect("reads go on").count
}

async fn delete_all(store: &Store) -> i64 {
    let request = DeleteRangeRequest { range: KeyRange::all(), prev_kv: false };
    let deleted = store.delete_range(request).await;
    deleted.expect("deleting needs no space").revision
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_over_the_quota_are_rejected_until_the_alarm_is_disarmed() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = Config::new(dir.path());
    config.quota_backend_bytes = 8 * 1024 * 1024;
    let store = Store::open(config).await.unwrap();
    let member = store.status().member_id;
    let lease = LeaseGrantRequest { id: 3, ttl: 1000 };
    store.lease_grant(lease).await.unwrap();
    let mut written = 0;
    let refused = loop {
        match put(&store, &format!("k{written}"), 100_000).await {
            Ok(_) => written += 1,
            Err(error) => break error,
        }
        assert!(written < 200, "the quota is not kept");
    };
    assert_eq!(refused.to_string(), "etcdserver: mvcc: database space exceeded");
    // Each value counts once, as in etcd.
    assert!((60..90).contains(&written), "{written}");
    let alarm = Alarm { member_id: member, kind: AlarmKind::NoSpace };
    assert_eq!(store.alarms().await.unwrap().alarms, [alarm]);
    assert_eq!(count(&store).await, written);
    let granted = store.lease_grant(LeaseGrantRequest { id: 4, ttl: 1000 }).await;
    assert_eq!(granted, Err(Error::NoSpace));
    store.lease_revoke(3).await.unwrap();
    let revision = delete_all(&store).await;
    store.compact(revision, true).await.unwrap();
    assert_eq!(put(&store, "k", 1).await, Err(Error::NoSpace), "the alarm is on");
    let off = store.alarm_deactivate(member, AlarmKind::NoSpace).await.unwrap();
    assert_eq!(off.alarms, [alarm]);
    let none = store.alarm_deactivate(member, AlarmKind::NoSpace).await.unwrap();
    assert_eq!(none.alarms, []);
    put(&store, "k", 100_000).await.expect("there is room again");
    store.shutdown().await;
}

/// Puts values that compress well until one is rejected, and returns how many were accepted.
async fn fill_with_zeros(store: &Store) -> usize {
    let request = PutRequest { key: "zeros".into(), value: vec![0; 1_000_000].into(), ..Default::default() };
    let mut accepted = 0;
    while store.put(request.clone()).await != Err(Error::NoSpace) {
        accepted += 1;
        assert!(accepted < 30, "the quota is not kept");
    }
    accepted
}

#[tokio::test(flavor = "multi_thread")]
async fn quota_counts_uncompressed_bytes_and_a_reset_store_has_room_for_half_as_much_again() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = Config::new(dir.path());
    config.quota_backend_bytes = 10_500_000;
    let store = open(&config).await;
    assert_eq!(fill_with_zeros(&store).await, 10);
    store.compact(store.revision() - 6, true).await.unwrap();
    let used = store.status().db_size_in_use;
    assert_eq!(used / 1000, 7000);
    store.shutdown().await;
    drop(store);

    config.quota_backend_bytes = 1_000_000;
    let store = open(&config).await;
    assert_eq!(store.status().db_size_in_use, used);
    assert_eq!(store.quota_allowance(), None, "a restart gives no room");
    store.shutdown().await;
    drop(store);

    let lock = std::fs::File::open(dir.path().join("LOCK")).unwrap();
    tokio::task::spawn_blocking(move || lock.lock()).await.unwrap().unwrap();
    let new = NewCluster { cluster_id: 1, name: "new".into(), peer_urls: vec![], revision: 0, puts: vec![] };
    StoppedMember::open(dir.path()).unwrap().bootstrap(new).unwrap();
    let store = open(&config).await;
    assert_eq!(store.quota_allowance(), Some(used + used / 2), "a new count agrees with the counters");
    store.compact(put(&store, "k", 1).await.unwrap(), true).await.unwrap();
    assert_eq!(fill_with_zeros(&store).await, 9);
    store.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn data_that_a_member_replays_from_the_log_gets_room_too() {
    let mut cluster = Cluster::bootstrap(1).await;
    cluster.leader(None).await;
    put(cluster.member(0), "k", 300_000).await.unwrap();
    let url = free_url();
    cluster.member(0).member_add(vec![url.clone()], false).await.unwrap();
    let members = vec![("m0".to_owned(), cluster.url(0))];
    let at = cluster.add_config("m1", &url, Bootstrap::Existing { members });
    cluster.configs[at].quota_backend_bytes = 100_000;
    cluster.start(at).await;
    within(async {
        while cluster.member(at).quota_allowance().is_none() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
    assert_eq!(cluster.member(at).quota_bytes() / 1000, 450);
    cluster.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn compaction_frees_disk_space_even_if_no_further_write_follows() {
    const VALUE_BYTES: usize = 4_000;
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(Config::new(dir.path())).await.unwrap();
    let mut revision = 0;
    for number in 0..5_000 {
        let key = format!("k{}", number % 10);
        revision = put(&store, &key, VALUE_BYTES).await.unwrap();
    }
    assert!(store.status().db_size > 4_900 * VALUE_BYTES as u64);
    store.compact(revision, true).await.unwrap();
    let small = async {
        // The ten values, in their history and as the newest, and the database's own.
        while store.status().db_size > 100 * VALUE_BYTES as u64 {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    let given_back = tokio::time::timeout(Duration::from_secs(30), small).await;
    assert!(given_back.is_ok(), "{:?}", store.status());
    store.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_with_the_corrupt_alarm_rejects_reads_and_writes() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(Config::new(dir.path())).await.unwrap();
    put(&store, "k", 1).await.unwrap();
    let on = store.alarm_activate(77, AlarmKind::Corrupt).await.unwrap();
    assert_eq!(on.alarms.len(), 1);
    store.shutdown().await;
    drop(store);
    let store = Store::open(Config::new(dir.path())).await.unwrap();
    let request = RangeRequest { range: KeyRange::all(), ..Default::default() };
    assert_eq!(store.range(request).await, Err(Error::Corrupt));
    assert_eq!(put(&store, "k", 1).await, Err(Error::Corrupt));
    assert_eq!(Error::Corrupt.to_string(), "etcdserver: corrupt cluster");
    store.alarm_deactivate(77, AlarmKind::Corrupt).await.unwrap();
    assert_eq!(count(&store).await, 1);
    store.shutdown().await;
}
