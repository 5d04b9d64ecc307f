//! Resets the stale `DisruptionTarget` condition of pods that were marked for disruption but never deleted.

use std::sync::Arc;

use api_client::{Change, Informer, ObjectKey, is_not_found};
use dyn_async::dyn_async;
use k8s_openapi::api::core::v1::{Pod, PodCondition};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::{SignedDuration, Timestamp};

use crate::context::{Context, Controller, Queue, after, until};
use crate::error::Outcome;
use crate::support::{Meta, is_terminal};

/// The age at which a `DisruptionTarget` condition is stale. Whoever sets the condition normally deletes the pod at once.
const TIMEOUT: SignedDuration = SignedDuration::from_secs(120);
/// The condition reason with which the kubelet marks a pod that it terminates itself. Such a condition never becomes stale.
const BY_NODE: &str = "TerminationByKubelet";

pub(crate) fn start(context: &Context, queue: &Queue) -> Arc<dyn Controller> {
    let pods = context.informer::<Pod>();
    let (keys, of) = (queue.clone(), context.clone());
    pods.on_change(move |change| {
        if let Change::Applied { new, .. } = change
            && let Some(at) = stale_at(new)
        {
            keys.add_after(ObjectKey::of(new.as_ref()), until(of.now(), at));
        }
    });
    Arc::new(StaleDisruptions { context: context.clone(), queue: queue.clone(), pods })
}

struct StaleDisruptions {
    context: Context,
    queue: Queue,
    pods: Informer<Pod>,
}

/// Returns the time at which the pod's `DisruptionTarget` condition becomes stale because the pod still has not been deleted. Returns
/// `None` if the pod has no true condition of that type, if the kubelet set the condition, or if the pod is being deleted or has ended.
fn stale_at(pod: &Pod) -> Option<Timestamp> {
    let conditions = pod.status.as_ref()?.conditions.as_ref()?;
    let target = conditions.iter().find(|c| c.type_ == "DisruptionTarget")?;
    let holds = target.status == "True" && target.reason.as_deref() != Some(BY_NODE);
    if !holds || pod.is_deleting() || is_terminal(pod) {
        return None;
    }
    let since = target.last_transition_time.as_ref();
    Some(after(since.map_or(Timestamp::UNIX_EPOCH, |time| time.0), TIMEOUT))
}

#[dyn_async]
impl Controller for StaleDisruptions {
    async fn reconcile(&self, key: &ObjectKey) -> Outcome {
        let pod = self.pods.get(key);
        let Some((pod, at)) = pod.and_then(|pod| Some((pod.clone(), stale_at(&pod)?))) else {
            return Ok(());
        };
        let now = self.context.now();
        if at > now {
            self.queue.add_after(key.clone(), until(now, at));
            return Ok(());
        }
        let mut changed = (*pod).clone();
        let conditions = changed.status.iter_mut().flat_map(|s| s.conditions.iter_mut().flatten());
        for condition in conditions.filter(|c| c.type_ == "DisruptionTarget") {
            *condition = PodCondition {
                type_: condition.type_.clone(),
                status: "False".into(),
                observed_generation: pod.metadata.generation,
                last_transition_time: Some(Time(now)),
                ..PodCondition::default()
            };
        }
        match self.context.client.send_status(&changed, &changed.status).await {
            Err(status) if !is_not_found(&status) => Err(status.into()),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn disruption_condition_becomes_stale_only_on_a_pod_that_is_not_being_terminated() {
        let check = |status: &str, reason: &str, phase: &str, expect: Option<i64>| {
            let pod = json!({"status": {"phase": phase, "conditions": [{"type": "DisruptionTarget",
                "status": status, "reason": reason, "lastTransitionTime": "1970-01-01T00:01:00Z"}]}});
            let pod: Pod = serde_json::from_value(pod).expect("a pod");
            assert_eq!(stale_at(&pod).map(|at| at.as_second()), expect);
        };
        check("True", "PreemptionByScheduler", "Running", Some(180));
        check("False", "", "Running", None);
        check("True", BY_NODE, "Running", None);
        check("True", "PreemptionByScheduler", "Failed", None);
    }
}
