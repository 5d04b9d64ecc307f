//! Tests of lost files and new addresses, with real threads and sockets. The simulation covers the many possible orders of such faults.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use raft_store::{
    Bootstrap, Config, Error, KeyRange, OpenError, StoppedMember, Store, WatchError, WatchRequest, force_new_cluster,
    force_new_cluster_accepting_loss,
};

use crate::harness::*;

fn segments(data_dir: &Path) -> Vec<PathBuf> {
    let files = fs::read_dir(data_dir.join("log")).unwrap().map(|entry| entry.unwrap().path());
    files.filter(|file| file.extension().is_some_and(|extension| extension == "log")).collect()
}

fn delete_segments(data_dir: &Path) {
    segments(data_dir).iter().try_for_each(fs::remove_file).unwrap();
}

/// Damages every copy of `value` in the state of a stopped member.
fn flip_a_bit_of(value: &str, data_dir: &Path) {
    for entry in fs::read_dir(data_dir.join("state")).unwrap() {
        let path = entry.unwrap().path();
        let mut bytes = fs::read(&path).unwrap();
        if let Some(at) = bytes.windows(value.len()).position(|part| part == value.as_bytes()) {
            bytes[at] ^= 1;
            fs::write(path, bytes).unwrap();
        }
    }
}

/// Every file below a directory, with a checksum.
fn files(directory: &Path) -> BTreeMap<PathBuf, u32> {
    let mut found = BTreeMap::new();
    for path in fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            found.extend(files(&path));
        } else {
            found.insert(path.clone(), crc32c::crc32c(&fs::read(path).unwrap()));
        }
    }
    found
}

/// Creates a sole member that has flushed the key `a`, stops it, and returns its configuration.
async fn stopped_member(data_dir: &Path) -> Config {
    let mut config = Config::new(data_dir);
    config.disk_reserve_bytes = 0;
    let store = open(&config).await;
    put(&store, "a", "flushed").await;
    store.shutdown().await;
    drop(store);
    // The lock is released after the database is closed.
    within(async {
        while StoppedMember::verify(data_dir).is_err() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
    config
}

/// self-repair.md: "a member verifies its Raft log and state database before it writes, and leaves damaged files unchanged".
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn store_with_missing_files_fails_to_open_changes_nothing_and_opens_once_they_are_back() {
    for moved in [&["state/CURRENT"][..], &["log"], &["log", "state"], &["store.json"]] {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        let config = stopped_member(&data).await;
        let places = moved.iter().enumerate().map(|(at, name)| (data.join(name), dir.path().join(at.to_string())));
        places.clone().try_for_each(|(own, away)| fs::rename(own, away)).unwrap();
        let before = files(&data);
        for _ in 0..2 {
            Store::open(config.clone()).await.unwrap_err();
            force_new_cluster(&data).unwrap_err();
        }
        assert_eq!(files(&data), before, "without {moved:?}");
        places.clone().try_for_each(|(own, away)| fs::rename(away, own)).unwrap();
        let store = open(&config).await;
        assert_eq!(get(&store, "a").await.unwrap().0, "flushed");
        store.shutdown().await;
    }
}

/// Checks that `force_new_cluster` rejects a member's data if the leader had found that data to be wrong. The test records that finding in
/// `repair.json`, in the format that version 0.4 wrote.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forcing_a_new_cluster_rejects_data_that_the_leader_found_wrong_unless_loss_is_accepted() {
    let dir = tempfile::tempdir().unwrap();
    stopped_member(dir.path()).await;
    let member = StoppedMember::open(dir.path()).unwrap().own().id;
    for (defect, is_accepted) in [("Unreadable", true), ("Wrong", false)] {
        let repair = r#"{"cause":"why","started_unix_seconds":1,"finished_unix_seconds":null,"old_data":null}"#;
        let marker = format!(r#"{{"member":{member},"number":1,"defect":"{defect}","repair":{repair}}}"#);
        fs::write(dir.path().join("repair.json"), marker).unwrap();
        assert_eq!(force_new_cluster(dir.path()).is_ok(), is_accepted, "{defect}");
    }
    assert!(force_new_cluster_accepting_loss(dir.path()).unwrap());
    StoppedMember::verify(dir.path()).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_store_opens_in_a_directory_left_by_a_failed_first_start_of_an_older_version() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = Config::new(dir.path());
    config.listen_peer_urls = vec!["no address".to_owned()];
    Store::open(config).await.unwrap_err();
    // The Raft thread reports the error first, and releases the lock when it ends.
    await_closed(dir.path()).await;
    fs::remove_file(dir.path().join("log/empty.head")).unwrap();
    open(&Config::new(dir.path())).await.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sole_member_without_its_log_refuses_to_start_and_explains_how_to_recover() {
    let losses: [fn(&Path); 3] = [
        delete_segments,
        |data| fs::remove_dir_all(data.join("log")).unwrap(),
        |data| drop(File::create(&segments(data)[0]).unwrap()),
    ];
    for lose in losses {
        let dir = tempfile::tempdir().unwrap();
        let config = stopped_member(dir.path()).await;
        lose(dir.path());
        for _ in 0..2 {
            let error = Store::open(config.clone()).await.unwrap_err();
            assert!(
                matches!(error, OpenError::LogCorrupt { .. }) && error.to_string().contains("--force-new-cluster"),
                "{error}"
            );
        }
        let before = files(dir.path());
        let error = force_new_cluster(dir.path()).unwrap_err().to_string();
        assert!(error.contains("--accept-data-loss"), "{error}");
        assert!(StoppedMember::open(dir.path()).is_err());
        assert!(files(dir.path()) == before, "a rejected reset has written");
        assert!(force_new_cluster_accepting_loss(dir.path()).unwrap());
        let store = open(&config).await;
        assert_eq!(get(&store, "a").await.unwrap().0, "flushed");
        store.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_directory_that_is_removed_while_the_store_runs_is_recreated_with_all_writes() {
    let dir = tempfile::tempdir().unwrap();
    let config = Config::new(dir.path());
    let store = open(&config).await;
    fs::rename(dir.path().join("log"), dir.path().join("log.9")).unwrap();
    put(&store, "a", "meanwhile").await;
    within(async {
        while store.health().members[0].repairs.is_empty() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    })
    .await;
    put(&store, "b", "afterwards").await;
    store.shutdown().await;
    drop(store);
    // The log alone must hold both. RocksDB may still be closing, and add a file during the removal.
    within(async {
        while fs::remove_dir_all(dir.path().join("state")).is_err() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    })
    .await;
    let store = open(&config).await;
    assert!(get(&store, "a").await.is_some() && get(&store, "b").await.is_some());
    store.shutdown().await;
}

/// self-repair.md: "the member moves its data aside, copies the leader's, and votes again".
/// self-repair.md: "After a repair, the member's old data is in the subdirectory".
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repaired_member_votes_again_and_its_data_from_before_the_repair_is_kept_aside() {
    let mut cluster = Cluster::bootstrap(3).await;
    put(cluster.member(0), "a", "kept").await;
    cluster.shutdown(0).await;
    delete_segments(&cluster.configs[0].data_dir);
    cluster.start(0).await;
    let health = cluster.member(0).health();
    let repair = health.members.iter().flat_map(|member| &member.repairs).next().unwrap();
    assert!(repair.finished_unix_seconds.is_some());
    let old = StoppedMember::open_accepting_loss(repair.old_data.as_ref().unwrap()).unwrap();
    assert_eq!(old.get(b"a").unwrap().unwrap(), "kept");
    let leader = cluster.leader(None).await;
    cluster.abort(leader.max(1)).await;
    put(cluster.member(0), "b", "with its vote").await;
    cluster.check_equal().await;
    cluster.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn either_of_two_voters_can_restart_at_a_new_address() {
    let mut cluster = Cluster::bootstrap_with(2, |config| config.peer_urls_may_change = true).await;
    put(cluster.member(0), "a", "before").await;
    for at in [0, 1] {
        cluster.shutdown(at).await;
        let (config, urls) = (&mut cluster.configs[at], vec![free_url()]);
        (config.peer_urls, config.listen_peer_urls) = (urls.clone(), urls);
        cluster.start(at).await;
        within(cluster.member(at).ready()).await.unwrap();
        put(cluster.member(at), "a", "after").await;
    }
    cluster.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_of_two_voters_can_return_from_an_address_that_the_other_cannot_reach() {
    Box::pin(return_from_an_unreachable_address(2)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_of_three_voters_can_return_from_an_unreachable_address_after_another_has_failed() {
    Box::pin(return_from_an_unreachable_address(3)).await;
}

/// Starts a follower at an address that the others cannot reach, stops all followers, and starts that one at its old address.
async fn return_from_an_unreachable_address(voters: usize) {
    let mut cluster = Cluster::bootstrap_with(voters, |config| config.peer_urls_may_change = true).await;
    let leader = cluster.leader(None).await;
    let follower = (leader + 1) % voters;
    cluster.shutdown(follower).await;
    let (right, wrong) = (cluster.configs[follower].clone(), free_url());
    // The first byte that a member sends there cuts the address off. The follower's own calls still arrive.
    cluster.switch.cut_after(&wrong, 1);
    let config = &mut cluster.configs[follower];
    (config.peer_urls, config.listen_peer_urls) = (vec![wrong.clone()], vec![wrong.clone()]);
    cluster.start(follower).await;
    cluster.switch.until_cut(&wrong).await;
    for at in (0..voters).filter(|at| *at != leader) {
        cluster.shutdown(at).await;
    }
    cluster.configs[follower] = right;
    cluster.start(follower).await;
    within(cluster.member(follower).leadership().wait_for(|now| now.leader.is_some())).await.unwrap();
    put(cluster.member(follower), "a", "after").await;
    cluster.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn voter_that_moved_while_another_is_down_can_return_to_its_old_address() {
    let mut cluster = Cluster::bootstrap_with(3, |config| config.peer_urls_may_change = true).await;
    let leader = cluster.leader(None).await;
    let (moved, down) = ((leader + 1) % 3, (leader + 2) % 3);
    let id = cluster.member(down).status().member_id;
    cluster.shutdown(down).await;
    within(async {
        while cluster.member(leader).health().members.iter().any(|member| member.id == id && member.responds) {
            tokio::time::sleep(raft_store::limits::PROBE_INTERVAL).await;
        }
    })
    .await;
    cluster.shutdown(moved).await;
    let old = cluster.configs[moved].clone();
    let (config, urls) = (&mut cluster.configs[moved], vec![free_url()]);
    (config.peer_urls, config.listen_peer_urls) = (urls.clone(), urls);
    cluster.start(moved).await;
    within(cluster.member(leader).leadership().wait_for(|now| now.leader.is_none())).await.unwrap();
    cluster.shutdown(moved).await;
    cluster.configs[moved] = old;
    cluster.start(moved).await;
    within(cluster.member(moved).leadership().wait_for(|now| now.leader.is_some())).await.unwrap();
    put(cluster.member(moved), "a", "after").await;
    cluster.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn voter_that_moved_while_another_awaits_its_repair_can_return_to_its_old_address() {
    let mut cluster = Cluster::bootstrap_with(3, |config| config.peer_urls_may_change = true).await;
    let leader = cluster.leader(None).await;
    let (moved, damaged) = ((leader + 1) % 3, (leader + 2) % 3);
    put(cluster.member(damaged), "a", "before").await;
    cluster.shutdown(damaged).await;
    cluster.shutdown(moved).await;
    delete_segments(&cluster.configs[damaged].data_dir);
    let repaired = tokio::spawn(Store::open(cluster.configs[damaged].clone()));
    let (old, new) = (cluster.configs[moved].clone(), free_url());
    let config = &mut cluster.configs[moved];
    (config.peer_urls, config.listen_peer_urls) = (vec![new.clone()], vec![new.clone()]);
    // More than one handshake, so the leader has decided on the first request by then.
    cluster.switch.cut_after(&new, 250);
    cluster.start(moved).await;
    cluster.switch.until_cut(&new).await;
    cluster.shutdown(moved).await;
    cluster.configs[moved] = old;
    cluster.start(moved).await;
    cluster.members[damaged] = Some(within(repaired).await.unwrap().unwrap());
    put(cluster.member(moved), "a", "after").await;
    cluster.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_that_finds_a_damaged_block_leads_to_a_repair() {
    let mut cluster = Cluster::bootstrap(3).await;
    let value = "a value in a block";
    put(cluster.member(0), "a", value).await;
    cluster.shutdown(0).await;
    flip_a_bit_of(value, &cluster.configs[0].data_dir);
    cluster.start(0).await;
    assert!(cluster.member(0).hash_kv(0).await.is_err());
    let why = within(cluster.member(0).ended()).await;
    assert!(cluster.member(0).needs_repair(), "{why}");
    cluster.shutdown(0).await;
    cluster.start(0).await;
    assert_eq!(get(cluster.member(0), "a").await.unwrap().0, value);
    cluster.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sole_member_with_damaged_history_keeps_serving_and_ends_watches_of_that_history_as_compacted() {
    let mut cluster = Cluster::bootstrap(1).await;
    let value = "a value in a block";
    let damaged = put(cluster.member(0), "a", value).await;
    put(cluster.member(0), "a", "newer").await;
    cluster.shutdown(0).await;
    flip_a_bit_of(value, &cluster.configs[0].data_dir);
    cluster.configs[0].quota_backend_bytes = 100_000;
    cluster.start(0).await;
    let store = cluster.member(0);
    let newest = put(store, "b", "later").await;
    let request = WatchRequest { range: KeyRange::all(), start_revision: damaged, ..WatchRequest::default() };
    let ended = within(store.watch(request).unwrap().next()).await.unwrap_err();
    assert!(matches!(ended, WatchError::Compacted { compact_revision } if compact_revision > damaged), "{ended}");
    assert!(matches!(within(store.compact(newest, true)).await, Err(Error::Storage(_))));
    put(store, "beyond-the-quota", &"v".repeat(200_000)).await;
    put(store, "a", "newest").await;
    assert_eq!(get(store, "a").await.unwrap().0, "newest");
    cluster.close().await;
}

/// self-repair.md: "The state database is deleted under a running member".
/// self-repair.md: "`store.json` are deleted under a running member".
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn state_and_identity_files_deleted_while_the_member_runs_are_repaired() {
    let mut cluster = Cluster::bootstrap(3).await;
    put(cluster.member(0), "a", "kept").await;
    let data = cluster.configs[0].data_dir.clone();
    fs::remove_file(data.join("store.json")).unwrap();
    fs::remove_file(data.join("state/CURRENT")).unwrap();
    let why = within(cluster.member(0).ended()).await;
    assert!(cluster.member(0).needs_repair(), "{why}");
    cluster.shutdown(0).await;
    cluster.start(0).await;
    assert_eq!(get(cluster.member(0), "a").await.unwrap().0, "kept");
    cluster.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leftover_state_directory_that_store_json_does_not_name_is_moved_to_lost_and_found() {
    let dir = tempfile::tempdir().unwrap();
    let config = Config::new(dir.path());
    open(&config).await.shutdown().await;
    fs::rename(dir.path().join("state"), dir.path().join("state.1")).unwrap();
    open(&config).await.shutdown().await;
    assert!(dir.path().join("lost+found/state.1/CURRENT").exists());
}

/// Checks that a member that has just joined is reported as responding, although the last probe was made before it started and the next is
/// up to a second away.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_has_just_joined_is_reported_as_responding() {
    let mut cluster = Cluster::bootstrap(1).await;
    let url = free_url();
    let (added, _) = cluster.member(0).member_add(vec![url.clone()], false).await.unwrap();
    let members = vec![("m0".to_owned(), cluster.url(0)), ("m1".to_owned(), url.clone())];
    let at = cluster.add_config("m1", &url, Bootstrap::Existing { members });
    cluster.start(at).await;
    within(cluster.member(at).ready()).await.unwrap();
    within(async {
        while !cluster.member(0).has_vote(added.id) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
    let health = cluster.member(0).health();
    assert!(health.members.iter().all(|member| member.responds), "{health:?}");
    cluster.close().await;
}
