//! Routes to the pods of other nodes: via the node's own address where the nodes share a link, through a
//! VXLAN tunnel where a router is in between.
//!
//! `plan` decides and is pure; `kernel` and `vxlan` read the kernel and change what differs. It must not know pods or Services.

mod kernel;
mod plan;
#[cfg(test)]
mod tests;
mod vxlan;

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use self::kernel::Findings;
pub(crate) use self::kernel::remove_all;
use self::plan::Source;
pub(crate) use self::vxlan::DEVICE as TUNNEL;
use futures::StreamExt;
use health::Check;
use ipnet::Ipv4Net;
use k8s_openapi::api::core::v1::Node;
use kube::runtime::WatchStreamExt;
use kube::runtime::watcher::{self, Event, watcher};
use node_io::WatchBackoff;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::checkpoint::Checkpoint;
use crate::error::NetworkError;
use crate::kernel::netlink::connect;
use crate::kernel::notifications::LinkWatch;
use crate::report::{POLL_PERIOD, report};

/// Where a node's pods are.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeNetwork {
    #[serde(with = "crate::as_text::one")]
    pod_cidr: Ipv4Net,
    address: Ipv4Addr,
}

/// The networks of nodes by name.
pub(crate) type Nodes = BTreeMap<String, NodeNetwork>;

/// Keeps a route to every other node's pods, for ever. Until `listed` has the nodes, those of the checkpoint count. `check` gets
/// this node's own failures, `peers` a node that alone has no route.
pub(crate) async fn run(
    mut listed: watch::Receiver<Option<Nodes>>,
    checkpoint: &Checkpoint,
    own_name: &str,
    check: &Check,
    peers: &Check,
) -> Result<(), NetworkError> {
    let (handle, mut links) = (connect()?, LinkWatch::new()?);
    let saved: Nodes = checkpoint.load().unwrap_or_default();
    loop {
        let (nodes, source) = match listed.borrow_and_update().clone() {
            Some(nodes) => (nodes, Source::Api),
            None => (saved.clone(), Source::Checkpoint),
        };
        let mut found = Findings::default();
        let round = kernel::reconcile(&handle, &nodes, own_name, source, &mut found);
        let done = report(check, round).await;
        peers.record(&found.unreachable.map_or(Ok(()), Err));
        links.neighbours_of = found.tunnel;
        tokio::select! {
            Ok(()) = listed.changed() => {}
            () = links.changed() => {}
            () = tokio::time::sleep(POLL_PERIOD), if !done => {}
        }
    }
}

/// Lists and watches the nodes, for ever.
pub(crate) async fn watch_nodes(client: kube::Client, listed: &watch::Sender<Option<Nodes>>) {
    let stream = watcher(kube::Api::<Node>::all(client), watcher::Config::default())
        .backoff(WatchBackoff::default());
    let mut stream = std::pin::pin!(stream);
    let mut nodes = Nodes::new();
    while let Some(event) = stream.next().await {
        let is_whole = matches!(
            event,
            Ok(Event::InitDone | Event::Apply(_) | Event::Delete(_))
        );
        match event {
            Ok(Event::Init) => nodes.clear(),
            Ok(Event::InitApply(node) | Event::Apply(node)) => upsert(&mut nodes, &node),
            Ok(Event::InitDone) => {}
            Ok(Event::Delete(node)) => {
                nodes.remove(node.metadata.name.as_deref().unwrap_or_default());
            }
            Err(error) => tracing::warn!(%error, "failed to watch Nodes; retrying"),
        }
        if is_whole && listed.borrow().as_ref() != Some(&nodes) {
            listed.send_replace(Some(nodes.clone()));
        }
    }
}

/// Remembers a node, or forgets it while it has no network.
fn upsert(nodes: &mut Nodes, node: &Node) {
    let Some(name) = node.metadata.name.clone() else {
        return;
    };
    match network_of(node) {
        Some(network) => nodes.insert(name, network),
        None => nodes.remove(&name),
    };
}

fn network_of(node: &Node) -> Option<NodeNetwork> {
    let spec = node.spec.as_ref()?;
    let cidrs = spec.pod_cidrs.iter().flatten().chain(spec.pod_cidr.iter());
    let pod_cidr = cidrs
        .filter_map(|cidr| cidr.parse::<Ipv4Net>().ok())
        .next()?;
    let addresses = node.status.as_ref()?.addresses.as_ref()?.iter();
    let internal = addresses.filter(|address| address.type_ == "InternalIP");
    let address = internal
        .filter_map(|address| address.address.parse().ok())
        .next()?;
    Some(NodeNetwork { pod_cidr, address })
}
