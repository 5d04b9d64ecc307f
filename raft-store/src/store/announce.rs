//! A member that waits for its repair expects the leader's call. No call comes if the member has moved, is a copy, or was removed,
//! so it asks the others what they know of it.

use super::bootstrap::ask_all;
use super::startup::Startup;
use crate::peer::Peers;
use crate::raft::{Membership, attributes, copy_message, move_is_rejected};
use crate::{Bootstrap, OpenError, limits};

/// Has a new address registered. Returns only if this process can never be repaired.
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

/// Where other members may be. The state may be unreadable, and the other sources outdated.
fn known_urls(startup: &Startup, members: Option<&Membership>) -> Vec<String> {
    let mut urls = startup.options.known_peer_urls.clone();
    if let Some(members) = members {
        urls.extend(members.nodes().flat_map(|(_, info)| info.peer_urls.clone()));
    }
    if let Bootstrap::Static { members, .. } | Bootstrap::Existing { members } =
        &startup.config.bootstrap
    {
        urls.extend(members.iter().map(|(_, url)| url.clone()));
    }
    urls.retain(|url| !startup.config.peer_urls.contains(url));
    urls.sort();
    urls.dedup();
    urls
}
