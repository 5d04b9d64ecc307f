//! Ensures that only one process acts as each member: the process at the member's registered address (ADR 0096).
//!
//! Votes and log entries are only ever sent to that address. A process at another address is either a copy of the member, or the member
//! itself after a move. Such a process does not stand for election. It has the registered address changed to its own only if nothing
//! responds at the old address.

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use openraft::async_runtime::WatchReceiver;
use tokio::sync::watch;

use super::membership::Change;
use super::prober::Prober;
use super::query::{Query, Report};
use super::state_machine::StateMachine;
use super::types::{StoredMembership, TypeConfig};
use super::verifier::is_confirmed;
use crate::peer::{Kind, Link, PeerError, Peers};
use crate::planted::{Bug, planted};
use crate::{Error, Leadership, limits};

type Raft = openraft::Raft<TypeConfig, StateMachine>;

/// Returns whether a majority is still possible when one voter is missing, that is, whether there are at least three voters. With fewer,
/// every majority includes all voters, so two copies of one member cannot form two separate majorities.
pub fn has_spare_voter(raft: &Raft) -> bool {
    raft.voter_ids().count() > 2
}

/// Returns whether a change of the peer URLs of `member` is in the log but not yet committed. The other members must commit it without that
/// member's vote, because its former process may still be voting somewhere that the leader cannot see.
pub fn move_is_uncommitted(raft: &Raft, member: u64) -> bool {
    let metrics = raft.server_metrics().borrow_watched().clone();
    let urls = |members: &StoredMembership| members.membership().get_node(&member).map(|info| info.peer_urls.clone());
    let committed = urls(&metrics.committed_membership_config);
    has_spare_voter(raft) && committed.is_some() && committed != urls(&metrics.membership_config)
}

/// Returns whether this process's peer URLs differ from those that the cluster has registered for its member id. It is always false if the
/// member may not change its URLs by itself.
fn is_displaced(prober: &Prober) -> bool {
    let own = &prober.integrity;
    own.may_move && prober.registered_urls().is_some_and(|urls| urls != own.peer_urls)
}

/// Returns whether this member runs at a new address, and must stay out of Raft until a majority of the other members has registered that
/// address.
pub fn awaits_move(prober: &Prober) -> bool {
    is_displaced(prober) && has_spare_voter(&prober.raft)
}

/// Probes the address that the cluster has registered for `member`. Returns the status report of the process that responds there, or `None`
/// if none does.
async fn occupant(prober: &Prober, member: u64) -> Option<Report> {
    if planted(Bug::AdmitClone) {
        return None;
    }
    let link = prober.peers.link(member);
    let connection = link.separate_connection().await.ok()?;
    match Query::Report.ask(&connection, link.timers.response_timeout()).await {
        Err(PeerError::Incompatible) => Some(Report::default()),
        report => report.ok(),
    }
}

/// Fails if `change` gives a member new peer URLs while another process still responds at that member's old URLs, if the member does not
/// respond at the new ones, or if the other voters cannot commit the change. Any other change passes.
pub async fn check_move(prober: &Prober, change: &Change) -> Result<(), Error> {
    let Change::Publish { id, peer_urls: Some(new), .. } = change else {
        return Ok(());
    };
    let members = prober.raft.server_metrics().borrow_watched().membership_config.clone();
    if members.membership().get_node(id).is_none_or(|info| info.peer_urls == *new) {
        return Ok(());
    }
    // Twice, so that one broken connection does not decide.
    for _ in 0..2 {
        if occupant(prober, *id).await.is_some_and(|report| report.peer_urls != *new) {
            tracing::warn!(
                member = format_args!("{id:x}"),
                copy = new.join(","),
                "rejected a copy of a member that still responds"
            );
            return Err(Error::MemberExists);
        }
    }
    let link = prober.peers.link(*id);
    if has_spare_voter(&prober.raft) {
        // An uncommitted change would shut the member out of its old address too.
        if !majority_responds_without(prober, *id) {
            return Err(Error::Unhealthy);
        }
        check_reachable(&link, new).await?;
        // Probes are seconds old, and a voter that waits for a repair or for its disk responds to them too.
        let vote = prober.raft.server_metrics().borrow_watched().vote;
        if !is_confirmed(prober, vote).await {
            return Err(Error::Unhealthy);
        }
    } else if !prober.integrity.repairs.is_pending() {
        check_reachable(&link, new).await?;
        // The change cannot be committed without that member.
        link.redirect(new);
    }
    Ok(())
}

/// Fails unless the member responds at its `new` URLs. Otherwise the move would cost its vote, and undoing it needs a majority.
async fn check_reachable(link: &Link, new: &[String]) -> Result<(), Error> {
    if link.responds_at(new).await {
        return Ok(());
    }
    tracing::warn!(
        member = format_args!("{:x}", link.id),
        new = new.join(","),
        "rejected a member's new address, because it cannot be reached there"
    );
    Err(Error::Unhealthy)
}

fn majority_responds_without(prober: &Prober, member: u64) -> bool {
    let voters = Vec::from_iter(prober.raft.voter_ids());
    let members = prober.health().members;
    let others = members.iter().filter(|other| other.id != member && other.responds && voters.contains(&other.id));
    2 * others.count() > voters.len()
}

/// Checks, whenever this member knows no leader, whether this process is a duplicate: one that runs on a copy of the data of a member that
/// is registered at another address. A duplicate is stopped. If the member has only moved to another address, the process keeps running.
/// Never returns.
pub async fn keep_address(prober: &Prober, publish: &Change, leadership: watch::Receiver<Leadership>) {
    let own = &prober.integrity;
    loop {
        let is_cut_off = leadership.borrow().leader.is_none() && prober.peers.roster().incarnations.len() > 1;
        if is_cut_off && !own.repairs.is_pending() && is_copy(prober, publish).await {
            let urls = prober.registered_urls().unwrap_or_default();
            own.end(copy_message(prober.peers.me.member, &urls));
        }
        tokio::time::sleep(limits::PROBE_INTERVAL).await;
    }
}

/// Returns the message that explains why this process stops: its data directory is a copy of that of `member`, which still responds
/// elsewhere. `urls` are the member's registered peer URLs.
pub fn copy_message(member: u64, urls: &[String]) -> String {
    format!(
        "this data directory is a copy of member {member:x}, which still responds at {}. If the member is to move here, stop it there first",
        urls.join(",")
    )
}

async fn is_copy(prober: &Prober, publish: &Change) -> bool {
    let (peers, me) = (&prober.peers, prober.peers.me.member);
    if let Some(urls) = prober.registered_urls() {
        peers.link(me).redirect(&urls);
    }
    if occupant(prober, me).await.is_some_and(|report| report.process != prober.integrity.process) {
        return true;
    }
    let members = Vec::from_iter(peers.roster().incarnations.into_keys());
    is_displaced(prober) && move_is_rejected(peers, members, publish).await
}

/// Asks the other `members` to register this process's new peer URLs. Only the leader among them can do that. Returns true if the request
/// is rejected because another process still responds at this member's old address.
pub async fn move_is_rejected(peers: &Peers, mut members: Vec<u64>, publish: &Change) -> bool {
    let body = serde_json::to_vec(publish).expect("a change is JSON");
    members.retain(|id| *id != peers.me.member);
    let mut asked: FuturesUnordered<_> = members
        .into_iter()
        .map(|id| {
            let (link, body) = (peers.link(id), body.clone());
            async move { link.call(Kind::ChangeMembers, body.into(), 4 * link.timers.response_timeout()).await }
        })
        .collect();
    while let Some(response) = asked.next().await {
        match response {
            Ok(_) => return false,
            Err(PeerError::Failed(Error::MemberExists)) => return true,
            Err(error) => {
                tracing::debug!(%error, "a peer did not accept this member's new peer URLs")
            }
        }
    }
    false
}
