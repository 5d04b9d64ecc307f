//! Fetches nodes' stats summaries for `metrics.k8s.io` from their agents.

use api_machinery::Status;
use bytes::Bytes;
use dyn_async::dyn_async;

use crate::handlers::resource_metrics::Source;
use crate::handlers::subresources::agent_page;
use crate::loopback::Loopback;

const SUMMARY: &str = "/stats/summary?only_cpu_and_memory=true";

#[dyn_async]
impl Source for Loopback {
    async fn summary(&self, node: &str) -> Result<Bytes, Status> {
        agent_page(self.core()?, node, SUMMARY).await
    }
}
