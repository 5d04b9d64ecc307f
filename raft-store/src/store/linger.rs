//! Proposal batching: decides when to wait briefly for further commands, so that they share one log entry.
//!
//! Some clients send their next write as soon as the previous one is answered. If they were answered together, their next writes arrive
//! close together, but not at the same instant. Without batching, a sole voter would start a log entry with the first write, and make all
//! other writes wait for that entry's disk sync. An additional entry also costs the voter more than an additional command in an entry. So
//! the voter first waits for the next writes of the clients that it has just answered. If those writes do not arrive, it waits less often.

use std::io;
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use nix::sys::time::TimeSpec;
use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};
use tokio::net::unix::pipe::Receiver;

use crate::limits;

/// The state of proposal batching: how many further commands are expected soon, and how often waiting for them has been in vain.
#[derive(Debug, Default)]
struct Linger {
    hope: Option<Expectation>,
    /// The number of upcoming batches that are proposed immediately, without waiting for more commands to join them. When it reaches 0, the
    /// member tries waiting again.
    pass: u32,
    /// The number of consecutive times that this member waited for more commands to batch, and too few arrived.
    vain: u32,
}

/// Tracks how many further commands are expected from the clients that were just answered, so that the next batch can wait for them.
#[derive(Clone, Copy, Debug)]
struct Expectation {
    /// The expected size of the next batch: the commands that are already queued, plus one from each client that has just received a
    /// response.
    all: usize,
    /// The time at which the responses to the last batch of commands were sent. The clients that got them are expected to write again soon.
    since: Instant,
    /// The number of commands that were already queued when this member began to wait for more commands to batch with them.
    had: Option<usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Decision {
    Take,
    BeginToWait,
    WaitOn,
}

impl Linger {
    /// Records that responses to `answered` commands were just sent together, while `waiting` further commands are queued. The clients that
    /// got a response are expected to send their next commands soon, so the next batch may wait for them.
    fn answered(&mut self, answered: usize, waiting: usize, now: Instant) {
        let all = answered + waiting;
        self.hope = None;
        if all > limits::GATHERED_COMMANDS {
            // Many clients: a small batch among large ones is no sign of few.
            self.pass = 1 << limits::GATHERING_PAUSE_LOG2;
            return;
        }
        self.hope = Some(Expectation { all, since: now, had: None });
    }

    /// Decides whether to propose the queued commands now, or to wait briefly for more to batch with them. `waiting` is the number of
    /// queued commands.
    fn decide(&mut self, waiting: usize, now: Instant) -> Decision {
        let Some(hope) = &mut self.hope else {
            return Decision::Take;
        };
        if waiting == 0 {
            return Decision::Take;
        }
        if waiting >= hope.all {
            (self.hope, self.vain) = (None, 0);
            return Decision::Take;
        }
        if hope.had.is_some() {
            return Decision::WaitOn;
        }
        hope.had = Some(waiting);
        if now.duration_since(hope.since) > limits::GATHERED_WITHIN {
            self.hope = None;
            return Decision::Take;
        }
        if self.pass > 0 {
            self.pass -= 1;
            self.hope = None;
            return Decision::Take;
        }
        Decision::BeginToWait
    }

    /// Records that the wait for further commands to batch has ended, with `waiting` commands queued. If fewer than half of the expected
    /// commands have arrived, the next batches are sent without waiting.
    fn record_end(&mut self, waiting: usize) {
        let Some(hope) = self.hope.take() else {
            return;
        };
        let had = hope.had.unwrap_or(waiting);
        let (came, hoped) = (waiting.saturating_sub(had), hope.all.saturating_sub(had));
        if 2 * came >= hoped {
            self.vain = 0;
        } else {
            self.vain = (self.vain + 1).min(limits::GATHERING_PAUSE_LOG2);
            self.pass = 1 << self.vain;
        }
    }
}

/// Decides whether to wait briefly for more commands to batch into one log entry, and holds the timer that ends that wait.
pub struct LingerTimer {
    gather: Linger,
    timer: Timer,
}

impl LingerTimer {
    pub fn new() -> io::Result<Self> {
        Ok(Self { gather: Linger::default(), timer: Timer::new()? })
    }

    /// Records that responses to `answered` commands were just sent together, while `waiting` further commands are queued. The clients that
    /// got a response are expected to send their next commands soon, so the next batch may wait for them.
    pub fn answered(&mut self, answered: usize, waiting: usize) {
        self.gather.answered(answered, waiting, Instant::now());
    }

    /// Returns whether to delay the next batch briefly so that more commands can join it. `waiting` is the number of commands that are
    /// already queued.
    pub fn waits(&mut self, waiting: usize) -> bool {
        match self.gather.decide(waiting, Instant::now()) {
            Decision::Take => false,
            Decision::WaitOn => true,
            Decision::BeginToWait => match self.timer.set(limits::GATHERING_TIME) {
                Ok(()) => true,
                Err(error) => {
                    tracing::warn!(%error, "failed to set the proposal batching timer");
                    self.gather.hope = None;
                    false
                }
            },
        }
    }

    /// Waits until the batching timer fires. That ends the short time for which a batch of proposals is held back so that more commands can
    /// join it.
    pub async fn time(&self) {
        if let Err(error) = self.timer.rings().await {
            tracing::warn!(%error, "the proposal batching timer failed");
        }
    }

    /// Records that the wait for further commands to batch has ended, with `waiting` commands queued. If fewer than half of the expected
    /// commands have arrived, the next batches are sent without waiting.
    pub fn record_end(&mut self, waiting: usize) {
        self.gather.record_end(waiting);
    }
}

/// A one-shot timer for delays below a millisecond, which tokio's own clock cannot provide.
struct Timer {
    timer: TimerFd,
    /// A duplicate of the timerfd's file descriptor. It is wrapped as the read end of a pipe, so that tokio can poll it.
    rung: Receiver,
}

impl Timer {
    fn new() -> io::Result<Self> {
        let flags = TimerFlags::TFD_NONBLOCK | TimerFlags::TFD_CLOEXEC;
        let timer = TimerFd::new(ClockId::CLOCK_MONOTONIC, flags)?;
        let same = timer.as_fd().try_clone_to_owned()?;
        let rung = Receiver::from_owned_fd_unchecked(same)?;
        Ok(Self { timer, rung })
    }

    /// Sets the timer to fire after the given time, replacing any earlier setting.
    fn set(&self, after: Duration) -> io::Result<()> {
        let expiration = Expiration::OneShot(TimeSpec::from_duration(after));
        Ok(self.timer.set(expiration, TimerSetTimeFlags::empty())?)
    }

    /// Waits until the timer fires.
    async fn rings(&self) -> io::Result<()> {
        let mut times = [0; 8];
        loop {
            self.rung.readable().await?;
            match self.rung.try_read(&mut times) {
                Ok(_) => return Ok(()),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batch_waits_for_the_next_commands_of_all_clients_that_were_just_answered() {
        let (mut gather, now) = (Linger::default(), Instant::now());
        assert_eq!(gather.decide(1, now), Decision::Take, "nobody was answered");
        gather.answered(10, 0, now);
        assert_eq!(gather.decide(0, now), Decision::Take);
        assert_eq!(gather.decide(1, now), Decision::BeginToWait);
        assert_eq!(gather.decide(9, now), Decision::WaitOn);
        assert_eq!(gather.decide(10, now), Decision::Take);
        assert_eq!(gather.decide(11, now), Decision::Take, "it is over");
        gather.answered(5, 5, now);
        assert_eq!(gather.decide(5, now), Decision::BeginToWait);
    }

    #[test]
    fn a_batch_is_proposed_without_waiting_when_no_more_commands_are_expected() {
        let (mut gather, now) = (Linger::default(), Instant::now());
        gather.answered(1, 0, now);
        assert_eq!(gather.decide(1, now), Decision::Take, "a lone client");
        gather.answered(10, 0, now);
        let late = now + 2 * limits::GATHERED_WITHIN;
        assert_eq!(gather.decide(1, late), Decision::Take, "long ago");
        gather.answered(limits::GATHERED_COMMANDS, 1, now);
        assert_eq!(gather.decide(1, now), Decision::Take, "enough");
        gather.answered(10, 0, now);
        assert_eq!(gather.decide(1, now), Decision::Take, "few of many");
    }

    #[test]
    fn batching_waits_less_often_after_the_commands_that_it_waited_for_did_not_arrive() {
        let (mut gather, now) = (Linger::default(), Instant::now());
        let mut tries = |came: usize| {
            let mut tried = 0;
            for _ in 0..100 {
                gather.answered(10, 0, now);
                if gather.decide(1, now) == Decision::BeginToWait {
                    tried += 1;
                    gather.record_end(1 + came);
                }
            }
            tried
        };
        assert_eq!(tries(1), 6, "after 2, 4, 8, … occasions");
        assert!(tries(8) > 30, "most come: it pays");
    }

    #[tokio::test]
    async fn batching_timer_fires_only_after_the_delay_that_was_set_last() {
        let timer = Timer::new().unwrap();
        timer.set(Duration::from_secs(1000)).unwrap();
        let early = tokio::time::timeout(Duration::from_millis(5), timer.rings()).await;
        assert!(early.is_err());
        timer.set(Duration::from_micros(50)).unwrap();
        timer.rings().await.unwrap();
    }
}
