//! Decides how long queued commands wait for a later command, so that they can share one log entry and one disk sync with it (ADR 0150). It
//! does no I/O.
//!
//! A command is delayed only if its caller allows that. Like any other command, it is acknowledged only after it has been synced.

use std::time::Duration;

use tokio::time::Instant;

use crate::limits;

/// Tracks whether delaying commands in order to batch them actually saves disk syncs, and suspends the delays if it does not. A client with
/// a fixed number of requests in flight would only be slowed down by them.
#[derive(Debug, Default)]
pub struct Delays {
    /// The number of consecutive batches of commands whose delay saved no disk sync.
    without_gain: u32,
    paused_until: Option<Instant>,
    /// The time at which the last batch was proposed, whether or not it was delayed.
    last_proposal: Option<Instant>,
}

/// A batch of commands of which at least one was allowed to wait.
#[derive(Clone, Copy, Debug)]
pub struct DelayedBatch {
    pub commands: usize,
    /// The earliest time by which any command of the delayed batch had to be proposed.
    pub deadline: Instant,
    /// The time at which the last command of the delayed batch arrived.
    pub last_arrival: Instant,
}

impl Delays {
    /// Returns the time until which a command that arrives `now` may be held back, so that it can share a log entry with later commands.
    /// Returns `None` if it must be proposed at once.
    pub fn deadline(&self, now: Instant, max_delay: Duration) -> Option<Instant> {
        let is_paused = self.paused_until.is_some_and(|until| now < until);
        (!max_delay.is_zero() && !is_paused).then(|| now + max_delay.min(limits::LONGEST_DELAY))
    }

    /// Records that a batch is being proposed at `now`. `delayed` is `None` if none of its commands was allowed to wait.
    ///
    /// Delays are paused after too many in a row have saved no disk sync. A delay has saved none if the batch has only one command. It has
    /// also saved none if all commands arrived right after the previous batch and then waited until the deadline, because their callers had
    /// only been waiting for that previous batch.
    pub fn note(&mut self, delayed: Option<DelayedBatch>, now: Instant) {
        let previous = self.last_proposal.replace(now);
        let Some(batch) = delayed else { return };
        let is_closed_loop =
            now >= batch.deadline && previous.is_some_and(|at| batch.last_arrival <= at + limits::CLOSED_LOOP_GAP);
        self.without_gain = if batch.commands == 1 || is_closed_loop { self.without_gain.saturating_add(1) } else { 0 };
        self.paused_until = (self.without_gain >= limits::DELAYS_WITHOUT_GAIN).then(|| now + limits::DELAY_PAUSE);
    }
}

/// Returns the time until which the queued commands may be delayed, which is the earliest of their `deadlines`. Returns `None` if they must
/// be proposed now.
pub fn wait_until(deadlines: impl ExactSizeIterator<Item = Option<Instant>>, now: Instant) -> Option<Instant> {
    if deadlines.len() >= limits::DELAYED_COMMANDS {
        return None;
    }
    // A command without a deadline sorts first.
    deadlines.min().flatten().filter(|first| now < *first)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DELAY: Duration = Duration::from_millis(500);

    fn batch(commands: usize, arrival: Instant) -> Option<DelayedBatch> {
        Some(DelayedBatch { commands, deadline: arrival + DELAY, last_arrival: arrival })
    }

    #[test]
    fn write_batching_delay_is_suspended_for_closed_loop_clients_but_not_for_independent_ones() {
        // The size of each batch, the time before it arrives, how long it waits, and whether the delays pause.
        for (commands, gap_millis, waited, pauses) in
            [(4, 20, DELAY, true), (7, 90, DELAY, true), (4, 1500, DELAY, false), (8, 20, Duration::ZERO, false)]
        {
            let (mut delays, mut now) = (Delays::default(), Instant::now());
            delays.note(None, now);
            for _ in 0..limits::DELAYS_WITHOUT_GAIN {
                let arrival = now + Duration::from_millis(gap_millis);
                now = arrival + waited;
                delays.note(batch(commands, arrival), now);
            }
            let is_paused = delays.deadline(now, DELAY).is_none();
            assert_eq!(is_paused, pauses, "{commands} after {gap_millis} ms");
        }
    }

    #[test]
    fn delayed_writes_are_held_until_one_reaches_its_deadline_or_enough_are_queued() {
        let start = Instant::now();
        let at = |millis: u64| start + Duration::from_millis(millis);
        let enough = [Some(500); limits::DELAYED_COMMANDS];
        let cases: [(&[Option<u64>], Option<u64>); 6] = [
            (&[], None),
            (&[Some(500), Some(300)], Some(300)),
            (&[Some(500), None], None),
            (&[Some(500), Some(100)], None),
            (&enough[1..], Some(500)),
            (&enough, None),
        ];
        for (queued, expected) in cases {
            let deadlines = queued.iter().map(|deadline| deadline.map(at));
            assert_eq!(wait_until(deadlines, at(100)), expected.map(at), "{queued:?}");
        }
    }

    #[test]
    fn write_batching_delay_is_suspended_after_delays_that_saved_no_disk_sync() {
        let (mut delays, now) = (Delays::default(), Instant::now());
        assert_eq!(delays.deadline(now, Duration::ZERO), None);
        for _ in 0..limits::DELAYS_WITHOUT_GAIN {
            assert_eq!(delays.deadline(now, DELAY), Some(now + DELAY));
            delays.note(batch(1, now), now);
        }
        assert_eq!(delays.deadline(now, DELAY), None);
        let later = now + limits::DELAY_PAUSE;
        assert!(delays.deadline(later, DELAY).is_some());
        delays.note(batch(1, later), later);
        assert_eq!(delays.deadline(later, DELAY), None, "one attempt a pause");
        delays.note(batch(2, later), later);
        assert_eq!(delays.deadline(later, Duration::MAX), Some(later + limits::LONGEST_DELAY));
    }
}
