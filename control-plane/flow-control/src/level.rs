//! A priority level, in which requests wait for their seats. It wraps a [`QueueSet`] with a clock and a lock.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};

use api_machinery::Status;
use parking_lot::{Mutex, MutexGuard};

use crate::queue_set::{Limits, Phase, QueueSet, Queuing};
use crate::request::{Flow, Request};
use crate::stats::Rejection;
use crate::{Seats, release_while, too_many_requests};

/// How long a request without a deadline waits for a seat.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(15);
/// The queuing parameters of the server's internal priority levels, which have no PriorityLevelConfiguration.
pub(crate) const INTERNAL_QUEUING: Queuing = Queuing { queues: 128, hand_size: 2, length_limit: 100 };

#[derive(Debug)]
pub(crate) struct Level {
    set: Mutex<QueueSet>,
    made: Instant,
}

/// A request's place in a priority level, whether it waits or runs. Dropping the ticket gives the place up.
#[derive(Debug)]
pub(crate) struct Ticket {
    level: Arc<Level>,
    id: usize,
    pub flow: Flow,
    /// The reason for rejection that is recorded if this ticket is dropped while its request is still waiting to be executed.
    rejection: Rejection,
}

impl Level {
    pub fn new(limits: Limits) -> Arc<Self> {
        let mut set = QueueSet::default();
        set.set_limits(limits);
        Arc::new(Self { set: Mutex::new(set), made: Instant::now() })
    }

    pub fn lock(&self) -> MutexGuard<'_, QueueSet> {
        let now = self.made.elapsed();
        let mut set = self.set.lock();
        set.advance(now);
        set
    }

    /// Waits until this priority level grants the request its flow control seats. It waits for at most a quarter of the time that is left
    /// until `deadline`.
    pub async fn enter(self: &Arc<Self>, request: Request, deadline: Option<Instant>) -> Result<Ticket, Status> {
        match self.arrive(request)? {
            (ticket, Phase::Executing) => Ok(ticket),
            // Boxed: most requests need no room for a timer.
            (ticket, _) => Box::pin(ticket.wait(deadline)).await,
        }
    }

    /// Waits until a request of `flow` gets one seat of this priority level. It is meant for the server's internal levels, which have no
    /// PriorityLevelConfiguration.
    pub async fn enter_as(self: &Arc<Self>, flow: Flow) -> Result<Ticket, Status> {
        self.enter(Request { flow, seats: 1, ..Request::default() }, None).await
    }

    fn arrive(self: &Arc<Self>, request: Request) -> Result<(Ticket, Phase), Status> {
        let (flow, mut set) = (request.flow, self.lock());
        let id = set.arrive(request).map_err(|_| too_many_requests(set.retry_after()))?;
        let ticket = Ticket { level: self.clone(), id, flow, rejection: Rejection::Cancelled };
        Ok((ticket, set.entries[id].phase))
    }
}

impl Ticket {
    async fn wait(mut self, deadline: Option<Instant>) -> Result<Self, Status> {
        let limit = match deadline {
            _ if self.flow.is_loopback => Duration::MAX,
            Some(deadline) => deadline.saturating_duration_since(Instant::now()) / 4,
            None => QUEUE_TIMEOUT,
        };
        let is_seated = tokio::time::timeout(limit, self.seated()).await.is_ok();
        // Those before it in the queue may have stalled meanwhile.
        if is_seated && !self.level.lock().is_stalled(self.flow) {
            return Ok(self);
        }
        self.rejection = Rejection::TimeOut;
        let seconds = self.level.lock().retry_after();
        Err(too_many_requests(seconds))
    }

    fn seated(&self) -> impl Future<Output = ()> {
        poll_fn(|cx| {
            let entry = &mut self.level.set.lock().entries[self.id];
            if entry.phase != Phase::Waiting {
                return Poll::Ready(());
            }
            entry.waker = Some(cx.waker().clone());
            Poll::Pending
        })
    }

    pub fn release(&self) {
        self.level.lock().release(self.id);
    }

    /// Waits until the request has reacquired the flow control seats that it released. If several tasks of the request call this
    /// concurrently, only the first waits in the queue, because a queue entry holds only one waker.
    pub async fn resume(&self) {
        let is_queued = {
            let mut set = self.level.lock();
            let before = set.entries[self.id].phase;
            set.resume(self.id);
            (before, set.entries[self.id].phase) == (Phase::Released, Phase::Waiting)
        };
        if is_queued {
            self.seated().await;
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.level.lock().finish(self.id, self.rejection);
    }
}

/// The concurrency slots (flow control seats) of a thread pool. The request flows of all priority levels share them fairly.
#[derive(Debug)]
pub struct WorkerSeats(Arc<Level>);

impl WorkerSeats {
    /// Creates a pool of `seats` seats, each of which lets one request run. A request may release its seat while it waits for another
    /// process. `released` is the maximum number of requests that may wait in this way at one time.
    pub fn new(seats: usize, released: usize) -> Self {
        Self(Level::new(Limits { is_exempt: false, seats, queuing: INTERNAL_QUEUING, released, requeues: true }))
    }

    /// Waits for a seat in this thread pool. The flow control seats that the current request already holds are released during the wait.
    /// The result holds both those seats and the new one.
    ///
    /// # Errors
    ///
    /// Returns 429 if too many requests of the same flow are already waiting, or the wait times out.
    pub async fn enter(&self) -> Result<Seats, Status> {
        let outer = Seats::current();
        let flow = outer.as_ref().map(Seats::flow).unwrap_or_default();
        let ticket = release_while(Box::pin(self.0.enter_as(flow))).await?;
        Ok(Seats::new(ticket, outer))
    }

    /// Returns the number of requests that wait for a worker seat.
    pub fn waiting(&self) -> usize {
        self.0.lock().waiting.requests()
    }
}
