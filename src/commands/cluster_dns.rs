//! `xebec cluster-dns`: the DNS process of a node. Only the node agent starts it and reads its log.

use anyhow::Result;
use tracing::level_filters::LevelFilter;

pub fn run(cluster_domain: &str, log_level: LevelFilter) -> Result<()> {
    tracing_subscriber::fmt()
        .with_max_level(log_level)
        .with_writer(std::io::stderr)
        .with_ansi(false)
        .without_time()
        // Nobody reads while the agent is stopped, and complaining of that would panic.
        .log_internal_errors(false)
        .init();
    Ok(node::serve_cluster_dns(cluster_domain)?)
}
