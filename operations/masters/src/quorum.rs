//! Makes a starting master wait for a quorum, and reports why it is waiting.

use std::time::Duration;

use health::{Check, Health};
use raft_store::{Leadership, Store};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::redundancy::lacks_space;

/// The usual duration of an election. A longer wait for a quorum is explained to the operator.
const ELECTION: Duration = Duration::from_secs(3);
/// While a master waits for a quorum, only one in this many of its explanations for the wait is logged.
const LOG_EVERY: u64 = 20;
const READ_RETRY: Duration = Duration::from_millis(500);

/// Waits until this master has caught up with a majority of the members, and has compared its data with theirs.
///
/// If the member cannot continue, this waits forever: the store reports why it stopped.
pub async fn wait(store: &Store, health: &Health) {
    let check = api_server::quorum_check(health);
    let ready = async {
        majority(store.leadership(), || store.read_index()).await;
        store.verified().await;
    };
    tokio::select! {
        () = ready => check.pass(),
        () = explain(store, &check) => {}
    }
}

async fn explain(store: &Store, check: &Check) {
    for round in 0.. {
        sleep(ELECTION).await;
        let (members, status) = (store.health().members, store.status());
        let voters = Vec::from_iter(members.iter().filter(|member| store.has_vote(member.id)));
        let responding = voters.iter().filter(|member| member.responds).count();
        let own = members.iter().find(|member| member.id == status.member_id);
        let shortage = own.filter(|own| own.missing_bytes > 0).map(|own| lacks_space(own.missing_bytes));
        let (cause, fix) = match &shortage {
            Some(problem) => (problem.cause.as_str(), problem.fix.as_str()),
            None => explanation(status.leader.is_some(), store.awaits_move(), responding, voters.len()),
        };
        check.fail_with_fix(cause, fix);
        if round % LOG_EVERY == 2 {
            let others = status.members.iter().filter(|member| member.id != status.member_id);
            let others = others.map(|member| format!("{}={}", member.name, member.peer_urls.join(",")));
            tracing::warn!(others = Vec::from_iter(others).join(" "), fix, "{cause}");
        }
    }
}

/// Returns the cause and the fix for a master that waits for a quorum. It never advises a reset while a majority works, because that would
/// replace the cluster with this master's older data.
fn explanation(hears_leader: bool, has_moved: bool, responding: usize, voters: usize) -> (&'static str, &'static str) {
    // A master that joins knows no voter yet.
    if voters == 0 && !hears_leader {
        (
            "this master is joining, and no leader has reached it yet",
            "open its peer port to the other masters, and solve the problems that `xebec status` reports there",
        )
    } else if hears_leader {
        (
            "this master is catching up with the leader",
            "wait; `xebec status` on another master shows how far it is behind",
        )
    } else if has_moved && responding == voters / 2 + 1 {
        (
            "this master has a new address, and too few of the other members respond to register it",
            "start the other members, or give this master its old address; if they are lost for good, see docs/disaster-recovery.md",
        )
    } else if has_moved && responding > voters / 2 {
        (
            "this master has a new address, which the other members have not registered yet",
            "wait; if this lasts, open its peer port to the other members, or give this master its old address",
        )
    } else if responding > voters / 2 {
        (
            "a majority of the masters responds, but this master knows no leader yet",
            "wait, and run `xebec status` on the other masters",
        )
    } else {
        (
            "no quorum: the API starts when a majority of the masters is up",
            "start the other masters, or fix the network to them; only if no master serves, and most are lost for good or have new \
             addresses, run `xebec cluster reset` on one",
        )
    }
}

async fn majority<F>(mut leadership: watch::Receiver<Leadership>, mut read_index: impl FnMut() -> F)
where
    F: Future<Output = Result<i64, raft_store::Error>>,
{
    let mut logged = false;
    loop {
        if leadership.borrow_and_update().leader.is_some() && read_index().await.is_ok() {
            return;
        }
        if !logged {
            tracing::info!("waiting for a majority of the masters");
            logged = true;
        }
        // A read also times out under a leader that stays, while this member catches up.
        if let Ok(Err(_)) = tokio::time::timeout(READ_RETRY, leadership.changed()).await {
            return std::future::pending().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_reset_is_advised_only_if_there_is_no_leader_and_no_majority_of_masters_responds() {
        for (hears_leader, responding, voters, expected) in
            [(true, 1, 3, false), (false, 2, 3, false), (false, 0, 0, false), (false, 1, 3, true), (false, 1, 2, true)]
        {
            let (_, fix) = explanation(hears_leader, false, responding, voters);
            assert_eq!(fix.contains("reset"), expected, "{fix}");
        }
    }

    #[test]
    fn quorum_advice_does_not_count_a_master_whose_address_has_changed_towards_the_majority() {
        assert!(explanation(false, true, 2, 3).0.contains("new address"));
        assert!(explanation(false, true, 3, 3).1.starts_with("wait"));
        assert!(explanation(false, true, 3, 3).1.contains("old address"));
    }

    #[tokio::test]
    async fn starting_master_retries_its_read_after_a_timeout_even_if_the_leader_does_not_change() {
        let (_stays, leadership) = watch::channel(Leadership { leader: Some(1), ..Leadership::default() });
        let mut reads = vec![Ok(1), Err(raft_store::Error::TimeoutApplied)];
        let started = majority(leadership, || std::future::ready(reads.pop().unwrap()));
        tokio::time::timeout(Duration::from_secs(60), started).await.unwrap();
        assert!(reads.is_empty());
    }
}
