//! Decides how long queued commands wait for a later command, so that they can share one log entry and one disk sync with it (ADR 0150). It
//! does no I/O.
//!
//! A command is delayed only if its caller allows that. Like any other command, it is acknowledged only after it has been synced.

use std::time::Duration;

use tokio::time::Instant;

use crate::limits;

/// Tracks whether delaying commands, so that they share a disk sync with others, actually saves syncs. A client that sends one request at a
/// time would only be slowed down by the delays.
#[derive(Debug, Default)]
pub struct Delays {
    /// The number of consecutive commands that were delayed to share a log entry, but were then proposed without any other command.
    alone: u32,
    paused_until: Option<Instant>,
}

impl Delays {
    /// Returns the time until which a command that arrives `now` may be held back, so that it can share a log entry with later commands.
    /// Returns `None` if it must be proposed at once.
    pub fn deadline(&self, now: Instant, max_delay: Duration) -> Option<Instant> {
        let is_paused = self.paused_until.is_some_and(|until| now < until);
        (!max_delay.is_zero() && !is_paused).then(|| now + max_delay.min(limits::LONGEST_DELAY))
    }

    /// Records that a delayed command is now being proposed in a batch of `commands` commands. Delays are paused if too many delayed
    /// commands in a row were alone in their batch.
    pub fn note(&mut self, commands: usize, now: Instant) {
        self.alone = match commands {
            1 => self.alone.saturating_add(1),
            _ => 0,
        };
        self.paused_until =
            (self.alone >= limits::DELAYS_WITHOUT_GAIN).then(|| now + limits::DELAY_PAUSE);
    }
}

/// Returns the time until which the queued commands may be delayed, which is the earliest of their `deadlines`. Returns `None` if they must
/// be proposed now.
pub fn wait_until(
    deadlines: impl ExactSizeIterator<Item = Option<Instant>>,
    now: Instant,
) -> Option<Instant> {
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

    #[test]
    fn delayed_commands_wait_until_one_is_due_or_enough_are_queued() {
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
            assert_eq!(
                wait_until(deadlines, at(100)),
                expected.map(at),
                "{queued:?}"
            );
        }
    }

    #[test]
    fn write_batching_delay_is_suspended_after_delays_that_saved_no_disk_sync() {
        let (mut delays, now) = (Delays::default(), Instant::now());
        assert_eq!(delays.deadline(now, Duration::ZERO), None);
        for _ in 0..limits::DELAYS_WITHOUT_GAIN {
            assert_eq!(delays.deadline(now, DELAY), Some(now + DELAY));
            delays.note(1, now);
        }
        assert_eq!(delays.deadline(now, DELAY), None);
        let later = now + limits::DELAY_PAUSE;
        assert!(delays.deadline(later, DELAY).is_some());
        delays.note(1, later);
        assert_eq!(delays.deadline(later, DELAY), None, "one attempt a pause");
        delays.note(2, later);
        assert_eq!(
            delays.deadline(later, Duration::MAX),
            Some(later + limits::LONGEST_DELAY)
        );
    }
}
