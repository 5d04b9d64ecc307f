//! The other nodes as sources of images: who they are, in which order they are asked, and which of them have failed. It does not know
//! what they are asked.

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::time::Duration;

use futures::{StreamExt, stream};
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;
use kube::runtime::watcher::{Config, Event};
use node_io::retrying_watch;
use node_runtime::images::sharing::Search;
use parking_lot::Mutex;
use rand::seq::SliceRandom;
use tokio::time::{Instant, timeout};

/// The number of peers that are asked while the registry can provide the content too, and how long they may take.
const FEW: usize = 8;
const FEW_TIMEOUT: Duration = Duration::from_millis(1500);
/// The number of peers that are asked at once while the registry is unreachable, and how long each may take.
const AT_ONCE: usize = 32;
const ALL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a peer that has failed is avoided. It is longer than the longest backoff of a pull.
const AVOIDED_FOR: Duration = Duration::from_secs(600);

#[derive(Clone)]
struct Peer {
    architecture: String,
    address: SocketAddr,
    is_ready: bool,
}

impl Peer {
    fn of(node: &Node) -> Option<Self> {
        let status = node.status.as_ref()?;
        let ip =
            status.addresses.iter().flatten().find(|address| address.type_ == "InternalIP")?.address.parse().ok()?;
        let port = status.daemon_endpoints.as_ref()?.kubelet_endpoint.as_ref()?.port.try_into().ok()?;
        let architecture = status.node_info.as_ref()?.architecture.clone();
        Some(Self { architecture, address: SocketAddr::new(ip, port), is_ready: corev1_helpers::is_node_ready(node) })
    }
}

#[derive(Default)]
struct State {
    /// The other Nodes by name. One that has no address yet is `None`.
    nodes: BTreeMap<String, Option<Peer>>,
    /// The architecture of this node. A node of another one has other content under the same tags.
    architecture: String,
    /// The peer that had the last content, and probably has the rest of that image.
    last_holder: Option<SocketAddr>,
    /// When each avoided peer has failed.
    failures: HashMap<SocketAddr, Instant>,
}

#[derive(Default)]
pub(super) struct Peers(Mutex<State>);

impl Peers {
    /// Watches the Nodes other than `own` forever.
    pub(super) async fn follow(&self, client: kube::Client, own: &str) {
        // The agent's check `api` reports a master that does not respond.
        let mut events = retrying_watch(kube::Api::<Node>::all(client), Config::default(), drop);
        let mut listed = BTreeMap::new();
        while let Some(event) = events.next().await {
            let State { nodes, architecture, .. } = &mut *self.0.lock();
            match event {
                Event::Init => listed.clear(),
                Event::InitApply(node) => listed.extend([(node.name_any(), Peer::of(&node))]),
                Event::InitDone => *nodes = std::mem::take(&mut listed),
                Event::Apply(node) => nodes.extend([(node.name_any(), Peer::of(&node))]),
                Event::Delete(node) => nodes.retain(|name, _| *name != node.name_any()),
            }
            if let Some(own) = nodes.remove(own).flatten() {
                *architecture = own.architecture;
            }
        }
    }

    pub(super) fn contains(&self, name: &str) -> bool {
        self.0.lock().nodes.contains_key(name)
    }

    pub(super) fn avoid(&self, peer: SocketAddr, cause: &str) {
        tracing::warn!(%peer, "a node that shares images {cause}: asking others first");
        self.0.lock().failures.insert(peer, Instant::now());
    }

    /// Returns the peers in the order in which they are asked: those that have not failed, and those that have.
    fn order(&self, search: Search) -> (Vec<SocketAddr>, Vec<SocketAddr>) {
        let mut state = self.0.lock();
        state.failures.retain(|_, at| at.elapsed() < AVOIDED_FOR);
        let mut peers = Vec::from_iter(state.nodes.values().flatten());
        peers.retain(|peer| peer.architecture == state.architecture && (peer.is_ready || search == Search::All));
        peers.shuffle(&mut rand::rng());
        peers.sort_by_key(|peer| (!peer.is_ready, Some(peer.address) != state.last_holder));
        peers.iter().map(|peer| peer.address).partition(|peer| !state.failures.contains_key(peer))
    }

    /// Returns the first peer for which `ask` gives an answer, with that answer.
    pub(super) async fn find<T, F: Future<Output = Option<T>>>(
        &self,
        search: Search,
        ask: impl Fn(SocketAddr) -> F,
    ) -> Option<(SocketAddr, T)> {
        let (mut sound, mut failed) = self.order(search);
        let mut limit = ALL_TIMEOUT;
        if search == Search::Few {
            sound.truncate(FEW);
            (limit, failed) = (FEW_TIMEOUT, Vec::new());
        }
        for peers in [sound, failed] {
            let calls = Vec::from_iter(peers.into_iter().map(|peer| {
                let call = ask(peer);
                async move { (peer, timeout(limit, call).await) }
            }));
            let mut answers = stream::iter(calls).buffer_unordered(AT_ONCE);
            while let Some((peer, answer)) = answers.next().await {
                match answer {
                    Ok(Some(answer)) => {
                        self.0.lock().last_holder = Some(peer);
                        return Some((peer, answer));
                    }
                    Ok(None) => {}
                    Err(_) => self.avoid(peer, "does not respond"),
                }
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    fn address(port: u16) -> SocketAddr {
        ([192, 0, 2, 1], port).into()
    }

    fn peers(count: u16) -> Peers {
        let nodes = (0..count).map(|port| {
            (port.to_string(), Some(Peer { architecture: String::new(), address: address(port), is_ready: true }))
        });
        Peers(Mutex::new(State { nodes: nodes.collect(), ..State::default() }))
    }

    /// Returns the port of the peer that is found. Those with the ports `holders` have the content, and that with port 0 hangs.
    async fn find(peers: &Peers, search: Search, holders: &[u16]) -> Option<u16> {
        let ask = |peer: SocketAddr| async move {
            if peer.port() == 0 {
                std::future::pending::<()>().await;
            }
            holders.contains(&peer.port()).then_some(())
        };
        peers.find(search, ask).await.map(|(peer, ())| peer.port())
    }

    #[tokio::test(start_paused = true)]
    async fn one_holder_among_fifty_is_found_without_a_registry_and_then_asked_first() {
        for holder in 1..50 {
            let peers = peers(50);
            assert_eq!(find(&peers, Search::All, &[holder]).await, Some(holder));
            assert_eq!(find(&peers, Search::Few, &[holder]).await, Some(holder));
        }
        let asked = Cell::new(0);
        let lacks = |_| {
            asked.set(asked.get() + 1);
            std::future::ready(None::<()>)
        };
        assert!(peers(50).find(Search::Few, lacks).await.is_none());
        assert_eq!(asked.get(), FEW);
    }

    #[tokio::test(start_paused = true)]
    async fn node_of_another_architecture_is_not_asked() {
        let peers = peers(2);
        peers.0.lock().architecture = "arm64".into();
        assert_eq!(find(&peers, Search::All, &[1]).await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn peer_that_hangs_delays_a_pull_once_and_by_less_than_two_seconds() {
        let (peers, start) = (peers(4), Instant::now());
        for _ in 0..10 {
            assert_eq!(find(&peers, Search::Few, &[]).await, None);
        }
        assert!(start.elapsed() < Duration::from_secs(2));
    }

    #[tokio::test(start_paused = true)]
    async fn peer_that_has_failed_is_used_only_if_nobody_else_can_provide_the_content() {
        let peers = peers(4);
        assert_eq!(find(&peers, Search::Few, &[1]).await, Some(1));
        peers.avoid(address(1), "has sent wrong bytes");
        assert_eq!(find(&peers, Search::All, &[1, 2]).await, Some(2));
        assert_eq!(find(&peers, Search::Few, &[1]).await, None);
        assert_eq!(find(&peers, Search::All, &[1]).await, Some(1));
        tokio::time::sleep(AVOIDED_FOR).await;
        assert_eq!(find(&peers, Search::Few, &[1]).await, Some(1));
    }
}
