//! Tests of members whose apply takes long. A test holds the lock of the row cache, which apply needs, for as long as it wants.

use std::sync::mpsc;
use std::time::Duration;

use futures::future::join_all;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use crate::*;

async fn until(what: &str, holds: impl Fn() -> bool) {
    let waiting = async {
        while !holds() {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(Duration::from_secs(20), waiting).await.expect(what);
}

/// Starts three members, and returns them with the leader first.
async fn three_members(directory: &std::path::Path) -> Vec<Store> {
    let named = |at| (format!("m{at}"), format!("http://127.0.0.1:{}", testbed_core::free_port().unwrap()));
    let members = Vec::from_iter((0..3).map(named));
    let opening = members.iter().map(|(name, url)| {
        let mut config = Config::new(directory.join(name));
        config.name.clone_from(name);
        config.peer_urls = vec![url.clone()];
        config.listen_peer_urls = vec![url.clone()];
        config.bootstrap = Bootstrap::Static { members: members.clone(), token: "test".to_owned() };
        Store::open(config)
    });
    let mut stores = Vec::from_iter(join_all(opening).await.into_iter().map(Result::unwrap));
    for store in &stores {
        store.ready().await.unwrap();
    }
    until("a member leads", || stores.iter().any(|store| store.leader().is_leader)).await;
    stores.sort_by_key(|store| !store.leader().is_leader);
    stores
}

/// Grants a lease with one key, and waits until all `stores` have that.
async fn lease_with_a_key(stores: &[Store]) -> i64 {
    let lease = stores[0].lease_grant(LeaseGrantRequest { id: 0, ttl: 600 }).await.unwrap().id;
    let put = stores[0].put(PutRequest { key: "leased".into(), lease, ..Default::default() }).await.unwrap();
    until("all have the key", || stores.iter().all(|store| store.revision() == put.revision)).await;
    lease
}

/// Makes the member's apply wait at the next key that it reads, until the result is dropped.
async fn hold_apply(store: &Store) -> mpsc::Sender<()> {
    let rows = store.inner.rows.clone();
    let (release, released) = mpsc::channel();
    let (holding, held) = oneshot::channel();
    std::thread::spawn(move || {
        let _rows = rows.lock();
        holding.send(()).unwrap();
        let _ = released.recv();
    });
    held.await.unwrap();
    release
}

fn last_index(store: &Store) -> u64 {
    store.inner.node.prober.integrity.log.last().unwrap().index
}

#[tokio::test(flavor = "multi_thread")]
async fn heartbeats_go_on_while_all_members_revoke_a_lease() {
    let directory = tempfile::tempdir().unwrap();
    let stores = three_members(directory.path()).await;
    let lease = lease_with_a_key(&stores).await;
    let before = stores[0].leader();
    let held = join_all(stores.iter().map(hold_apply)).await;
    let leader = stores[0].clone();
    let revoked = tokio::spawn(async move { leader.lease_revoke(lease).await });
    let late = Instant::now() + 2 * limits::ELECTION_TIMEOUT;
    for follower in &stores[1..] {
        let link = stores[0].inner.node.peers.link(follower.inner.node.peers.me.member);
        until("the follower answers heartbeats", || link.last_response() > Some(late)).await;
    }
    assert_eq!(stores[0].revision(), 2, "the lease has been revoked already");
    drop(held);
    revoked.await.unwrap().unwrap();
    assert_eq!(stores[0].leader(), before);
    until("all have deleted the key", || stores.iter().all(|store| store.revision() == 3)).await;
    join_all(stores.iter().map(Store::shutdown)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn follower_takes_no_more_entries_while_many_wait_to_be_applied() {
    const ENTRIES: u64 = 20;
    let directory = tempfile::tempdir().unwrap();
    let stores = three_members(directory.path()).await;
    let [leader, slow, _] = &stores[..] else { unreachable!() };
    let lease = lease_with_a_key(&stores).await;
    let held = hold_apply(slow).await;
    leader.lease_revoke(lease).await.unwrap();
    for _ in 0..ENTRIES {
        let request = PutRequest { key: "large".into(), value: vec![0; 1 << 20].into(), ..Default::default() };
        leader.put(request).await.unwrap();
    }
    let link = leader.inner.node.peers.link(slow.inner.node.peers.me.member);
    let connection = link.connection(peer::Lane::Entries).await.unwrap();
    let late = Instant::now() + 3 * limits::ELECTION_TIMEOUT;
    until("the follower answers heartbeats", || link.last_response() > Some(late)).await;
    assert!(connection.is_open(), "the leader has given up the connection, which the follower keeps open");
    assert!(last_index(slow) + ENTRIES / 2 < last_index(leader), "it has {}", last_index(slow));
    drop(held);
    until("the follower catches up", || slow.revision() == leader.revision()).await;
    join_all(stores.iter().map(Store::shutdown)).await;
}
