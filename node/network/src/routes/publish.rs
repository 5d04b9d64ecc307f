//! Publishes this node's network information in its Node object: annotations that other agents read, and a Node condition that tells
//! operators about broken network paths.
//!
//! Each write patches only its own keys, so the conditions that the agent's heartbeat writes are never changed.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use health::Backoff;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use kube::api::{Api, Patch, PatchParams};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::{Duration, sleep, timeout};

use super::nodes::one_per_family;
use super::plan::{Findings, Path, Peer, Plan, State, Trial};
use super::{RoutesConfig, probe, vxlan, wireguard};
use crate::error::NetworkError;
use crate::report::fix;

const BACKEND: &str = "xebec.io/network-backend";
const PROBES: &str = "xebec.io/network-probes";
const ADDRESSES: &str = "xebec.io/network-addresses";
const PUBLIC_KEY: &str = "xebec.io/wireguard-public-key";
const TRIAL: &str = "xebec.io/vxlan-filter-trial";
const TO_EXTERNAL_IP: &str = "xebec.io/vxlan-to-external-ip";
const ANNOUNCED: &str = "xebec.io/announced-addresses";
const UNUSABLE: &str = "xebec.io/unusable-addresses";
const SERVED: &str = "xebec.io/load-balancer-addresses";
const UNPROBED: &str = "xebec.io/network-unprobed";
const CONDITION: &str = "PodNetworkDegraded";
/// The maximum number of unreachable nodes that are named in the Node condition about broken network paths.
const MAX_NAMED: usize = 5;
/// The minimum interval between two writes of this node's network information to its Node object.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The Node annotations that other agents need in order to reach this node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Annotations {
    /// The node's network backend, or `None` until its agent has published it.
    pub(super) backend: Option<String>,
    pub(super) answers_probes: bool,
    /// The addresses of the node's `--network-interface`.
    pub(super) addresses: Vec<IpAddr>,
    pub(super) public_key: Option<String>,
}

impl Annotations {
    /// Reads the network annotations of a Node. A malformed value is treated as missing.
    pub(super) fn of(node: &Node) -> Annotations {
        let get = |key| node.metadata.annotations.as_ref()?.get(key);
        let addresses = get(ADDRESSES).into_iter().flat_map(|all| all.split(','));
        Annotations {
            backend: get(BACKEND).cloned(),
            answers_probes: get(PROBES).is_some_and(|value| value == "true"),
            addresses: one_per_family(addresses.filter_map(|a| a.parse().ok()), |ip| *ip),
            public_key: get(PUBLIC_KEY).filter(|key| wireguard::is_key(key)).cloned(),
        }
    }

    pub(super) fn patch(&self) -> Value {
        let addresses: Vec<_> = self.addresses.iter().map(IpAddr::to_string).collect();
        json!({"metadata": {"annotations": {
            BACKEND: self.backend,
            PROBES: self.answers_probes.then_some("true"),
            ADDRESSES: (!addresses.is_empty()).then(|| addresses.join(",")),
            PUBLIC_KEY: self.public_key,
        }}})
    }
}

/// The information that this node publishes for the load balancer controller, and for `xebec status`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Balancing {
    /// The addresses from the load balancer pool that this node currently announces as its own.
    pub(crate) announced: BTreeSet<IpAddr>,
    /// The pool addresses that this node has lately found in use by a host, or reserved in their subnet.
    pub(crate) unusable: BTreeSet<IpAddr>,
    /// Whether this node serves LoadBalancer Services at its InternalIP, even if a Service's status does not list that address.
    pub(crate) at_internal_ip: bool,
    /// Whether this node's podCIDR has too few free addresses for the probe pods.
    pub(crate) is_unprobed: bool,
}

impl Balancing {
    fn of(node: &Node) -> Balancing {
        let get = |key| node.metadata.annotations.as_ref()?.get(key);
        let announced = get(ANNOUNCED).into_iter().flat_map(|all| all.split(','));
        let unusable = get(UNUSABLE).into_iter().flat_map(|all| all.split(','));
        Balancing {
            announced: announced.filter_map(|a| a.parse().ok()).collect(),
            unusable: unusable.filter_map(|a| a.parse().ok()).collect(),
            at_internal_ip: get(SERVED).is_some(),
            is_unprobed: get(UNPROBED).is_some(),
        }
    }

    fn add_to(&self, patch: &mut Value) {
        let annotations = &mut patch["metadata"]["annotations"];
        for (key, addresses) in [(ANNOUNCED, &self.announced), (UNUSABLE, &self.unusable)] {
            annotations[key] = json!((!addresses.is_empty()).then(|| cluster_settings::joined(addresses)));
        }
        annotations[SERVED] = json!(self.at_internal_ip.then_some("InternalIP"));
        annotations[UNPROBED] = json!(self.is_unprobed.then_some("true"));
    }
}

/// The network information that this node publishes in its Node object.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Published {
    pub(super) annotations: Annotations,
    balancing: Balancing,
    /// While `vxlan-filter` is off, whether this node's packets would pass it: `passed`, `pending`, or `dropped by` and some nodes.
    pub(super) trial: Option<String>,
    /// Whether this node sends VXLAN packets to another node's ExternalIP.
    pub(super) uses_external_ip: bool,
    /// The nodes whose pods this node cannot reach. This list is not published in the Node object.
    pub(crate) silent_nodes: BTreeSet<String>,
    /// The message of the Node condition that reports broken network paths to other nodes, or `None` if that condition is not true.
    pub(super) broken: Option<String>,
    /// Whether probing has reached a result for the network path to every other node. Until then, for example after a restart, the Node
    /// condition that reports broken paths is not cleared.
    pub(crate) is_settled: bool,
}

impl Published {
    pub(super) fn of(node: &Node) -> Published {
        let conditions = node.status.as_ref().and_then(|s| s.conditions.as_ref());
        let mut conditions = conditions.into_iter().flatten();
        let condition = conditions.find(|c| c.type_ == CONDITION && c.status == "True");
        let get = |key| node.metadata.annotations.as_ref()?.get(key);
        Published {
            annotations: Annotations::of(node),
            trial: get(TRIAL).cloned(),
            uses_external_ip: get(TO_EXTERNAL_IP).is_some(),
            balancing: Balancing::of(node),
            silent_nodes: BTreeSet::new(),
            broken: condition.map(|c| c.message.clone().unwrap_or_default()),
            is_settled: true,
        }
    }

    pub(super) fn describe_vxlan(&mut self, config: &RoutesConfig, peers: &[Peer], findings: &Findings) {
        let mut dropping = Vec::new();
        let mut is_pending = false;
        for peer in peers {
            let Some(Path::Vxlan(ip)) = peer.chosen(findings).map(|chosen| chosen.path) else {
                continue;
            };
            self.uses_external_ip |= peer.external_ips.contains(&ip);
            if self.annotations.answers_probes && peer.is_probed && peer.is_ready {
                match findings.get(&peer.name).map_or(Trial::Pending, |finding| finding.trial) {
                    Trial::Pending => is_pending = true,
                    Trial::Dropped => dropping.push(&peer.name),
                    Trial::Passed => {}
                }
            }
        }
        self.trial = match (dropping.is_empty(), is_pending) {
            _ if config.vxlan_filter || !config.may_use_vxlan() => None,
            (false, _) => Some(format!("dropped by {}", cluster_settings::joined(dropping.iter().take(MAX_NAMED)))),
            (true, true) => Some("pending".to_owned()),
            (true, false) => Some("passed".to_owned()),
        };
    }

    fn annotation_patch(&self) -> Value {
        let mut patch = self.annotations.patch();
        self.balancing.add_to(&mut patch);
        patch["metadata"]["annotations"][TRIAL] = json!(self.trial);
        patch["metadata"]["annotations"][TO_EXTERNAL_IP] = json!(self.uses_external_ip.then_some("true"));
        patch
    }

    fn condition_patch(&self, stored: &Published) -> Option<Value> {
        let (status, reason, message) = match &self.broken {
            _ if self.broken == stored.broken => return None,
            Some(message) => ("True", "PeerUnreachable", message.as_str()),
            None if self.is_settled => ("False", "PeersReachable", "no path to a Ready node is broken"),
            None => return None,
        };
        let now = Time(Timestamp::now());
        let mut condition = json!({
            "type": CONDITION, "status": status, "reason": reason, "message": message, "lastHeartbeatTime": now,
        });
        if self.broken.is_some() != stored.broken.is_some() {
            condition["lastTransitionTime"] = json!(now);
        }
        Some(json!({"status": {"conditions": [condition]}}))
    }
}

/// Returns the message of the Node condition that reports unreachable nodes, or `None` if that condition is false.
pub(super) fn degradation(config: &RoutesConfig, plan: &Plan, findings: &Findings) -> Option<String> {
    // Every node lacks its key for a moment when it joins.
    let error = plan.unreachable.as_ref().filter(|error| !matches!(error, NetworkError::NoPublicKey(_)));
    let cause = error.map(|error| match fix(error) {
        Some(fix) => format!("{error}. Fix: {fix}"),
        None => error.to_string(),
    });
    cause.or_else(|| summary(&broken_paths(config, &plan.peers, findings)))
}

/// Returns the cause and the fix for each Ready node that probes do not reach. Nodes that are not Ready are left out, because their own
/// condition reports that.
pub(super) fn broken_paths(config: &RoutesConfig, peers: &[Peer], findings: &Findings) -> Vec<(String, String)> {
    let problem = |peer: &Peer| {
        let finding = findings.get(&peer.name).filter(|_| peer.is_ready && peer.is_probed)?;
        if finding.state == State::Broken {
            let tried: Vec<_> = peer.candidates.iter().map(|c| describe(c.path, peer)).collect();
            let mut fix = format!(
                "let firewalls pass these, and UDP port {} between addresses of the pod network, unless that node is down",
                probe::PORT
            );
            if let Some(name) = config.vxlan_interface() {
                fix += &format!("; with --network-interface, VXLAN uses only {name}, and no ExternalIP");
            }
            if config.vxlan_filter && config.may_use_vxlan() {
                fix +=
                    "; if NAT changes a node's address, give that as its --node-external-ip, or set vxlan-filter=false";
            }
            return Some((format!("node {} does not answer by {}", peer.name, tried.join(" or ")), fix));
        }
        let fix = "raise the MTU of the network between the nodes, or lower that of their interfaces to match it";
        finding.drops_large_packets.then(|| (format!("only small packets reach node {}", peer.name), fix.to_owned()))
    };
    peers.iter().filter_map(problem).collect()
}

/// Returns one message for a condition, with the first causes and the first fix.
fn summary(problems: &[(String, String)]) -> Option<String> {
    let (_, fix) = problems.first()?;
    let mut causes: Vec<_> = problems.iter().take(MAX_NAMED).map(|(cause, _)| cause.clone()).collect();
    if problems.len() > MAX_NAMED {
        causes.push(format!("{} more nodes are affected", problems.len() - MAX_NAMED));
    }
    Some(format!("{}. Fix: {fix}", causes.join("; ")))
}

fn describe(path: Path, peer: &Peer) -> String {
    match path {
        Path::Direct => "a plain route".to_owned(),
        Path::Vxlan(ip) => format!("VXLAN (UDP {})", SocketAddr::new(ip, vxlan::PORT)),
        Path::WireGuard => {
            let all = peer.endpoints.iter();
            let all = all.map(|ip| SocketAddr::new(*ip, wireguard::PORT).to_string());
            format!("WireGuard (UDP {})", all.collect::<Vec<_>>().join(", "))
        }
    }
}

/// Keeps this node's Node object in sync with `desired`, forever.
pub(crate) async fn publish(
    client: kube::Client,
    name: &str,
    mut desired: watch::Receiver<Option<Published>>,
    mut balancing: watch::Receiver<Balancing>,
    mut stored: watch::Receiver<Option<Published>>,
) {
    let nodes = Api::<Node>::all(client);
    let mut backoff = Backoff::new(MIN_INTERVAL, REQUEST_TIMEOUT);
    loop {
        let own = desired.borrow_and_update().clone();
        let both = own.zip(stored.borrow_and_update().clone());
        if let Some((mut own, found)) = both {
            own.balancing = balancing.borrow_and_update().clone();
            let outcome = timeout(REQUEST_TIMEOUT, write(&nodes, name, &own, &found)).await;
            let error = match &outcome {
                Ok(written) => written.as_ref().err().map(|error| health::describe(error)),
                Err(_) => Some("timed out".to_owned()),
            };
            if let Some(error) = error {
                tracing::warn!(error, "failed to update the Node's network annotations or condition; retrying");
                sleep(backoff.next_delay()).await;
                continue;
            }
            backoff.reset();
            if matches!(outcome, Ok(Ok(true))) {
                sleep(MIN_INTERVAL).await;
            }
        }
        tokio::select! {
            Ok(()) = desired.changed() => {}
            Ok(()) = balancing.changed() => {}
            Ok(()) = stored.changed() => {}
            else => return,
        }
    }
}

/// Patches the Node object where the values that this node wants to publish (`own`) differ from those that the Node has (`stored`). Returns
/// whether anything differed.
async fn write(nodes: &Api<Node>, name: &str, own: &Published, stored: &Published) -> kube::Result<bool> {
    let params = PatchParams::default();
    let patch = own.annotation_patch();
    let differ = patch != stored.annotation_patch();
    let condition = own.condition_patch(stored);
    if differ {
        nodes.patch(name, &params, &Patch::Merge(patch)).await?;
    }
    if let Some(patch) = &condition {
        nodes.patch_status(name, &params, &Patch::Strategic(patch)).await?;
    }
    Ok(differ || condition.is_some())
}
