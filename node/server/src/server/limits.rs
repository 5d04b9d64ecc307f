//! Concurrency limits of the agent's API. Each limit is above normal use, and requests beyond it are rejected at once.

use std::sync::Arc;

use axum::http::StatusCode;
use axum::response::Response;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::error_response;

/// The longest message of a WebSocket client, in bytes: some send a whole file as one.
pub(super) const MAX_MESSAGE_BYTES: usize = 16 << 20;
/// The most exec, attach and port-forward sessions at a time.
const MAX_SESSIONS: usize = 1000;
/// The most commands of `/run` at a time: their whole output is held in memory.
const MAX_RUNS: usize = 8;
/// The maximum number of concurrent TokenReview requests to the cluster.
const MAX_TOKEN_REVIEWS: usize = 16;

/// The semaphores that limit concurrent sessions and `/run` commands.
pub(super) struct Limits {
    sessions: Arc<Semaphore>,
    runs: Arc<Semaphore>,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            sessions: Arc::new(Semaphore::new(MAX_SESSIONS)),
            runs: Arc::new(Semaphore::new(MAX_RUNS)),
        }
    }
}

fn take(
    semaphore: &Arc<Semaphore>,
    all: usize,
    what: &str,
) -> Result<OwnedSemaphorePermit, Box<Response>> {
    semaphore.clone().try_acquire_owned().map_err(|_| {
        let message =
            format!("this node is at its limit of {all} {what}: close one, or try again later");
        Box::new(error_response(StatusCode::TOO_MANY_REQUESTS, message))
    })
}

impl Limits {
    /// A permit for the streams of a command or port, held until they end.
    pub(super) fn session(&self) -> Result<OwnedSemaphorePermit, Box<Response>> {
        let what = "exec, attach and port-forward sessions";
        take(&self.sessions, MAX_SESSIONS, what)
    }

    /// A permit for a command whose output is gathered.
    pub(super) fn run(&self) -> Result<OwnedSemaphorePermit, Box<Response>> {
        take(&self.runs, MAX_RUNS, "commands of /run")
    }
}

/// Permits for TokenReviews.
pub(super) fn token_reviews() -> Semaphore {
    Semaphore::new(MAX_TOKEN_REVIEWS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_beyond_the_concurrency_limit_gets_too_many_requests() {
        let limits = Limits::default();
        let taken: Vec<_> = (0..MAX_RUNS)
            .map(|_| limits.run().expect("a permit"))
            .collect();
        let refused = limits.run().expect_err("full");
        assert_eq!(refused.status(), StatusCode::TOO_MANY_REQUESTS);
        drop(taken);
        assert!(limits.run().is_ok());
    }
}
