//! flow-control: limits how many requests run at once, so that a crowd of clients is served in order and cannot exhaust the server.
//!
//! Requests wait in order of arrival, up to a bound; beyond it they get 429. Watches and other streams
//! without an end do not wait: each user may have so many at once.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/util/flowcontrol`.

mod release;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use api_machinery::Status;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

pub use release::{HeldSeats, release_while};

/// Reads that run at once.
const READS_IN_FLIGHT: usize = 400;
/// Writes that run at once.
const WRITES_IN_FLIGHT: usize = 200;
/// Requests of either sort that may wait for a seat.
const QUEUE_LENGTH_LIMIT: usize = 4000;
/// Requests per seat of a priority level that may wait for a webhook without one: they hold memory.
const RELEASED_PER_SEAT: usize = 5;
/// How long one waits at most.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(15);

/// Watches that one user has at once: a node's agent has some hundreds, a controller some dozens.
const WATCHES_PER_USER: usize = 10_000;
/// Logs, commands in containers, forwarded ports and proxied connections that one user has at once.
const SESSIONS_PER_USER: usize = 1000;

/// Permission to run; released when dropped.
#[derive(Debug)]
pub struct Seat {
    permit: Option<OwnedSemaphorePermit>,
    /// Limits how many seats of its priority level are released at once.
    outside: Option<Arc<Semaphore>>,
}

/// Some run at once, some wait in order of arrival, the rest is refused.
pub struct PriorityLevel {
    running: Arc<Semaphore>,
    outside: Arc<Semaphore>,
    waiting: AtomicUsize,
    queue_length_limit: usize,
}

/// One who waits; counted until dropped, also where its client went away.
struct Waiting<'a>(&'a AtomicUsize);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl PriorityLevel {
    pub fn new(running: usize, queue_length_limit: usize) -> Self {
        Self {
            running: Arc::new(Semaphore::new(running)),
            outside: Arc::new(Semaphore::new(running * RELEASED_PER_SEAT)),
            waiting: AtomicUsize::new(0),
            queue_length_limit,
        }
    }

    /// Waits for a seat.
    ///
    /// # Errors
    /// 429 where too many wait already, or it took too long.
    pub async fn enter(&self) -> Result<Seat, Status> {
        if let Ok(permit) = self.running.clone().try_acquire_owned() {
            return Ok(self.seat(permit));
        }
        let before = self.waiting.fetch_add(1, Ordering::Relaxed);
        let _waiting = Waiting(&self.waiting);
        if before >= self.queue_length_limit {
            return Err(too_many_requests());
        }
        match tokio::time::timeout(QUEUE_TIMEOUT, self.running.clone().acquire_owned()).await {
            Ok(Ok(permit)) => Ok(self.seat(permit)),
            _ => Err(too_many_requests()),
        }
    }

    fn seat(&self, permit: OwnedSemaphorePermit) -> Seat {
        Seat {
            permit: Some(permit),
            outside: Some(self.outside.clone()),
        }
    }

    /// How many wait.
    pub fn waiting(&self) -> usize {
        self.waiting.load(Ordering::Relaxed)
    }
}

/// The two priority levels of requests.
pub struct FlowControl {
    reads: PriorityLevel,
    writes: PriorityLevel,
    watches: Streams,
    sessions: Streams,
}

/// How many streams each user has.
struct Streams {
    by_user: Arc<Mutex<HashMap<String, usize>>>,
    limit: usize,
}

/// One stream of a user, counted until dropped.
#[derive(Debug)]
pub struct StreamSeat {
    by_user: Arc<Mutex<HashMap<String, usize>>>,
    user: String,
}

impl Streams {
    fn new(limit: usize) -> Self {
        Self {
            by_user: Arc::default(),
            limit,
        }
    }

    fn enter(&self, user: &str) -> Result<StreamSeat, Status> {
        let mut by_user = self.by_user.lock();
        let count = by_user.entry(user.to_owned()).or_default();
        if *count >= self.limit {
            return Err(too_many_requests());
        }
        *count += 1;
        Ok(StreamSeat {
            by_user: self.by_user.clone(),
            user: user.to_owned(),
        })
    }
}

impl Drop for StreamSeat {
    fn drop(&mut self) {
        let mut by_user = self.by_user.lock();
        if let Some(count) = by_user.get_mut(&self.user) {
            *count -= 1;
            if *count == 0 {
                by_user.remove(&self.user);
            }
        }
    }
}

impl Default for FlowControl {
    fn default() -> Self {
        Self {
            reads: PriorityLevel::new(READS_IN_FLIGHT, QUEUE_LENGTH_LIMIT),
            writes: PriorityLevel::new(WRITES_IN_FLIGHT, QUEUE_LENGTH_LIMIT),
            watches: Streams::new(WATCHES_PER_USER),
            sessions: Streams::new(SESSIONS_PER_USER),
        }
    }
}

impl FlowControl {
    /// Waits for a seat.
    ///
    /// # Errors
    /// 429 where too many wait already, or it took too long.
    pub async fn enter(&self, is_read: bool) -> Result<Seat, Status> {
        let level = if is_read { &self.reads } else { &self.writes };
        level.enter().await
    }

    /// Counts a stream of a user.
    ///
    /// # Errors
    /// 429 where the user has too many.
    pub fn stream(&self, user: &str, is_watch: bool) -> Result<StreamSeat, Status> {
        match is_watch {
            true => self.watches.enter(user),
            false => self.sessions.enter(user),
        }
    }

    /// A seat that counts for nothing.
    pub fn exempt() -> Seat {
        Seat {
            permit: None,
            outside: None,
        }
    }

    /// Requests that wait: reads, writes.
    pub fn waiting(&self) -> (usize, usize) {
        (self.reads.waiting(), self.writes.waiting())
    }
}

fn too_many_requests() -> Status {
    Status::too_many_requests("Too many requests, please try again later.", 1)
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn who_goes_away_while_waiting_leaves_the_queue() {
        let level = PriorityLevel::new(1, 2);
        let seat = level.enter().await.expect("the first runs");
        for _ in 0..5 {
            assert!(level.enter().now_or_never().is_none(), "it waits");
        }
        let mut waiting = [Box::pin(level.enter()), Box::pin(level.enter())];
        for one in &mut waiting {
            assert!(one.now_or_never().is_none(), "it waits");
        }
        let rejected = level.enter().await.expect_err("the queue is full");
        assert_eq!(
            (rejected.code, rejected.retry_after_seconds()),
            (429, Some(1))
        );
        drop(seat);
        let [first, _] = waiting;
        first.await.expect("the next one gets the seat");
    }

    #[test]
    fn each_user_has_streams_of_their_own() {
        let streams = Streams::new(2);
        let seats = [streams.enter("a"), streams.enter("a"), streams.enter("b")];
        assert!(seats.iter().all(Result::is_ok));
        assert_eq!(streams.enter("a").expect_err("one too many").code, 429);
        drop(seats);
        assert!(streams.by_user.lock().is_empty());
        assert!(streams.enter("a").is_ok());
    }
}
