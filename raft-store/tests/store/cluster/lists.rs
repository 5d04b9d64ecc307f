//! Who is told of a change of members, and when.

use raft_store::*;

use crate::harness::*;

const ROUNDS: usize = 60;

/// The URLs of each learner.
fn learners(members: &[Member]) -> Vec<&[String]> {
    let learners = members.iter().filter(|member| member.is_learner);
    learners.map(|member| &*member.peer_urls).collect()
}

/// The answer to a change, the own list of the member that gave it, and every linearizable list show the change.
async fn check_shown(cluster: &Cluster, asked: usize, answer: &[Member], expected: &[&[String]]) {
    assert_eq!(learners(answer), expected, "the answer");
    let own = cluster.member(asked).members(false).await.unwrap();
    assert_eq!(learners(&own), expected, "the member that was asked");
    for at in cluster.running() {
        let list = within(cluster.member(at).members(true)).await.unwrap();
        assert_eq!(learners(&list), expected, "a linearizable list");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_change_that_was_answered_is_listed() {
    for size in [1, 3] {
        let cluster = Cluster::found(size).await;
        let (first, second) = ([free_url()], [free_url()]);
        for asked in (0..size).cycle().take(ROUNDS) {
            let store = cluster.member(asked);
            let (added, all) = within(store.member_add(first.to_vec(), true))
                .await
                .unwrap();
            check_shown(&cluster, asked, &all, &[&first]).await;
            let all = within(store.member_update(added.id, second.to_vec())).await;
            check_shown(&cluster, asked, &all.unwrap(), &[&second]).await;
            let all = within(store.member_remove(added.id)).await;
            check_shown(&cluster, asked, &all.unwrap(), &[]).await;
        }
        cluster.close().await;
    }
}
