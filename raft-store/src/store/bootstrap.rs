//! Determines the member id and cluster id of a member without data. It is either an initial member of a new cluster, or one that an
//! existing cluster has added.
//!
//! An initial member's id is derived from its peer URLs and the cluster's token, and the cluster's id from the ids of all initial members.
//! So members with the same flags compute the same ids, and different flags give a different cluster. Members that are added later get
//! random ids.
//!
//! Upstream: `vendor/go.etcd.io/etcd/server/v3/etcdserver/bootstrap.go`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use health::Backoff;
use rand::Rng;
use sha2::{Digest, Sha256};

use crate::peer::{Kind, PeerError, PeerNetwork, introduce};
use crate::raft::{ClusterInfo, MemberInfo};
use crate::{Bootstrap, Config, OpenError};

/// The timeout for other members to respond during bootstrap.
const ASK_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of attempts to reach a cluster that should exist, before its absence is an error.
const ASK_ATTEMPTS: u32 = 6;

/// Returns the cluster id and the member id for a new data directory.
pub async fn identity(config: &Config, network: &Arc<dyn PeerNetwork>) -> Result<(u64, u64), OpenError> {
    match &config.bootstrap {
        Bootstrap::Alone => {
            let mut random = rand::rng();
            let cluster = config.expected_cluster_id;
            Ok((cluster.unwrap_or_else(|| random.random_range(1..u64::MAX)), random.random_range(1..u64::MAX)))
        }
        Bootstrap::Static { members, token } => {
            let (cluster, ids) = initial_ids(members, token);
            let me = own(config, members)?;
            let id = ids[&me];
            for introduction in ask_all(network, &others(config, members)).await {
                if introduction.cluster == cluster {
                    check_unused(config, &introduction, id)?;
                }
            }
            Ok((cluster, id))
        }
        Bootstrap::Existing { members } => joined(config, network, members).await,
    }
}

/// Returns the initial members for the cluster's first configuration, if the member `id` is one of them.
pub fn initial_members(config: &Config, id: u64, incarnation: u64) -> Option<BTreeMap<u64, MemberInfo>> {
    match &config.bootstrap {
        Bootstrap::Alone => {
            let info = MemberInfo {
                name: config.name.clone(),
                peer_urls: config.peer_urls.clone(),
                client_urls: config.client_urls.clone(),
                incarnation,
                ..Default::default()
            };
            Some(BTreeMap::from([(id, info)]))
        }
        Bootstrap::Static { members, token } => {
            let (_, ids) = initial_ids(members, token);
            let urls = |name: &str| sorted_urls(members, name);
            // All initial members must begin with the same: what only each knows of itself is published later.
            let member = |(name, id): (&String, &u64)| {
                let info = MemberInfo { name: name.clone(), peer_urls: urls(name), ..Default::default() };
                (*id, info)
            };
            let initial_members: BTreeMap<_, _> = ids.iter().map(member).collect();
            initial_members.contains_key(&id).then_some(initial_members)
        }
        Bootstrap::Existing { .. } => None,
    }
}

type InitialCluster = [(String, String)];

fn sorted_urls(members: &InitialCluster, name: &str) -> Vec<String> {
    let mut urls: Vec<String> = members.iter().filter(|(other, _)| other == name).map(|(_, url)| url.clone()).collect();
    urls.sort();
    urls
}

/// Computes the id of a new cluster, and the id of each initial member keyed by its name.
fn initial_ids(members: &InitialCluster, token: &str) -> (u64, BTreeMap<String, u64>) {
    let mut ids = BTreeMap::new();
    for (name, _) in members {
        let urls = sorted_urls(members, name);
        let parts = urls.iter().map(String::as_bytes).chain([token.as_bytes()]);
        ids.insert(name.clone(), hash("member", parts));
    }
    let mut sorted: Vec<u64> = ids.values().copied().collect();
    sorted.sort_unstable();
    let bytes: Vec<_> = sorted.iter().map(|id| id.to_le_bytes()).collect();
    (hash("cluster", bytes.iter().map(<[u8; 8]>::as_slice)), ids)
}

fn hash<'a>(what: &str, parts: impl Iterator<Item = &'a [u8]>) -> u64 {
    let mut digest = Sha256::new();
    digest.update(what.as_bytes());
    for part in parts {
        digest.update((part.len() as u64).to_le_bytes());
        digest.update(part);
    }
    let digest = digest.finalize();
    // 0 means that an id is not known.
    u64::from_le_bytes(digest[..8].try_into().expect("eight bytes")).max(1)
}

/// Returns this member's name, after checking that the initial cluster `members` lists it with the peer URLs that it advertises.
fn own(config: &Config, members: &InitialCluster) -> Result<String, OpenError> {
    let wrong = |reason: String| Err(OpenError::InitialCluster(reason));
    let listed = sorted_urls(members, &config.name);
    if listed.is_empty() {
        return wrong(format!("it does not name this member, {:?}", config.name));
    }
    let mut advertised = config.peer_urls.clone();
    advertised.sort();
    if listed != advertised {
        return wrong(format!("it has {listed:?} for this member, which advertises {advertised:?}"));
    }
    Ok(config.name.clone())
}

fn others(config: &Config, members: &InitialCluster) -> Vec<String> {
    let others = members.iter().filter(|(name, url)| *name != config.name && !config.peer_urls.contains(url));
    others.map(|(_, url)| url.clone()).collect()
}

/// Requests the cluster information from the members at `urls`, and returns the responses that arrive.
pub async fn ask_all(network: &Arc<dyn PeerNetwork>, urls: &[String]) -> Vec<ClusterInfo> {
    ask_each(network, urls).await.0
}

/// Like [`ask_all`], but also returns the URL and the error of each request that has failed.
async fn ask_each<'a>(
    network: &Arc<dyn PeerNetwork>,
    urls: &'a [String],
) -> (Vec<ClusterInfo>, Vec<(&'a String, PeerError)>) {
    let mut asked = FuturesUnordered::new();
    for url in urls {
        asked.push(async move { (url, introduce(&**network, url, Kind::Members, ASK_TIMEOUT).await) });
    }
    let (mut responses, mut failures) = (Vec::<ClusterInfo>::new(), Vec::new());
    while let Some((url, response)) = asked.next().await {
        match response {
            Ok(response) => responses.extend(serde_json::from_slice::<ClusterInfo>(&response).ok()),
            Err(error) => {
                tracing::debug!(%url, %error, "a peer did not respond");
                failures.push((url, error));
            }
        }
    }
    responses.retain(|response| !response.members.is_empty());
    (responses, failures)
}

fn check_unused(config: &Config, response: &ClusterInfo, id: u64) -> Result<(), OpenError> {
    if response.removed.contains(&id) {
        return Err(OpenError::Removed { id });
    }
    let info = response.members.iter().find(|(member, _)| *member == id);
    match info {
        Some((_, info)) if info.incarnation != 0 => {
            Err(OpenError::AlreadyBootstrapped { id, path: config.data_dir.clone() })
        }
        _ => Ok(()),
    }
}

/// Asks the members of an existing cluster for their membership list, and finds this member in it by its peer URLs. Returns the id of the
/// cluster and the id of this member.
async fn joined(
    config: &Config,
    network: &Arc<dyn PeerNetwork>,
    members: &InitialCluster,
) -> Result<(u64, u64), OpenError> {
    let mut advertised = config.peer_urls.clone();
    advertised.sort();
    let urls = others(config, members);
    let mut backoff = Backoff::new(Duration::from_millis(200), ASK_TIMEOUT);
    let (mut seen, mut failures) = (Vec::new(), Vec::new());
    for attempt in 0..ASK_ATTEMPTS {
        if attempt > 0 {
            // The cluster may be electing, or not all of its members may know of this one yet.
            tokio::time::sleep(backoff.next_delay()).await;
        }
        (seen, failures) = ask_each(network, &urls).await;
        for introduction in &seen {
            let me = introduction.members.iter().find(|(_, info)| {
                let mut known = info.peer_urls.clone();
                known.sort();
                known == advertised
            });
            if let Some((id, _)) = me {
                check_unused(config, introduction, *id)?;
                return Ok((introduction.cluster, *id));
            }
        }
    }
    for (url, error) in failures {
        tracing::error!(%url, %error, "failed to ask a member for its cluster");
    }
    Err(if seen.is_empty() { OpenError::NoCluster { urls } } else { OpenError::NotAdded { urls: advertised } })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(urls: &[(&str, &str)]) -> Vec<(String, String)> {
        let own = |(name, url): &(&str, &str)| ((*name).to_owned(), (*url).to_owned());
        urls.iter().map(own).collect()
    }

    #[test]
    fn initial_members_compute_the_same_ids_regardless_of_flag_order() {
        let (a, b, c) = (("a", "http://10.0.0.1:2380"), ("b", "http://10.0.0.2:2380"), ("c", "http://10.0.0.3:2380"));
        let (cluster, ids) = initial_ids(&members(&[a, b, c]), "token");
        assert_eq!(initial_ids(&members(&[c, a, b]), "token"), (cluster, ids.clone()));
        assert_eq!(ids.len(), 3);
        assert_ne!(initial_ids(&members(&[a, b, c]), "other").0, cluster);
        assert_ne!(initial_ids(&members(&[a, b]), "token").0, cluster);
    }

    #[test]
    fn initial_cluster_that_lacks_the_members_name_or_peer_url_is_rejected() {
        let listed = members(&[("a", "http://10.0.0.1:2380")]);
        let check = |name: &str, url: &str, expect: &str| {
            let mut config = Config::new("/none");
            config.name = name.to_owned();
            config.peer_urls = vec![url.to_owned()];
            let found = match own(&config, &listed) {
                Ok(name) => name,
                Err(error) => error.to_string(),
            };
            assert!(found.contains(expect), "{found}");
        };
        check("a", "http://10.0.0.1:2380", "a");
        check("b", "http://10.0.0.1:2380", "does not name this member");
        check("a", "http://10.0.0.9:2380", "which advertises");
    }
}
