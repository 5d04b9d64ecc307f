//! The cluster DNS of a node: a small server process that outlives the agent, and the agent's code that manages that process
//! (`docs/adr/0066-cluster-dns-process.md`).
//!
//! Records follow the Kubernetes DNS specification, version 1.1.0. Queries for names outside the cluster go to the host's resolvers, unless
//! the ConfigMap `coredns-custom` says otherwise. This module must not depend on pods' containers or on the service proxy's rules.

mod cache;
mod config_map;
mod custom;
mod daemon;
mod feed;
mod forward;
mod loops;
mod metrics;
mod names;
mod node_names;
mod outcome;
mod probe;
mod process;
mod records;
mod resolv_conf;
mod resolver;
mod resolver_check;
mod response;
mod server;
mod slots;
mod socket;
mod stream;
mod supervisor;
mod tls;
mod wire;

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

pub use config_map::CustomDns;
pub use daemon::serve_cluster_dns;
use hickory_proto::rr::Name;
pub use metrics::cluster_dns_metrics;
pub use process::halt;
pub use resolv_conf::host_resolv_conf;
pub(crate) use supervisor::{Sources, Supervisor};

/// The port that DNS clients send queries to.
pub(crate) const PORT: u16 = 53;

/// The subcommand with which the agent starts its own binary as the cluster DNS, with the flags `--agent-dir`, `--cluster-domain` and
/// `--log-level`. A binary that runs an agent must dispatch it to [`serve_cluster_dns`].
pub const COMMAND: &str = "cluster-dns";

/// The settings of the cluster DNS: its addresses, the cluster's domain, and its upstream resolvers.
#[derive(Debug, Clone)]
pub(crate) struct DnsConfig {
    /// The addresses of the cluster DNS.
    pub(crate) addresses: Vec<IpAddr>,
    /// The `resolv.conf` that lists the upstream resolvers, if it is not the host's.
    pub(crate) resolv_conf: Option<PathBuf>,
    /// The cluster's domain, without a final dot.
    pub(crate) cluster_domain: String,
    /// The agent's directory, `DATA_DIR/agent`. It also tells this agent's DNS server process apart from those of other agents.
    pub(crate) agent_dir: PathBuf,
}

/// Why the cluster DNS cannot answer.
#[derive(Debug, thiserror::Error)]
pub enum DnsError {
    /// The cluster DNS cannot bind a socket at its address.
    #[error("cluster DNS cannot listen on {address} ({protocol}): {source}")]
    Listen {
        /// The address that could not be bound.
        address: SocketAddr,
        /// The protocol of the DNS socket that could not be bound: `UDP` or `TCP`.
        protocol: &'static str,
        /// The I/O error.
        #[source]
        source: std::io::Error,
    },
    /// The cluster domain is not a domain name.
    #[error("cluster domain {0:?} is not a domain name")]
    Domain(String),
    /// The DNS process cannot use the sockets that it should get from the agent, as when somebody runs the subcommand by hand.
    #[error("cluster DNS cannot use the sockets that the node agent gives it")]
    Start(#[source] std::io::Error),
}

fn zone(cluster_domain: &str) -> Result<Name, DnsError> {
    let zone = Name::from_ascii(cluster_domain);
    let mut zone = zone.map_err(|_| DnsError::Domain(cluster_domain.to_owned()))?;
    zone.set_fqdn(true);
    Ok(zone)
}

/// Serves DNS for `services` in the current process instead of in a child process. It is for tests, whose binary lacks the subcommand
/// [`COMMAND`] that runs the DNS server.
#[cfg(any(test, feature = "testbed"))]
pub async fn serve_here(
    address: IpAddr,
    services: std::sync::Arc<crate::services::ServiceCache>,
    stop: tokio_util::sync::CancellationToken,
) -> Result<(), DnsError> {
    let settings = feed::Settings { addresses: vec![address], resolv_conf: "/dev/null".into() };
    let server = server::Server::new("cluster.local", address, settings)?;
    let snapshot = services.state().snapshot();
    for change in snapshot.changes_since(&Default::default()) {
        server.update(feed::Update::Change(change));
    }
    server.update(feed::Update::Custom(custom::Files::new()));
    server.update(feed::Update::Serve { known: true });
    let sockets = socket::Sockets::bind(SocketAddr::new(address, PORT))?;
    let served = std::sync::Arc::new(server).serve(sockets, &stop).await;
    served.map_err(DnsError::Start)
}
