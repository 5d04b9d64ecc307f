//! Decides when the node removes the pod condition `SchedulerEvaluationCompleted`. It does no I/O.
//!
//! The scheduler sets it once it has made room for a deferred resize, and leaves the pod alone while it is there. So the node removes it when
//! the resize is deferred no longer or for another cause, and in any case after a while.
//!
//! Upstream: `ClearSchedulerEvaluationCompletedCondition` in `pkg/kubelet/status/status_manager.go`.

use std::time::Duration;

use k8s_openapi::api::core::v1::PodStatus;
use serde_json::{Value, json};

use crate::pod::resize::PENDING;

const CONDITION: &str = "SchedulerEvaluationCompleted";
/// How long the condition stays although nothing has changed. The kubelet reconsiders its deferred resizes as often.
pub(super) const LIFETIME: Duration = Duration::from_secs(180);

pub(super) fn is_completed(status: &PodStatus) -> bool {
    status.conditions.iter().flatten().any(|c| c.type_ == CONDITION && c.reason.as_deref() == Some("DeferredPodResize"))
}

/// Returns the generation and the cause of the pod's deferred resize. The cause says how much the node's other pods use.
fn deferral(status: &PodStatus) -> Option<(Option<i64>, Option<&str>)> {
    let mut conditions = status.conditions.iter().flatten();
    let deferred = conditions.find(|c| c.type_ == PENDING && c.reason.as_deref() == Some("Deferred"))?;
    Some((deferred.observed_generation, deferred.message.as_deref()))
}

/// Returns whether the patch from one status to another removes the condition. After a deferral that does not depend on whether `from` has
/// it, since the scheduler may have set it a moment ago.
pub(super) fn is_outdated(from: &PodStatus, to: &PodStatus) -> bool {
    match (deferral(from), deferral(to)) {
        (None, _) => is_completed(from),
        (before, now) => before != now,
    }
}

/// Returns the entry of a patch's `conditions` that removes the condition.
pub(super) fn removal() -> Value {
    json!({"$patch": "delete", "type": CONDITION})
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(pending: Option<(&str, i64, &str)>, is_completed: bool) -> PodStatus {
        let pending = pending.map(|(reason, generation, message)| {
            json!({"type": PENDING, "status": "True", "reason": reason, "observedGeneration": generation, "message": message})
        });
        let completed =
            is_completed.then(|| json!({"type": CONDITION, "status": "True", "reason": "DeferredPodResize"}));
        serde_json::from_value(json!({"conditions": Vec::from_iter(pending.into_iter().chain(completed))})).unwrap()
    }

    #[test]
    fn evaluation_is_removed_unless_the_resize_is_deferred_as_before() {
        let deferred = Some(("Deferred", 2, "used: 5"));
        for (from, is_completed, to, expected) in [
            (deferred, true, deferred, false),
            (None, false, deferred, false),
            (None, false, None, false),
            (deferred, true, None, true),
            (deferred, false, None, true),
            (None, true, None, true),
            (deferred, true, Some(("Deferred", 2, "used: 4")), true),
            (deferred, true, Some(("Deferred", 3, "used: 5")), true),
            (deferred, true, Some(("Infeasible", 2, "used: 5")), true),
        ] {
            let patch = super::super::patch(&status(from, is_completed), &status(to, false)).unwrap_or_default();
            let is_removed = patch["conditions"].as_array().is_some_and(|all| all.contains(&removal()));
            assert_eq!(is_removed, expected, "{from:?} {is_completed} {to:?}");
        }
    }
}
