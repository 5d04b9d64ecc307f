//! What the network needs from the node agent that runs it.

use std::error::Error;

use async_trait::async_trait;

use crate::proxy::HostPort;

/// The agent's container runtime, host ports and Events.
#[async_trait]
pub trait NodeAgent: Send + Sync {
    /// Passes the node's podCIDR to the container runtime (CRI's `UpdateRuntimeConfig`).
    async fn update_pod_cidr(&self, pod_cidr: &str) -> Result<(), Box<dyn Error + Send + Sync>>;

    /// Adds these to the host ports that the proxy is given. They redirect DNS queries if another program has port 53.
    fn set_dns_redirects(&self, redirects: Vec<HostPort>);

    /// Records a warning Event about a Service, given by namespace and name.
    fn record_service_warning(
        &self,
        service: &(String, String),
        reason: &'static str,
        message: String,
    );
}
