//! Tracks which eviction thresholds are met and since when, and which of them requires an eviction now. It does no I/O, and the caller
//! passes the current time.
//!
//! Upstream: `synchronize` in `pkg/kubelet/eviction/eviction_manager.go`.

use std::time::{Duration, Instant};

use node_core::config::KubeletConfig;
use node_core::thresholds::{Amount, Resource, Signal, Supply};

use super::Pressure;
use super::trend::{Interval, MAX_INTERVAL, STEADY_INTERVAL, Trend};

/// The memory, disk space and inodes that eviction keeps free for the store on a master, regardless of the master's settings. The disk
/// threshold is twice the free space below which the store refuses writes.
const STORE_THRESHOLDS: [(Signal, u64); 3] =
    [(Signal::Memory, 50 << 20), (Signal::NodeFs, 128 << 20), (Signal::NodeFsInodes, 512)];

/// The kind of an eviction threshold. The variants are in the order in which they are acted on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Hard,
    /// One of [`STORE_THRESHOLDS`], which keep resources free for a master's store. It is a hard threshold, but does not evict pods whose
    /// eviction would free almost nothing.
    Store,
    /// A soft eviction threshold, with the time for which it must be met before a pod is evicted.
    Soft(Duration),
}

/// An eviction threshold that has been crossed, so that a pod must be evicted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Shortage {
    pub(super) signal: Signal,
    pub(super) kind: Kind,
    pub(super) threshold: u64,
    pub(super) available: u64,
    /// Whether the available amount will fall below half of the eviction threshold before a pod can terminate gracefully.
    pub(super) is_urgent: bool,
}

#[derive(Debug)]
struct Rule {
    signal: Signal,
    kind: Kind,
    amount: Amount,
    minimum_reclaim: Amount,
    supply: Option<Supply>,
    trend: Trend,
    met_since: Option<Instant>,
    /// Whether this eviction threshold is met and its grace period is over.
    is_due: bool,
}

/// The eviction thresholds that belong to one node condition, such as `MemoryPressure`.
#[derive(Debug)]
pub(super) struct Rules {
    all: Vec<Rule>,
    transition_period: Duration,
    last_met: Option<Instant>,
}

fn pressure_of(signal: Signal) -> Pressure {
    match signal.resource() {
        Resource::Memory => Pressure::Memory,
        Resource::Disk | Resource::Inodes => Pressure::Disk,
        Resource::Processes => Pressure::Pid,
    }
}

impl Rules {
    pub(super) fn new(config: &KubeletConfig, is_master: bool, pressure: Pressure) -> Rules {
        let rule = |signal, kind, amount| Rule {
            signal,
            kind,
            amount,
            minimum_reclaim: config.eviction_minimum_reclaim.of(signal),
            supply: None,
            trend: Trend::default(),
            met_since: None,
            is_due: false,
        };
        let mut all = Vec::new();
        for (signal, amount) in config.eviction_hard.active() {
            all.push(rule(signal, Kind::Hard, amount));
            let mut enforced = config.enforce_node_allocatable.iter();
            if signal == Signal::Memory && enforced.any(|what| what == "pods") {
                all.push(Rule { signal: Signal::AllocatableMemory, ..rule(signal, Kind::Hard, amount) });
            }
        }
        for (signal, amount) in config.eviction_soft.active() {
            let grace = config.eviction_soft_grace_period.get(signal.name());
            let grace = grace.copied().filter(|grace| !grace.is_zero());
            all.push(rule(signal, grace.map_or(Kind::Hard, Kind::Soft), amount));
        }
        for (signal, units) in STORE_THRESHOLDS.into_iter().filter(|_| is_master) {
            all.push(rule(signal, Kind::Store, Amount::Units(units)));
        }
        all.retain(|rule| pressure_of(rule.signal) == pressure);
        all.sort_by_key(|rule| (rule.kind, rule.signal));
        Rules { all, transition_period: config.eviction_pressure_transition_period, last_met: None }
    }

    /// Updates the state of each eviction threshold from the free amount that `observe` reports for its signal. If a signal cannot be
    /// measured, its thresholds count as not met.
    pub(super) fn update(&mut self, now: Instant, mut observe: impl FnMut(Signal) -> Option<Supply>) {
        for rule in &mut self.all {
            rule.supply = observe(rule.signal).filter(|supply| supply.all > 0);
            let is_met = rule.supply.is_some_and(|Supply { free, all }| {
                rule.trend.observe(now, free);
                let reclaim = rule.minimum_reclaim.of(all) * u64::from(rule.is_due);
                free < rule.amount.of(all).saturating_add(reclaim)
            });
            rule.met_since = is_met.then(|| rule.met_since.unwrap_or(now));
            rule.is_due = rule.met_since.is_some_and(|since| match rule.kind {
                Kind::Soft(grace) => now.duration_since(since) >= grace,
                Kind::Hard | Kind::Store => true,
            });
            if is_met {
                self.last_met = Some(now);
            }
        }
    }

    /// Returns whether the node's pressure condition is True: while a threshold is met, and for the transition period afterwards.
    pub(super) fn is_under_pressure(&self, now: Instant) -> bool {
        let is_recent = |at| now.duration_since(at) < self.transition_period;
        self.all.iter().any(|rule| rule.met_since.is_some()) || self.last_met.is_some_and(is_recent)
    }

    /// Returns a shortage for each threshold that currently requires an eviction, the most pressing first.
    pub(super) fn shortages(&self) -> impl Iterator<Item = Shortage> {
        self.all.iter().filter(|r| r.is_due).filter_map(|rule| {
            let Supply { free, all } = rule.supply?;
            let threshold = rule.amount.of(all);
            let is_hard = !matches!(rule.kind, Kind::Soft(_));
            Some(Shortage {
                signal: rule.signal,
                kind: rule.kind,
                threshold,
                available: free,
                is_urgent: is_hard && rule.trend.exhausts(free.saturating_sub(threshold / 2)),
            })
        })
    }

    /// Returns the most urgent shortage among the thresholds of this eviction signal, or `None` if none of them calls for an eviction.
    pub(super) fn shortage_of(&self, signal: Signal) -> Option<Shortage> {
        self.shortages().find(|shortage| shortage.signal == signal)
    }

    /// Returns how long to wait before the eviction signals are measured again. The interval is short enough that no threshold is overshot
    /// by much.
    pub(super) fn interval(&self) -> Interval {
        let of_rule = |rule: &Rule| {
            let Supply { free, all } = rule.supply?;
            Some(match free.checked_sub(rule.amount.of(all)) {
                Some(headroom) => rule.trend.interval(rule.signal.resource(), headroom),
                None => Interval::of(STEADY_INTERVAL),
            })
        };
        let intervals = self.all.iter().filter_map(of_rule);
        intervals.fold(Interval::of(MAX_INTERVAL), Interval::shorter)
    }
}
