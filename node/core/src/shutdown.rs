//! The state of a graceful node shutdown, which the process shares with each run of the agent.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::watch;

/// The state of a graceful node shutdown: whether the machine is shutting down, and the node's progress. It persists across runs of the
/// agent.
#[derive(Debug, Clone, Default)]
pub struct Shutdown {
    requested: watch::Sender<bool>,
    /// Whether the shutdown is final because the agent's own service is being stopped. Unlike a shutdown that logind announces, it cannot
    /// be cancelled.
    is_final: Arc<AtomicBool>,
    /// The time that a shutdown of the machine may need to stop the node's pods. It is `None` if there is nothing to wait for: either the
    /// pods have already stopped, or a shutdown would currently leave them running.
    pub pending: watch::Sender<Option<Duration>>,
    /// The addresses of the masters that are alive, by name. It is `None` unless this node is itself a master.
    masters: Option<watch::Receiver<BTreeMap<String, SocketAddr>>>,
}

impl Shutdown {
    /// Creates the shutdown state for a master's node. `living` lists the masters that are alive.
    pub fn on_master(living: watch::Receiver<BTreeMap<String, SocketAddr>>) -> Self {
        Self { masters: Some(living), ..Self::default() }
    }

    /// Returns the maximum time that [`Self::stop_pods`] takes, or `None` if that call has nothing to do.
    pub fn timeout(&self) -> Option<Duration> {
        *self.pending.borrow()
    }

    /// Requests that all pods stop because the machine is shutting down, and waits until they have stopped. If they are already stopping,
    /// it only waits.
    pub async fn stop_pods(&self) {
        self.is_final.store(true, Ordering::Relaxed);
        self.set(true);
        self.pods_stopped().await;
    }

    pub fn is_shutting_down(&self) -> bool {
        *self.requested.borrow()
    }

    /// Returns a receiver of the changes of [`Self::is_shutting_down`].
    pub fn subscribe(&self) -> watch::Receiver<bool> {
        self.requested.subscribe()
    }

    pub fn set(&self, shutting_down: bool) {
        let new = shutting_down || self.is_final.load(Ordering::Relaxed);
        self.requested.send_if_modified(|old| std::mem::replace(old, new) != new);
    }

    pub async fn becomes(&self, shutting_down: bool) {
        // The sender lives in `self`.
        let _ = self.subscribe().wait_for(|now| *now == shutting_down).await;
    }

    pub async fn pods_stopped(&self) {
        let _ = self.pending.subscribe().wait_for(Option::is_none).await;
    }

    /// Returns whether this is the last running master. The controllers then stop with this machine, and nothing would replace its pods.
    pub fn is_last_master(&self) -> bool {
        let masters = self.masters.as_ref();
        masters.is_some_and(|living| living.borrow().len() <= 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn shutdown_caused_by_a_service_stop_cannot_be_cancelled() {
        let shutdown = Shutdown::default();
        shutdown.set(true);
        shutdown.set(false);
        assert!(!shutdown.is_shutting_down());
        // No agent runs, so there is nothing to wait for.
        shutdown.stop_pods().await;
        shutdown.set(false);
        assert!(shutdown.is_shutting_down());
    }
}
