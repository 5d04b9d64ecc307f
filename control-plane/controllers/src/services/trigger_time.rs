//! Computes the annotation `endpoints.kubernetes.io/last-change-trigger-time`, which holds the time of the change that caused an update of
//! endpoints. Service proxies use it to measure how long changes take to reach them.

use std::collections::HashMap;
use std::sync::Arc;

use api_client::ObjectKey;
use api_machinery::format_time;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::jiff::Timestamp;
use parking_lot::Mutex;

use crate::support::{Meta, PodSummary};

pub(super) const TRIGGER_TIME: &str = "endpoints.kubernetes.io/last-change-trigger-time";

/// A Service's creation time, and the time at which the readiness of each of its pods last changed, keyed by the pod's namespace and name.
type Times = (Timestamp, HashMap<Arc<ObjectKey>, Timestamp>);

/// For each Service, its creation time and the times at which its pods last changed readiness, as of its last reconciliation. They
/// determine the annotation `last-change-trigger-time`.
#[derive(Default)]
pub(super) struct TriggerTimes(Mutex<HashMap<ObjectKey, Times>>);

impl TriggerTimes {
    /// Returns the time of the earliest change to the Service or to the readiness of its `pods` since the last call for this Service.
    /// Returns `None` if no timestamp records such a change, as when a pod was deleted.
    pub(super) fn observe(&self, service: &Service, pods: &[Arc<PodSummary>]) -> Option<Timestamp> {
        let times = pods.iter().filter_map(|pod| Some((pod.metadata.key.clone(), pod.readiness.changed?)));
        let times: HashMap<_, _> = times.collect();
        let (key, created) = (ObjectKey::of(service), service.created());
        let mut all = self.0.lock();
        let earliest = match all.get(&key).filter(|(known, _)| *known == created) {
            None => Some(created),
            Some((_, before)) => {
                let changed = times.iter().filter(|(name, at)| before.get(*name) < Some(*at));
                changed.map(|(_, at)| *at).min()
            }
        };
        all.insert(key, (created, times));
        earliest
    }

    pub(super) fn has_observed(&self, service: &ObjectKey) -> bool {
        self.0.lock().contains_key(service)
    }

    pub(super) fn forget(&self, service: &ObjectKey) {
        self.0.lock().remove(service);
    }
}

/// Sets the annotation `endpoints.kubernetes.io/last-change-trigger-time` to `time`, on an object that is about to be written. If `time` is
/// `None`, it removes the annotation that an earlier change has left.
pub(super) fn annotate(metadata: &mut ObjectMeta, time: Option<Timestamp>) {
    let mut annotations = metadata.annotations.take().unwrap_or_default();
    annotations.remove(TRIGGER_TIME);
    annotations.extend(time.map(|time| (TRIGGER_TIME.to_owned(), format_time(time))));
    metadata.annotations = Some(annotations).filter(|all| !all.is_empty());
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn last_change_trigger_time_annotation_is_the_time_of_the_earliest_change_since_the_last_sync() {
        let at = |second| format_time(Timestamp::from_second(second).expect("a time"));
        let service = json!({"metadata": {"name": "s", "creationTimestamp": at(1)}});
        let service: Service = from_value(service).expect("a Service");
        let times = TriggerTimes::default();
        let mut metadata = ObjectMeta::default();
        for (pods, expect) in [
            (vec![("a", 5)], Some(1)),
            (vec![("a", 9), ("b", 7)], Some(7)),
            (vec![("a", 12), ("b", 7)], Some(12)),
            (vec![("b", 7)], None),
        ] {
            let pod = |(name, second)| {
                let ready = json!({"type": "Ready", "status": "True", "lastTransitionTime": at(second)});
                let pod = json!({"metadata": {"name": name}, "status": {"conditions": [ready]}});
                PodSummary::of(&from_value(pod).expect("a pod"))
            };
            let pods: Vec<Arc<PodSummary>> = pods.into_iter().map(pod).collect();
            annotate(&mut metadata, times.observe(&service, &pods));
            let written = metadata.annotations.as_ref().map(|all| all[TRIGGER_TIME].clone());
            assert_eq!(written, expect.map(at));
        }
    }
}
