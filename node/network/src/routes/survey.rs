//! Finds the best working network path to one other node, then finds that path's MTU, and then checks the path periodically.
//!
//! A probe is answered over the kind of path that it arrived on, regardless of the routes. So both nodes observe the same results, and
//! choose the same path without negotiating. This module does no I/O, and must not know packets.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

use super::plan::{Candidate, Finding, Path, Peer, State, Trial};

/// How long to wait for the answer to a probe.
pub(super) const TIMEOUT: Duration = Duration::from_secs(1);
/// The number of times that a connectivity probe is sent to another node before it counts as unanswered.
const ATTEMPTS: u8 = 3;
/// How long a node may leave probes unanswered before the path to it counts as broken. A shorter silence may only mean that the node is
/// restarting.
const BROKEN_AFTER: Duration = Duration::from_secs(15);
/// The number of routine checks of the path to another node after which this node searches again for a better path or a larger MTU.
const CHECKS_PER_SURVEY: u8 = 30;
/// Common MTUs of networks: jumbo frames of clouds, Ethernet, PPPoE, and the usual tunnels.
const MTUS: [u32; 14] = [9000, 8896, 1500, 1492, 1480, 1460, 1450, 1440, 1420, 1400, 1380, 1350, 1300, 1280];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// The phase that finds the working network paths to another node, by sending a small probe over each path.
    Paths,
    /// The phase that finds the MTU of the best network path to another node, by sending probes of every candidate size over that path.
    Sizes,
    /// The phase that checks that the chosen network path to the other node still works. It sends one probe packet of the largest size that
    /// has worked before.
    Check,
}

/// The state of probing one node: the results so far, and the probes in progress.
#[derive(Debug)]
pub(super) struct Survey {
    pub(super) peer: Peer,
    pub(super) finding: Finding,
    pub(super) due: Instant,
    /// The random number in the current connectivity probes to another node. It tells their answers apart from old and forged ones.
    pub(super) nonce: u64,
    phase: Phase,
    /// The combinations of network path and MTU that are currently being probed towards another node, best first. An MTU of 0 stands for a
    /// small, unpadded probe that tests only whether the path works.
    options: Vec<Candidate>,
    /// The probes that the other node has answered. Each entry holds the index of the probed network path in the field `options`, and
    /// whether the answer arrived over IPv4.
    answered: BTreeSet<(usize, bool)>,
    attempts: u8,
    checks: u8,
    /// The number of successful rounds of probes since a trial of `vxlan-filter` was last answered.
    rounds_since_trial: u8,
    silent_since: Option<Instant>,
}

impl Survey {
    pub(super) fn new(peer: Peer, finding: Finding, now: Instant) -> Survey {
        let mut survey = Survey {
            peer,
            finding,
            due: now,
            nonce: 0,
            phase: Phase::Paths,
            options: Vec::new(),
            answered: BTreeSet::new(),
            attempts: 0,
            checks: 0,
            rounds_since_trial: 0,
            silent_since: None,
        };
        survey.try_paths(now);
        survey
    }

    /// Advances the probing of the network paths to another node, and returns the paths on which to send a probe now. It is called whenever
    /// the next probe is due. `period` is the interval between two checks of a working path. If a new round of probes begins, `nonce`
    /// becomes its identifier.
    pub(super) fn advance(&mut self, now: Instant, period: Duration, nonce: u64) -> &[Candidate] {
        if self.attempts == ATTEMPTS || self.works(0) {
            self.conclude(now, period);
            if self.due > now {
                return &[];
            }
        }
        if self.attempts == 0 {
            self.nonce = nonce;
            self.answered.clear();
        }
        self.attempts += 1;
        self.due = now + TIMEOUT;
        &self.options
    }

    pub(super) fn answer(&mut self, nonce: u64, option: usize, is_ipv4: bool) {
        if nonce == self.nonce && self.attempts > 0 && option < self.options.len() {
            self.answered.insert((option, is_ipv4));
        }
    }

    pub(super) fn answer_trial(&mut self, nonce: u64, trial: Trial) {
        if nonce == self.nonce {
            self.finding.trial = trial;
            self.rounds_since_trial = 0;
        }
    }

    /// Records that a packet has arrived from the other node. If that node had been unresponsive, it is probed again at once.
    pub(super) fn heard(&mut self, now: Instant) {
        if self.silent_since.is_some() && self.attempts == 0 {
            self.due = self.due.min(now);
        }
    }

    /// Returns whether the network path and MTU in `self.options[option]` work. They do if the other node has answered their probe in every
    /// IP family that its pod CIDRs use.
    fn works(&self, option: usize) -> bool {
        let mut families = self.peer.pod_cidrs.iter().map(|cidr| cidr.addr().is_ipv4());
        families.all(|is_ipv4| self.answered.contains(&(option, is_ipv4)))
    }

    fn conclude(&mut self, now: Instant, period: Duration) {
        let best = (0..self.options.len()).find(|option| self.works(*option));
        self.rounds_since_trial = self.rounds_since_trial.saturating_add(best.is_some().into());
        if self.rounds_since_trial >= ATTEMPTS {
            self.finding.trial = Trial::Dropped;
        }
        match (self.phase, best.map(|option| (option, self.options[option]))) {
            (Phase::Paths, Some((option, Candidate { path, .. }))) => {
                if self.finding.path != Some(path) {
                    self.finding.mtu = None;
                    self.finding.trial = Trial::Pending;
                    self.rounds_since_trial = 0;
                }
                (self.finding.path, self.finding.state) = (Some(path), State::Working);
                self.silent_since = None;
                self.begin(Phase::Sizes, sizes(path, self.peer.candidates[option].mtu), now);
            }
            // The route stays as it is: only the other agent may be down.
            (Phase::Paths, None) => {
                let silent = now - *self.silent_since.get_or_insert(now);
                let is_broken = silent >= BROKEN_AFTER || self.finding.state == State::Broken;
                self.finding.state = if is_broken { State::Broken } else { State::Silent };
                self.try_paths(now + silent.clamp(TIMEOUT, period.max(TIMEOUT)));
            }
            (Phase::Sizes, Some((option, found))) => {
                // Where only the small probe came through, the least size is the best guess.
                let size = self.options[option.min(self.options.len() - 2)].mtu;
                self.finding.mtu = (option > 0).then_some(size);
                self.finding.drops_large_packets = found.mtu == 0;
                // A check with a small probe would not notice the repair, so the next survey follows it.
                self.checks = if found.mtu == 0 { CHECKS_PER_SURVEY } else { 0 };
                self.begin(Phase::Check, vec![found], now + period);
            }
            (Phase::Check, Some((_, found))) if self.checks < CHECKS_PER_SURVEY => {
                let first = self.peer.candidates.first();
                self.checks += u8::from(first != Some(&found));
                self.begin(Phase::Check, vec![found], now + period);
            }
            (Phase::Sizes | Phase::Check, _) => self.try_paths(now),
        }
    }

    fn try_paths(&mut self, due: Instant) {
        let small = self.peer.candidates.iter().map(|c| Candidate { mtu: 0, ..*c });
        self.begin(Phase::Paths, small.collect(), due);
    }

    fn begin(&mut self, phase: Phase, options: Vec<Candidate>, due: Instant) {
        (self.phase, self.options, self.due, self.attempts) = (phase, options, due, 0);
        self.answered.clear();
    }
}

/// Returns the packet sizes with which to probe the MTU of a network path to another node, in descending order. The first is `largest`, the
/// most that the link can carry, and the last is a probe without padding.
fn sizes(path: Path, largest: u32) -> Vec<Candidate> {
    let smaller = MTUS.iter().map(|mtu| mtu - path.overhead()).filter(|mtu| *mtu < largest);
    let all = [largest].into_iter().chain(smaller).chain([0]);
    all.map(|mtu| Candidate { path, mtu }).collect()
}
