//! Maintains the routes to the pods of other nodes: via the other node's own address, through a VXLAN tunnel, or through WireGuard.
//!
//! | Module | Does |
//! |---|---|
//! | `nodes` | reads what the network needs from Node objects |
//! | `plan` | computes the candidate paths to each node, and the routes for the chosen paths; no I/O |
//! | `conflicts` | detects addresses that are used twice; no I/O |
//! | `rules` | builds the nftables rules that clamp the TCP MSS, and that decide what enters the tunnel and where it leaves; no I/O |
//! | `survey` | decides from the results of probes which path to a node works, and with which MTU; no I/O |
//! | `probe` | sends and answers the probe packets that test the paths |
//! | `kernel`, `vxlan`, `wireguard`, `device` | read the kernel's routes and tunnel devices, and correct those that differ |
//! | `publish` | writes this Node's annotations, and the Node condition that reports broken paths |
//!
//! This module must not depend on pods or Services.

mod conflicts;
mod device;
mod kernel;
mod nodes;
mod plan;
mod probe;
mod publish;
mod rules;
mod survey;
#[cfg(test)]
mod tests;
mod vxlan;
mod wireguard;

use std::path::PathBuf;
use std::sync::Arc;

use health::Check;
use ipnet::IpNet;
use tokio::sync::watch;
use tokio::time::sleep;

pub(crate) use self::conflicts::{enclosing_network, overlapping_network};
use self::kernel::Reconciler;
pub(crate) use self::kernel::{check_support, remove};
pub(crate) use self::nodes::{NodeAliases, Nodes, aliases, watch_nodes};
pub(crate) use self::plan::pod_mtu;
use self::plan::{Source, State};
pub(crate) use self::publish::{Balancing, Published, publish};
use crate::checkpoint::Checkpoint;
use crate::config::{Backend, Config};
use crate::error::NetworkError;
use crate::kernel::notifications::LinkWatch;
use crate::probe_directory::ProbeDirectory;
use crate::report::{POLL_PERIOD, fix, report};

pub(crate) const PEERS_FIX: &str = "add a route to it, or correct its --node-ip or the cluster's --network-backend";

/// The part of the configuration that routes depend on.
#[derive(Debug, Clone, Default)]
pub(crate) struct RoutesConfig {
    pub(crate) node_name: String,
    pub(crate) agent_dir: PathBuf,
    pub(crate) cluster_cidrs: Vec<IpNet>,
    pub(crate) service_cidrs: Vec<IpNet>,
    pub(crate) backend: Backend,
    pub(crate) vxlan_filter: bool,
    pub(crate) interface: Option<String>,
}

impl RoutesConfig {
    fn may_use_vxlan(&self) -> bool {
        matches!(self.backend, Backend::Auto | Backend::Vxlan)
    }

    /// Returns the interface that VXLAN's clear text must not leave.
    fn vxlan_interface(&self) -> Option<&str> {
        self.interface.as_deref().filter(|_| self.may_use_vxlan())
    }
}

impl From<&Config> for RoutesConfig {
    fn from(config: &Config) -> RoutesConfig {
        RoutesConfig {
            node_name: config.node_name.clone(),
            agent_dir: config.agent_dir.clone(),
            cluster_cidrs: config.cluster_cidrs.clone(),
            service_cidrs: config.service_cidrs.clone(),
            backend: config.backend,
            vxlan_filter: config.vxlan_filter,
            interface: config.interface.clone(),
        }
    }
}

/// The destinations to which each reconciliation of the routes reports its result: health checks, and the other network tasks.
pub(crate) struct Outputs {
    /// The health check that reports routing failures on this node itself, as opposed to failures that concern only some other nodes.
    pub(crate) check: Check,
    /// The health check for failures that affect only the connectivity to particular other nodes. It does not affect this node's readiness.
    pub(crate) peers: Check,
    /// The sender of the network information that this node must publish in its Node object, such as its annotations and the condition for
    /// broken paths to other nodes.
    pub(crate) published: watch::Sender<Option<Published>>,
    pub(crate) probe_pods: Arc<ProbeDirectory>,
}

/// Maintains a route to the pods of every other node, forever. Until `listed` provides the list of nodes from the API, the nodes saved in
/// `checkpoint` are used.
pub(crate) async fn run(
    config: &RoutesConfig,
    mut listed: watch::Receiver<Option<Nodes>>,
    checkpoint: &Checkpoint,
    outputs: &Outputs,
) -> Result<(), NetworkError> {
    let (mut reconciler, mut links) = (Reconciler::new(config)?, LinkWatch::new()?);
    let saved: Nodes = checkpoint.load().unwrap_or_default();
    // A restart must not put a node back on a path that was found broken.
    let saved_paths = Checkpoint::new(&config.agent_dir, "paths.json");
    let (findings, mut found) = watch::channel::<plan::Findings>(saved_paths.load().unwrap_or_default());
    let (targets, probed) = watch::channel(probe::Targets::default());
    let rounds = async {
        loop {
            let (nodes, source) = match listed.borrow_and_update().clone() {
                Some(nodes) => (nodes, Source::Api),
                None => (saved.clone(), Source::Checkpoint),
            };
            let paths: plan::Findings = found.borrow_and_update().clone();
            let done = report(&outputs.check, reconciler.round(&nodes, source, &paths)).await;
            let plan = &reconciler.plan;
            let unreachable = plan
                .unreachable
                .as_ref()
                .map(|error| (error.to_string(), fix(error).unwrap_or_else(|| PEERS_FIX.to_owned())));
            outputs.peers.fail_each(unreachable.into_iter().chain(publish::broken_paths(config, &plan.peers, &paths)));
            let is_retried = !done || plan.unreachable.is_some();
            let mut published = reconciler.published.clone();
            published.broken = publish::degradation(config, plan, &paths);
            published.describe_vxlan(config, &plan.peers, &paths);
            let is_silent = |peer: &&plan::Peer| {
                let state = paths.get(&peer.name).map(|finding| finding.state);
                peer.candidates.is_empty() || matches!(state, Some(State::Silent | State::Broken))
            };
            published.silent_nodes = plan.peers.iter().filter(is_silent).map(|peer| peer.name.clone()).collect();
            let is_known = |peer: &plan::Peer| {
                let state = paths.get(&peer.name).map(|finding| finding.state);
                matches!(state, Some(State::Working | State::Broken))
            };
            let mut awaited = plan.peers.iter().filter(|peer| peer.is_probed && peer.is_ready);
            published.is_settled = awaited.all(is_known);
            let awaits_handshake = reconciler.awaits_handshake
                || config.backend == Backend::WireGuard && !published.silent_nodes.is_empty();
            set(&outputs.published, (source == Source::Api).then_some(published));
            set(&targets, reconciler.targets());
            links.neighbours_of.clone_from(&reconciler.tunnels);
            tokio::select! {
                Ok(()) = listed.changed() => {}
                Ok(()) = found.changed() => {}
                () = links.changed() => {}
                () = reconciler.guard.changed(), if done => {}
                () = sleep(POLL_PERIOD), if is_retried => {}
                () = sleep(wireguard::ENDPOINT_TIMEOUT), if awaits_handshake => {}
            }
        }
    };
    tokio::select! {
        never = rounds => never,
        failed = probe::run(config, probed, &findings, &saved_paths, outputs.probe_pods.clone()) => failed,
    }
}

/// Sends `value`, and so wakes the receivers, only if it differs from the current value.
fn set<T: PartialEq>(sender: &watch::Sender<T>, value: T) {
    if *sender.borrow() != value {
        sender.send_replace(value);
    }
}
