//! The lessor, which decides when leases expire. It runs on the leader only, and expires a lease by proposing a revoke through Raft.
//!
//! It has one timer, for the next deadline. The code that applies log entries never reads the clock, and only tells the lessor which leases
//! exist.
//!
//! Upstream: `vendor/go.etcd.io/etcd/server/v3/lease`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::proposals::Proposals;
use crate::command::Command;
use crate::invariant::invariant;
use crate::metrics::Metrics;
use crate::mvcc::apply::LeaseEffect;
use crate::{Error, Leadership, limits};

/// The expiry deadlines of the leases. It reads no clock: the caller passes the current time.
#[derive(Debug, Default)]
struct Deadlines {
    leases: BTreeMap<i64, Lease>,
    order: BTreeSet<(Instant, i64)>,
}

#[derive(Clone, Copy, Debug)]
struct Lease {
    ttl: Duration,
    deadline: Instant,
    /// Whether the lease is being revoked, so that it can no longer be renewed.
    ending: bool,
}

impl Deadlines {
    fn grant(&mut self, id: i64, ttl: Duration, now: Instant) {
        self.revoke(id);
        let deadline = later(now, ttl);
        self.leases.insert(id, Lease { ttl, deadline, ending: false });
        self.order.insert((deadline, id));
    }

    fn revoke(&mut self, id: i64) {
        if let Some(lease) = self.leases.remove(&id) {
            self.order.remove(&(lease.deadline, id));
        }
    }

    /// Resets a lease to its full TTL, and returns that TTL. Returns `None` if the lease does not exist, has expired or is being revoked.
    fn renew(&mut self, id: i64, now: Instant) -> Option<Duration> {
        let lease = self.leases.get_mut(&id)?;
        if lease.ending || lease.deadline <= now {
            return None;
        }
        self.order.remove(&(lease.deadline, id));
        lease.deadline = later(now, lease.ttl);
        self.order.insert((lease.deadline, id));
        Some(lease.ttl)
    }

    /// Resets all leases to their full TTL. A new leader does this, because it does not know how long each lease has left.
    fn renew_all(&mut self, now: Instant) {
        self.order.clear();
        for (id, lease) in &mut self.leases {
            lease.deadline = later(now, lease.ttl);
            lease.ending = false;
            self.order.insert((lease.deadline, *id));
        }
    }

    /// Resets the leases to their full TTL when a leader regains its quorum, without which nobody could renew them. Those that are being
    /// revoked are left out, because the term has not changed, so their revocation may still be committed.
    fn resume(&mut self, now: Instant) {
        for (id, lease) in self.leases.iter_mut().filter(|(_, lease)| !lease.ending) {
            self.order.remove(&(lease.deadline, *id));
            lease.deadline = later(now, lease.ttl);
            self.order.insert((lease.deadline, *id));
        }
    }

    /// Returns up to `max` expired leases, and marks them as being revoked.
    fn take_expired(&mut self, now: Instant, max: usize) -> Vec<i64> {
        invariant(self.order.len() <= self.leases.len(), "a lease has at most one deadline");
        let mut expired = Vec::new();
        while expired.len() < max
            && let Some(&(deadline, id)) = self.order.first()
            && deadline <= now
        {
            self.order.pop_first();
            self.leases.get_mut(&id).expect("ordered leases exist").ending = true;
            expired.push(id);
        }
        expired
    }

    /// Schedules another attempt to revoke the lease `id` after a failed one. Does nothing if the lease is no longer being revoked, because
    /// it was renewed at the start of a new Raft term.
    fn retry(&mut self, id: i64, now: Instant) {
        if let Some(lease) = self.leases.get_mut(&id).filter(|lease| lease.ending) {
            self.order.remove(&(lease.deadline, id));
            lease.deadline = now + Duration::from_millis(500);
            self.order.insert((lease.deadline, id));
        }
    }

    fn ids(&self) -> Vec<i64> {
        // `order` lacks the leases that are being revoked.
        let mut all = Vec::from_iter(self.leases.iter().map(|(id, lease)| (lease.deadline, *id)));
        all.sort_unstable();
        all.into_iter().map(|(_, id)| id).collect()
    }

    fn next(&self) -> Option<Instant> {
        self.order.first().map(|(deadline, _)| *deadline)
    }
}

fn later(now: Instant, ttl: Duration) -> Instant {
    const CENTURY: Duration = Duration::from_secs(100 * 365 * 86_400);
    now + ttl.min(CENTURY)
}

/// The remaining and the granted time to live of a lease, in seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Remaining {
    pub ttl: i64,
    pub granted_ttl: i64,
}

pub struct Lessor {
    deadlines: Mutex<Deadlines>,
    /// Notified when the next lease may expire earlier than was expected.
    changed: Notify,
    metrics: Metrics,
}

impl Lessor {
    pub fn new(leases: &BTreeMap<i64, i64>, metrics: Metrics) -> Self {
        let mut deadlines = Deadlines::default();
        let now = Instant::now();
        for (id, ttl) in leases {
            deadlines.grant(*id, seconds(*ttl), now);
        }
        metrics.leases.set(leases.len() as i64);
        Self { deadlines: Mutex::new(deadlines), changed: Notify::new(), metrics }
    }

    /// Renews a lease and returns its TTL in seconds, or `None` if there is no such lease that can be renewed.
    pub fn renew(&self, id: i64) -> Option<i64> {
        let renewed = self.deadlines.lock().renew(id, Instant::now())?;
        self.metrics.leases_renewed.inc();
        Some(renewed.as_secs() as i64)
    }

    pub fn remaining(&self, id: i64) -> Option<Remaining> {
        let deadlines = self.deadlines.lock();
        let lease = deadlines.leases.get(&id)?;
        let left = lease.deadline.saturating_duration_since(Instant::now());
        Some(Remaining { ttl: left.as_secs() as i64, granted_ttl: lease.ttl.as_secs() as i64 })
    }

    /// Returns the number of leases.
    pub fn count(&self) -> usize {
        self.deadlines.lock().leases.len()
    }

    /// Returns the ids of all leases, in the order of their expiry.
    pub fn ids(&self) -> Vec<i64> {
        self.deadlines.lock().ids()
    }

    /// Replaces all leases after the state was replaced. `leases` maps each id to its granted TTL in seconds.
    pub fn reset(&self, leases: &BTreeMap<i64, i64>) {
        let mut fresh = Deadlines::default();
        let now = Instant::now();
        for (id, ttl) in leases {
            fresh.grant(*id, seconds(*ttl), now);
        }
        *self.deadlines.lock() = fresh;
        self.metrics.leases.set(leases.len() as i64);
        self.changed.notify_one();
    }

    /// Records which leases were granted and revoked. It is called while Raft entries are applied, before any caller gets its response.
    pub fn take_in(&self, effects: Vec<LeaseEffect>) {
        if effects.is_empty() {
            return;
        }
        let now = Instant::now();
        let mut deadlines = self.deadlines.lock();
        for effect in effects {
            match effect {
                LeaseEffect::Granted { id, ttl } => {
                    self.metrics.leases_granted.inc();
                    deadlines.grant(id, seconds(ttl), now);
                }
                LeaseEffect::Revoked { id } => {
                    self.metrics.leases_revoked.inc();
                    deadlines.revoke(id);
                }
            }
        }
        self.metrics.leases.set(deadlines.leases.len() as i64);
        drop(deadlines);
        self.changed.notify_one();
    }

    /// Watches leadership; while leading a quorum, proposes to revoke expired leases.
    pub async fn run(&self, mut leadership: watch::Receiver<Leadership>, proposals: Arc<Proposals>) {
        let mut revoking = FuturesUnordered::new();
        let mut before = Leadership::default();
        loop {
            let now = *leadership.borrow_and_update();
            let leads = now.is_leader && now.leader.is_some();
            if now.is_leader && !before.is_leader {
                self.deadlines.lock().renew_all(Instant::now());
            } else if leads && before.leader.is_none() {
                self.deadlines.lock().resume(Instant::now());
            }
            before = now;
            let wake = if leads && revoking.len() < limits::MAX_EXPIRED_PER_PROPOSAL {
                self.deadlines.lock().next()
            } else {
                None
            };
            tokio::select! {
                changed = leadership.changed() => {
                    if changed.is_err() {
                        return;
                    }
                }
                () = self.changed.notified() => {}
                Some((id, result)) = revoking.next() => self.revoked(id, result),
                () = until(wake), if wake.is_some() => {
                    let room = limits::MAX_EXPIRED_PER_PROPOSAL - revoking.len();
                    let expired = self.deadlines.lock().take_expired(Instant::now(), room);
                    let term = leadership.borrow().term;
                    for id in expired {
                        let proposals = proposals.clone();
                        // The next leader gives every lease its full time again.
                        revoking.push(async move {
                            let command = Command::LeaseRevoke { id };
                            (id, proposals.propose_in(command, Some(term)).await.map(drop))
                        });
                    }
                }
            }
        }
    }

    fn revoked(&self, id: i64, result: Result<(), Error>) {
        match result {
            Ok(()) => {
                self.metrics.leases_expired.inc();
            }
            Err(Error::LeaseNotFound) => {}
            Err(error) => {
                tracing::debug!(id, %error, "failed to revoke an expired lease; retrying");
                self.deadlines.lock().retry(id, Instant::now());
            }
        }
    }
}

fn seconds(ttl: i64) -> Duration {
    Duration::from_secs(ttl.max(0) as u64)
}

async fn until(deadline: Option<Instant>) {
    if let Some(deadline) = deadline {
        tokio::time::sleep_until(deadline.into()).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_a_failed_revoke_neither_shortens_a_renewed_lease_nor_schedules_it_twice() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut deadlines = Deadlines::default();
        deadlines.grant(1, Duration::from_secs(5), start);
        assert_eq!(deadlines.take_expired(at(5), 9), [1]);
        deadlines.renew_all(at(6));
        deadlines.retry(1, at(6));
        assert_eq!(deadlines.next(), Some(at(11)));
        assert_eq!(deadlines.take_expired(at(11), 9), [1]);
        deadlines.retry(1, at(11));
        deadlines.retry(1, at(12));
        deadlines.revoke(1);
        assert_eq!(deadlines.next(), None);
    }

    #[test]
    fn leases_expire_in_deadline_order_and_only_once() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut deadlines = Deadlines::default();
        deadlines.grant(1, Duration::from_secs(10), start);
        deadlines.grant(2, Duration::from_secs(5), start);
        deadlines.grant(3, Duration::from_secs(5), start);
        deadlines.revoke(3);
        assert_eq!(deadlines.next(), Some(at(5)));
        assert_eq!(deadlines.renew(1, at(4)), Some(Duration::from_secs(10)));
        assert_eq!(deadlines.take_expired(at(12), 9), [2]);
        assert_eq!(deadlines.ids(), [2, 1]);
        assert_eq!(deadlines.renew(2, at(12)), None, "its end is under way");
        assert!(deadlines.take_expired(at(13), 9).is_empty());
        deadlines.retry(2, at(13));
        assert_eq!(deadlines.take_expired(at(14), 1), [2]);
        assert_eq!(deadlines.renew(1, at(14)), None, "its time is over even before it was taken");
        deadlines.renew_all(at(20));
        assert_eq!(deadlines.next(), Some(at(25)));
        assert_eq!(deadlines.take_expired(at(25), 9), [2]);
        deadlines.resume(at(40));
        assert_eq!((deadlines.renew(2, at(40)), deadlines.next()), (None, Some(at(50))));
    }
}
