//! The long-running tasks of one run of the agent. Each task is supervised and has a health check with its name, and all stop together.

use std::convert::Infallible;

use futures::FutureExt;
use health::Health;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::error::AgentError;

const FIX: &str = "it is restarted; if it keeps failing, report the agent's log as a bug";

/// The reason why a run of the agent ends: an error, or `Ok` to request a restart.
pub type Outcome = Result<(), AgentError>;

#[derive(Clone)]
pub struct Tasks {
    pub tracker: TaskTracker,
    pub stop: CancellationToken,
    health: Health,
    outcome: mpsc::Sender<Outcome>,
}

impl Tasks {
    /// Creates an empty set of the agent's supervised tasks. Also returns a receiver for the result with which a task ends the agent
    /// through [`Self::end`].
    pub fn new(health: Health, stop: CancellationToken) -> (Self, mpsc::Receiver<Outcome>) {
        let (outcome, ended) = mpsc::channel(1);
        let tasks = Self { tracker: TaskTracker::new(), stop, health, outcome };
        (tasks, ended)
    }

    /// Spawns the task that `start` creates from a clone of `state`, and restarts the task whenever it ends or panics. The task is dropped
    /// at shutdown.
    pub fn keep_running<S, F>(&self, name: &'static str, state: S, start: impl Fn(S) -> F + Send + 'static)
    where
        S: Clone + Send + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        let (check, stop) = (self.health.check(name, FIX), self.stop.clone());
        // Boxed, so that the supervisor is compiled once.
        let start: Box<dyn FnMut() -> _ + Send> = Box::new(move || start(state.clone()).boxed());
        self.tracker.spawn(check.keep_running(stop, start));
    }

    /// Runs a task and restarts it like [`Self::keep_running`]. The task also receives the cancellation token, so that it can shut down
    /// gracefully.
    pub fn supervise<S, F>(
        &self,
        name: &'static str,
        state: S,
        start: impl Fn(S, CancellationToken) -> F + Send + 'static,
    ) where
        S: Clone + Send + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        let (check, stop) = (self.health.check(name, FIX), self.stop.clone());
        let start = move || start(state.clone(), stop.clone()).map(Ok::<(), Infallible>);
        self.tracker.spawn(check.supervise(self.stop.clone(), start));
    }

    /// Ends the current run of the agent with `outcome`. If several tasks call this, only the first outcome is used. It never returns, so
    /// that the calling task is not restarted while the agent stops.
    pub async fn end(&self, outcome: Outcome) {
        let _ = self.outcome.try_send(outcome);
        std::future::pending().await
    }
}
