//! Fetches resource usage from the nodes' agents on demand, and caches it briefly.
//!
//! Agents are queried in parallel. A slow agent is not waited for, and its response is cached for the next caller.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use api_machinery::{Status, parse_response};
use bytes::Bytes;
use dyn_async::dyn_async;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, timeout};

use super::summary::NodeStats;

/// How long a node's metrics are cached. Autoscalers poll every 15 s.
const CACHE_TTL: Duration = Duration::from_secs(5);
/// How long a request waits for a node's metrics.
const WAIT_TIMEOUT: Duration = Duration::from_secs(3);
const UNRESPONSIVE_WAIT_TIMEOUT: Duration = Duration::from_millis(100);
/// The timeout for fetching the stats of one agent.
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of agents that are scraped concurrently.
const CONCURRENT_SCRAPES: usize = 64;
/// The time after which metrics that were not requested are evicted from the cache.
const IDLE_TTL: Duration = Duration::from_secs(300);

/// Fetches the stats summary of a node's agent.
#[dyn_async]
pub(crate) trait Source: Send + Sync + 'static {
    async fn summary(&self, node: &str) -> Result<Bytes, Status>;
}

/// The cached metrics and the scrape state of one node.
#[derive(Clone, Debug, Default)]
struct NodeEntry {
    metrics: Option<Arc<NodeStats>>,
    /// The time at which the last scrape succeeded or failed.
    since: Option<Instant>,
    /// The start time of the scrape in progress, if there is one.
    asked: Option<Instant>,
    wanted: Option<Instant>,
}

impl NodeEntry {
    fn is_fresh(&self) -> bool {
        self.since.is_some_and(|since| since.elapsed() < CACHE_TTL)
    }

    /// Returns how long a request for metrics still waits for this node's agent. The wait is short if the agent's last scrape failed.
    fn wait_timeout(&self) -> Duration {
        let is_silent = self.since.is_some() && self.metrics.is_none();
        let waited = self.asked.map_or(Duration::ZERO, |at| at.elapsed());
        let left = if is_silent { Duration::ZERO } else { WAIT_TIMEOUT.saturating_sub(waited) };
        left.max(UNRESPONSIVE_WAIT_TIMEOUT)
    }
}

type Slot = Arc<watch::Sender<NodeEntry>>;

/// Fetches and caches the metrics of the nodes' agents.
pub(crate) struct Scraper {
    source: Arc<dyn Source>,
    nodes: Mutex<HashMap<String, Slot>>,
    permits: Arc<Semaphore>,
}

impl Scraper {
    pub fn new(source: Arc<dyn Source>) -> Self {
        Self { source, nodes: Mutex::default(), permits: Arc::new(Semaphore::new(CONCURRENT_SCRAPES)) }
    }

    /// Returns the metrics of `nodes`, by node name. A node is left out if its metrics are not cached and it does not respond in time.
    pub(super) async fn of(&self, nodes: Vec<String>) -> HashMap<String, Arc<NodeStats>> {
        let asked = nodes.into_iter().map(|name| async move {
            let metrics = self.of_one(&name).await?;
            Some((name, metrics))
        });
        join_all(asked).await.into_iter().flatten().collect()
    }

    async fn of_one(&self, name: &str) -> Option<Arc<NodeStats>> {
        let slot = self.slot(name);
        let mut known = slot.subscribe();
        let mut begins = false;
        slot.send_if_modified(|known| {
            begins = known.asked.is_none() && !known.is_fresh();
            let now = Instant::now();
            known.asked = known.asked.or(begins.then_some(now));
            known.wanted = Some(now);
            false
        });
        if begins {
            // A task of its own: others may wait for it when whoever began has gone.
            let (source, permits) = (self.source.clone(), self.permits.clone());
            tokio::spawn(scrape(source, permits, name.to_owned(), slot));
        }
        let wait_timeout = known.borrow().wait_timeout();
        let _ = timeout(wait_timeout, known.wait_for(|known| known.asked.is_none())).await;
        // Who waits in vain gets what was known before, unless that is old.
        let known = known.borrow();
        let recent = known.since.is_some_and(|at| at.elapsed() < CACHE_TTL + SCRAPE_TIMEOUT);
        known.metrics.clone().filter(|_| recent)
    }

    fn slot(&self, name: &str) -> Slot {
        let mut nodes = self.nodes.lock();
        nodes.retain(|_, slot| {
            let known = slot.borrow();
            known.asked.is_some() || known.wanted.is_none_or(|at| at.elapsed() < IDLE_TTL)
        });
        nodes.entry(name.to_owned()).or_default().clone()
    }
}

/// Fetches the stats summary from the agent of the node `name`, and stores the result in `slot`.
async fn scrape(source: Arc<dyn Source>, permits: Arc<Semaphore>, name: String, slot: Slot) {
    let _permit = permits.acquire().await;
    let metrics = match timeout(SCRAPE_TIMEOUT, source.summary(&name)).await {
        Ok(Ok(body)) => match parse_response(&body) {
            Ok(summary) => Some(Arc::new(NodeStats::parse(&summary))),
            Err(error) => {
                tracing::debug!(node = name, %error, "node stats summary is not valid JSON");
                None
            }
        },
        Ok(Err(status)) => {
            tracing::debug!(node = name, %status, "failed to fetch node stats summary");
            None
        }
        Err(_) => None,
    };
    slot.send_modify(|known| {
        known.metrics = metrics;
        known.since = Some(Instant::now());
        known.asked = None;
    });
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    const METRICS: &str =
        r#"{"node": {"cpu": {"time": "2026-01-01T00:00:10Z", "usageNanoCores": 5}, "memory": {"workingSetBytes": 1}}}"#;

    /// A fake stats source: a node called `slow` responds after a minute, and one called `broken` does not respond.
    #[derive(Default)]
    struct Nodes(AtomicUsize);

    #[dyn_async]
    impl Source for Nodes {
        async fn summary(&self, node: &str) -> Result<Bytes, Status> {
            self.0.fetch_add(1, Ordering::Relaxed);
            match node {
                "slow" => tokio::time::sleep(Duration::from_secs(60)).await,
                "broken" => return Err(Status::service_unavailable("no route to host")),
                _ => {}
            }
            Ok(METRICS.into())
        }
    }

    async fn names(agents: &Scraper) -> Vec<String> {
        let nodes = ["a", "b", "slow", "broken"].map(str::to_owned);
        let mut found: Vec<String> = agents.of(nodes.into()).await.into_keys().collect();
        found.sort();
        found
    }

    #[tokio::test(start_paused = true)]
    async fn unresponsive_node_delays_only_the_first_metrics_request_by_the_full_timeout() {
        let nodes = Arc::new(Nodes::default());
        let agents = Scraper::new(nodes.clone());
        let calls = || nodes.0.load(Ordering::Relaxed);
        let start = Instant::now();
        assert_eq!(names(&agents).await, ["a", "b"]);
        assert_eq!((start.elapsed(), calls()), (WAIT_TIMEOUT, 4));
        // Many at once cause no further question.
        let twice = tokio::join!(names(&agents), names(&agents));
        assert_eq!(twice.0, twice.1);
        assert_eq!(calls(), 4);
        tokio::time::sleep(SCRAPE_TIMEOUT + CACHE_TTL).await;
        let again = Instant::now();
        assert_eq!(names(&agents).await, ["a", "b"]);
        assert_eq!((again.elapsed(), calls()), (UNRESPONSIVE_WAIT_TIMEOUT, 8));
    }

    #[tokio::test(start_paused = true)]
    async fn node_metrics_that_nobody_requests_are_dropped_from_the_cache() {
        let agents = Scraper::new(Arc::new(Nodes::default()));
        names(&agents).await;
        tokio::time::sleep(IDLE_TTL).await;
        agents.of(vec!["c".to_owned()]).await;
        assert_eq!(agents.nodes.lock().len(), 1);
    }
}
