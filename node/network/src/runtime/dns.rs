//! Starts and supervises the agent's task that runs the cluster DNS.

use std::sync::Arc;

use tokio_util::task::TaskTracker;

use super::{Shared, TaskResult, supervise};
use crate::dns::{self, DnsConfig, PORT, Sources, Supervisor};
use crate::proxy::{HostPort, Saved};
use crate::services::Protocol;

const FIX: &str = "the agent restarts the DNS process; if this lasts, see the agent's log, \
                   and let the host's firewall accept traffic on lo";

/// Starts the cluster DNS if it is enabled. Otherwise stops the DNS process that an earlier run of the agent may have left running.
pub(super) fn start(tasks: &TaskTracker, shared: &Arc<Shared>) {
    let config = &shared.network.config;
    if config.dns && !config.cluster_dns.is_empty() {
        supervise(tasks, shared, "dns-task", run);
    } else {
        let agent_dir = config.agent_dir.clone();
        tasks.spawn(async move { dns::halt(&agent_dir).await });
    }
}

async fn run(shared: Arc<Shared>) -> TaskResult {
    let (network, config) = (&shared.network, &shared.network.config);
    // No error: the file may come with the machine's network, and is read again when it does.
    if let Some(path) = config.resolv_conf.as_ref().filter(|path| !path.exists()) {
        tracing::warn!(path = %path.display(), "--resolv-conf does not exist; names outside of the cluster fail until it does");
    }
    let config = DnsConfig {
        addresses: config.cluster_dns.clone(),
        resolv_conf: config.resolv_conf.clone(),
        cluster_domain: config.cluster_domain.clone(),
        agent_dir: config.agent_dir.clone(),
    };
    let sources = Sources {
        client: network.client.clone(),
        services: &network.services,
        saved: &|| Some(shared.saved_services.load::<Saved>()?.services),
        nodes: shared.nodes.subscribe(),
        saved_nodes: &shared.saved_nodes,
        check: shared.check("dns", FIX),
        loop_check: shared.check("forwarding-loop", ""),
        resolver_check: shared.check("resolvers", ""),
        config_check: shared.check("dns-config", ""),
    };
    let (config, sources) = (&config, &sources);
    let serve = |leave_port| async move {
        let dns = Supervisor::open(config.clone(), leave_port).await?;
        network.agent.set_redirects("cluster DNS", redirects(&dns));
        dns.run(sources).await;
        Ok(())
    };
    // A DNS server in a pod with `hostNetwork` listens on all addresses, which it cannot while one of them has the port in use.
    tokio::select! {
        biased;
        () = network.agent.host_network_port_declared(PORT) => {}
        ended = serve(false) => return ended,
    }
    serve(true).await
}

/// Returns the host port rules that redirect DNS queries to the port on which the cluster DNS really listens. They are needed if another
/// program, such as a DNS server for the local network, already uses the standard DNS port.
fn redirects(dns: &Supervisor) -> Vec<HostPort> {
    let all =
        dns.ports().flat_map(|(address, (udp, tcp))| [(address, Protocol::Udp, udp), (address, Protocol::Tcp, tcp)]);
    let moved = all.filter(|(_, _, own)| *own != PORT);
    let redirects = moved.map(|(address, protocol, own)| {
        tracing::info!(%address, port = PORT, own, ?protocol, "cluster DNS port is in use by another program; redirecting queries");
        HostPort {
            host_ip: Some(address),
            host_port: PORT,
            protocol,
            pod_ip: address,
            container_port: own,
        }
    });
    redirects.collect()
}
