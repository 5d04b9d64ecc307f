//! Tests of when a membership change becomes visible in member lists.

use std::time::Duration;

use raft_store::*;

use crate::harness::*;

const ROUNDS: usize = 60;
/// The duration of an outage, which is long enough for the other members to make a membership change.
const OUTAGE: Duration = Duration::from_millis(200);

/// Returns the peer URLs of each learner among `members`.
fn learners(members: &[Member]) -> Vec<&[String]> {
    let learners = members.iter().filter(|member| member.is_learner);
    learners.map(|member| &*member.peer_urls).collect()
}

/// Asserts that three kinds of member lists show the `expected` learners after a membership change: the `response` to the change, the local
/// list of the member `asked` that sent that response, and a linearizable list from each running member.
async fn check_shown(cluster: &Cluster, asked: usize, response: &[Member], expected: &[&[String]]) {
    assert_eq!(learners(response), expected, "the answer");
    let own = cluster.member(asked).members(false).await.unwrap();
    assert_eq!(learners(&own), expected, "the member that was asked");
    for at in cluster.running() {
        let list = within(cluster.member(at).members(true)).await.unwrap();
        assert_eq!(learners(&list), expected, "a linearizable list");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn acknowledged_membership_change_shows_in_member_lists() {
    for size in [1, 3] {
        let cluster = Cluster::bootstrap(size).await;
        let (first, second) = ([free_url()], [free_url()]);
        for asked in (0..size).cycle().take(ROUNDS) {
            let store = cluster.member(asked);
            let (added, all) = within(store.member_add(first.to_vec(), true)).await.unwrap();
            check_shown(&cluster, asked, &all, &[&first]).await;
            let all = within(store.member_update(added.id, second.to_vec())).await;
            check_shown(&cluster, asked, &all.unwrap(), &[&second]).await;
            let all = within(store.member_remove(added.id)).await;
            check_shown(&cluster, asked, &all.unwrap(), &[]).await;
        }
        cluster.close().await;
    }
}

/// Runs `call`, a membership change, so that its response is lost. The link to the follower `asked` is cut for a while as soon as the
/// leader next sends to it, which the leader does to replicate the change.
async fn with_lost_response<T>(cluster: &Cluster, asked: usize, call: impl Future<Output = T>) -> T {
    // The link is up, and the follower knows of every earlier change.
    within(cluster.member(asked).members(true)).await.unwrap();
    let url = cluster.url(asked);
    cluster.switch.cut_after(&url, 1);
    let outage = async {
        cluster.switch.until_cut(&url).await;
        tokio::time::sleep(OUTAGE).await;
        cluster.switch.heal(&url);
    };
    within(async { tokio::join!(call, outage).0 }).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn membership_change_succeeds_even_if_the_response_to_its_first_attempt_is_lost() {
    let mut cluster = Cluster::bootstrap(3).await;
    let leader = cluster.leader(None).await;
    let asked = (leader + 1) % 3;
    let store = cluster.member(asked).clone();
    let (first, url) = ([free_url()], [free_url()]);

    let added = with_lost_response(&cluster, asked, store.member_add(first.to_vec(), true));
    let (added, all) = added.await.unwrap();
    assert_eq!(learners(&all), [&first]);
    let all = with_lost_response(&cluster, asked, store.member_update(added.id, url.to_vec()));
    assert_eq!(learners(&all.await.unwrap()), [&url]);

    let members = (0..3).map(|at| (format!("m{at}"), cluster.url(at))).collect();
    let at = cluster.add_config("new", &url[0], Bootstrap::Existing { members });
    cluster.start(at).await;
    within(cluster.member(at).ready()).await.unwrap();
    let promoted = async {
        loop {
            match with_lost_response(&cluster, asked, store.member_promote(added.id)).await {
                Err(Error::LearnerNotReady) => {}
                response => return response,
            }
        }
    };
    assert!(learners(&within(promoted).await.unwrap()).is_empty());
    let again = with_lost_response(&cluster, asked, store.member_promote(added.id));
    assert_eq!(again.await.unwrap_err(), Error::MemberNotLearner);

    let all = with_lost_response(&cluster, asked, store.member_remove(added.id));
    assert_eq!(all.await.unwrap().len(), 3);
    let again = with_lost_response(&cluster, asked, store.member_remove(added.id));
    assert_eq!(again.await.unwrap_err(), Error::MemberNotFound);
    cluster.members[at] = None;
    cluster.close().await;
}
