//! An autoscaler's recent recommendations and scale events, and the limits that they put on its next scaling step. This module does no I/O.

use k8s_openapi::api::autoscaling::v2::{HPAScalingRules, HorizontalPodAutoscalerBehavior};
use k8s_openapi::jiff::{SignedDuration, Timestamp};

/// The number of replicas to which an autoscaler without a `behavior` may always scale up in one step. Beyond it, it may at most double.
const SCALE_UP_LIMIT_MINIMUM: i32 = 4;

/// An entry in an autoscaler's history, with its time: either a recommended replica count, or a number of replicas that were added or
/// removed.
type Event = (i32, Timestamp);

/// The recent recommendations and scale events of one autoscaler.
#[derive(Debug, Default)]
pub(super) struct History {
    /// The recent recommendations of the metrics, before stabilization and limits.
    recommended: Vec<Event>,
    added: Vec<Event>,
    removed: Vec<Event>,
}

/// The limits on an autoscaler's decisions: its minimum and maximum number of replicas, its scaling `behavior`, and its stabilization
/// window.
#[derive(Clone, Copy)]
pub(super) struct Bounds<'a> {
    pub(super) min: i32,
    pub(super) max: i32,
    pub(super) behavior: Option<&'a HorizontalPodAutoscalerBehavior>,
    /// The scale-down stabilization window, unless the autoscaler's `behavior` sets one.
    pub(super) down_window: SignedDuration,
}

/// The `reason` and the `message` of an autoscaler's condition.
pub(super) type ConditionReason = (&'static str, &'static str);

/// A recommendation after stabilization and limits have been applied.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct NormalizedReplicas {
    pub(super) replicas: i32,
    /// The reason and message for the autoscaler's condition that says whether the stabilization window changed the recommended replica
    /// count.
    pub(super) stabilized: ConditionReason,
    /// Whether a scaling limit changed the recommended replica count, with the reason and message for the autoscaler's `ScalingLimited`
    /// condition.
    pub(super) limited: (bool, ConditionReason),
}

impl NormalizedReplicas {
    /// Builds an autoscaler's scaling decision from three replica counts: the one that the metrics `recommended`, the one after
    /// stabilization (`stable`), and the one after the scaling limits (`replicas`). `held_back` is the condition reason to report if
    /// stabilization changed the count, and `why` is the one to report for the limits.
    fn new(
        recommended: i32,
        (stable, held_back): (i32, ConditionReason),
        (replicas, why): (i32, ConditionReason),
    ) -> Self {
        let is_ready = stable == recommended;
        Self { replicas, stabilized: if is_ready { READY } else { held_back }, limited: (replicas != stable, why) }
    }
}

const UP_STABILIZED: ConditionReason = (
    "ScaleUpStabilized",
    "recent recommendations were lower than current one, applying the lowest recent recommendation",
);
const DOWN_STABILIZED: ConditionReason = (
    "ScaleDownStabilized",
    "recent recommendations were higher than current one, applying the highest recent recommendation",
);
const READY: ConditionReason = ("ReadyForNewScale", "recommended size matches current size");
const WITHIN_RANGE: ConditionReason = ("DesiredWithinRange", "the desired count is within the acceptable range");
const TOO_FAST_UP: ConditionReason =
    ("ScaleUpLimit", "the desired replica count is increasing faster than the maximum scale rate");
const TOO_FAST_DOWN: ConditionReason =
    ("ScaleDownLimit", "the desired replica count is decreasing faster than the maximum scale rate");
const TOO_MANY: ConditionReason =
    ("TooManyReplicas", "the desired replica count is more than the maximum replica count");
const TOO_FEW: ConditionReason = ("TooFewReplicas", "the desired replica count is less than the minimum replica count");

impl History {
    /// Records the current replica count as the first recommendation, if the history is empty.
    pub(super) fn begin(&mut self, replicas: i32, now: Timestamp) {
        if self.recommended.is_empty() {
            self.recommended.push((replicas, now));
        }
    }

    /// Applies stabilization and scaling limits to the metrics' recommendation.
    pub(super) fn hold(
        &mut self,
        current: i32,
        recommended: i32,
        bounds: Bounds,
        now: Timestamp,
    ) -> NormalizedReplicas {
        match bounds.behavior {
            None => self.hold_plainly(current, recommended, bounds, now),
            Some(behavior) => self.hold_by(behavior, current, recommended, bounds, now),
        }
    }

    fn hold_plainly(&mut self, current: i32, recommended: i32, bounds: Bounds, now: Timestamp) -> NormalizedReplicas {
        let since = now - bounds.down_window;
        self.recommended.retain(|(_, at)| *at >= since);
        let highest = self.recommended.iter().map(|(replicas, _)| *replicas).max();
        let stable = highest.unwrap_or(recommended).max(recommended);
        self.recommended.push((recommended, now));
        let fastest = current.saturating_mul(2).max(SCALE_UP_LIMIT_MINIMUM);
        let (most, why) = if bounds.max > fastest { (fastest, TOO_FAST_UP) } else { (bounds.max, TOO_MANY) };
        let limited = match stable {
            stable if stable < bounds.min => (bounds.min, TOO_FEW),
            stable if stable > most => (most, why),
            stable => (stable, WITHIN_RANGE),
        };
        NormalizedReplicas::new(recommended, (stable, DOWN_STABILIZED), limited)
    }

    fn hold_by(
        &mut self,
        behavior: &HorizontalPodAutoscalerBehavior,
        current: i32,
        recommended: i32,
        bounds: Bounds,
        now: Timestamp,
    ) -> NormalizedReplicas {
        let window = |rules: &Option<HPAScalingRules>, otherwise: SignedDuration| {
            let seconds = rules.as_ref().and_then(|r| r.stabilization_window_seconds);
            seconds.map_or(otherwise, |s| SignedDuration::from_secs(s.into()))
        };
        let up_since = now - window(&behavior.scale_up, SignedDuration::ZERO);
        let down_since = now - window(&behavior.scale_down, bounds.down_window);
        let (mut lowest, mut highest) = (recommended, recommended);
        for (replicas, at) in &self.recommended {
            if *at > up_since {
                lowest = lowest.min(*replicas);
            }
            if *at > down_since {
                highest = highest.max(*replicas);
            }
        }
        let oldest = up_since.min(down_since);
        self.recommended.retain(|(_, at)| *at >= oldest);
        self.recommended.push((recommended, now));
        let stable = current.max(lowest).min(highest);
        let held_back = if recommended >= current { UP_STABILIZED } else { DOWN_STABILIZED };
        let limited = self.at_most_so_fast(behavior, current, stable, bounds, now);
        NormalizedReplicas::new(recommended, (stable, held_back), limited)
    }

    fn at_most_so_fast(
        &self,
        behavior: &HorizontalPodAutoscalerBehavior,
        current: i32,
        wanted: i32,
        bounds: Bounds,
        now: Timestamp,
    ) -> (i32, ConditionReason) {
        if wanted > current {
            let fastest = self.limit(behavior.scale_up.as_ref(), current, 1, now);
            let fastest = fastest.max(current);
            let (most, why) = if bounds.max > fastest { (fastest, TOO_FAST_UP) } else { (bounds.max, TOO_MANY) };
            if wanted > most {
                return (most, why);
            }
        } else if wanted < current {
            let fastest = self.limit(behavior.scale_down.as_ref(), current, -1, now);
            let fastest = fastest.min(current);
            let (least, why) = if bounds.min < fastest { (fastest, TOO_FAST_DOWN) } else { (bounds.min, TOO_FEW) };
            if wanted < least {
                return (least, why);
            }
        }
        (wanted, WITHIN_RANGE)
    }

    /// Returns the replica count that the scaling policies allow now, in the `direction` up (1) or down (-1).
    fn limit(&self, rules: Option<&HPAScalingRules>, current: i32, direction: i32, now: Timestamp) -> i32 {
        let select = rules.and_then(|r| r.select_policy.as_deref());
        if select == Some("Disabled") {
            return current;
        }
        let policies = rules.and_then(|r| r.policies.as_deref()).unwrap_or_default();
        let changed_since = |events: &[Event], since: Timestamp| -> i32 {
            let recent = events.iter().filter(|(_, at)| *at > since);
            recent.fold(0, |sum, (change, _)| sum.saturating_add(*change))
        };
        let limits = policies.iter().map(|policy| {
            let since = now - SignedDuration::from_secs(policy.period_seconds.into());
            let before = current
                .saturating_sub(changed_since(&self.added, since))
                .saturating_add(changed_since(&self.removed, since));
            if policy.type_ == "Pods" {
                return before.saturating_add(direction.saturating_mul(policy.value));
            }
            let share = 1.0 + f64::from(direction) * f64::from(policy.value) / 100.0;
            let limit = f64::from(before) * share;
            // Rounded to where there is something to do: one pod and 10 % more are two.
            (if direction > 0 { limit.ceil() } else { limit.floor() }) as i32
        });
        // The largest change is the default.
        let limit = if (select == Some("Min")) == (direction > 0) { limits.min() } else { limits.max() };
        limit.unwrap_or(current)
    }

    /// Records that the replica count was changed from `from` to `to`, for the scaling policies that limit the change per period.
    pub(super) fn record(
        &mut self,
        from: i32,
        to: i32,
        behavior: Option<&HorizontalPodAutoscalerBehavior>,
        now: Timestamp,
    ) {
        let Some(behavior) = behavior else {
            return;
        };
        let (events, rules) =
            if to > from { (&mut self.added, &behavior.scale_up) } else { (&mut self.removed, &behavior.scale_down) };
        let policies = rules.iter().filter_map(|r| r.policies.as_ref()).flatten();
        let longest = policies.map(|p| p.period_seconds).max().unwrap_or(0);
        let since = now - SignedDuration::from_secs(longest.into());
        events.retain(|(_, at)| *at >= since);
        events.push((to.abs_diff(from).try_into().unwrap_or(i32::MAX), now));
    }
}

#[cfg(test)]
#[path = "history_tests.rs"]
mod tests;
