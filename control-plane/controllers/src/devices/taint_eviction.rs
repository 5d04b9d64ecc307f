//! Deletes pods that use a device with a NoExecute taint that their claim does not tolerate, or no longer tolerates.
//!
//! The taints come from ResourceSlices and from DeviceTaintRules.
//! Time is counted from when the taint was added, so a new leader continues the countdown of the old one.
//!
//! Upstream: `pkg/controller/devicetainteviction`.

mod rules;

use std::collections::HashMap;
use std::sync::Arc;

use api_client::devices::{allocated_devices, allocation, claim_names, consumers, is_reserved_for, tolerates};
use api_client::{Change, EventType, Informer, ObjectKey};
use dyn_async::dyn_async;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::resource::v1::{
    Device, DeviceRequestAllocationResult, DeviceTaint, DeviceToleration, ResourceClaim, ResourceSlice,
};
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;

use crate::context::{Context, Controller, Queue, until};
use crate::error::Outcome;
use crate::support::{Meta, is_active, node_name};
use crate::taint_eviction::delete_disrupted;
use rules::Rules;

/// The name of the index of ResourceSlices and allocated claims by `DRIVER/POOL`.
const BY_POOL: &str = "pool";
/// The name of the index of ResourceSlices with a NoExecute taint by `DRIVER/POOL`. Most pools have no such taint.
const BY_TAINTED_POOL: &str = "tainted pool";

/// Starts the device taint eviction controller. Its queue holds the keys of both pods and DeviceTaintRules. The key of a rule has no
/// namespace.
pub(crate) fn start(context: &Context, queue: &Queue) -> Arc<dyn Controller> {
    let pods = context.informer::<Pod>();
    let claims = context.informer::<ResourceClaim>();
    let slices = context.informer::<ResourceSlice>();
    claims.add_index(BY_POOL, |claim| results(claim).map(pool_of_result).collect());
    slices.add_index(BY_POOL, |slice| vec![pool_of(slice)]);
    slices.add_index(BY_TAINTED_POOL, |slice| Vec::from_iter(is_tainted(slice).then(|| pool_of(slice))));
    let keys = queue.clone();
    pods.on_change(move |change| {
        let pod = change.object().as_ref();
        if claim_names(pod).next().is_some() {
            keys.add(ObjectKey::of(pod));
        }
    });
    let keys = queue.clone();
    claims.on_change(move |change| enqueue_consumers(change.object(), &keys));
    let (keys, allocated, offered) = (queue.clone(), claims.clone(), slices.clone());
    slices.on_change(move |change| {
        let pool = pool_of(change.object());
        let was_tainted = match change {
            Change::Applied { old, .. } => old.as_deref().is_some_and(is_tainted),
            Change::Deleted(last) => is_tainted(last),
        };
        if was_tainted || offered.count_by_index(BY_TAINTED_POOL, &pool) > 0 {
            let claims = allocated.by_index(BY_POOL, &pool);
            claims.iter().for_each(|claim| enqueue_consumers(claim, &keys));
        }
    });
    Arc::new(DeviceTaintEviction {
        rules: Rules::watch(context, &claims, queue),
        context: context.clone(),
        queue: queue.clone(),
        pods,
        claims,
        slices,
        evictions: Mutex::default(),
    })
}

fn pool_of(slice: &ResourceSlice) -> String {
    format!("{}/{}", slice.spec.driver, slice.spec.pool.name)
}

fn pool_of_result(result: &DeviceRequestAllocationResult) -> String {
    format!("{}/{}", result.driver, result.pool)
}

fn results(claim: &ResourceClaim) -> impl Iterator<Item = &DeviceRequestAllocationResult> {
    allocation(claim).into_iter().flat_map(allocated_devices)
}

fn no_execute(device: &Device) -> impl Iterator<Item = &DeviceTaint> {
    let taints = device.taints.iter().flatten();
    taints.filter(|taint| taint.effect == "NoExecute")
}

fn is_tainted(slice: &ResourceSlice) -> bool {
    let mut devices = slice.spec.devices.iter().flatten();
    devices.any(|device| no_execute(device).next().is_some())
}

fn enqueue_consumers(claim: &ResourceClaim, queue: &Queue) {
    for consumer in consumers(claim).iter().filter(|c| c.resource == "pods") {
        queue.add(ObjectKey::new(claim.namespace(), &consumer.name));
    }
}

struct DeviceTaintEviction {
    context: Context,
    queue: Queue,
    pods: Informer<Pod>,
    claims: Informer<ResourceClaim>,
    slices: Informer<ResourceSlice>,
    rules: Rules,
    /// The eviction state of each pod, with the pod's UID.
    evictions: Mutex<HashMap<ObjectKey, (String, Eviction)>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Eviction {
    Scheduled,
    /// The pod was deleted, although the informer may not show that yet.
    Done,
}

#[dyn_async]
impl Controller for DeviceTaintEviction {
    async fn reconcile(&self, key: &ObjectKey) -> Outcome {
        if key.namespace.is_empty() {
            return self.report_rule(key).await;
        }
        let known = self.evictions.lock().remove(key);
        let Some(pod) = self.pods.get(key).filter(|pod| is_active(pod) && !node_name(pod).is_empty()) else {
            return Ok(());
        };
        let known = known.filter(|(uid, _)| uid == pod.uid()).map(|(_, state)| state);
        let record = |message: &str| {
            let (recorder, reason) = (&self.context.recorder, "DeviceTaintManagerEviction");
            recorder.record(&pod, EventType::Normal, reason, message);
        };
        let now = self.context.now();
        let results = self.devices_of(&pod);
        let by_rules = self.rules.evictions(&results, now);
        let by_slices = results.iter().filter_map(|result| self.eviction_time(result, now));
        let earliest = by_rules.iter().map(|(_, at)| *at).chain(by_slices).min();
        for (rule, _) in &by_rules {
            self.queue.add_after(ObjectKey::of(rule.as_ref()), rules::STATUS_PERIOD);
        }
        let state = match earliest {
            _ if known == Some(Eviction::Done) => Eviction::Done,
            None => {
                if known.is_some() {
                    record("Cancelling deletion");
                }
                return Ok(());
            }
            Some(at) if at > now => {
                self.queue.add_after(key.clone(), until(now, at));
                Eviction::Scheduled
            }
            Some(_) => {
                record("Marking for deletion");
                let why = ("DeletionByDeviceTaintManager", "Device Taint manager: deleting due to NoExecute taint");
                delete_disrupted(&self.context.client, &pod, why, now).await?;
                self.rules.count_eviction(&by_rules);
                Eviction::Done
            }
        };
        let mut evictions = self.evictions.lock();
        evictions.insert(key.clone(), (pod.uid().to_owned(), state));
        Ok(())
    }
}

impl DeviceTaintEviction {
    /// Returns the allocated devices of the claims that are reserved for the pod.
    fn devices_of(&self, pod: &Pod) -> Vec<DeviceRequestAllocationResult> {
        let claims = claim_names(pod).filter_map(|name| self.claims.get(&ObjectKey::new(pod.namespace(), name)));
        let claims: Vec<_> = claims.filter(|claim| is_reserved_for(claim, pod)).collect();
        claims.iter().flat_map(|claim| results(claim)).cloned().collect()
    }

    /// Returns when the taints in the device's ResourceSlice evict its pods, if ever.
    fn eviction_time(&self, result: &DeviceRequestAllocationResult, now: Timestamp) -> Option<Timestamp> {
        let pool = pool_of_result(result);
        if self.slices.count_by_index(BY_TAINTED_POOL, &pool) == 0 {
            return None;
        }
        let slices = newest(self.slices.by_index(BY_POOL, &pool));
        let mut devices = slices.iter().flat_map(|slice| slice.spec.devices.iter().flatten());
        let taints = no_execute(devices.find(|device| device.name == result.device)?);
        let tolerations = result.tolerations.as_deref().unwrap_or_default();
        taints.filter_map(|taint| tolerated_until(taint, tolerations, now)).min()
    }
}

/// Returns the ResourceSlices that have the newest generation of their device pool, and drops the outdated ones.
fn newest(mut slices: Vec<Arc<ResourceSlice>>) -> Vec<Arc<ResourceSlice>> {
    let mut generations = HashMap::new();
    for slice in &slices {
        let newest = generations.entry(pool_of(slice)).or_insert(i64::MIN);
        *newest = slice.spec.pool.generation.max(*newest);
    }
    slices.retain(|slice| generations[&pool_of(slice)] == slice.spec.pool.generation);
    slices
}

/// Returns the time until which the tolerations tolerate the taint, or `None` if they do so forever.
fn tolerated_until(taint: &DeviceTaint, tolerations: &[DeviceToleration], now: Timestamp) -> Option<Timestamp> {
    let matching = tolerations.iter().filter(|toleration| tolerates(toleration, taint));
    let seconds: Vec<i64> = matching.map(|t| t.toleration_seconds).collect::<Option<_>>()?;
    let seconds = seconds.into_iter().min().unwrap_or(0).max(0);
    let since = taint.time_added.as_ref().map_or(now, |time| time.0);
    since.checked_add(SignedDuration::from_secs(seconds)).ok()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn pods_stay_as_long_as_their_claims_tolerate_a_device_taint() {
        let taint = json!({"key": "hot", "effect": "NoExecute", "timeAdded": "1970-01-01T00:01:40Z"});
        let taint: DeviceTaint = serde_json::from_value(taint).unwrap();
        let check = |tolerations: Value, expect: Option<i64>| {
            let tolerations: Vec<DeviceToleration> = serde_json::from_value(tolerations).unwrap();
            let until = tolerated_until(&taint, &tolerations, Timestamp::UNIX_EPOCH);
            assert_eq!(until.map(Timestamp::as_second), expect, "{tolerations:?}");
        };
        let hot = |seconds: Value| json!({"key": "hot", "operator": "Exists", "tolerationSeconds": seconds});
        check(json!([]), Some(100));
        check(json!([{"key": "hot", "operator": "Exists", "effect": "NoSchedule"}]), Some(100));
        check(json!([hot(json!(60)), hot(json!(30))]), Some(130));
        check(json!([hot(json!(-5))]), Some(100));
        check(json!([hot(json!(60)), hot(Value::Null)]), None);
        check(json!([hot(json!(i64::MAX))]), None);
    }
}
