//! Asks the other members about this member's status while it joins or waits for a repair. Such a member expects a call from the leader,
//! but none comes if its address has changed, if it is a copy of another member, or if it was removed.

use tokio::task::JoinHandle;

use super::bootstrap::ask_all;
use super::startup::Startup;
use crate::peer::{Peers, Rejection};
use crate::raft::{Membership, Node, attributes, copy_message, move_is_rejected};
use crate::{Bootstrap, OpenError, limits};

/// Runs while this member waits for its data to be repaired. It keeps asking the other members for the member list, and has its own peer
/// URLs updated there if they have changed. Returns only if this member can never be repaired, for example because it was removed from the
/// cluster.
pub async fn announce(startup: &Startup, members: Option<&Membership>, peers: &Peers) -> OpenError {
    let (config, me, urls) = (&startup.config, peers.me, known_urls(startup, members));
    let mut own = config.peer_urls.clone();
    own.sort();
    loop {
        let mut responses = ask_all(&startup.network, &urls).await;
        responses.retain(|response| response.cluster == me.cluster);
        for response in responses {
            if response.removed.contains(&me.member) {
                return OpenError::Removed { id: me.member };
            }
            if let Some((_, registered)) = response.members.iter().find(|(id, _)| *id == me.member)
                && config.peer_urls_may_change
                && registered.peer_urls != own
            {
                let mut members = Vec::new();
                for (id, info) in &response.members {
                    peers.link(*id).redirect(&info.peer_urls);
                    members.push(*id);
                }
                if move_is_rejected(peers, members, &attributes(peers, config)).await {
                    return OpenError::Raft(copy_message(me.member, &registered.peer_urls));
                }
            }
        }
        tokio::time::sleep(limits::PROBE_INTERVAL).await;
    }
}

/// Spawns a task that stops this member if it is removed from the cluster before any leader has contacted it. The task asks the known
/// peers, because a member that has no membership list yet would otherwise contact nobody and never learn of its removal.
pub fn watch_for_removal(startup: &Startup, node: &Node) -> JoinHandle<()> {
    let (network, urls) = (startup.network.clone(), known_urls(startup, None));
    let (peers, mut ended) = (node.peers.clone(), node.ended.clone());
    let ask = async move {
        while peers.roster().incarnations.is_empty() {
            tokio::time::sleep(limits::PROBE_INTERVAL).await;
            let (me, responses) = (peers.me, ask_all(&network, &urls).await);
            let mut own_cluster = responses.iter().filter(|one| one.cluster == me.cluster);
            if own_cluster.any(|one| one.removed.contains(&me.member)) {
                return peers.exclude(Rejection::Removed);
            }
        }
    };
    tokio::spawn(async move {
        tokio::select! {
            () = ask => {}
            _ = ended.changed() => {}
        }
    })
}

/// Returns all peer URLs at which other members may be reachable. It combines the stored membership with the URLs from the options and the
/// bootstrap configuration, because the membership may be unreadable and the other sources may be outdated.
fn known_urls(startup: &Startup, members: Option<&Membership>) -> Vec<String> {
    let mut urls = startup.options.known_peer_urls.clone();
    if let Some(members) = members {
        urls.extend(members.nodes().flat_map(|(_, info)| info.peer_urls.clone()));
    }
    if let Bootstrap::Static { members, .. } | Bootstrap::Existing { members } = &startup.config.bootstrap {
        urls.extend(members.iter().map(|(_, url)| url.clone()));
    }
    urls.retain(|url| !startup.config.peer_urls.contains(url));
    urls.sort();
    urls.dedup();
    urls
}
