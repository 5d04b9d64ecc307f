//! Tests the store on disks that run out of space or inodes, using small in-memory file systems. Needs root.

use std::fs;
use std::time::{Duration, Instant};

use raft_store::*;
use testbed_core::fill_disk::{self, SmallDisk};

use crate::harness::*;

/// A number of bytes that is more than any disk has.
const NEVER_ENOUGH_BYTES: u64 = u64::MAX / 8;
const DISK_BYTES: u64 = 400 << 20;

async fn until(mut holds: impl FnMut() -> bool) {
    within(async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
}

/// Puts a value of 256 KiB that does not compress.
async fn put_large(store: &Store, number: usize) -> Result<(), Error> {
    let mut value = vec![0; 256 << 10];
    rand::fill(&mut value[..]);
    let request = PutRequest { key: format!("large/{number}").into(), value: value.into(), ..Default::default() };
    store.put(request).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn sole_member_starts_on_a_full_disk_and_accepts_only_writes_allowed_to_use_reserved_space() {
    for fill in [fill_disk::bytes, fill_disk::inodes] {
        let disk = SmallDisk::mount(DISK_BYTES).unwrap();
        let config = Config::new(disk.path().join("data"));
        let mut store = open(&config).await;
        put(&store, "k", "0").await;
        fill(disk.path()).unwrap();
        until(|| store.is_out_of_space()).await;
        for start in 1..=3 {
            assert_eq!(try_put(&store, "k", "no").await, Err(Error::NoSpace));
            assert_eq!(store.alarms().await.unwrap().alarms.len(), 1);
            let revision = put(&store.with_reserve(), "k", &start.to_string()).await;
            store.compact(revision, true).await.unwrap();
            store.shutdown().await;
            drop(store);
            fill(disk.path()).unwrap();
            store = open(&config).await;
            assert_eq!(get(&store, "k").await.unwrap().0, start.to_string());
        }
        fill_disk::undo(disk.path()).unwrap();
        until(|| !store.is_out_of_space()).await;
        put(&store, "k", "again").await;
        assert_eq!(store.alarms().await.unwrap().alarms, []);
        let ballast = fs::metadata(disk.path().join("data/ballast")).unwrap();
        assert_eq!(ballast.len(), limits::BALLAST_BYTES, "for the next time");
        store.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn disk_that_large_values_have_filled_recovers_when_most_of_them_are_removed() {
    let disk = SmallDisk::mount(DISK_BYTES).unwrap();
    let store = open(&Config::new(disk.path().join("data"))).await;
    let mut count = 0;
    while put_large(&store, count).await.is_ok() {
        count += 1;
    }
    let mut revision = 0;
    for number in (0..count).filter(|number| number % 4 != 0) {
        revision = put(&store.with_reserve(), &format!("large/{number}"), "small").await;
    }
    let before = store.status().db_size;
    store.compact(revision, true).await.unwrap();
    until(|| store.status().db_size < before / 2 && !store.is_out_of_space()).await;
    put(&store, "k", "again").await;
    for number in (0..count).step_by(4) {
        let request = RangeRequest { range: KeyRange::single(format!("large/{number}")), ..Default::default() };
        assert_eq!(store.range(request).await.unwrap().kvs[0].value.len(), 256 << 10);
    }
    store.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn large_values_that_were_removed_before_a_restart_free_their_space_after_it() {
    let disk = SmallDisk::mount(DISK_BYTES).unwrap();
    let config = Config::new(disk.path().join("data"));
    let mut store = open(&config).await;
    for number in 0..160 {
        put_large(&store, number).await.unwrap();
    }
    store.defragment().await.unwrap();
    let before = store.status().db_size;
    // Each process removes too little to merge the tables for it.
    for part in 0..3 {
        let mut revision = 0;
        for number in (part..160).step_by(4) {
            revision = put(&store, &format!("large/{number}"), "small").await;
        }
        store.compact(revision, true).await.unwrap();
        store.shutdown().await;
        drop(store);
        store = open(&config).await;
    }
    until(|| store.status().db_size < before / 2).await;
    store.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn large_values_that_are_removed_after_a_crash_free_their_space() {
    let disk = SmallDisk::mount(DISK_BYTES).unwrap();
    let store = open(&Config::new(disk.path().join("data"))).await;
    for number in 0..160 {
        put_large(&store, number).await.unwrap();
    }
    store.defragment().await.unwrap();
    let (before, mut revision) = (store.status().db_size, 0);
    for number in 0..160 {
        revision = put(&store, &format!("large/{number}"), "small").await;
    }
    // A copy of the running member has these writes only in its log.
    let copy = std::process::Command::new("cp").current_dir(disk.path()).args(["-a", "data", "crashed"]).status();
    assert!(copy.unwrap().success());
    store.shutdown().await;
    let store = open(&Config::new(disk.path().join("crashed"))).await;
    store.compact(revision, true).await.unwrap();
    until(|| store.status().db_size < before / 2).await;
    store.shutdown().await;
}

/// The ballast is gone here, as if another program took at once whatever the member releases.
#[tokio::test(flavor = "multi_thread")]
async fn start_on_a_full_disk_writes_only_into_space_that_the_member_owns() {
    let disk = SmallDisk::mount(DISK_BYTES).unwrap();
    let config = Config::new(disk.path().join("data"));
    let mut store = open(&config).await;
    for start in 0..10 {
        put(&store.with_reserve(), "k", &start.to_string()).await;
        store.shutdown().await;
        drop(store);
        fs::write(disk.path().join("data/ballast"), "").unwrap();
        fill_disk::bytes(disk.path()).unwrap();
        store = within(open(&config)).await;
        assert_eq!(get(&store, "k").await.unwrap().0, start.to_string());
    }
    store.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_whose_reserved_disk_space_is_used_up_waits_for_space_and_loses_no_write() {
    let disk = SmallDisk::mount(DISK_BYTES).unwrap();
    let config = Config::new(disk.path().join("data"));
    let store = open(&config).await.with_reserve();
    fill_disk::bytes(disk.path()).unwrap();
    let mut written = 0;
    while put_large(&store, written).await.is_ok() {
        written += 1;
    }
    assert!(written > 20, "the reserve held {written} writes");
    assert!(store.disk_status().is_waiting);
    assert!(get(&store, "nothing").await.is_none(), "reads go on");
    fill_disk::undo(disk.path()).unwrap();
    until(|| !store.is_out_of_space()).await;
    put(&store, "k", "again").await;
    store.shutdown().await;
    drop(store);
    let store = open(&config).await;
    let request = RangeRequest { range: KeyRange::prefix("large/"), count_only: true, ..Default::default() };
    assert!(store.range(request).await.unwrap().count >= written as i64);
    store.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn member_with_a_full_disk_gives_up_leadership_and_later_catches_up() {
    let disk = SmallDisk::mount(DISK_BYTES).unwrap();
    let (full, other) = (0, 1);
    let mut cluster = Cluster::bootstrap_with(3, |config| {
        config.log_segment_bytes = 1 << 20;
        if config.name == "m0" {
            config.data_dir = disk.path().join("data");
        }
    })
    .await;
    let id = cluster.member(full).status().member_id;
    let leader = cluster.leader(None).await;
    // It need not succeed: then another leads already.
    let _ = cluster.member(leader).move_leader(id).await;
    fill_disk::bytes(disk.path()).unwrap();
    until(|| cluster.member(full).disk_status().is_low).await;
    cluster.leader(Some(full)).await;
    put(cluster.member(full), "k", "through the full one").await;
    // More than the log keeps, while something takes all that the member releases.
    for number in 0..120 {
        fill_disk::bytes(disk.path()).unwrap();
        put_large(cluster.member(other), number).await.unwrap();
    }
    assert!(cluster.member(full).revision() < cluster.member(other).revision());
    assert_eq!(cluster.member(other).alarms().await.unwrap().alarms, []);
    fill_disk::undo(disk.path()).unwrap();
    cluster.check_equal().await;
    cluster.shutdown(full).await;
    cluster.start(full).await;
    cluster.check_equal().await;
    cluster.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_are_rejected_while_the_quorum_depends_on_a_member_that_is_low_on_disk() {
    let (low, healthy, third) = (0, 1, 2);
    let mut cluster = Cluster::bootstrap_with(3, |config| {
        if config.name == "m0" {
            config.disk_reserve_bytes = NEVER_ENOUGH_BYTES;
        }
    })
    .await;
    cluster.leader(Some(low)).await;
    put(cluster.member(healthy), "k", "v").await;
    let enough = cluster.configs[third].disk_reserve_bytes;
    // The third is down, then low too.
    cluster.shutdown(third).await;
    cluster.configs[third].disk_reserve_bytes = NEVER_ENOUGH_BYTES;
    for blocking in [1, 2] {
        let store = cluster.member(healthy);
        until(|| store.known_alarms().len() == blocking).await;
        assert_eq!(try_put(store, "k", "no").await, Err(Error::NoSpace));
        put(&store.with_reserve(), "k", "w").await;
        if blocking == 1 {
            cluster.start(third).await;
        }
    }
    cluster.shutdown(third).await;
    cluster.configs[third].disk_reserve_bytes = enough;
    cluster.start(third).await;
    until(|| !cluster.member(healthy).is_out_of_space()).await;
    put(cluster.member(healthy), "k", "x").await;
    cluster.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_with_a_low_disk_and_a_cut_link_stops_no_writes() {
    let low = 0;
    let cluster = Cluster::bootstrap_with(3, |config| {
        if config.name == "m0" {
            config.disk_reserve_bytes = NEVER_ENOUGH_BYTES;
        }
    })
    .await;
    let leader = cluster.leader(Some(low)).await;
    let follower = 3 - leader;
    cluster.switch.cut_link(cluster.url(low), cluster.url(follower));
    let end = Instant::now() + limits::DISK_NOTICE_HOLDS + 3 * limits::DISK_LOOK_INTERVAL;
    while Instant::now() < end {
        for at in [leader, follower] {
            put(cluster.member(at), "k", "v").await;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    cluster.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_member_learns_that_writes_stop_and_names_the_low_disks() {
    let healthy = 2;
    let cluster = Cluster::bootstrap_with(3, |config| {
        if config.name != "m2" {
            config.disk_reserve_bytes = NEVER_ENOUGH_BYTES;
        }
    })
    .await;
    let healthy = cluster.member(healthy).status().member_id;
    for store in cluster.members.iter().flatten() {
        until(|| store.disk_status().blocks_writes && store.known_alarms().len() == 2).await;
        assert!(store.known_alarms().iter().all(|alarm| alarm.member_id != healthy));
    }
    cluster.close().await;
}
