//! A pod together with precomputed data that the plugins need repeatedly.
//!
//! Upstream: `pkg/scheduler/framework/types.go`.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, OnceLock};

use api_client::ObjectKey;
use corev1_helpers::Labels;
use k8s_openapi::api::core::v1::{ObjectReference, Pod, PodSpec, Toleration, Volume, WeightedPodAffinityTerm};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::jiff::Timestamp;

use crate::affinity::{Term, WeightedTerm};
use crate::resources::{Resources, pod_non_zero_requests, pod_requests};
use crate::spread::Constraint;

/// A host port that a pod uses: its protocol, host address (empty for all addresses) and port.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostPort {
    pub protocol: String,
    pub ip: String,
    pub port: i32,
}

/// The reason of a preemption victim's `DisruptionTarget` condition.
pub const BY_PREEMPTION: &str = "PreemptionByScheduler";

/// The type and the reason of the condition which says that a deferred resize needs no preemption.
pub const EVALUATED: (&str, &str) = ("SchedulerEvaluationCompleted", "DeferredPodResize");
const RESIZE_PENDING: &str = "PodResizePending";

/// A resize that the pod's node has deferred.
#[derive(Debug, PartialEq, Eq)]
pub struct DeferredResize {
    /// The part of the pod's requests that the node has not granted.
    pub missing: Resources,
}

impl DeferredResize {
    pub fn of(pod: &Pod) -> Option<Box<Self>> {
        Self::is_evaluated(pod)?;
        // A pod whose resize is infeasible counts with what it has.
        let mut granted = pod.clone();
        let conditions = granted.status.iter_mut().flat_map(|status| status.conditions.iter_mut().flatten());
        conditions.filter(|c| c.type_ == RESIZE_PENDING).for_each(|c| c.reason = Some("Infeasible".into()));
        let mut missing = pod_requests(pod);
        missing.subtract(&pod_requests(&granted));
        Some(Box::new(Self { missing }))
    }

    /// Returns whether the scheduler has found room for the pod's current spec, or `None` if the pod has no deferred resize.
    pub fn is_evaluated(pod: &Pod) -> Option<bool> {
        pod.spec.as_ref()?.node_name.as_ref().filter(|name| !name.is_empty())?;
        let conditions = pod.status.as_ref()?.conditions.as_deref()?;
        let find = |(kind, reason)| conditions.iter().find(|c| c.type_ == kind && c.reason.as_deref() == Some(reason));
        find((RESIZE_PENDING, "Deferred"))?;
        Some(find(EVALUATED).is_some_and(|c| c.status == "True" && c.observed_generation == pod.metadata.generation))
    }
}

/// A pod, as the scheduler sees it.
#[derive(Debug)]
pub struct PodInfo {
    pub key: ObjectKey,
    pub uid: String,
    /// The Pod object. Once the pod is bound, this copy keeps only the volumes that affect the scheduling of other pods:
    /// PersistentVolumeClaims and in-tree disks.
    pub pod: Arc<Pod>,
    pub generation: Option<i64>,
    labels: Arc<Labels>,
    is_terminating: bool,
    /// Whether the pod's `DisruptionTarget` condition says that it was preempted.
    was_preempted: bool,
    pub priority: i32,
    pub requests: Resources,
    pub non_zero_requests: Resources,
    pub resize: Option<Box<DeferredResize>>,
    pub host_ports: Vec<HostPort>,
    /// The UID of the pod's controlling owner.
    pub controller: Option<String>,
    /// The pod's required affinity terms.
    pub near: Vec<Term>,
    /// The pod's required anti-affinity terms.
    pub anti_affinity: Vec<Term>,
    /// The pod's affinity and anti-affinity terms that affect how nodes are scored for other pods, each with its weight.
    pub weighted_terms: Vec<WeightedTerm>,
    pub spread: Vec<Constraint>,
    /// The time when the pod started on its node. It can be set after the `PodInfo` is built, because no other field depends on it.
    pub started: OnceLock<Timestamp>,
    /// Whether the pod was chosen as a preemption victim and its deletion is in progress.
    pub chosen_as_victim: AtomicBool,
}

impl PodInfo {
    pub fn new(pod: Arc<Pod>) -> Self {
        Self::with_labels(pod, None)
    }

    /// Builds the `PodInfo` of a pod that is bound to a node. `labels` is the informer's shared copy of the labels, which is reused if it
    /// equals the pod's labels.
    pub fn assigned(pod: &Arc<Pod>, labels: Option<Arc<Labels>>) -> Self {
        Self { pod: volumes_only(pod), controller: None, spread: Vec::new(), ..Self::with_labels(pod.clone(), labels) }
    }

    fn with_labels(pod: Arc<Pod>, labels: Option<Arc<Labels>>) -> Self {
        let empty = PodSpec::default();
        let spec = pod.spec.as_ref().unwrap_or(&empty);
        let key = ObjectKey::of(pod.as_ref());
        let terms = Terms::of(spec, &key.namespace);
        let own = pod.metadata.labels.as_ref();
        let labels = labels.filter(|shared| own == Some(shared));
        let labels = labels.unwrap_or_else(|| Arc::new(own.cloned().unwrap_or_default()));
        let spread = spec.topology_spread_constraints.iter().flatten();
        Self {
            key,
            near: terms.near,
            anti_affinity: terms.anti_affinity,
            weighted_terms: terms.weighted_terms,
            spread: spread.map(|c| Constraint::new(c, &labels)).collect(),
            uid: pod.metadata.uid.clone().unwrap_or_default(),
            priority: spec.priority.unwrap_or(0),
            requests: pod_requests(&pod),
            non_zero_requests: pod_non_zero_requests(&pod),
            resize: DeferredResize::of(&pod),
            host_ports: host_ports(spec),
            controller: controller_of(&pod),
            started: start_time(&pod).map(OnceLock::from).unwrap_or_default(),
            chosen_as_victim: AtomicBool::new(false),
            generation: pod.metadata.generation,
            is_terminating: pod.metadata.deletion_timestamp.is_some(),
            was_preempted: was_preempted(&pod),
            labels,
            pod,
        }
    }

    pub fn spec(&self) -> Option<&PodSpec> {
        self.pod.spec.as_ref()
    }

    /// Whether the pod is terminating because it was preempted.
    pub fn is_being_preempted(&self) -> bool {
        self.chosen_as_victim.load(Ordering::Relaxed) || self.was_preempted && self.is_terminating
    }

    /// Returns the reference to the pod that events use.
    pub fn reference(&self) -> ObjectReference {
        ObjectReference {
            api_version: Some("v1".into()),
            kind: Some("Pod".into()),
            namespace: Some(self.key.namespace.clone()),
            name: Some(self.key.name.clone()),
            uid: Some(self.uid.clone()),
            ..ObjectReference::default()
        }
    }

    pub fn labels(&self) -> &Labels {
        &self.labels
    }

    pub fn tolerations(&self) -> &[Toleration] {
        self.spec().and_then(|s| s.tolerations.as_deref()).unwrap_or_default()
    }

    pub fn volumes(&self) -> &[Volume] {
        let volumes = self.spec().and_then(|s| s.volumes.as_deref());
        volumes.unwrap_or_default()
    }

    /// Returns whether the pod is being deleted.
    pub fn is_terminating(&self) -> bool {
        self.is_terminating
    }
}

fn was_preempted(pod: &Pod) -> bool {
    let conditions = pod.status.as_ref().and_then(|s| s.conditions.as_deref());
    conditions
        .unwrap_or_default()
        .iter()
        .any(|c| c.type_ == "DisruptionTarget" && c.status == "True" && c.reason.as_deref() == Some(BY_PREEMPTION))
}

/// Returns whether the volume is a disk over which two pods on one node may conflict.
pub fn is_disk(volume: &Volume) -> bool {
    volume.gce_persistent_disk.is_some()
        || volume.aws_elastic_block_store.is_some()
        || volume.iscsi.is_some()
        || volume.rbd.is_some()
}

fn volumes_only(pod: &Pod) -> Arc<Pod> {
    static EMPTY: LazyLock<Arc<Pod>> = LazyLock::new(Arc::default);
    let volumes = pod.spec.iter().flat_map(|s| s.volumes.iter().flatten());
    let volumes = volumes.filter(|v| v.persistent_volume_claim.is_some() || v.ephemeral.is_some() || is_disk(v));
    let mut volumes: Vec<Volume> = volumes.cloned().collect();
    if volumes.is_empty() {
        return EMPTY.clone();
    }
    volumes.shrink_to_fit();
    Arc::new(Pod {
        metadata: ObjectMeta {
            namespace: pod.metadata.namespace.clone(),
            name: pod.metadata.name.clone(),
            ..ObjectMeta::default()
        },
        spec: Some(PodSpec { volumes: Some(volumes), ..PodSpec::default() }),
        status: None,
    })
}

/// The pod's terms of affinity and anti-affinity.
#[derive(Default)]
struct Terms {
    near: Vec<Term>,
    anti_affinity: Vec<Term>,
    weighted_terms: Vec<WeightedTerm>,
}

impl Terms {
    fn of(spec: &PodSpec, namespace: &str) -> Self {
        let Some(affinity) = &spec.affinity else {
            return Self::default();
        };
        let [near, anti_affinity] = [
            affinity.pod_affinity.as_ref().and_then(|a| a.required_during_scheduling_ignored_during_execution.as_ref()),
            affinity
                .pod_anti_affinity
                .as_ref()
                .and_then(|a| a.required_during_scheduling_ignored_during_execution.as_ref()),
        ]
        .map(|terms| terms.into_iter().flatten());
        let [likes, dislikes] = [
            affinity
                .pod_affinity
                .as_ref()
                .and_then(|a| a.preferred_during_scheduling_ignored_during_execution.as_ref()),
            affinity
                .pod_anti_affinity
                .as_ref()
                .and_then(|a| a.preferred_during_scheduling_ignored_during_execution.as_ref()),
        ]
        .map(|terms| terms.into_iter().flatten());
        let near: Vec<Term> = near.map(|t| Term::new(t, namespace)).collect();
        let weighted = |t: &WeightedPodAffinityTerm, sign: i64| WeightedTerm {
            term: Term::new(&t.pod_affinity_term, namespace),
            weight: Some(sign * i64::from(t.weight)),
        };
        let required = near.iter().map(|term| WeightedTerm { term: term.clone(), weight: None });
        let likes = likes.map(|t| weighted(t, 1));
        let dislikes = dislikes.map(|t| weighted(t, -1));
        Self {
            weighted_terms: required.chain(likes).chain(dislikes).collect(),
            anti_affinity: anti_affinity.map(|t| Term::new(t, namespace)).collect(),
            near,
        }
    }
}

/// Returns the time when the pod started on its node.
pub fn start_time(pod: &Pod) -> Option<Timestamp> {
    let status = pod.status.as_ref()?;
    status.start_time.as_ref().map(|time| time.0)
}

fn host_ports(spec: &PodSpec) -> Vec<HostPort> {
    let ports = corev1_helpers::host_ports(spec).map(|(number, port)| HostPort {
        protocol: port.protocol.clone().unwrap_or_else(|| "TCP".into()),
        ip: port.host_ip.clone().filter(|ip| ip != "0.0.0.0").unwrap_or_default(),
        port: number,
    });
    ports.collect()
}

fn controller_of(pod: &Pod) -> Option<String> {
    let owners = pod.metadata.owner_references.iter().flatten();
    owners.filter(|o| o.controller == Some(true)).map(|o| o.uid.clone()).next()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::storage::claims_of;

    #[test]
    fn scheduler_keeps_only_those_fields_of_an_assigned_pod_that_affect_other_pods() {
        let volumes = json!([{"name": "a", "emptyDir": {}}, {"name": "b", "ephemeral": {}},
{"name": "c", "persistentVolumeClaim": {"claimName": "c"}}, {"name": "d", "gcePersistentDisk": {"pdName": "d"}}]);
        let pod =
            json!({"metadata": {"namespace": "ns", "name": "p", "labels": {"a": "b"}}, "spec": {"volumes": volumes}});
        let pod: Arc<Pod> = Arc::new(serde_json::from_value(pod).unwrap());
        let info = PodInfo::assigned(&pod, Some(Arc::default()));
        assert_eq!(Arc::strong_count(&pod), 1);
        assert_eq!(claims_of(&info.pod), claims_of(&pod));
        assert_eq!((info.volumes().len(), info.labels().len()), (3, 1));
    }
}
