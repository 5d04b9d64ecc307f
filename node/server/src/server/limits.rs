//! Concurrency limits of the agent's API. Each limit is above normal use, and requests beyond it are rejected at once.

use std::sync::Arc;

use axum::http::StatusCode;
use axum::response::Response;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::error_response;

/// The maximum size of a WebSocket message from a client, in bytes. It is large because some clients send a whole file as one message.
pub(super) const MAX_MESSAGE_BYTES: usize = 16 << 20;
/// The maximum number of concurrent exec, attach and port-forward sessions.
const MAX_SESSIONS: usize = 1000;
/// The maximum number of concurrent `/run` commands. It is low because their whole output is held in memory.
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
        Limits { sessions: Arc::new(Semaphore::new(MAX_SESSIONS)), runs: Arc::new(Semaphore::new(MAX_RUNS)) }
    }
}

fn take(semaphore: &Arc<Semaphore>, all: usize, what: &str) -> Result<OwnedSemaphorePermit, Box<Response>> {
    semaphore.clone().try_acquire_owned().map_err(|_| {
        let message = format!("this node is at its limit of {all} {what}: close one, or try again later");
        Box::new(error_response(StatusCode::TOO_MANY_REQUESTS, message))
    })
}

impl Limits {
    /// Acquires a permit for an exec, attach or port-forward session, which is held until its streams end.
    pub(super) fn session(&self) -> Result<OwnedSemaphorePermit, Box<Response>> {
        let what = "exec, attach and port-forward sessions";
        take(&self.sessions, MAX_SESSIONS, what)
    }

    /// Acquires a permit for a `/run` command, whose output is buffered in memory.
    pub(super) fn run(&self) -> Result<OwnedSemaphorePermit, Box<Response>> {
        take(&self.runs, MAX_RUNS, "commands of /run")
    }
}

/// Creates the semaphore that limits concurrent TokenReview requests.
pub(super) fn token_reviews() -> Semaphore {
    Semaphore::new(MAX_TOKEN_REVIEWS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_beyond_the_concurrency_limit_gets_too_many_requests() {
        let limits = Limits::default();
        let taken: Vec<_> = (0..MAX_RUNS).map(|_| limits.run().expect("a permit")).collect();
        let refused = limits.run().expect_err("full");
        assert_eq!(refused.status(), StatusCode::TOO_MANY_REQUESTS);
        drop(taken);
        assert!(limits.run().is_ok());
    }
}
