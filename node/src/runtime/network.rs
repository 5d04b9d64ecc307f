//! Starts what connects pods, each part supervised: the pod network, routes to other nodes, the service proxy, the cluster DNS.
//!
//! None of them waits for a master or for the container runtime.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use health::Check;
use ipnet::IpNet;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::config::AgentConfig;
use crate::cri::Cri;
use crate::dns::{DnsConfig, Supervisor};
use crate::events::Recorder;
use crate::network::{
    self, Checkpoint, NetworkConfig, NetworkError, Nodes, POLL_PERIOD, Protocol, ServiceCache,
};
use crate::node::OwnNode;
use crate::proxy::{self, Health, HostPort, ProxyConfig, Saved, Surroundings};
use crate::shared::HostPorts;
use crate::{connections, kernel_settings};

const TASK_FIX: &str = "it is restarted by itself; if this lasts, see the agent's log";
const KERNEL_FIX: &str = "run `xebec check`, which names missing programs and kernel modules";
const DNS_FIX: &str = "the agent restarts the DNS process; if this lasts, see the agent's log, \
                       and let the host's firewall accept traffic on lo";

/// What the node's network is made from.
pub(super) struct Network {
    pub(super) config: Arc<AgentConfig>,
    pub(super) client: kube::Client,
    pub(super) cri: Cri,
    pub(super) own_node: watch::Receiver<OwnNode>,
    pub(super) recorder: Recorder,
    /// Filled from the API by [`start`].
    pub(super) services: Arc<ServiceCache>,
    pub(super) host_ports: Arc<HostPorts>,
    pub(super) host_ports_now: watch::Receiver<Vec<HostPort>>,
}

/// Why a task cannot run.
#[derive(Debug, thiserror::Error)]
enum TaskError {
    #[error("{0:?} is no CIDR")]
    Cidr(String),
    #[error(transparent)]
    Network(#[from] NetworkError),
    #[error(transparent)]
    Dns(#[from] crate::dns::DnsError),
}

type Outcome = Result<(), TaskError>;

/// What the tasks share.
struct Parts {
    given: Network,
    nodes: watch::Sender<Option<Nodes>>,
    saved_nodes: Checkpoint,
    saved_services: Checkpoint,
    proxy_health: Health,
    stop: CancellationToken,
}

/// Everything runs until `stop`. Devices, rules and the DNS process stay after that.
pub(super) fn start(tasks: &TaskTracker, network: Network, stop: &CancellationToken) {
    let config = network.config.clone();
    let parts = &Arc::new(Parts {
        given: network,
        nodes: watch::Sender::new(None),
        saved_nodes: Checkpoint::new(&config.data_dir, "nodes.json"),
        saved_services: Checkpoint::new(&config.data_dir, "services.json"),
        proxy_health: Health::new(),
        stop: stop.clone(),
    });
    supervise(tasks, parts, "service-watch", Parts::watch_services);
    supervise(tasks, parts, "node-watch", Parts::watch_nodes);
    supervise(tasks, parts, "sysctls-task", Parts::sysctls);
    supervise(tasks, parts, "pod-network-task", Parts::pod_network);
    supervise(tasks, parts, "routes-task", Parts::routes);
    if config.cluster_dns.is_some() {
        supervise(tasks, parts, "dns-task", Parts::dns);
        supervise(tasks, parts, "proxy-task", Parts::proxy);
        if config.proxy_healthz_port != 0 {
            supervise(tasks, parts, "healthz-of-proxy", Parts::proxy_healthz);
        }
    }
    // It is not dropped at `stop`, but saves a last time.
    let (parts, check) = (parts.clone(), config.health.check("checkpoints", TASK_FIX));
    tasks.spawn(check.supervise(stop.clone(), move || parts.clone().checkpoints()));
}

fn supervise<F: Future<Output = Outcome> + Send + 'static>(
    tasks: &TaskTracker,
    parts: &Arc<Parts>,
    name: &'static str,
    task: fn(Arc<Parts>) -> F,
) {
    let (check, stop, parts) = (
        parts.check(name, TASK_FIX),
        parts.stop.clone(),
        parts.clone(),
    );
    let supervised = check.supervise(stop.clone(), move || task(parts.clone()));
    tasks.spawn(stop.run_until_cancelled_owned(supervised));
}

fn cidr(text: &str) -> Result<IpNet, TaskError> {
    text.parse().map_err(|_| TaskError::Cidr(text.to_owned()))
}

impl Parts {
    fn check(&self, name: &'static str, fix: &'static str) -> Check {
        self.given.config.health.check(name, fix)
    }

    fn cluster_dns(&self) -> IpAddr {
        let address = self.given.config.cluster_dns;
        address.unwrap_or(IpAddr::from([0, 0, 0, 0]))
    }

    async fn watch_services(self: Arc<Self>) -> Outcome {
        self.given.services.watch(self.given.client.clone()).await;
        Ok(())
    }

    async fn watch_nodes(self: Arc<Self>) -> Outcome {
        network::watch_nodes(self.given.client.clone(), &self.nodes).await;
        Ok(())
    }

    async fn sysctls(self: Arc<Self>) -> Outcome {
        kernel_settings::keep().await;
        Ok(())
    }

    async fn checkpoints(self: Arc<Self>) -> Outcome {
        let services = || {
            self.given.services.synced().then(|| Saved {
                services: self.given.services.state().snapshot(),
                host_ports: self.given.host_ports_now.borrow().clone(),
            })
        };
        let nodes = || self.nodes.borrow().clone();
        tokio::join!(
            self.saved_services.keep_saved(&self.stop, services),
            self.saved_nodes.keep_saved(&self.stop, nodes),
        );
        Ok(())
    }

    /// Keeps the pod network, and begins anew when the node gets another podCIDR.
    async fn pod_network(self: Arc<Self>) -> Outcome {
        let mut node = self.given.own_node.clone();
        loop {
            let pod_cidr = node.borrow_and_update().pod_cidr.clone();
            let kept = async {
                let told = self.tell_runtime(pod_cidr.as_deref());
                tokio::try_join!(self.keep_pod_network(pod_cidr.as_deref()), told)
            };
            let changed = async {
                node.wait_for(|node| node.pod_cidr != pod_cidr)
                    .await
                    .is_ok()
            };
            tokio::select! {
                kept = kept => return kept.map(drop),
                true = changed => {}
            }
        }
    }

    async fn keep_pod_network(&self, pod_cidr: Option<&str>) -> Outcome {
        let (config, check) = (&self.given.config, self.check("pod-network", KERNEL_FIX));
        let own_runtime = config.container_runtime_endpoint.is_none();
        let Some(pod_cidr) = pod_cidr.filter(|_| own_runtime) else {
            return Ok(network::keep_cluster_dns(self.cluster_dns(), &check).await?);
        };
        let network = NetworkConfig {
            agent_dir: config.data_dir.clone(),
            pod_cidr: cidr(pod_cidr)?,
            cluster_cidr: cidr(&config.cluster_cidr)?,
            service_cidr: cidr(&config.service_cidr)?,
            cluster_dns: self.cluster_dns(),
            cni_results: network::CNI_RESULTS.into(),
        };
        Ok(network::keep(&network, &check).await?)
    }

    /// A runtime that makes the pods' network itself needs the podCIDR. While it is down, the check `runtime` says so.
    async fn tell_runtime(&self, pod_cidr: Option<&str>) -> Outcome {
        while let Some(pod_cidr) = pod_cidr
            && let Err(error) = self.given.cri.update_pod_cidr(pod_cidr).await
        {
            tracing::debug!(%error, pod_cidr, "failed to tell the runtime the podCIDR");
            tokio::time::sleep(POLL_PERIOD).await;
        }
        Ok(())
    }

    async fn routes(self: Arc<Self>) -> Outcome {
        let (name, check) = (
            &self.given.config.node_name,
            self.check("routes", KERNEL_FIX),
        );
        let peers = self.check("peer-routes", "add a route to it, or correct its --node-ip");
        let listed = self.nodes.subscribe();
        Ok(network::keep_routes(listed, &self.saved_nodes, name, &check, &peers).await?)
    }

    async fn proxy(self: Arc<Self>) -> Outcome {
        let (given, config) = (&self.given, &self.given.config);
        let proxy = ProxyConfig {
            mode: config.proxy_mode,
            node_name: config.node_name.clone(),
            cluster_cidr: cidr(&config.cluster_cidr)?,
            service_cidr: cidr(&config.service_cidr)?,
            cluster_dns: self.cluster_dns(),
        };
        let around = Surroundings {
            services: given.services.clone(),
            saved: self.saved_services.load(),
            host_ports: given.host_ports_now.clone(),
            node: given.own_node.clone(),
            health: self.proxy_health.clone(),
            check: self.check("proxy", KERNEL_FIX),
            recorder: given.recorder.clone(),
        };
        Ok(proxy::run(proxy, around).await?)
    }

    async fn proxy_healthz(self: Arc<Self>) -> Outcome {
        let router = proxy::health_router(self.proxy_health.clone(), self.given.own_node.clone());
        let address = SocketAddr::from(([0, 0, 0, 0], self.given.config.proxy_healthz_port));
        let listener = connections::bind_patiently(address, "the service proxy's health").await;
        connections::serve(listener, router, self.stop.clone()).await;
        Ok(())
    }

    async fn dns(self: Arc<Self>) -> Outcome {
        let listen = SocketAddr::new(self.cluster_dns(), 53);
        let config = DnsConfig {
            listen,
            cluster_domain: self.given.config.cluster_domain.clone(),
            agent_dir: self.given.config.data_dir.clone(),
        };
        let dns = Supervisor::open(config).await?;
        let detours = detours(listen, &dns);
        self.given.host_ports.lead("cluster DNS", detours);
        let saved = || Some(self.saved_services.load::<Saved>()?.services);
        let check = self.check("dns", DNS_FIX);
        dns.run(&self.given.services, saved, &check).await;
        Ok(())
    }
}

/// What leads questions to the cluster DNS where another program has its port, as a DNS server for the local network does.
fn detours(listen: SocketAddr, dns: &Supervisor) -> Vec<HostPort> {
    let (address, port) = (listen.ip(), listen.port());
    let Ok((udp, tcp)) = dns.ports() else {
        return Vec::new();
    };
    let all = [(Protocol::Udp, udp), (Protocol::Tcp, tcp)].into_iter();
    let moved = all.filter(|(_, own)| *own != port);
    let detours = moved.map(|(protocol, own)| {
        tracing::info!(%address, port, own, ?protocol, "another program has the port of the cluster DNS");
        HostPort {
            host_ip: Some(address),
            host_port: port,
            protocol,
            pod_ip: address,
            container_port: own,
        }
    });
    detours.collect()
}
