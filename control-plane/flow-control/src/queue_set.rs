//! The seats and queues of one priority level: which requests run, which wait, and which is next. It reads no clock.
//!
//! Fair queuing: each queue is charged the seat-seconds that its requests used, and the queue that would be charged least goes next. A
//! queue that was idle begins at the level's virtual time, so it neither accumulates credit nor waits behind a backlog.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/util/flowcontrol/fairqueuing/queueset`.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use slab::Slab;

use crate::budget::Holdings;
use crate::request::{Flow, Request};
use crate::shuffle_sharding::deal;
use crate::stats::{Load, Rejection, RetryAfter, SchemaStats, Utilization};

/// The estimated execution time of a request. Fair queuing charges it to the request's queue for each seat, until the real duration is
/// known.
pub(crate) const ESTIMATED_SECONDS: f64 = 0.001;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Queuing {
    /// The number of queues of a priority level. If it is zero, a request that finds no free seat is rejected instead of queued.
    pub queues: usize,
    pub hand_size: usize,
    pub length_limit: usize,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Limits {
    pub is_exempt: bool,
    pub seats: usize,
    pub queuing: Queuing,
    /// The maximum number of requests that have given up their flow control seats while they wait for another process, such as a webhook,
    /// but that still hold memory. A [`crate::Budget`] divides this limit among the flows.
    pub released: usize,
    /// Whether a request that has released its seats to wait for another process must queue again to get them back. If this is false, the
    /// request resumes at once, and later requests wait longer instead.
    pub requeues: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    Waiting,
    Executing,
    Released,
}

#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub request: Request,
    pub phase: Phase,
    /// The index of the request's queue, or `None` if it did not have to wait.
    pub queue: Option<usize>,
    pub arrived: Duration,
    pub started: Option<Duration>,
    pub waker: Option<Waker>,
    /// The time when the request last acquired its seats.
    seated: Duration,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Queue {
    pub waiting: VecDeque<usize>,
    pub waiting_seats: usize,
    pub executing: usize,
    pub executing_seats: usize,
    /// The amount of work that has been charged to this queue for fair queuing, in seat-seconds of virtual time.
    pub charged: f64,
}

#[derive(Debug, Default)]
pub(crate) struct QueueSet {
    pub limits: Limits,
    pub entries: Slab<Entry>,
    /// The queues that currently have requests, by index.
    pub queues: BTreeMap<usize, Queue>,
    pub waiting: Load,
    pub executing: Load,
    pub virtual_time: f64,
    pub schemas: BTreeMap<Arc<str>, SchemaStats>,
    pub utilization: Utilization,
    /// The current time, measured from the creation of the priority level.
    pub now: Duration,
    released: Holdings,
    retry_after: RetryAfter,
}

impl QueueSet {
    /// Sets the queue set's current time to `now`, and records its utilization since the previous call. Call this before each use of any
    /// other method.
    pub fn advance(&mut self, now: Duration) {
        let (now, Limits { seats, queuing, .. }) = (now.max(self.now), self.limits);
        let waiting = (self.waiting, queuing.queues * queuing.length_limit);
        self.utilization.observe((self.now, now), (self.executing, seats), waiting);
        self.now = now;
    }

    pub fn set_limits(&mut self, limits: Limits) {
        self.limits = limits;
        self.dispatch();
    }

    /// Admits a request: gives it its seats at once, or puts it in a queue. Returns the request's id, or the reason why it is rejected.
    pub fn arrive(&mut self, request: Request) -> Result<usize, Rejection> {
        let place = self.place(&request);
        if let Some(stats) = self.schemas.get_mut(&request.schema) {
            stats.seats.observe(request.seats as f64, 1);
            if let Err(why) = place {
                stats.rejected[why as usize] += 1;
            }
        }
        let queue = place?;
        let id = self.entries.insert(Entry {
            request,
            phase: Phase::Waiting,
            queue: None,
            arrived: self.now,
            started: None,
            waker: None,
            seated: self.now,
        });
        match queue {
            Some(index) => self.enqueue(id, index),
            None => self.seat(id),
        }
        Ok(id)
    }

    /// Removes the request `id`, whether it is waiting or executing. If it never started, the statistics count it as rejected for the
    /// reason `why`.
    pub fn finish(&mut self, id: usize, why: Rejection) {
        self.leave_phase(id);
        let entry = self.entries.remove(id);
        if let Some(stats) = self.schemas.get_mut(&entry.request.schema) {
            let seconds = (self.now - entry.started.unwrap_or(entry.arrived)).as_secs_f64();
            if entry.started.is_some() {
                stats.execution[usize::from(entry.request.is_watch)].observe(seconds, 1);
            } else {
                stats.rejected[why as usize] += 1;
                stats.rejected_wait.observe(seconds, 1);
            }
        }
        self.dispatch();
    }

    /// Frees the seats of the executing request `id` for other requests, until [`Self::resume`] is called for it.
    pub fn release(&mut self, id: usize) {
        if self.entries[id].phase == Phase::Executing {
            self.leave_phase(id);
            self.entries[id].phase = Phase::Released;
            self.released.add(self.entries[id].request.flow.hash, 1);
            self.dispatch();
        }
    }

    /// Gives a request its seats again after it has released them, or queues it for them. The request is never rejected, because it may
    /// already have had side effects.
    pub fn resume(&mut self, id: usize) {
        if self.entries[id].phase == Phase::Released {
            self.leave_phase(id);
            let flow = self.entries[id].request.flow;
            match self.limits.requeues.then(|| self.shortest_queue(flow)) {
                Some(Some(index)) => self.enqueue(id, index),
                _ => self.seat(id),
            }
        }
    }

    /// Returns whether a flow may start no more requests, because too many of its running requests have temporarily given back their seats
    /// (their units of concurrency). The number of such requests is limited, and one flow may use only a share of that limit.
    pub fn is_stalled(&self, flow: Flow) -> bool {
        !self.limits.is_exempt
            && !flow.is_loopback
            && self.released.of(flow.hash) > 0
            && !self.released.allows(flow.hash, 1, self.limits.released)
    }

    /// Records that the priority level rejected a request, and returns the number of seconds for the response's `Retry-After` header.
    pub fn retry_after(&mut self) -> u16 {
        self.retry_after.after_rejection(self.now)
    }

    /// Chooses the queue for a request. Returns `None` if the request can run at once.
    fn place(&self, request: &Request) -> Result<Option<usize>, Rejection> {
        if self.is_stalled(request.flow) {
            return Err(Rejection::ConcurrencyLimit);
        }
        if self.waiting.requests() == 0 && self.fits(request.seats) {
            return Ok(None);
        }
        let index = self.shortest_queue(request.flow).ok_or(Rejection::ConcurrencyLimit)?;
        let length = self.queues.get(&index).map_or(0, |q| q.waiting.len());
        if length < self.limits.queuing.length_limit || request.flow.is_loopback {
            Ok(Some(index))
        } else {
            Err(Rejection::QueueFull)
        }
    }

    /// Returns whether a request that needs `seats` seats can start now. A request that needs more seats than its priority level has can
    /// start only when no other request of that level is running.
    fn fits(&self, seats: usize) -> bool {
        let taken = self.executing.seats;
        self.limits.is_exempt || taken == 0 || taken + seats <= self.limits.seats
    }

    fn shortest_queue(&self, flow: Flow) -> Option<usize> {
        let queuing = self.limits.queuing;
        let hand = deal(flow.hash, queuing.queues, queuing.hand_size).into_iter();
        hand.min_by_key(|index| self.queues.get(index).map(|queue| queue.waiting_seats))
    }

    fn enqueue(&mut self, id: usize, index: usize) {
        let (entry, queue) = (&mut self.entries[id], self.queues.entry(index).or_default());
        (entry.phase, entry.queue) = (Phase::Waiting, Some(index));
        if queue.waiting.is_empty() {
            queue.charged = queue.charged.max(self.virtual_time);
        }
        queue.waiting.push_back(id);
        queue.waiting_seats += entry.request.seats;
        self.waiting.add(&entry.request);
        if let Some(stats) = self.schemas.get_mut(&entry.request.schema) {
            stats.queue_length.observe(queue.waiting.len() as f64, 1);
        }
        self.dispatch();
    }

    fn seat(&mut self, id: usize) {
        let entry = &mut self.entries[id];
        (entry.phase, entry.seated) = (Phase::Executing, self.now);
        self.executing.add(&entry.request);
        if entry.started.is_none() {
            entry.started = Some(self.now);
            if let Some(stats) = self.schemas.get_mut(&entry.request.schema) {
                stats.wait.observe((self.now - entry.arrived).as_secs_f64(), 1);
            }
        }
        if let Some(waker) = entry.waker.take() {
            waker.wake();
        }
    }

    /// Starts queued requests while seats are free. If the next request needs more seats than are free, requests that need fewer do not
    /// overtake it, because it would otherwise starve.
    fn dispatch(&mut self) {
        while self.waiting.requests() > 0
            && self.fits(1)
            && let Some((index, id)) = self.next()
            && let seats = self.entries[id].request.seats
            && self.fits(seats)
            && let Some(queue) = self.queues.get_mut(&index)
        {
            self.virtual_time = self.virtual_time.max(queue.charged);
            queue.waiting.pop_front();
            queue.waiting_seats -= seats;
            queue.executing += 1;
            queue.executing_seats += seats;
            queue.charged += seats as f64 * ESTIMATED_SECONDS;
            self.waiting.remove(&self.entries[id].request);
            self.seat(id);
        }
    }

    /// Returns the index of the queue that is dispatched next, and the id of its first request.
    fn next(&self) -> Option<(usize, usize)> {
        let heads = self.queues.iter().filter_map(|(index, queue)| {
            let id = *queue.waiting.front()?;
            let work = self.entries[id].request.seats as f64 * ESTIMATED_SECONDS;
            Some((queue.charged + work, (*index, id)))
        });
        heads.min_by(|a, b| a.0.total_cmp(&b.0)).map(|(_, head)| head)
    }

    fn leave_phase(&mut self, id: usize) {
        let (entry, active) = (&mut self.entries[id], self.queues.len());
        match entry.phase {
            Phase::Waiting => self.waiting.remove(&entry.request),
            Phase::Executing => self.executing.remove(&entry.request),
            Phase::Released => self.released.remove(entry.request.flow.hash, 1),
        }
        let Some(index) = entry.queue.take() else {
            return;
        };
        let (queue, seats) = (self.queues.entry(index).or_default(), entry.request.seats);
        if entry.phase == Phase::Waiting {
            queue.waiting.retain(|other| *other != id);
            queue.waiting_seats -= seats;
        } else {
            let seconds = (self.now - entry.seated).as_secs_f64();
            queue.executing -= 1;
            queue.executing_seats -= seats;
            queue.charged += seats as f64 * (seconds - ESTIMATED_SECONDS);
            // Else a stream of new flows would keep a backlog waiting for ever.
            self.virtual_time += seats as f64 * seconds / active as f64;
        }
        if queue.waiting.is_empty() && queue.executing == 0 {
            self.queues.remove(&index);
        }
    }
}

#[cfg(test)]
mod tests;
