//! Builds the status of an autoscaler and its conditions.

use std::sync::Arc;

use features::{Features, Gate};
use k8s_openapi::api::autoscaling::v2::{
    HorizontalPodAutoscaler, HorizontalPodAutoscalerCondition, HorizontalPodAutoscalerStatus, MetricStatus,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;

use crate::support::nonzero;

pub(super) const ABLE: &str = "AbleToScale";
pub(super) const ACTIVE: &str = "ScalingActive";
pub(super) const LIMITED: &str = "ScalingLimited";
const SCALED_TO_ZERO: &str = "ScaledToZero";

/// The status of a HorizontalPodAutoscaler while a reconciliation builds it. It is written to the API only if it has changed.
pub(super) struct Report {
    scaler: Arc<HorizontalPodAutoscaler>,
    status: HorizontalPodAutoscalerStatus,
    now: Timestamp,
    features: Features,
}

impl Report {
    pub(super) fn new(scaler: Arc<HorizontalPodAutoscaler>, now: Timestamp, features: Features) -> Self {
        Self {
            status: scaler.status.clone().unwrap_or_default(),
            scaler,
            // As the API keeps times.
            now: Timestamp::from_second(now.as_second()).unwrap_or(now),
            features,
        }
    }

    /// Sets a condition with its status, reason and message.
    pub(super) fn set(&mut self, condition: &str, holds: bool, reason: &str, message: impl Into<String>) {
        let conditions = self.status.conditions.get_or_insert_default();
        let at = conditions.iter().position(|c| c.type_ == condition);
        let at = at.unwrap_or_else(|| {
            conditions.push(HorizontalPodAutoscalerCondition {
                type_: condition.into(),
                ..HorizontalPodAutoscalerCondition::default()
            });
            conditions.len() - 1
        });
        let status = if holds { "True" } else { "False" };
        let found = &mut conditions[at];
        if found.status != status {
            found.last_transition_time = Some(Time(self.now));
        }
        found.status = status.into();
        found.reason = Some(reason.into());
        found.message = Some(message.into());
    }

    /// Sets the current and desired replicas and the current metrics.
    pub(super) fn replicas(&mut self, current: i32, desired: Option<i32>, metrics: Option<Vec<MetricStatus>>) {
        self.status.current_replicas = nonzero(current);
        self.status.desired_replicas = desired.unwrap_or(self.status.desired_replicas);
        self.status.current_metrics = metrics;
        self.status.observed_generation =
            self.scaler.metadata.generation.filter(|_| self.features.enabled(Gate::HPAGeneration));
    }

    /// Returns whether the autoscaler itself has scaled its target to zero.
    pub(super) fn is_scaled_to_zero(&self) -> bool {
        let mut conditions = self.status.conditions.iter().flatten();
        self.features.enabled(Gate::HPAScaleToZero)
            && conditions.any(|c| c.type_ == SCALED_TO_ZERO && c.status == "True")
    }

    pub(super) fn set_scaled_to_zero(&mut self, holds: bool) {
        if !self.features.enabled(Gate::HPAScaleToZero) {
            if let Some(conditions) = &mut self.status.conditions {
                conditions.retain(|c| c.type_ != SCALED_TO_ZERO);
            }
        } else if holds {
            self.set(SCALED_TO_ZERO, true, "ScaledToZero", "the HPA controller scaled the workload to zero");
        } else {
            self.set(SCALED_TO_ZERO, false, "NotScaledToZero", "the HPA controller did not scale the workload to zero");
        }
    }

    /// Returns a copy of the autoscaler with the status that this reconciliation has built so far.
    pub(super) fn object(&self) -> HorizontalPodAutoscaler {
        HorizontalPodAutoscaler { status: Some(self.status.clone()), ..(*self.scaler).clone() }
    }

    /// Continues with `written`, the autoscaler that the API returned when [`Self::object`] was written in the middle of a reconciliation.
    /// The final status write then has the current resourceVersion, and does not conflict with that earlier write.
    pub(super) fn continue_from(&mut self, written: HorizontalPodAutoscaler) {
        self.scaler = Arc::new(written);
    }

    /// Records that the number of replicas was changed just now.
    pub(super) fn rescaled(&mut self) {
        self.status.last_scale_time = Some(Time(self.now));
    }

    /// Returns the autoscaler with its new status, or `None` if the status is unchanged.
    pub(super) fn finish(self) -> Option<HorizontalPodAutoscaler> {
        (self.scaler.status.as_ref() != Some(&self.status)).then(|| self.object())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: i64) -> Timestamp {
        Timestamp::from_second(seconds).expect("a time")
    }

    #[test]
    fn a_conditions_transition_time_changes_only_with_its_status() {
        let mut report = Report::new(Arc::default(), at(10), Features::NEWEST);
        report.set(ABLE, true, "A", "first");
        let written = Arc::new(report.finish().expect("it is new"));
        let later = |holds, reason| {
            let mut report = Report::new(written.clone(), at(20), Features::NEWEST);
            report.set(ABLE, holds, reason, "first");
            report.finish()
        };
        assert_eq!(later(true, "A"), None);
        let time = |scaler: Option<HorizontalPodAutoscaler>| {
            let status = scaler.expect("it changed").status.expect("a status");
            let condition = status.conditions.expect("conditions").remove(0);
            condition.last_transition_time.expect("a time").0
        };
        assert_eq!(time(later(true, "B")), at(10));
        assert_eq!(time(later(false, "A")), at(20));
    }
}
