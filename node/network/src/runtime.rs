//! Starts and supervises the node's networking components: the pod network, the routes to other nodes, the service proxy and the cluster
//! DNS.
//!
//! None of them waits for a master or for the container runtime.

mod announce;
mod dns;
mod host_ports;
mod pod_addresses;
mod policy;
mod routes;
mod service_proxy;

use std::net::IpAddr;
use std::sync::Arc;

use features::Features;
use health::Check;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::agent::NodeAgent;
use crate::checkpoint::Checkpoint;
use crate::config::Config;
use crate::error::NetworkError;
use crate::local_node::LocalNode;
use crate::pod_network::{self, NetworkConfig, Probes};
use crate::policy::PolicyGate;
use crate::probe_directory::ProbeDirectory;
use crate::proxy::{self, Health, HostPort, Saved};
use crate::report::POLL_PERIOD;
use crate::routes::{Balancing, Nodes, Published};
use crate::service_cidrs::ServiceCidrs;
use crate::services::ServiceCache;

const TASK_FIX: &str = "it restarts automatically; if this lasts, see the agent's log";
const KERNEL_FIX: &str = "run `xebec check`, which names missing programs and kernel modules";

/// The configuration, API client and shared state that are needed to start the node's networking.
pub struct Network {
    /// The network's configuration, which is fixed for one run of the agent.
    pub config: Config,
    /// The API client for the watches of Services, EndpointSlices and Nodes.
    pub client: kube::Client,
    /// The health registry, in which each part of the network registers a check.
    pub health: health::Health,
    /// The node agent that runs the network.
    pub agent: Arc<dyn NodeAgent>,
    /// This node's podCIDR and zone.
    pub local_node: watch::Receiver<LocalNode>,
    /// The cache of Services, which [`start`] fills from the API.
    pub services: Arc<ServiceCache>,
    /// The host ports of this node's pods, and the redirects of the cluster DNS.
    pub host_ports: watch::Receiver<Vec<HostPort>>,
    /// The barrier that makes new pods wait until their NetworkPolicy rules are in place.
    pub policy_gate: Arc<PolicyGate>,
    /// The Kubernetes version and feature gates of the cluster.
    pub features: Features,
}

/// The reason why one of the node's networking tasks has failed.
#[derive(Debug, thiserror::Error)]
enum TaskError {
    #[error(transparent)]
    Announce(#[from] crate::announce::AnnounceError),
    #[error(transparent)]
    Network(#[from] NetworkError),
    #[error(transparent)]
    Dns(#[from] crate::dns::DnsError),
}

type TaskResult = Result<(), TaskError>;

/// The state that the network's tasks share.
struct Shared {
    network: Network,
    nodes: watch::Sender<Option<Nodes>>,
    /// The network information that this node's Node object should have.
    published: watch::Sender<Option<Published>>,
    balancing: watch::Sender<Balancing>,
    /// The host ports that pods have reported, and the saved ones of pods that have yet to report.
    host_ports: watch::Sender<Vec<HostPort>>,
    probe_pods: Arc<ProbeDirectory>,
    saved_nodes: Checkpoint,
    saved_services: Checkpoint,
    service_cidrs: ServiceCidrs,
    proxy_health: Health,
    stop: CancellationToken,
}

/// Starts all network tasks, which run until `stop`. Devices, rules and the DNS process remain after that.
pub fn start(tasks: &TaskTracker, network: Network, stop: &CancellationToken) {
    let config = network.config.clone();
    let shared = &Arc::new(Shared {
        network,
        nodes: watch::Sender::new(None),
        published: watch::Sender::new(None),
        balancing: watch::Sender::new(Balancing {
            at_internal_ip: config.service_proxy && config.load_balancer,
            ..Balancing::default()
        }),
        host_ports: watch::Sender::new(Vec::new()),
        probe_pods: Arc::default(),
        saved_nodes: Checkpoint::new(&config.agent_dir, "nodes.json"),
        saved_services: Checkpoint::new(&config.agent_dir, crate::services::CHECKPOINT),
        service_cidrs: ServiceCidrs::load(&config),
        proxy_health: Health::new(),
        stop: stop.clone(),
    });
    supervise(tasks, shared, "service-watch", Shared::watch_services);
    supervise(tasks, shared, "node-watch", Shared::watch_nodes);
    supervise(tasks, shared, "pod-network-task", Shared::pod_network);
    supervise(tasks, shared, "routes-task", Shared::routes);
    dns::start(tasks, shared);
    let own = shared.clone();
    tasks.spawn(stop.clone().run_until_cancelled_owned(async move { own.follow_host_ports().await }));
    service_proxy::start(tasks, shared);
    if config.load_balancer {
        // It is not dropped at `stop`, but leaves its addresses to the kernel.
        let (shared, check) = (shared.clone(), shared.check("announce-task", TASK_FIX));
        tasks.spawn(check.supervise(stop.clone(), move || shared.clone().announce()));
    }
    policy::start(tasks, shared);
    // It is not dropped at `stop`, but saves a last time.
    let (shared, check) = (shared.clone(), shared.check("checkpoints", TASK_FIX));
    tasks.spawn(check.supervise(stop.clone(), move || shared.clone().checkpoints()));
}

/// Removes the rules, routes, devices and the DNS address that a stopped agent has left. May be repeated.
pub async fn cleanup(agent_dir: &std::path::Path, cluster_dns: &[IpAddr]) -> Result<(), NetworkError> {
    crate::announce::end_standby(agent_dir).await;
    crate::announce::unpark_all(&crate::announce::parked_checkpoint(agent_dir)).await;
    crate::policy::remove_rules().await?;
    proxy::remove_rules().await;
    pod_network::remove(agent_dir, cluster_dns).await
}

fn supervise<F: Future<Output = TaskResult> + Send + 'static>(
    tasks: &TaskTracker,
    shared: &Arc<Shared>,
    name: &'static str,
    task: fn(Arc<Shared>) -> F,
) {
    let (check, stop, shared) = (shared.check(name, TASK_FIX), shared.stop.clone(), shared.clone());
    let supervised = check.supervise(stop.clone(), move || task(shared.clone()));
    tasks.spawn(stop.run_until_cancelled_owned(supervised));
}

/// Fails a check while the built-in pod network waits for a podCIDR. It logs nothing, because every new node waits for a moment.
fn report_pod_cidr(health: &health::Health, config: &Config, node: &LocalNode) {
    let fix = "if the Node has the Event CIDRNotAvailable, the range of pods is used up: widen --cluster-cidr, or delete Nodes that are gone";
    let check = health.check("pod-network-cidr", fix);
    if config.pod_network && node.pod_cidrs.is_empty() {
        check.pending("the masters have not given this node a podCIDR");
    } else {
        check.pass();
    }
}

impl Shared {
    fn check(&self, name: &'static str, fix: &'static str) -> Check {
        self.network.health.check(name, fix)
    }

    async fn watch_services(self: Arc<Self>) -> TaskResult {
        let client = &self.network.client;
        tokio::join!(
            self.network.services.watch(client.clone(), self.network.features),
            self.service_cidrs.watch(client.clone()),
        );
        Ok(())
    }

    async fn checkpoints(self: Arc<Self>) -> TaskResult {
        let services = || {
            self.network.services.synced().then(|| Saved {
                services: self.network.services.masters_snapshot(),
                host_ports: self.host_ports.borrow().clone(),
            })
        };
        let nodes = || self.nodes.borrow().clone();
        tokio::join!(
            self.saved_services.keep_saved(&self.stop, services),
            self.saved_nodes.keep_saved(&self.stop, nodes),
        );
        Ok(())
    }

    /// Keeps the pod network configured, and restarts its reconciliation when the node's podCIDR changes.
    async fn pod_network(self: Arc<Self>) -> TaskResult {
        let mut node = self.network.local_node.clone();
        loop {
            let own = node.borrow_and_update().clone();
            let pod_cidr = own.pod_cidr_text();
            let running = async {
                let updated = self.update_runtime(pod_cidr.as_deref());
                tokio::try_join!(self.run_pod_network(&own), updated)
            };
            let changed = async { node.wait_for(|node| node.pod_cidr_text() != pod_cidr).await.is_ok() };
            tokio::select! {
                running = running => return running.map(drop),
                true = changed => {}
            }
        }
    }

    async fn run_pod_network(&self, node: &LocalNode) -> TaskResult {
        let (config, check) = (&self.network.config, self.check("pod-network", KERNEL_FIX));
        if !(config.pod_network && config.service_proxy && config.network_policy) {
            pod_network::add_iptables_hint(&config.families()).await;
        }
        report_pod_cidr(&self.network.health, config, node);
        if !config.pod_network || node.pod_cidrs.is_empty() {
            return Ok(pod_network::run_without_bridge(config, &check).await?);
        }
        let (check, firewall_check) = (&check, &self.check("host-firewall", ""));
        let run = |config: Config| async move {
            let network = NetworkConfig::new(&config, node.pod_cidrs.clone());
            let mtu = |observed: &_| crate::routes::pod_mtu(&config, observed);
            let (health, gate) = (&self.network.health, &self.network.policy_gate);
            let (agent, directory) = (&*self.network.agent, &*self.probe_pods);
            let probes = Probes {
                config: &config,
                network: &network,
                health,
                agent,
                directory,
                routes: self.published.subscribe(),
                balancing: &self.balancing,
            };
            tokio::select! {
                ended = pod_network::run(&network, &mtu, check, firewall_check) => ended,
                () = probes.run() => Ok(()),
                () = pod_addresses::report(health, gate, &network.pod_cidrs, &network.cluster_cidrs) => Ok(()),
            }
        };
        Ok(self.service_cidrs.follow(run).await?)
    }

    /// Passes the podCIDR to the container runtime, which needs it if it sets up the pod network itself. Failures are retried and only
    /// logged, because the health check `runtime` already reports a runtime that is down.
    async fn update_runtime(&self, pod_cidr: Option<&str>) -> TaskResult {
        while let Some(pod_cidr) = pod_cidr
            && let Err(error) = self.network.agent.update_pod_cidr(pod_cidr).await
        {
            tracing::debug!(%error, pod_cidr, "failed to update the container runtime's podCIDR");
            tokio::time::sleep(POLL_PERIOD).await;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_that_needs_a_pod_cidr_and_has_none_advises_a_wider_range() {
        let health = health::Health::default();
        for (pod_network, cidr, fails) in [(true, "", true), (true, "10.42.0.0/24", false), (false, "", false)] {
            let node = LocalNode { pod_cidrs: Vec::from_iter(cidr.parse::<ipnet::IpNet>()), ..LocalNode::default() };
            report_pod_cidr(&health, &Config { pod_network, ..Config::default() }, &node);
            assert_eq!(health.problems().iter().any(|problem| problem.fix.contains("--cluster-cidr")), fails);
        }
    }
}
