//! Determines which pods a DeviceTaintRule evicts, and maintains the rule's condition `EvictionInProgress`.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use api_client::devices::{consumers, rule_selects};
use api_client::{Change, Informer, ObjectKey, Patch};
use features::Gate;
use k8s_openapi::Resource;
use k8s_openapi::api::resource::v1::{DeviceRequestAllocationResult, DeviceTaint, DeviceTaintRule, ResourceClaim};
use k8s_openapi::jiff::Timestamp;
use parking_lot::Mutex;
use serde_json::json;

use super::{DeviceTaintEviction, enqueue_consumers, newest, results, tolerated_until};
use crate::context::{Context, Queue};
use crate::error::Outcome;
use crate::support::{Meta, conditions, is_active, node_name};

const IN_PROGRESS: &str = "EvictionInProgress";
/// The interval at which the status of a DeviceTaintRule is updated with the progress of its evictions.
pub(super) const STATUS_PERIOD: Duration = Duration::from_secs(10);

/// A DeviceTaintRule that evicts a pod, and the time at which the eviction is due.
type RuleEviction = (Arc<DeviceTaintRule>, Timestamp);

pub(super) struct Rules {
    /// The informer for DeviceTaintRules, or `None` if the API does not serve them.
    informer: Option<Informer<DeviceTaintRule>>,
    /// The number of pods that this controller has evicted for each rule, by the rule's uid.
    evicted: Arc<Mutex<HashMap<String, usize>>>,
}

impl Rules {
    pub(super) fn watch(context: &Context, claims: &Informer<ResourceClaim>, queue: &Queue) -> Self {
        let informer =
            context.options.features.enabled(Gate::DRADeviceTaintRules).then(|| context.informer::<DeviceTaintRule>());
        let evicted: Arc<Mutex<HashMap<String, usize>>> = Arc::default();
        if let Some(rules) = &informer {
            let (claims, keys, evicted) = (claims.clone(), queue.clone(), evicted.clone());
            rules.on_change(move |change| {
                let old = match change {
                    Change::Applied { old: Some(old), new } if old.uid() == new.uid() && old.spec == new.spec => return,
                    Change::Applied { old, .. } => old.as_ref(),
                    Change::Deleted(last) => {
                        evicted.lock().remove(last.uid());
                        None
                    }
                };
                keys.add(ObjectKey::of(change.object().as_ref()));
                for rule in old.into_iter().chain([change.object()]) {
                    for claim in selected_claims(rule, &claims) {
                        enqueue_consumers(&claim, &keys);
                    }
                }
            });
        }
        Self { informer, evicted }
    }

    /// Returns the DeviceTaintRules that evict a pod that uses `devices`, each with the time of the eviction.
    pub(super) fn evictions(&self, devices: &[DeviceRequestAllocationResult], now: Timestamp) -> Vec<RuleEviction> {
        let rules = self.informer.iter().flat_map(Informer::list);
        let evicting = rules.filter(|rule| rule.spec.taint.effect == "NoExecute");
        evicting.filter_map(|rule| eviction_time(&rule, devices, now).map(|at| (rule, at))).collect()
    }

    pub(super) fn count_eviction(&self, by: &[RuleEviction]) {
        for (rule, _) in by {
            *self.evicted.lock().entry(rule.uid().to_owned()).or_default() += 1;
        }
    }
}

fn selects(rule: &DeviceTaintRule, device: &DeviceRequestAllocationResult) -> bool {
    rule_selects(rule, &device.driver, &device.pool, &device.device)
}

fn selected_claims(rule: &DeviceTaintRule, claims: &Informer<ResourceClaim>) -> Vec<Arc<ResourceClaim>> {
    let mut all = claims.list();
    all.retain(|claim| results(claim).any(|device| selects(rule, device)));
    all
}

/// Returns the time at which the DeviceTaintRule would evict a pod that uses `devices`, assuming that the rule's taint had the effect
/// `NoExecute`. Returns `None` if it would never evict the pod.
fn eviction_time(
    rule: &DeviceTaintRule,
    devices: &[DeviceRequestAllocationResult],
    now: Timestamp,
) -> Option<Timestamp> {
    let taint = DeviceTaint { effect: "NoExecute".into(), ..rule.spec.taint.clone() };
    let selected = devices.iter().filter(|device| selects(rule, device));
    selected.filter_map(|device| tolerated_until(&taint, device.tolerations.as_deref().unwrap_or_default(), now)).min()
}

/// The numbers of devices and pods that a DeviceTaintRule affects.
#[derive(Clone, Copy, Default)]
struct Counts {
    published: usize,
    allocated: usize,
    /// The number of pods that the DeviceTaintRule has yet to evict, or would evict if its effect were `NoExecute`.
    pods: usize,
    namespaces: usize,
    evicted: usize,
}

impl DeviceTaintEviction {
    pub(super) async fn report_rule(&self, key: &ObjectKey) -> Outcome {
        let Some(rule) = self.rules.informer.as_ref().and_then(|rules| rules.get(key)) else {
            return Ok(());
        };
        let (effect, generation) = (rule.spec.taint.effect.as_str(), rule.metadata.generation);
        let mut all = rule.status.clone().unwrap_or_default().conditions.unwrap_or_default();
        all.retain(|c| c.type_ == IN_PROGRESS);
        // The preview of a rule without effect is computed once.
        if effect == "None" && all.iter().any(|c| c.observed_generation == generation) {
            return Ok(());
        }
        let now = self.context.now();
        let (is_in_progress, reason, message) = describe(effect, self.counts(&rule, now));
        if is_in_progress {
            self.queue.add_after(key.clone(), STATUS_PERIOD);
        }
        if conditions::set(&mut all, conditions::new(IN_PROGRESS, is_in_progress, (reason, &message), generation, now))
        {
            let object = json!({"apiVersion": DeviceTaintRule::API_VERSION, "kind": DeviceTaintRule::KIND,
                "metadata": {"name": rule.name(), "uid": rule.uid()}, "status": {"conditions": all}});
            let patch = Patch::Apply { manager: "device-taint-eviction-controller", object };
            self.context.client.send_patch::<DeviceTaintRule>(None, &key.name, "status", &patch).await?;
        }
        Ok(())
    }

    fn counts(&self, rule: &DeviceTaintRule, now: Timestamp) -> Counts {
        let mut counts = Counts::default();
        for slice in newest(self.slices.list()) {
            let (spec, devices) = (&slice.spec, slice.spec.devices.iter().flatten());
            counts.published +=
                devices.filter(|device| rule_selects(rule, &spec.driver, &spec.pool.name, &device.name)).count();
        }
        let mut pods = BTreeSet::new();
        for claim in selected_claims(rule, &self.claims) {
            counts.allocated += results(&claim).filter(|device| selects(rule, device)).count();
            pods.extend(consumers(&claim).iter().map(|pod| ObjectKey::new(claim.namespace(), &pod.name)));
        }
        pods.retain(|key| {
            let pod = self.pods.get(key).filter(|pod| is_active(pod) && !node_name(pod).is_empty());
            pod.is_some_and(|pod| eviction_time(rule, &self.devices_of(&pod), now).is_some())
        });
        Counts {
            pods: pods.len(),
            namespaces: BTreeSet::from_iter(pods.iter().map(|pod| &pod.namespace)).len(),
            evicted: self.rules.evicted.lock().get(rule.uid()).copied().unwrap_or(0),
            ..counts
        }
    }
}

/// Returns the status, reason and message for the condition that reports a DeviceTaintRule's evictions. The wording is upstream's.
fn describe(effect: &str, counts: Counts) -> (bool, &'static str, String) {
    let number = |count: usize, one: &str, many: &str| format!("{count} {}", if count == 1 { one } else { many });
    let namespaces = number(counts.namespaces, "namespace", "different namespaces");
    let (reason, mut message) = match effect {
        "NoExecute" if counts.pods > 0 => {
            let pods = number(counts.pods, "pod needs", "pods need");
            ("PodsPendingEviction", format!("{pods} to be evicted in {namespaces}."))
        }
        "NoExecute" if counts.evicted > 0 => ("Completed", String::new()),
        "NoExecute" => ("NotStarted", String::new()),
        "None" => {
            let published = number(counts.published, "published device", "published devices");
            let allocated = number(counts.allocated, "allocated device", "allocated devices");
            let pods = number(counts.pods, "pod", "pods");
            let message = format!(
                "{published} selected. {allocated} selected. {pods} would be evicted in {namespaces} if the effect was NoExecute. \
                 This information will not be updated again. Recreate the DeviceTaintRule to trigger an update."
            );
            ("NoEffect", message)
        }
        _ => ("OtherEffect", "Eviction only happens for the NoExecute effect.".into()),
    };
    if counts.evicted > 0 {
        let pods = number(counts.evicted, "pod", "pods");
        message = format!("{message} {pods} evicted since starting the controller.");
    }
    (reason == "PodsPendingEviction", reason, message.trim_start().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn taint_rule_condition_reports_the_number_of_pending_and_evicted_pods() {
        let table = [
            ("NoExecute", 0, 0, "false NotStarted: "),
            ("NoExecute", 1, 0, "true PodsPendingEviction: 1 pod needs to be evicted in 1 namespace."),
            (
                "NoExecute",
                2,
                1,
                "true PodsPendingEviction: 2 pods need to be evicted in 2 different namespaces. 1 pod evicted since starting the controller.",
            ),
            ("NoExecute", 0, 2, "false Completed: 2 pods evicted since starting the controller."),
            ("NoSchedule", 2, 0, "false OtherEffect: Eviction only happens for the NoExecute effect."),
        ];
        for (effect, pods, evicted, expected) in table {
            let (holds, reason, message) =
                describe(effect, Counts { pods, namespaces: pods, evicted, ..Counts::default() });
            assert_eq!(format!("{holds} {reason}: {message}"), expected);
        }
    }
}
