//! Batches the commands of many callers into few log entries, and routes the responses back. All commands that are queued go into the next
//! entry.
//!
//! The responses are produced when this member itself applies the entry, so the leader need not send them back. An entry is matched to its
//! callers by its origin, which identifies the run of the process that proposed it. An entry from an earlier run therefore answers no
//! caller.
//!
//! A batch is submitted to the leader of one term only. If it is unknown whether that leader appended the batch to its log, the batch
//! waits. If the batch is then applied, its callers get their responses. If an entry of a later term is applied first, the batch can no
//! longer be applied, and is submitted to the next leader. So nothing is applied twice, and clients do not notice a change of leader unless
//! it takes longer than the request timeout.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use super::delay::{DelayedBatch, Delays, wait_until};
use crate::command::{Batch, Command, Origin, Outcome, size_hint};
use crate::metrics::Metrics;
use crate::raft::Proposal;
use crate::{Error, limits};

pub type Reply = Result<Outcome, Error>;

/// The commands that this member has accepted since its process started and whose outcome is still pending.
pub struct Proposals {
    member: u64,
    /// A random id of this run of the process.
    boot: u64,
    timeout: Duration,
    waiting: Mutex<Waiting>,
    pub(super) arrived: Notify,
    in_flight: Mutex<InFlightBatch>,
    metrics: Metrics,
}

#[derive(Default)]
struct Waiting {
    commands: VecDeque<Queued>,
    /// The total size of the queued commands, in bytes.
    bytes: usize,
    closed: bool,
    delays: Delays,
}

impl Waiting {
    fn is_full(&self, bytes: usize) -> bool {
        self.commands.len() >= limits::MAX_QUEUED_COMMANDS
            || (self.bytes + bytes > limits::MAX_QUEUED_BYTES && !self.commands.is_empty())
    }

    fn pop(&mut self) -> Option<Queued> {
        let first = self.commands.pop_front()?;
        self.bytes -= size_hint(&first.command);
        Some(first)
    }
}

struct Queued {
    command: Command,
    caller: Caller,
}

struct Caller {
    response: oneshot::Sender<Reply>,
    since: Instant,
    /// The time until which this caller's command may be held back, so that other commands can be batched with it into one Raft log entry.
    /// It is `None` if the command must not be delayed.
    delayed_until: Option<Instant>,
    /// If set, the command may be proposed only to the leader of this Raft term, and is invalid under any other leader.
    only_term: Option<u64>,
}

#[derive(Default)]
struct InFlightBatch {
    batches: VecDeque<InFlight>,
    /// Term of the newest applied entry.
    applied_term: u64,
}

struct InFlight {
    sequence: u64,
    /// The term of the leader that the batch was submitted to.
    term: u64,
    proposal: Proposal,
    callers: Vec<Caller>,
    /// Wakes [`Proposals::settled`] when it is dropped with the batch.
    on_drop: Option<oneshot::Sender<()>>,
}

impl Proposals {
    pub fn new(member: u64, boot: u64, timeout: Duration, metrics: Metrics) -> Self {
        Self {
            member,
            boot,
            timeout,
            waiting: Mutex::default(),
            arrived: Notify::new(),
            in_flight: Mutex::default(),
            metrics,
        }
    }

    /// Proposes a command to Raft, and waits until this member has applied it.
    pub async fn propose(&self, command: Command) -> Reply {
        self.propose_in(command, None).await
    }

    /// Proposes a command like [`Self::propose`]. If `only_term` is set, the command is dropped once another term has begun.
    pub async fn propose_in(&self, command: Command, only_term: Option<u64>) -> Reply {
        self.enqueue(command, only_term, Duration::ZERO).await
    }

    /// Proposes a command like [`Self::propose`]. It may first wait up to `max_delay` for other commands to share its log entry.
    pub async fn propose_within(&self, command: Command, max_delay: Duration) -> Reply {
        self.enqueue(command, None, max_delay).await
    }

    async fn enqueue(&self, command: Command, only_term: Option<u64>, max_delay: Duration) -> Reply {
        let (sender, response) = oneshot::channel();
        let bytes = size_hint(&command);
        {
            let mut waiting = self.waiting.lock();
            if waiting.closed {
                return Err(Error::Stopped);
            }
            if waiting.is_full(bytes) {
                self.metrics.proposals_refused.inc();
                return Err(Error::TooManyRequests);
            }
            let since = Instant::now();
            let caller =
                Caller { response: sender, since, delayed_until: waiting.delays.deadline(since, max_delay), only_term };
            waiting.commands.push_back(Queued { command, caller });
            waiting.bytes += bytes;
        }
        self.arrived.notify_one();
        match response.await {
            Ok(response) => response,
            Err(_) => Err(Error::OutcomeUnknown("the store stopped during the request".to_owned())),
        }
    }

    /// Rejects further proposals, and fails the waiting ones with the error for a stopped store.
    pub fn close(&self) {
        let mut waiting = self.waiting.lock();
        waiting.closed = true;
        waiting.bytes = 0;
        for queued in waiting.commands.drain(..) {
            let _ = queued.caller.response.send(Err(Error::Stopped));
        }
        drop(waiting);
        self.in_flight.lock().batches.clear();
    }

    /// Takes commands from the queue, up to the limits of one log entry, and returns them as batch number `sequence` to be proposed to the
    /// leader of `term`.
    pub(super) fn take(&self, sequence: u64, term: u64) -> Option<Proposal> {
        let mut waiting = self.waiting.lock();
        let (mut commands, mut callers) = (Vec::new(), Vec::new());
        let mut bytes = 0;
        while commands.len() < limits::MAX_COMMANDS_PER_ENTRY
            && let Some(first) = waiting.commands.front()
        {
            let size = size_hint(&first.command);
            if bytes + size > limits::MAX_BYTES_PER_ENTRY && !commands.is_empty() {
                break;
            }
            let Some(Queued { command, caller }) = waiting.pop() else {
                break;
            };
            if caller.only_term.is_some_and(|only| only != term) {
                let _ = caller.response.send(Err(Error::LeaderChanged));
            } else if !caller.response.is_closed() {
                bytes += size;
                commands.push(command);
                callers.push(caller);
            }
        }
        let last_arrival = callers.last()?.since;
        let deadlines = callers.iter().filter_map(|caller| caller.delayed_until);
        let delayed = deadlines.min().map(|deadline| DelayedBatch { commands: commands.len(), deadline, last_arrival });
        waiting.delays.note(delayed, Instant::now());
        self.metrics.commands_per_entry.observe(commands.len() as f64);
        let origin = Origin { member: self.member, boot: self.boot, sequence };
        let proposal = Proposal::from(Batch { origin, commands });
        // Before the queue is let go of: whoever closes it finds the batch in one place or the other.
        self.in_flight.lock().batches.push_back(InFlight {
            sequence,
            term,
            proposal: proposal.clone(),
            callers,
            on_drop: None,
        });
        Some(proposal)
    }

    /// Returns the time until which the queued commands may wait for further commands to share one log entry with. Returns `None` if they
    /// must be proposed now.
    pub(super) fn delayed_until(&self) -> Option<Instant> {
        let waiting = self.waiting.lock();
        let deadlines = waiting.commands.iter().map(|queued| queued.caller.delayed_until);
        wait_until(deadlines, Instant::now())
    }

    /// Returns the number of queued commands that are not in a batch yet.
    pub(super) fn waiting(&self) -> usize {
        self.waiting.lock().commands.len()
    }

    /// Returns the number and the total size in bytes of the queued commands that are not in a batch yet.
    pub fn queued(&self) -> (usize, usize) {
        let waiting = self.waiting.lock();
        (waiting.commands.len(), waiting.bytes)
    }

    fn is_own(&self, origin: Origin) -> bool {
        (origin.member, origin.boot) == (self.member, self.boot)
    }

    /// Returns whether a caller on this member is still waiting for the result of the batch of commands that `origin` identifies.
    pub fn awaits(&self, origin: Origin) -> bool {
        let waits = |batch: &InFlight| {
            let mut callers = batch.callers.iter();
            batch.sequence == origin.sequence && callers.any(|caller| !caller.response.is_closed())
        };
        self.is_own(origin) && self.in_flight.lock().batches.iter().any(waits)
    }

    /// Sends `responses` to the callers that wait for an applied batch, if this member has proposed the batch since its last start.
    pub fn complete(&self, origin: Origin, responses: Vec<Reply>) {
        if !self.is_own(origin) {
            return;
        }
        let Some(batch) = self.remove(origin.sequence) else {
            return;
        };
        self.metrics.proposals_applied.inc_by(responses.len() as u64);
        if let Some(first) = batch.callers.first() {
            self.metrics.note_command(first.since.elapsed());
        }
        for (caller, response) in batch.callers.into_iter().zip(responses) {
            // A caller that gave up does not take its response.
            let _ = caller.response.send(response);
        }
    }

    /// Records that the log has been applied up to an entry of `term`. A batch of commands that was submitted in an earlier term and has
    /// not been applied can then never be committed, so it is queued again.
    pub fn passed(&self, term: u64) {
        let mut in_flight = self.in_flight.lock();
        if in_flight.applied_term >= term {
            return;
        }
        in_flight.applied_term = term;
        let (lost, kept) =
            std::mem::take(&mut in_flight.batches).into_iter().partition(|batch: &InFlight| batch.term < term);
        in_flight.batches = kept;
        drop(in_flight);
        self.requeue(lost);
    }

    /// Fails all batches in flight with an unknown outcome, because the state was replaced by another member's and it cannot be known
    /// whether that state contains them.
    pub fn outcome_unknown(&self) {
        let batches = std::mem::take(&mut self.in_flight.lock().batches);
        for caller in batches.into_iter().flat_map(|batch| batch.callers) {
            let _ = caller.response.send(Err(Error::TimeoutLeaderFailed));
        }
    }

    /// Requeues the commands of the batch with this sequence number, after it has become certain that the batch was not appended to any
    /// member's log and never will be.
    pub(super) fn refused(&self, sequence: u64) {
        let batch = self.remove(sequence);
        self.requeue(batch.into_iter().collect());
    }

    /// Returns whether the outcome of the batch with this sequence number is still unknown. If entries of a later term have already been
    /// applied, the batch is known to be lost: it is requeued, and the result is `false`.
    pub(super) fn is_undecided(&self, sequence: u64) -> bool {
        let in_flight = self.in_flight.lock();
        let mut batches = in_flight.batches.iter();
        let Some(batch) = batches.find(|batch| batch.sequence == sequence) else {
            return false;
        };
        let lost = batch.term < in_flight.applied_term;
        drop(in_flight);
        if lost {
            self.refused(sequence);
        }
        !lost
    }

    /// Waits until the batch with this sequence number is no longer in flight: it was applied, was queued again, or has timed out.
    pub(super) async fn settled(&self, sequence: u64) {
        let (on_drop, dropped) = oneshot::channel();
        match self.in_flight.lock().batches.iter_mut().find(|batch| batch.sequence == sequence) {
            Some(batch) => batch.on_drop = Some(on_drop),
            None => return,
        }
        let _ = dropped.await;
    }

    /// Puts the commands of the `lost` batches back at the front of the proposal queue, in their original order. Commands whose callers no
    /// longer wait are dropped.
    fn requeue(&self, lost: VecDeque<InFlight>) {
        if lost.is_empty() {
            return;
        }
        let mut waiting = self.waiting.lock();
        for batch in lost.into_iter().rev() {
            let commands = batch.proposal.batch().commands.iter().cloned();
            let queued = commands.zip(batch.callers);
            for (command, caller) in queued.collect::<Vec<_>>().into_iter().rev() {
                if waiting.closed {
                    let _ = caller.response.send(Err(Error::Stopped));
                } else if !caller.response.is_closed() {
                    waiting.bytes += size_hint(&command);
                    waiting.commands.push_front(Queued { command, caller });
                }
            }
        }
        drop(waiting);
        self.arrived.notify_one();
    }

    /// Returns the number of commands that are queued or in flight.
    pub fn pending(&self) -> usize {
        let waiting = self.waiting.lock().commands.len();
        let in_flight = self.in_flight.lock();
        let callers = in_flight.batches.iter().map(|batch| batch.callers.len());
        waiting + callers.sum::<usize>()
    }

    fn remove(&self, sequence: u64) -> Option<InFlight> {
        let batches = &mut self.in_flight.lock().batches;
        let at = batches.iter().position(|batch| batch.sequence == sequence)?;
        batches.remove(at)
    }

    /// Returns the deadline of the caller that has waited longest.
    pub(super) fn next_timeout(&self) -> Option<Instant> {
        let waiting = self.waiting.lock();
        let first = waiting.commands.front().map(|queued| queued.caller.since);
        let in_flight = self.in_flight.lock();
        let batches = in_flight.batches.iter();
        let oldest = batches.filter_map(|batch| batch.callers.first().map(|caller| caller.since));
        let since = oldest.chain(first).min()?;
        Some(since + self.timeout)
    }

    /// Fails the proposed commands whose callers have waited for longer than the request timeout.
    pub(super) fn expire(&self, now: Instant) {
        let over = |caller: &Caller| caller.since + self.timeout <= now;
        let mut waiting = self.waiting.lock();
        while waiting.commands.front().is_some_and(|queued| over(&queued.caller)) {
            if let Some(queued) = waiting.pop() {
                self.metrics.proposals_failed.inc();
                let _ = queued.caller.response.send(Err(Error::Timeout));
            }
        }
        drop(waiting);
        let mut in_flight = self.in_flight.lock();
        in_flight.batches.retain_mut(|batch| {
            if !batch.callers.first().is_some_and(over) {
                return true;
            }
            // Its callers came at about the same time. It may still take effect.
            self.metrics.proposals_failed.inc_by(batch.callers.len() as u64);
            for caller in batch.callers.drain(..) {
                let _ = caller.response.send(Err(Error::TimeoutLeaderFailed));
            }
            false
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::LeaseRevokeResponse;

    fn proposals() -> std::sync::Arc<Proposals> {
        let timeout = Duration::from_millis(100);
        std::sync::Arc::new(Proposals::new(1, 2, timeout, Metrics::default()))
    }

    fn propose(
        proposals: &std::sync::Arc<Proposals>,
        id: i64,
        only_term: Option<u64>,
    ) -> tokio::task::JoinHandle<Reply> {
        let proposals = proposals.clone();
        tokio::spawn(async move {
            let command = Command::LeaseRevoke { id };
            proposals.propose_in(command, only_term).await
        })
    }

    async fn take(proposals: &Proposals, sequence: u64, term: u64) -> Vec<Command> {
        proposals.arrived.notified().await;
        let taken = proposals.take(sequence, term);
        taken.map_or(Vec::new(), |taken| taken.batch().commands.clone())
    }

    fn done() -> Reply {
        Ok(Outcome::LeaseRevoke(LeaseRevokeResponse { revision: 9 }))
    }

    #[tokio::test]
    async fn batch_still_undecided_when_a_later_raft_term_begins_is_proposed_again() {
        let proposals = proposals();
        let caller = propose(&proposals, 7, None);
        let origin = |sequence| Origin { member: 1, boot: 2, sequence };
        assert_eq!(take(&proposals, 1, 5).await.len(), 1);
        proposals.passed(5);
        assert!(proposals.is_undecided(1), "its leader's term goes on");
        proposals.passed(6);
        assert!(!proposals.is_undecided(1));
        assert_eq!(take(&proposals, 2, 6).await, [Command::LeaseRevoke { id: 7 }]);
        proposals.complete(origin(2), vec![done()]);
        assert_eq!(caller.await.unwrap(), done());
    }

    #[tokio::test]
    async fn proposal_queue_rejects_commands_beyond_its_total_size_limit() {
        let proposals = proposals();
        let large = |bytes: usize| {
            let request = crate::PutRequest { value: vec![0; bytes].into(), ..Default::default() };
            let proposals = proposals.clone();
            tokio::spawn(async move { proposals.propose(Command::Put(request)).await })
        };
        let first = large(limits::MAX_QUEUED_BYTES + 1);
        proposals.arrived.notified().await;
        assert_eq!(proposals.queued().0, 1, "a single one is always taken in");
        assert_eq!(large(0).await.unwrap(), Err(Error::TooManyRequests));
        assert!(proposals.take(1, 5).is_some());
        assert_eq!(proposals.queued(), (0, 0));
        let half = large(limits::MAX_QUEUED_BYTES / 2);
        proposals.arrived.notified().await;
        let refused = large(limits::MAX_QUEUED_BYTES / 2 + 1).await;
        assert_eq!(refused.unwrap(), Err(Error::TooManyRequests));
        // What is in progress and comes back is counted again, and let go of when its time is over.
        proposals.refused(1);
        assert!(proposals.queued().1 > limits::MAX_QUEUED_BYTES);
        tokio::time::sleep_until(proposals.next_timeout().unwrap()).await;
        proposals.expire(Instant::now() + proposals.timeout);
        assert_eq!(proposals.queued(), (0, 0));
        assert_eq!(first.await.unwrap(), Err(Error::Timeout));
        assert_eq!(half.await.unwrap(), Err(Error::Timeout));
    }

    #[tokio::test]
    async fn delayed_proposal_shares_a_batch_with_the_next_urgent_proposal_and_stays_ahead_of_it() {
        let proposals = proposals();
        let first = Command::LeaseRevoke { id: 7 };
        let mut delayed = Box::pin(proposals.propose_within(first.clone(), limits::LONGEST_DELAY));
        assert!(futures::poll!(&mut delayed).is_pending());
        assert!(proposals.waiting.lock().commands[0].caller.delayed_until.is_some());
        let second = Command::LeaseRevoke { id: 8 };
        let mut urgent = Box::pin(proposals.propose(second.clone()));
        assert!(futures::poll!(&mut urgent).is_pending());
        assert_eq!(proposals.delayed_until(), None);
        assert_eq!(take(&proposals, 1, 5).await, [first, second]);
    }

    #[tokio::test]
    async fn command_restricted_to_one_term_fails_instead_of_reaching_the_leader_of_a_later_term() {
        let proposals = proposals();
        let caller = propose(&proposals, 7, Some(5));
        assert!(take(&proposals, 1, 6).await.is_empty());
        assert_eq!(caller.await.unwrap(), Err(Error::LeaderChanged));
    }

    #[tokio::test(start_paused = true)]
    async fn callers_get_an_error_when_their_proposal_times_out() {
        let proposals = proposals();
        let flying = propose(&proposals, 7, None);
        assert_eq!(take(&proposals, 1, 5).await.len(), 1);
        let queued = propose(&proposals, 8, None);
        proposals.arrived.notified().await;
        tokio::time::sleep_until(proposals.next_timeout().unwrap()).await;
        proposals.expire(Instant::now());
        assert_eq!(flying.await.unwrap(), Err(Error::TimeoutLeaderFailed));
        assert_eq!(queued.await.unwrap(), Err(Error::Timeout));
        assert_eq!(proposals.next_timeout(), None);
        assert!(!proposals.is_undecided(1), "what is applied now answers nobody");
    }
}
