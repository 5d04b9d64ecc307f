//! ReadIndex: proves, before a linearizable read, that this member has applied everything that was acknowledged before the read.
//!
//! Reads are confirmed in batches, called rounds. Reads that arrive during a round share the next one. A follower's round is one request to
//! the leader, which merges it into its own round. A sole voter needs no round: it acknowledges a write only after the write is visible in
//! its own state, so while it leads, that state holds every acknowledged write.
//!
//! Each [`Pace`] has rounds of its own, so that no client's read waits behind one that takes its time.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::raft::linearizable_read::LinearizerOption;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

use crate::peer::{Kind, Peers};
use crate::planted::{Bug, planted};
use crate::raft::{StateMachine, TypeConfig, within_term};
use crate::{Error, Leadership, limits};

type Raft = openraft::Raft<TypeConfig, StateMachine>;

/// When the leader asks the followers to confirm a round. The proof is the same either way.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Pace {
    #[default]
    AtOnce,
    /// With the next periodic heartbeat, which costs no further messages.
    WithHeartbeat,
}

/// A member's request for the leader's read index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Request {
    pub term: Option<u64>,
    pub pace: Pace,
}

impl Request {
    /// Writes the term as a JSON number. A space after it, which version 0.6 skips, stands for [`Pace::WithHeartbeat`].
    fn encode(term: u64, pace: Pace) -> Bytes {
        format!("{term}{}", if pace == Pace::WithHeartbeat { " " } else { "" }).into()
    }

    pub fn decode(body: &[u8]) -> Self {
        let pace = if body.ends_with(b" ") { Pace::WithHeartbeat } else { Pace::AtOnce };
        Self { term: serde_json::from_slice(body).ok(), pace }
    }
}

/// The receiving ends of the queues of [`ReadIndex`], each with its pace.
pub type Queues = [(Pace, mpsc::Receiver<Waiter>); 2];

/// A caller that waits for a read-index round.
pub enum Waiter {
    /// A local reader, which waits until this member has applied the read index.
    Applied(oneshot::Sender<Result<(), Error>>),
    /// A request for the read index from another member. Only the leader may answer it.
    Index(oneshot::Sender<Result<u64, Error>>),
    /// A read on this member that may be served only after this member has been confirmed as the leader.
    Leader(oneshot::Sender<Result<(), Error>>),
}

#[derive(Clone)]
pub struct ReadIndex {
    /// Whether this member is the only voter, so that no other member can depose it.
    sole_voter: Arc<AtomicBool>,
    leads: Arc<AtomicBool>,
    /// The queues of waiters, by their pace.
    waiters: [mpsc::Sender<Waiter>; 2],
    pace: Pace,
}

impl ReadIndex {
    /// Creates the handle through which linearizable reads request a read index. Also returns the queues of those requests, each of
    /// which [`Rounds`] must serve.
    pub fn new(sole_voter: Arc<AtomicBool>, leads: Arc<AtomicBool>) -> (Self, Queues) {
        let [(urgent, first), (patient, second)] = [(); 2].map(|()| mpsc::channel(limits::MAX_QUEUED_READS));
        let reads = Self { sole_voter, leads, waiters: [urgent, patient], pace: Pace::AtOnce };
        (reads, [(Pace::AtOnce, first), (Pace::WithHeartbeat, second)])
    }

    /// Returns a handle whose reads are confirmed at `pace`.
    pub fn at(&self, pace: Pace) -> Self {
        Self { pace, ..self.clone() }
    }

    fn is_alone(&self) -> bool {
        self.sole_voter.load(Ordering::SeqCst) && self.leads.load(Ordering::SeqCst)
    }

    /// Waits until this member has applied every write that was acknowledged before the call, so that a read of its state is linearizable.
    pub async fn wait(&self) -> Result<(), Error> {
        if self.is_alone() || planted(Bug::StaleRead) {
            return Ok(());
        }
        self.ask(Waiter::Applied).await
    }

    /// Waits like [`Self::wait`], but fails unless this member is the leader.
    pub async fn wait_as_leader(&self) -> Result<(), Error> {
        if self.is_alone() {
            return Ok(());
        }
        self.ask(Waiter::Leader).await
    }

    /// Returns a read index: a Raft log index that covers every write acknowledged before this call. It succeeds only on the leader.
    pub async fn index(&self) -> Result<u64, Error> {
        self.ask(Waiter::Index).await
    }

    /// Returns the number of reads that wait for the next read-index round.
    pub fn queued(&self) -> usize {
        self.waiters.iter().map(|queue| queue.max_capacity() - queue.capacity()).sum()
    }

    async fn ask<T>(&self, waiter: impl FnOnce(oneshot::Sender<Result<T, Error>>) -> Waiter) -> Result<T, Error> {
        let (sender, done) = oneshot::channel();
        self.waiters[self.pace as usize].send(waiter(sender)).await.map_err(|_| Error::Stopped)?;
        done.await.map_err(|_| Error::Stopped)?
    }
}

/// The state of the task that gets read indexes for linearizable reads. It gets one index per round, for all reads that are waiting.
pub struct Rounds {
    pub pace: Pace,
    pub raft: Raft,
    pub peers: Arc<Peers>,
    pub leadership: watch::Receiver<Leadership>,
    /// Index of the newest applied entry.
    pub applied: watch::Receiver<u64>,
    pub request_timeout: Duration,
    /// Retry interval after the leader failed to respond.
    pub retry: Duration,
}

impl Rounds {
    /// Runs read-index rounds one after another. Each serves all callers that are waiting when it begins.
    pub async fn run(mut self, mut waiters: mpsc::Receiver<Waiter>) {
        let mut batch = Vec::new();
        while waiters.recv_many(&mut batch, limits::MAX_QUEUED_READS).await > 0 {
            let now = *self.leadership.borrow_and_update();
            if now.leader == Some(self.peers.me.member) {
                let index = self.index_here(now.leader).await;
                self.settle_as_leader(&mut batch, index).await;
            } else {
                refuse_followers(&mut batch, now);
            }
            if !batch.is_empty() {
                let result = self.applied_round().await;
                for waiter in batch.drain(..) {
                    if let Waiter::Applied(sender) = waiter {
                        // A reader that gave up does not take its response.
                        let _ = sender.send(result.clone());
                    }
                }
            }
        }
    }

    /// Answers the linearizable reads in `batch` on the leader. `index` is the read index, or the error from confirming the leadership.
    /// After an error, the reads that can be retried with another leader stay in `batch`.
    async fn settle_as_leader(&mut self, batch: &mut Vec<Waiter>, index: Result<u64, Error>) {
        serve_read_index(batch, &index);
        if batch.is_empty() {
            return;
        }
        let applied = match &index {
            Ok(index) => self.await_applied(*index, self.deadline()).await,
            Err(error) => Err(error.clone()),
        };
        batch.retain_mut(|waiter| {
            let empty = Waiter::Index(oneshot::channel().0);
            match std::mem::replace(waiter, empty) {
                Waiter::Leader(sender) => drop(sender.send(applied.clone())),
                Waiter::Applied(sender) if applied.is_ok() => drop(sender.send(Ok(()))),
                kept => {
                    *waiter = kept;
                    return true;
                }
            }
            false
        });
    }

    fn deadline(&self) -> Instant {
        Instant::now() + self.request_timeout
    }

    /// Gets a read index from the current leader, and waits until this member has applied it. It retries until a leader responds or the
    /// request timeout has passed.
    async fn applied_round(&mut self) -> Result<(), Error> {
        let deadline = self.deadline();
        loop {
            let now = *self.leadership.borrow_and_update();
            let index = match now.leader {
                Some(leader) if leader == self.peers.me.member => self.index_here(now.leader).await,
                Some(leader) => self.index_there(leader, now.term).await,
                None => Err(Error::NoLeader),
            };
            match index {
                Ok(index) => return self.await_applied(index, deadline).await,
                Err(Error::Stopped) => return Err(Error::Stopped),
                Err(_) => {}
            }
            tokio::select! {
                () = tokio::time::sleep_until(deadline) => return Err(timeout(now)),
                () = tokio::time::sleep(self.retry) => {}
                changed = self.leadership.changed() => changed.map_err(|_| Error::Stopped)?,
            }
            if Instant::now() >= deadline {
                return Err(timeout(now));
            }
        }
    }

    async fn await_applied(&mut self, index: u64, deadline: Instant) -> Result<(), Error> {
        let reached = self.applied.wait_for(|applied| *applied >= index);
        match tokio::time::timeout_at(deadline, reached).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(Error::Stopped),
            Err(_) => Err(Error::TimeoutApplied),
        }
    }

    async fn index_there(&self, leader: u64, term: u64) -> Result<u64, Error> {
        let link = self.peers.link(leader);
        let call = link.call(Kind::ReadIndex, Request::encode(term, self.pace), self.request_timeout);
        let response = within_term(&self.leadership, term, call).await;
        let response = response.and_then(Result::ok).ok_or(Error::NoLeader)?;
        serde_json::from_slice(&response).map_err(|_| Error::NoLeader)
    }

    async fn index_here(&self, leader: Option<u64>) -> Result<u64, Error> {
        // Only acknowledgements of messages that are sent from now on count.
        let option = LinearizerOption::new(Some(Duration::ZERO), self.pace == Pace::AtOnce);
        let linearizer = self.raft.get_read_linearizer(option);
        let timeout = self.peers.election_timeout() + 2 * self.peers.round_trip();
        let linearizer = tokio::time::timeout(timeout, linearizer).await;
        match linearizer.map_err(|_| Error::NoLeader)? {
            Ok(linearizer) => Ok(linearizer.read_log_id().log_id().index),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(to))) => {
                Err(Error::NotLeader { leader: to.leader_id.or(leader) })
            }
            Err(RaftError::APIError(_)) => Err(Error::NoLeader),
            Err(RaftError::Fatal(_)) => Err(Error::Stopped),
        }
    }
}

/// Sends the read index `index` to the requests in `batch` that came from other members, and removes them. Unlike local reads, they need
/// not wait until this member has applied that index.
fn serve_read_index(batch: &mut Vec<Waiter>, index: &Result<u64, Error>) {
    let asked = |waiter: &mut Waiter| matches!(waiter, Waiter::Index(_));
    for waiter in batch.extract_if(.., asked) {
        if let Waiter::Index(sender) = waiter {
            let _ = sender.send(index.clone());
        }
    }
}

/// Fails the read-index requests in `batch` that only the leader can serve, and keeps the others. The error names the leader if it is
/// known.
fn refuse_followers(batch: &mut Vec<Waiter>, now: Leadership) {
    let error = match now.leader {
        Some(leader) => Error::NotLeader { leader: Some(leader) },
        None => Error::NoLeader,
    };
    batch.retain_mut(|waiter| {
        let empty = Waiter::Index(oneshot::channel().0);
        match std::mem::replace(waiter, empty) {
            Waiter::Index(sender) => drop(sender.send(Err(error.clone()))),
            Waiter::Leader(sender) => drop(sender.send(Err(error.clone()))),
            kept @ Waiter::Applied(_) => {
                *waiter = kept;
                return true;
            }
        }
        false
    });
}

fn timeout(now: Leadership) -> Error {
    match now.leader {
        Some(_) => Error::Timeout,
        None => Error::NoLeader,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_keeps_its_pace_and_is_a_number_to_the_last_release() {
        for pace in [Pace::AtOnce, Pace::WithHeartbeat] {
            let body = Request::encode(7, pace);
            assert_eq!(Request::decode(&body), Request { term: Some(7), pace });
            assert_eq!(serde_json::from_slice::<u64>(&body).unwrap(), 7);
        }
    }
}
