//! Starts what connects pods: the pod network once the node has its share of addresses, the service proxy, the cluster DNS.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use crate::config::AgentConfig;
use crate::connections;
use crate::dns::{self, DnsConfig};
use crate::network::{self, NetworkConfig, Protocol};
use crate::proxy::{self, Health, HostPort, ProxyConfig, Surroundings};
use crate::shared::HostPorts;

/// Wait after the pod network could not be set up.
const RETRY: Duration = Duration::from_secs(1);

/// What the network needs of the agent. None of it waits for a master or for the container runtime.
pub(super) struct Network {
    pub(super) config: Arc<AgentConfig>,
    pub(super) client: kube::Client,
    pub(super) cri: crate::cri::Cri,
    pub(super) own_node: watch::Receiver<crate::node::OwnNode>,
    pub(super) recorder: crate::events::Recorder,
    pub(super) services: Arc<network::ServiceCache>,
    pub(super) host_ports: Arc<HostPorts>,
    pub(super) host_ports_now: watch::Receiver<Vec<HostPort>>,
}

pub(super) fn start(tasks: &TaskTracker, network: Network, stop: &CancellationToken) {
    let own_runtime = network.config.container_runtime_endpoint.is_none();
    serve_services(tasks, &network, network.host_ports_now.clone(), stop);
    tasks.spawn(follow(network, own_runtime, stop.clone()));
}

/// Sets up the pod network as soon as the node has its share of addresses, and again when that changes.
async fn follow(shared: Network, own_runtime: bool, stop: CancellationToken) {
    let (client, config) = (shared.client.clone(), &shared.config);
    let routes = network::follow_nodes(client, config.node_name.clone(), stop.clone());
    tokio::spawn(async move {
        if let Err(error) = routes.await {
            tracing::error!(%error, "other nodes' pods get no routes");
        }
    });
    let mut node = shared.own_node.clone();
    let mut configured = String::new();
    let mut keeper = None;
    loop {
        let wanted = node.borrow_and_update().pod_cidr.clone();
        let mut failed = false;
        if let Some(pod_cidr) = wanted.filter(|cidr| *cidr != configured) {
            let done = async {
                // Whoever keeps the former rules would put them back.
                drop(keeper.take());
                keeper = configure_network(config, &pod_cidr, own_runtime, &stop).await?;
                let told = shared.cri.update_pod_cidr(&pod_cidr).await;
                told.map_err(|e| e.message().to_string())
            };
            match done.await {
                Ok(()) => configured = pod_cidr,
                Err(error) => {
                    tracing::error!(error, pod_cidr, "cannot set up the pod network");
                    failed = true;
                }
            }
        }
        tokio::select! {
            changed = node.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(RETRY), if failed => {}
            () = stop.cancelled() => return,
        }
    }
}

/// The rules that it sets are kept until the answer is dropped.
async fn configure_network(
    config: &AgentConfig,
    pod_cidr: &str,
    own_runtime: bool,
    stop: &CancellationToken,
) -> Result<Option<DropGuard>, String> {
    let cluster_dns = config.cluster_dns.unwrap_or(IpAddr::from([0, 0, 0, 0]));
    if !own_runtime {
        let carried = network::carry_cluster_dns(cluster_dns).await;
        return carried.map(|()| None).map_err(|e| e.to_string());
    }
    let parse = |text: &str| text.parse().map_err(|_| format!("{text:?} is no CIDR"));
    let network = NetworkConfig {
        agent_dir: config.data_dir.clone(),
        pod_cidr: parse(pod_cidr)?,
        cluster_cidr: parse(&config.cluster_cidr)?,
        service_cidr: parse(&config.service_cidr)?,
        cluster_dns,
        mtu: None,
    };
    network::configure(&network)
        .await
        .map_err(|e| e.to_string())?;
    let stop = stop.child_token();
    let keeper = stop.clone().drop_guard();
    tokio::spawn(async move {
        if let Err(error) = network::keep_rules(network, stop).await {
            tracing::error!(%error, "the pod network's rules are no longer watched");
        }
    });
    Ok(Some(keeper))
}

/// Starts the service proxy and the cluster DNS.
fn serve_services(
    tasks: &TaskTracker,
    shared: &Network,
    host_ports: watch::Receiver<Vec<HostPort>>,
    stop: &CancellationToken,
) {
    let (config, services) = (&shared.config, shared.services.clone());
    let Some(cluster_dns) = config.cluster_dns else {
        return;
    };
    let (Ok(cluster_cidr), Ok(service_cidr)) =
        (config.cluster_cidr.parse(), config.service_cidr.parse())
    else {
        tracing::error!(
            config.cluster_cidr,
            config.service_cidr,
            "no CIDR: no service proxy and no cluster DNS"
        );
        return;
    };
    let health = Health::new();
    if config.proxy_healthz_port != 0 {
        let router = proxy::health_router(health.clone(), shared.own_node.clone());
        let address = SocketAddr::from(([0, 0, 0, 0], config.proxy_healthz_port));
        let stop = stop.clone();
        tasks.spawn(async move {
            let listener = connections::bind_patiently(address, "the service proxy's health");
            tokio::select! {
                listener = listener => connections::serve(listener, router, stop).await,
                () = stop.cancelled() => {}
            }
        });
    }
    let proxy = ProxyConfig {
        mode: config.proxy_mode,
        node_name: config.node_name.clone(),
        cluster_cidr,
        service_cidr,
        cluster_dns,
    };
    let around = Surroundings {
        services: services.clone(),
        host_ports,
        node: shared.own_node.clone(),
        health,
        recorder: shared.recorder.clone(),
    };
    let proxy_stop = stop.clone();
    tasks.spawn(async move {
        if let Err(error) = proxy::run(proxy, around, proxy_stop).await {
            tracing::error!(%error, "the service proxy ended");
        }
    });
    let mut dns = DnsConfig::new(cluster_dns);
    dns.cluster_domain.clone_from(&config.cluster_domain);
    let sockets = match dns::listen(&dns) {
        Ok(sockets) => sockets,
        Err(error) => return tracing::error!(%error, "no cluster DNS"),
    };
    shared
        .host_ports
        .lead("cluster DNS", detours(&dns, &sockets));
    let dns_stop = stop.clone();
    tasks.spawn(async move {
        if let Err(error) = dns::run(services, dns, sockets, dns_stop).await {
            tracing::error!(%error, "the cluster DNS ended");
        }
    });
}

/// What leads questions to the cluster DNS where another program has its port, as a DNS server for the local network does.
fn detours(dns: &DnsConfig, sockets: &dns::Sockets) -> Vec<HostPort> {
    let (address, port) = (dns.listen.ip(), dns.listen.port());
    let Ok((udp, tcp)) = sockets.ports() else {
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
