//! Finds the deleted pods that must have stopped before a new pod may run: those with the same name, and those that use one of its claims.
//!
//! Once a pod's object is gone, its controller assumes that the pod has stopped. The kubelet makes that nearly true by killing such a pod
//! within seconds. This agent may still run the pod's hooks and grant it its grace period, so the new pod has to wait (docs/adr/0135).

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;
use node_core::spec;

use super::Handle;
use crate::planted::Fault;
use crate::pod::Predecessor;

/// Returns the deleted pods that `pod` must wait for, because they have its name or share a claim with it. The list is complete, because
/// deletions are applied before the pods that were created after them.
pub(super) fn of(pod: &Pod, handles: &BTreeMap<String, Handle>) -> Vec<Predecessor> {
    if Fault::IgnoredPredecessor.is_planted() {
        return Vec::new();
    }
    let predecessor = |handle: &Handle| {
        let desired = handle.desired.borrow();
        let other = &desired.pod;
        // A pod that is known only from its checkpoint has been deleted if another one has its name.
        let conflicts = if spec::name(other) == spec::name(pod) {
            desired.gone || !desired.confirmed
        } else {
            desired.gone && share_a_claim(pod, other)
        };
        (conflicts && spec::namespace(other) == spec::namespace(pod))
            .then(|| Predecessor { name: spec::format_pod(other), progress: handle.wakers.progress.subscribe() })
    };
    handles.values().filter_map(predecessor).collect()
}

pub(super) fn share_a_claim(a: &Pod, b: &Pod) -> bool {
    spec::namespace(a) == spec::namespace(b) && claims(a).any(|own| claims(b).any(|other| other == own))
}

fn claims(pod: &Pod) -> impl Iterator<Item = String> {
    let volumes = spec::volumes(pod).iter();
    volumes.filter_map(|volume| spec::claim_name(pod, volume))
}
