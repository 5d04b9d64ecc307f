//! Asks the nodes' agents what their pods use, when somebody wants to know, and keeps the answers for a moment.
//!
//! Agents are asked side by side. One that takes long is not waited for; what it answers is there for whoever asks next.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use api_machinery::{Status, parse_response};
use async_trait::async_trait;
use bytes::Bytes;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, timeout};

use super::summary::NodeFigures;
use crate::backend::CoreBackend;
use crate::subresources::agent_page;

const SUMMARY: &str = "/stats/summary?only_cpu_and_memory=true";
/// How long figures are good. Autoscalers look every 15 s.
const KEPT: Duration = Duration::from_secs(5);
/// How long whoever asks waits for a node, and for one that did not answer the last time.
const PATIENCE: Duration = Duration::from_secs(3);
const PATIENCE_WITH_SILENT: Duration = Duration::from_millis(100);
/// How long an agent may take.
const ANSWER_LIMIT: Duration = Duration::from_secs(10);
/// Agents that are asked at the same time.
const AGENTS_AT_ONCE: usize = 64;
/// Figures that nobody has wanted for so long are forgotten.
const FORGOTTEN: Duration = Duration::from_secs(300);

/// Tells what the agent of a node counts.
#[async_trait]
pub(crate) trait Source: Send + Sync + 'static {
    async fn summary(&self, node: &str) -> Result<Bytes, Status>;
}

#[async_trait]
impl Source for CoreBackend {
    async fn summary(&self, node: &str) -> Result<Bytes, Status> {
        agent_page(self.core()?, node, SUMMARY).await
    }
}

/// What is known of one node.
#[derive(Clone, Debug, Default)]
struct Known {
    figures: Option<Arc<NodeFigures>>,
    /// When the agent answered, or failed to.
    since: Option<Instant>,
    /// Since when it is being asked.
    asked: Option<Instant>,
    wanted: Option<Instant>,
}

impl Known {
    fn is_fresh(&self) -> bool {
        self.since.is_some_and(|since| since.elapsed() < KEPT)
    }

    /// How long the answer is worth waiting for.
    fn patience(&self) -> Duration {
        let is_silent = self.since.is_some() && self.figures.is_none();
        let waited = self.asked.map_or(Duration::ZERO, |at| at.elapsed());
        let left = match is_silent {
            true => Duration::ZERO,
            false => PATIENCE.saturating_sub(waited),
        };
        left.max(PATIENCE_WITH_SILENT)
    }
}

type Slot = Arc<watch::Sender<Known>>;

/// The agents' figures.
pub(crate) struct Agents {
    source: Arc<dyn Source>,
    nodes: Mutex<HashMap<String, Slot>>,
    turns: Arc<Semaphore>,
}

impl Agents {
    pub fn new(source: Arc<dyn Source>) -> Self {
        Self {
            source,
            nodes: Mutex::default(),
            turns: Arc::new(Semaphore::new(AGENTS_AT_ONCE)),
        }
    }

    /// The figures of these nodes, as far as they are to be had soon.
    pub(super) async fn of(&self, nodes: Vec<String>) -> HashMap<String, Arc<NodeFigures>> {
        let asked = nodes.into_iter().map(|name| async move {
            let figures = self.of_one(&name).await?;
            Some((name, figures))
        });
        join_all(asked).await.into_iter().flatten().collect()
    }

    async fn of_one(&self, name: &str) -> Option<Arc<NodeFigures>> {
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
            let (source, turns) = (self.source.clone(), self.turns.clone());
            tokio::spawn(ask(source, turns, name.to_owned(), slot));
        }
        let patience = known.borrow().patience();
        let _ = timeout(patience, known.wait_for(|known| known.asked.is_none())).await;
        // Who waits in vain gets what was known before, unless that is old.
        let known = known.borrow();
        let recent = known
            .since
            .is_some_and(|at| at.elapsed() < KEPT + ANSWER_LIMIT);
        known.figures.clone().filter(|_| recent)
    }

    fn slot(&self, name: &str) -> Slot {
        let mut nodes = self.nodes.lock();
        nodes.retain(|_, slot| {
            let known = slot.borrow();
            known.asked.is_some() || known.wanted.is_none_or(|at| at.elapsed() < FORGOTTEN)
        });
        nodes.entry(name.to_owned()).or_default().clone()
    }
}

/// Asks one agent.
async fn ask(source: Arc<dyn Source>, turns: Arc<Semaphore>, name: String, slot: Slot) {
    let _turn = turns.acquire().await;
    let figures = match timeout(ANSWER_LIMIT, source.summary(&name)).await {
        Ok(Ok(body)) => match parse_response(&body) {
            Ok(summary) => Some(Arc::new(NodeFigures::parse(&summary))),
            Err(error) => {
                tracing::debug!(node = name, %error, "figures that are no JSON");
                None
            }
        },
        Ok(Err(status)) => {
            tracing::debug!(node = name, %status, "no figures of a node");
            None
        }
        Err(_) => None,
    };
    slot.send_modify(|known| {
        known.figures = figures;
        known.since = Some(Instant::now());
        known.asked = None;
    });
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    const FIGURES: &str = r#"{"node": {"cpu": {"time": "2026-01-01T00:00:10Z", "usageNanoCores": 5}, "memory": {"workingSetBytes": 1}}}"#;

    /// Nodes called `slow` answer after a minute, and `broken` not at all.
    #[derive(Default)]
    struct Nodes(AtomicUsize);

    #[async_trait]
    impl Source for Nodes {
        async fn summary(&self, node: &str) -> Result<Bytes, Status> {
            self.0.fetch_add(1, Ordering::Relaxed);
            match node {
                "slow" => tokio::time::sleep(Duration::from_secs(60)).await,
                "broken" => return Err(Status::service_unavailable("no route to host")),
                _ => {}
            }
            Ok(FIGURES.into())
        }
    }

    async fn names(agents: &Agents) -> Vec<String> {
        let nodes = ["a", "b", "slow", "broken"].map(str::to_owned);
        let mut found: Vec<String> = agents.of(nodes.into()).await.into_keys().collect();
        found.sort();
        found
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_node_is_waited_for_once_and_answers_are_kept_for_a_moment() {
        let nodes = Arc::new(Nodes::default());
        let agents = Agents::new(nodes.clone());
        let calls = || nodes.0.load(Ordering::Relaxed);
        let start = Instant::now();
        assert_eq!(names(&agents).await, ["a", "b"]);
        assert_eq!((start.elapsed(), calls()), (PATIENCE, 4));
        // Many at once cause no further question.
        let twice = tokio::join!(names(&agents), names(&agents));
        assert_eq!(twice.0, twice.1);
        assert_eq!(calls(), 4);
        tokio::time::sleep(ANSWER_LIMIT + KEPT).await;
        let again = Instant::now();
        assert_eq!(names(&agents).await, ["a", "b"]);
        assert_eq!((again.elapsed(), calls()), (PATIENCE_WITH_SILENT, 8));
    }

    #[tokio::test(start_paused = true)]
    async fn nodes_that_nobody_wants_are_forgotten() {
        let agents = Agents::new(Arc::new(Nodes::default()));
        names(&agents).await;
        tokio::time::sleep(FORGOTTEN).await;
        agents.of(vec!["c".to_owned()]).await;
        assert_eq!(agents.nodes.lock().len(), 1);
    }
}
