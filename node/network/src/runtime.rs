//! Starts what connects pods, each part supervised: the pod network, routes to other nodes, the service proxy, the cluster DNS.
//!
//! None of them waits for a master or for the container runtime.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use health::Check;
use ipnet::IpNet;
use node_io::connections;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::agent::NodeAgent;
use crate::checkpoint::Checkpoint;
use crate::dns::{DnsConfig, Supervisor};
use crate::error::NetworkError;
use crate::local_node::LocalNode;
use crate::pod_network::{self, NetworkConfig};
use crate::proxy::{self, Health, HostPort, ProxyConfig, ProxyInputs, ProxyMode, Saved};
use crate::report::POLL_PERIOD;
use crate::routes::{self, Nodes};
use crate::services::{Protocol, ServiceCache};

const TASK_FIX: &str = "it restarts automatically; if this lasts, see the agent's log";
const KERNEL_FIX: &str = "run `xebec check`, which names missing programs and kernel modules";
const DNS_FIX: &str = "the agent restarts the DNS process; if this lasts, see the agent's log, \
                       and let the host's firewall accept traffic on lo";

/// The flags and cluster settings that concern the network.
#[derive(Debug, Clone)]
pub struct Config {
    /// The name of this node.
    pub node_name: String,
    /// `DATA_DIR/agent`, for checkpoints and the CNI configuration.
    pub agent_dir: PathBuf,
    /// The addresses of all pods.
    pub cluster_cidr: String,
    /// The addresses of Services.
    pub service_cidr: String,
    /// The address of the cluster DNS. Without one, neither DNS nor the service proxy runs.
    pub cluster_dns: Option<IpAddr>,
    /// The cluster's domain, without a final dot.
    pub cluster_domain: String,
    /// Whether to set up the bridge and the CNI configuration. An external container runtime has its own.
    pub pod_network: bool,
    /// How Service rules reach the kernel.
    pub proxy_mode: ProxyMode,
    /// The port of the proxy's `/healthz` and `/livez`; 0 for none.
    pub proxy_healthz_port: u16,
}

/// What the node's network is made from.
pub struct Network {
    /// Fixed for one run of the agent.
    pub config: Config,
    /// For the watches of Services, EndpointSlices and Nodes.
    pub client: kube::Client,
    /// Gets a check for each part.
    pub health: health::Health,
    /// The agent that runs it.
    pub agent: Arc<dyn NodeAgent>,
    /// This node's podCIDR and zone.
    pub local_node: watch::Receiver<LocalNode>,
    /// Filled from the API by [`start`].
    pub services: Arc<ServiceCache>,
    /// The host ports of this node's pods, and the redirects of the cluster DNS.
    pub host_ports: watch::Receiver<Vec<HostPort>>,
}

/// Why a task cannot run.
#[derive(Debug, thiserror::Error)]
enum TaskError {
    #[error("{0:?} is not a valid CIDR")]
    Cidr(String),
    #[error(transparent)]
    Network(#[from] NetworkError),
    #[error(transparent)]
    Dns(#[from] crate::dns::DnsError),
}

type TaskResult = Result<(), TaskError>;

/// What the tasks share.
struct Shared {
    network: Network,
    nodes: watch::Sender<Option<Nodes>>,
    saved_nodes: Checkpoint,
    saved_services: Checkpoint,
    proxy_health: Health,
    stop: CancellationToken,
}

/// Everything runs until `stop`. Devices, rules and the DNS process stay after that.
pub fn start(tasks: &TaskTracker, network: Network, stop: &CancellationToken) {
    let config = network.config.clone();
    let shared = &Arc::new(Shared {
        network,
        nodes: watch::Sender::new(None),
        saved_nodes: Checkpoint::new(&config.agent_dir, "nodes.json"),
        saved_services: Checkpoint::new(&config.agent_dir, "services.json"),
        proxy_health: Health::new(),
        stop: stop.clone(),
    });
    supervise(tasks, shared, "service-watch", Shared::watch_services);
    supervise(tasks, shared, "node-watch", Shared::watch_nodes);
    supervise(tasks, shared, "pod-network-task", Shared::pod_network);
    supervise(tasks, shared, "routes-task", Shared::routes);
    if config.cluster_dns.is_some() {
        supervise(tasks, shared, "dns-task", Shared::dns);
        supervise(tasks, shared, "proxy-task", Shared::proxy);
        if config.proxy_healthz_port != 0 {
            supervise(tasks, shared, "healthz-of-proxy", Shared::proxy_healthz);
        }
    }
    // It is not dropped at `stop`, but saves a last time.
    let (shared, check) = (shared.clone(), shared.check("checkpoints", TASK_FIX));
    tasks.spawn(check.supervise(stop.clone(), move || shared.clone().checkpoints()));
}

/// Removes the rules, routes, devices and the DNS address that a stopped agent has left. May be repeated.
pub async fn cleanup(cluster_dns: IpAddr) -> Result<(), NetworkError> {
    proxy::remove_rules().await;
    pod_network::remove(cluster_dns).await
}

fn supervise<F: Future<Output = TaskResult> + Send + 'static>(
    tasks: &TaskTracker,
    shared: &Arc<Shared>,
    name: &'static str,
    task: fn(Arc<Shared>) -> F,
) {
    let (check, stop, shared) = (
        shared.check(name, TASK_FIX),
        shared.stop.clone(),
        shared.clone(),
    );
    let supervised = check.supervise(stop.clone(), move || task(shared.clone()));
    tasks.spawn(stop.run_until_cancelled_owned(supervised));
}

fn cidr(text: &str) -> Result<IpNet, TaskError> {
    text.parse().map_err(|_| TaskError::Cidr(text.to_owned()))
}

impl Shared {
    fn check(&self, name: &'static str, fix: &'static str) -> Check {
        self.network.health.check(name, fix)
    }

    fn cluster_dns(&self) -> IpAddr {
        let address = self.network.config.cluster_dns;
        address.unwrap_or(IpAddr::from([0, 0, 0, 0]))
    }

    async fn watch_services(self: Arc<Self>) -> TaskResult {
        self.network
            .services
            .watch(self.network.client.clone())
            .await;
        Ok(())
    }

    async fn watch_nodes(self: Arc<Self>) -> TaskResult {
        routes::watch_nodes(self.network.client.clone(), &self.nodes).await;
        Ok(())
    }

    async fn checkpoints(self: Arc<Self>) -> TaskResult {
        let services = || {
            self.network.services.synced().then(|| Saved {
                services: self.network.services.state().snapshot(),
                host_ports: self.network.host_ports.borrow().clone(),
            })
        };
        let nodes = || self.nodes.borrow().clone();
        tokio::join!(
            self.saved_services.keep_saved(&self.stop, services),
            self.saved_nodes.keep_saved(&self.stop, nodes),
        );
        Ok(())
    }

    /// Keeps the pod network, and starts again when the node gets another podCIDR.
    async fn pod_network(self: Arc<Self>) -> TaskResult {
        let mut node = self.network.local_node.clone();
        loop {
            let pod_cidr = node.borrow_and_update().pod_cidr.clone();
            let running = async {
                let updated = self.update_runtime(pod_cidr.as_deref());
                tokio::try_join!(self.run_pod_network(pod_cidr.as_deref()), updated)
            };
            let changed = async {
                node.wait_for(|node| node.pod_cidr != pod_cidr)
                    .await
                    .is_ok()
            };
            tokio::select! {
                running = running => return running.map(drop),
                true = changed => {}
            }
        }
    }

    async fn run_pod_network(&self, pod_cidr: Option<&str>) -> TaskResult {
        let (config, check) = (&self.network.config, self.check("pod-network", KERNEL_FIX));
        let Some(pod_cidr) = pod_cidr.filter(|_| config.pod_network) else {
            return Ok(pod_network::run_dns_address_only(self.cluster_dns(), &check).await?);
        };
        let network = NetworkConfig {
            agent_dir: config.agent_dir.clone(),
            pod_cidr: cidr(pod_cidr)?,
            cluster_cidr: cidr(&config.cluster_cidr)?,
            service_cidr: cidr(&config.service_cidr)?,
            cluster_dns: self.cluster_dns(),
            cni_results: pod_network::CNI_RESULTS.into(),
        };
        Ok(pod_network::run(&network, &check).await?)
    }

    /// A runtime that makes the pods' network itself needs the podCIDR. While it is down, the check `runtime` says so.
    async fn update_runtime(&self, pod_cidr: Option<&str>) -> TaskResult {
        while let Some(pod_cidr) = pod_cidr
            && let Err(error) = self.network.agent.update_pod_cidr(pod_cidr).await
        {
            tracing::debug!(%error, pod_cidr, "failed to update the container runtime's podCIDR");
            tokio::time::sleep(POLL_PERIOD).await;
        }
        Ok(())
    }

    async fn routes(self: Arc<Self>) -> TaskResult {
        let (name, check) = (
            &self.network.config.node_name,
            self.check("routes", KERNEL_FIX),
        );
        let peers = self.check("peer-routes", "add a route to it, or correct its --node-ip");
        let listed = self.nodes.subscribe();
        Ok(routes::run(listed, &self.saved_nodes, name, &check, &peers).await?)
    }

    async fn proxy(self: Arc<Self>) -> TaskResult {
        let (network, config) = (&self.network, &self.network.config);
        let proxy = ProxyConfig {
            mode: config.proxy_mode,
            node_name: config.node_name.clone(),
            cluster_cidr: cidr(&config.cluster_cidr)?,
            service_cidr: cidr(&config.service_cidr)?,
            cluster_dns: self.cluster_dns(),
        };
        let inputs = ProxyInputs {
            services: network.services.clone(),
            saved: self.saved_services.load(),
            host_ports: network.host_ports.clone(),
            node: network.local_node.clone(),
            health: self.proxy_health.clone(),
            check: self.check("proxy", KERNEL_FIX),
            agent: network.agent.clone(),
        };
        Ok(proxy::run(proxy, inputs).await?)
    }

    async fn proxy_healthz(self: Arc<Self>) -> TaskResult {
        let router =
            proxy::health_router(self.proxy_health.clone(), self.network.local_node.clone());
        let address = SocketAddr::from(([0, 0, 0, 0], self.network.config.proxy_healthz_port));
        let listener =
            connections::bind_with_retry(address, "the service proxy's health checks").await;
        connections::serve(listener, router, self.stop.clone()).await;
        Ok(())
    }

    async fn dns(self: Arc<Self>) -> TaskResult {
        let listen = SocketAddr::new(self.cluster_dns(), 53);
        let config = DnsConfig {
            listen,
            cluster_domain: self.network.config.cluster_domain.clone(),
            agent_dir: self.network.config.agent_dir.clone(),
        };
        let dns = Supervisor::open(config).await?;
        let redirects = redirects(listen, &dns);
        self.network.agent.set_dns_redirects(redirects);
        let saved = || Some(self.saved_services.load::<Saved>()?.services);
        let check = self.check("dns", DNS_FIX);
        dns.run(&self.network.services, saved, &check).await;
        Ok(())
    }
}

/// What leads questions to the cluster DNS where another program has its port, as a DNS server for the local network does.
fn redirects(listen: SocketAddr, dns: &Supervisor) -> Vec<HostPort> {
    let (address, port) = (listen.ip(), listen.port());
    let Ok((udp, tcp)) = dns.ports() else {
        return Vec::new();
    };
    let all = [(Protocol::Udp, udp), (Protocol::Tcp, tcp)].into_iter();
    let moved = all.filter(|(_, own)| *own != port);
    let redirects = moved.map(|(protocol, own)| {
        tracing::info!(%address, port, own, ?protocol, "cluster DNS port is in use by another program; redirecting queries");
        HostPort {
            host_ip: Some(address),
            host_port: port,
            protocol,
            pod_ip: address,
            container_port: own,
        }
    });
    redirects.collect()
}
