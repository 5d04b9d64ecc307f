//! The state in which a member with bad data waits for its repair. The member does not run Raft, so it cannot vote, and it leaves its data
//! unchanged. It listens for peers until a leader with a healthy majority contacts it.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use super::policy::Action;
use crate::Error;
use crate::peer::{Kind, PeerListener, Peers, Reply, Service, serve_all};
use crate::raft::query::{LogSummary, Query, RepairOrder, Report, json};

const FIRST_ADVICE: Duration = Duration::from_secs(10);
const ADVICE_PERIOD: Duration = Duration::from_secs(60);

struct Waiting {
    report: Report,
    summary: LogSummary,
    /// The time after which any vote that this member granted before it lost its data is too old to elect a leader.
    votes_expire: Instant,
    was_called: AtomicBool,
    orders: mpsc::Sender<RepairOrder>,
}

/// Waits until a leader orders the repair of this member's data, and returns that order as `Break`. Meanwhile it calls `next` periodically,
/// with whether a member has called since the last time. If `next` returns an action other than waiting, that action is returned as `Continue`.
pub async fn await_leader(
    listeners: Vec<Box<dyn PeerListener>>,
    peers: &Arc<Peers>,
    report: Report,
    summary: LogSummary,
    mut next: impl FnMut(bool) -> Action,
) -> ControlFlow<RepairOrder, Action> {
    let (orders, mut ordered) = mpsc::channel(1);
    let votes_expire = Instant::now() + peers.timers.vote_timeout();
    let waiting = Arc::new(Waiting { report, summary, votes_expire, was_called: AtomicBool::new(false), orders });
    let service: Arc<dyn Service> = waiting.clone();
    let mut servers = serve_all(listeners, peers, &service);
    let mut period = peers.timers.vote_timeout() + FIRST_ADVICE;
    let outcome = loop {
        if let Ok(Some(order)) = timeout(period, ordered.recv()).await {
            break ControlFlow::Break(order);
        }
        match next(waiting.was_called.swap(false, Ordering::Relaxed)) {
            Action::AwaitRepair => period = ADVICE_PERIOD,
            other => break ControlFlow::Continue(other),
        }
    };
    servers.shutdown().await;
    outcome
}

#[async_trait]
impl Service for Waiting {
    async fn call(&self, from: u64, kind: Kind, body: Bytes) -> Reply {
        self.was_called.store(true, Ordering::Relaxed);
        match Query::parse(from, kind, &body) {
            Some(Query::Report) => json(&self.report),
            Some(Query::Log) if Instant::now() >= self.votes_expire => json(&self.summary),
            Some(Query::Repair(order)) => json(&self.orders.try_send(order).is_ok()),
            _ => Err(Error::Corrupt),
        }
    }

    fn closed(&self, _: u64) {}
}
