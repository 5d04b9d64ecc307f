//! Chooses the pods to preempt for a critical pod that does not fit on the node. It does no I/O.
//!
//! It preempts as few Guaranteed pods as possible, then as few Burstable pods, and then as few BestEffort pods. Among pods that help
//! equally, it chooses the smallest.
//!
//! Upstream: `pkg/kubelet/preemption`.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use node_core::requirements::{QosClass, qos_class, requested};
use node_core::spec;

use super::fit::share;
use super::{AdmitAttributes, Rejection, fit};

/// The amount of each resource that is missing for a pod to fit.
type Needs = Vec<(String, i64)>;

/// Returns the pods to preempt so that `pod` fits on the node. Each is paired with the name of the first resource of which the node has too
/// little for `pod`. The list is empty if `pod` already fits.
pub(super) fn victims(pod: &Pod, attributes: &AdmitAttributes<'_>) -> Result<Vec<(Arc<Pod>, String)>, Rejection> {
    let missing = |short: fit::Shortfall| (short.name, short.requested.saturating_add(short.used) - short.capacity);
    let needs: Needs = fit::shortfalls(pod, attributes).map(missing).collect();
    let Some((first, _)) = needs.first() else {
        return Ok(Vec::new());
    };
    let others = || attributes.others.iter().filter(|o| may_preempt(pod, o));
    let mut chosen: Vec<&Arc<Pod>> = others().collect();
    let unmet = without(&needs, &chosen);
    if !unmet.is_empty() {
        let show = |(name, amount): &(String, i64)| format!("(res: {name}, q: {amount}), ");
        let unmet: String = unmet.iter().map(show).collect();
        let message = format!(
            "Unexpected error while attempting to recover from admission failure: preemption: error finding a set of pods to preempt: no set of running pods found to reclaim resources: [{unmet}]"
        );
        return Err(Rejection::new("UnexpectedAdmissionError", message));
    }
    for class in [QosClass::Guaranteed, QosClass::Burstable, QosClass::BestEffort] {
        let (of_class, mut rest): (Vec<_>, Vec<_>) = chosen.into_iter().partition(|p| qos_class(p) == class);
        rest.extend(fewest(of_class, without(&needs, &rest)));
        chosen = rest;
    }
    let victims = chosen.into_iter().rev();
    Ok(victims.map(|pod| (pod.clone(), first.clone())).collect())
}

fn may_preempt(pod: &Pod, other: &Pod) -> bool {
    let priority = |pod: &Pod| pod.spec.as_ref()?.priority;
    !spec::is_critical(other) || priority(pod).zip(priority(other)).is_some_and(|(a, b)| a > b)
}

/// Returns the resources that are still missing once these pods have terminated.
fn without(needs: &Needs, pods: &[&Arc<Pod>]) -> Needs {
    let left = needs.iter().map(|(name, amount)| {
        let shares = pods.iter().map(|pod| share(pod, name));
        (name.clone(), shares.fold(*amount, i64::saturating_sub))
    });
    left.filter(|(_, amount)| *amount > 0).collect()
}

/// Chooses pods to preempt until they free the resources in `needs`. The choice is greedy: each step takes the pod whose removal comes
/// closest to covering the remaining needs. To compare different resources, what would still be missing of each is divided by what is
/// needed of it.
fn fewest(mut pods: Vec<&Arc<Pod>>, mut needs: Needs) -> Vec<&Arc<Pod>> {
    let mut chosen = Vec::new();
    while !needs.is_empty() {
        let distance = |pod: &Pod| -> f64 {
            let left = |(name, amount): &(String, i64)| {
                (amount.saturating_sub(share(pod, name)).max(0) as f64 / *amount as f64).powi(2)
            };
            needs.iter().map(left).sum()
        };
        let size = |pod: &Pod| ["memory", "cpu"].map(|name| requested(pod, name));
        let Some(best) = (0..pods.len()).min_by(|a, b| {
            let (a, b) = (pods[*a], pods[*b]);
            let nearer = distance(a).total_cmp(&distance(b));
            nearer.then_with(|| size(a).cmp(&size(b)))
        }) else {
            break;
        };
        let pod = pods.swap_remove(best);
        needs = without(&needs, &[pod]);
        chosen.push(pod);
    }
    chosen
}
