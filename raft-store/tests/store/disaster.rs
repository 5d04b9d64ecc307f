//! Tests over real connections of a whole cluster that is lost and restored, and of a survivor that continues alone.

use std::collections::BTreeMap;
use std::path::Path;

use futures::StreamExt;
use raft_store::*;

use crate::harness::*;

async fn save(store: &Store, file: &Path) {
    let mut stream = store.snapshot().await.unwrap();
    let mut bytes = Vec::new();
    while let Some(chunk) = stream.next().await {
        bytes.extend_from_slice(&chunk.unwrap());
    }
    std::fs::write(file, bytes).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_members_restored_from_one_snapshot_form_a_cluster() {
    let mut cluster = Cluster::bootstrap(3).await;
    for n in 0..20 {
        put(cluster.member(n % 3), &format!("k{}", n % 4), &n.to_string()).await;
    }
    let file = cluster.dir("backup");
    save(cluster.member(1), &file).await;
    let revision = snapshot_status(&file).unwrap().revision;
    let old = cluster.member(0).status();
    for at in 0..3 {
        cluster.abort(at).await;
    }
    let members: BTreeMap<_, _> =
        cluster.configs.iter().map(|config| (config.name.clone(), config.peer_urls.clone())).collect();
    for at in 0..3 {
        let name = cluster.configs[at].name.clone();
        let options = RestoreOptions {
            data_dir: cluster.dir(&format!("{name}-restored")),
            initial_advertise_peer_urls: members[&name].clone(),
            name,
            initial_cluster: members.clone(),
            initial_cluster_token: "after".to_owned(),
            skip_hash_check: false,
            bump_revision: 0,
            mark_compacted: false,
        };
        restore(&file, &options).unwrap();
        cluster.configs[at].data_dir = options.data_dir;
        cluster.start(at).await;
    }
    for at in 0..3 {
        within(cluster.member(at).ready()).await.unwrap();
    }
    let new = cluster.member(0).status();
    assert_ne!(new.cluster_id, old.cluster_id);
    assert_eq!(new.members.len(), 3);
    assert!(new.members.iter().all(|new| old.members.iter().all(|old| old.id != new.id)));
    assert_eq!(put(cluster.member(2), "after", "x").await, revision + 1);
    assert_eq!(get(cluster.member(1), "k3").await.unwrap().0, "19");
    cluster.check_equal().await;
    cluster.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn surviving_member_forms_a_new_cluster_alone_and_the_old_members_cannot_rejoin() {
    let mut cluster = Cluster::bootstrap(3).await;
    let mut last = 0;
    for n in 0..20 {
        last = put(cluster.member(n % 3), "k", &n.to_string()).await;
    }
    // All have the last write in their logs.
    cluster.check_equal().await;
    for at in 0..3 {
        cluster.abort(at).await;
    }
    assert!(force_new_cluster(&cluster.configs[2].data_dir).unwrap());
    cluster.start(2).await;
    within(cluster.member(2).ready()).await.unwrap();
    assert_eq!(get(cluster.member(2), "k").await.unwrap().0, "19");
    assert_eq!(put(cluster.member(2), "alone", "1").await, last + 1);

    // A majority of the old cluster finds each other, and leaves the new one alone.
    cluster.start(0).await;
    cluster.start(1).await;
    let old = cluster.leader(Some(2)).await;
    put(cluster.member(old), "old", "1").await;
    assert_eq!(put(cluster.member(2), "alone", "2").await, last + 2);
    assert_eq!(get(cluster.member(2), "old").await, None);
    assert_eq!(get(cluster.member(old), "alone").await, None);
    assert_eq!(cluster.member(2).status().members.len(), 1);
    assert_eq!(cluster.member(old).status().members.len(), 3);
    cluster.close().await;
}

/// RocksDB flushes when it closes. A reset that began before that would copy files while they change.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_directory_stays_locked_until_the_last_reader_has_closed_the_state() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&Config::new(dir.path())).await;
    let reader = store.watch(WatchRequest { range: KeyRange::single("k"), ..Default::default() }).unwrap();
    store.shutdown().await;
    drop(store);
    let locked = OpenError::Locked { path: dir.path().to_owned() };
    assert_eq!(force_new_cluster(dir.path()).unwrap_err().to_string(), locked.to_string());
    drop(reader);
    await_closed(dir.path()).await;
    force_new_cluster(dir.path()).unwrap();
}
