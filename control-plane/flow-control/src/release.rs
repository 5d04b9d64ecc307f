//! Lets a request release its seats while it waits for another process.
//!
//! A hanging webhook blocks every write that it is called for until its timeout. Those writes would soon hold all seats of their level, and
//! so block requests that have nothing to do with the webhook.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use crate::level::Ticket;
use crate::request::Flow;

tokio::task_local! {
    static SEATS: Seats;
}

/// The flow control seats of an admitted request. They are freed when this is dropped.
#[derive(Clone, Debug)]
pub struct Seats(Arc<Held>);

#[derive(Debug)]
struct Held {
    ticket: Ticket,
    /// The concurrency seats that the same request acquired earlier at another priority level, if any.
    outer: Option<Seats>,
}

impl Seats {
    pub(crate) fn new(ticket: Ticket, outer: Option<Self>) -> Self {
        Self(Arc::new(Held { ticket, outer }))
    }

    pub(crate) fn current() -> Option<Self> {
        SEATS.try_with(Clone::clone).ok()
    }

    pub(crate) fn flow(&self) -> Flow {
        self.0.ticket.flow
    }

    /// Holds the seats while `work` runs. `work` may release them temporarily.
    pub fn hold<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        SEATS.scope(self, work)
    }
}

/// Returns whether the current task is handling a request that flow control has admitted, and which therefore holds seats.
pub fn holds_seats() -> bool {
    SEATS.try_with(|_| ()).is_ok()
}

/// Awaits `wait`, which depends on another process, and gives up this request's flow control seats in the meantime. Returns the result of
/// `wait` once the request has its seats again.
pub async fn release_while<T>(wait: impl Future<Output = T>) -> T {
    let mut wait = pin!(wait);
    if let Poll::Ready(outcome) = poll_fn(|cx| Poll::Ready(wait.as_mut().poll(cx))).await {
        return outcome;
    }
    let all = std::iter::successors(Seats::current(), |seats| seats.0.outer.clone());
    let all: Vec<_> = all.collect();
    for seats in &all {
        seats.0.ticket.release();
    }
    let outcome = wait.await;
    // Innermost first: only that one can take time, and no other is held meanwhile.
    for seats in all {
        seats.0.ticket.resume().await;
    }
    outcome
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::sync::oneshot;

    use super::*;
    use crate::WorkerSeats;

    #[tokio::test]
    async fn other_requests_run_while_a_request_has_released_its_flow_control_seats() {
        let pool = WorkerSeats::new(1, 10);
        let seats = pool.enter().await.expect("the only seat");
        assert!(pool.enter().now_or_never().is_none(), "it is taken");
        assert_eq!(pool.waiting(), 0, "who goes away leaves the queue");
        let (respond, response) = oneshot::channel();
        let mut work = Box::pin(seats.hold(release_while(response)));
        assert!((&mut work).now_or_never().is_none());
        let other = pool.enter().now_or_never().expect("it is released");
        respond.send(()).unwrap();
        assert!((&mut work).now_or_never().is_none(), "it queues again");
        drop(other);
        work.await.unwrap();
        assert!(pool.enter().now_or_never().is_some(), "it was given back");
    }

    #[tokio::test]
    async fn releasing_flow_control_seats_is_a_no_op_for_a_task_that_holds_none() {
        release_while(tokio::task::yield_now()).await;
        assert!(!holds_seats());
    }
}
