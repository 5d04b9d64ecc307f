//! Records which devices of device plugins are assigned to which containers, and chooses the devices for a request. It does no I/O.
//!
//! Two containers have the same device only if they belong to one pod and never run at the same time.
//!
//! Upstream: `pkg/kubelet/cm/devicemanager/pod_devices.go`.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::Pod;
use node_core::spec;
use serde::{Deserialize, Serialize};

use crate::devices::RunOptions;

pub(super) type Ids = BTreeSet<String>;

/// A container's request for the devices of one resource, as its limit specifies.
#[derive(Debug, Clone, Copy)]
pub(super) struct Request<'a> {
    pub(super) pod: &'a Pod,
    pub(super) container: &'a str,
    pub(super) resource: &'a str,
    pub(super) count: usize,
}

/// The devices of one resource that are assigned to a container.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Assignment {
    /// The IDs of the assigned devices; empty while the container waits for them.
    pub(super) ids: Ids,
    /// The device plugin's response to `Allocate`, or `None` if there has been none since the machine booted.
    pub(super) options: Option<RunOptions>,
}

/// A container's device assignments, keyed by resource name.
pub(super) type OfContainer = BTreeMap<String, Assignment>;

/// The device assignments of all containers, keyed by pod UID and container name.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Assignments(BTreeMap<String, BTreeMap<String, OfContainer>>);

/// The healthy devices from which a container's device request can be satisfied.
#[derive(Debug)]
pub(super) struct Candidates {
    /// The devices that the container reuses from other containers of its pod. The container always gets these devices.
    pub(super) reused: Ids,
    pub(super) free: Ids,
}

#[derive(Debug, PartialEq, thiserror::Error)]
#[error("requested number of devices unavailable for {resource}. Requested: {requested}, Available: {available}")]
pub struct Unavailable {
    resource: String,
    requested: usize,
    available: usize,
}

impl Assignments {
    pub(super) fn owners(&self) -> Vec<String> {
        self.0.keys().cloned().collect()
    }

    pub(super) fn of_container(&self, uid: &str, container: &str) -> Option<&OfContainer> {
        self.0.get(uid)?.get(container)
    }

    /// Returns a container's assignment of a resource, adding an empty one if there is none.
    pub(super) fn entry(&mut self, uid: &str, container: &str, resource: &str) -> &mut Assignment {
        let of_pod = self.0.entry(uid.into()).or_default();
        let of_container = of_pod.entry(container.into()).or_default();
        of_container.entry(resource.into()).or_default()
    }

    pub(super) fn of_request(&mut self, request: Request<'_>) -> &mut Assignment {
        self.entry(spec::uid(request.pod), request.container, request.resource)
    }

    /// Removes all assignments of a pod, and returns whether it had any.
    pub(super) fn release(&mut self, uid: &str) -> bool {
        self.0.remove(uid).is_some()
    }

    /// Returns the assignments of one resource, each as pod UID, container name and device IDs.
    fn of_resource(&self, resource: &str) -> Vec<(&str, &str, &Ids)> {
        let mut found = Vec::new();
        for (uid, containers) in &self.0 {
            for (container, resources) in containers {
                let ids = resources.get(resource).map(|assignment| &assignment.ids);
                found.extend(ids.map(|ids| (uid.as_str(), container.as_str(), ids)));
            }
        }
        found
    }

    pub(super) fn is_requested(&self, resource: &str) -> bool {
        !self.of_resource(resource).is_empty()
    }

    /// Discards the stored `Allocate` responses, so that the plugins are asked again. After a reboot a device may have another path.
    pub(super) fn forget_responses(&mut self) {
        let containers = self.0.values_mut().flat_map(BTreeMap::values_mut);
        for assignment in containers.flat_map(BTreeMap::values_mut) {
            assignment.options = None;
        }
    }

    pub(super) fn candidates(&self, request: Request<'_>, healthy: &Ids) -> Result<Candidates, Unavailable> {
        let (mut own, mut of_pod, mut taken) = (Ids::new(), Ids::new(), Ids::new());
        for (uid, container, ids) in self.of_resource(request.resource) {
            let class = if uid != spec::uid(request.pod) {
                &mut taken
            } else if container == request.container {
                &mut own
            } else if run_together(request.pod, container, request.container) {
                &mut taken
            } else {
                &mut of_pod
            };
            class.extend(ids.iter().cloned());
        }
        let usable = healthy - &taken;
        let of_pod = &of_pod - &own;
        let reused = own.iter().chain(&of_pod).filter(|id| usable.contains(*id));
        let reused: Ids = reused.take(request.count).cloned().collect();
        let free = &(&usable - &own) - &of_pod;
        if reused.len() + free.len() < request.count {
            return Err(Unavailable {
                resource: request.resource.into(),
                requested: request.count - reused.len(),
                available: free.len(),
            });
        }
        Ok(Candidates { reused, free })
    }

    /// Assigns devices to a container that is not running. Devices in `preferred` are used only if they are free.
    pub(super) fn assign(
        &mut self,
        request: Request<'_>,
        healthy: &Ids,
        preferred: &[String],
    ) -> Result<Ids, Unavailable> {
        let Candidates { mut reused, free } = self.candidates(request, healthy)?;
        let preferred = preferred.iter().filter(|id| free.contains(*id));
        for id in preferred.chain(&free) {
            if reused.len() < request.count {
                reused.insert(id.clone());
            }
        }
        *self.of_request(request) = Assignment { ids: reused.clone(), options: None };
        Ok(reused)
    }
}

/// Returns whether two containers of a pod can run at the same time. They can unless the first to start is an init container, which ends
/// before the next starts.
fn run_together(pod: &Pod, a: &str, b: &str) -> bool {
    let mut init = spec::init_containers(pod).iter();
    let first = init.find(|container| container.name == a || container.name == b);
    first.is_none_or(spec::is_sidecar)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    const GPU: &str = "example.com/gpu";
    /// The names of the test pod's containers, in the order of their start.
    const CONTAINERS: [&str; 5] = ["init", "sidecar", "late-init", "app", "other-app"];
    /// The groups of the test pod's containers that run at the same time, one group for each stage of the pod's life.
    const STAGES: [&[&str]; 3] = [&["init"], &["sidecar", "late-init"], &["sidecar", "app", "other-app"]];

    fn pod(uid: usize) -> Pod {
        let init = json!([{"name": "init"}, {"name": "sidecar", "restartPolicy": "Always"}, {"name": "late-init"}]);
        let spec = json!({"initContainers": init, "containers": [{"name": "app"}, {"name": "other-app"}]});
        serde_json::from_value(json!({"metadata": {"uid": uid.to_string()}, "spec": spec})).unwrap()
    }

    fn ids(numbers: impl IntoIterator<Item = usize>) -> Ids {
        numbers.into_iter().map(|n| n.to_string()).collect()
    }

    fn request<'a>(pod: &'a Pod, container: &'a str, count: usize) -> Request<'a> {
        Request { pod, container, resource: GPU, count }
    }

    #[test]
    fn container_keeps_its_healthy_devices_and_gets_further_ones_by_the_plugins_preference() {
        let (mut all, first, second) = (Assignments::default(), pod(0), pod(1));
        let preferred = ["3", "unknown", "3", "2"].map(String::from);
        let mut assign = |pod, healthy| all.assign(request(pod, "app", 2), &healthy, &preferred);
        assert_eq!(assign(&first, ids(0..5)), Ok(ids([2, 3])));
        assert_eq!(assign(&second, ids(0..5)), Ok(ids([0, 1])));
        assert_eq!(assign(&second, ids(1..5)), Ok(ids([1, 4])));
        assert_eq!(
            assign(&second, ids(2..5)).unwrap_err().to_string(),
            "requested number of devices unavailable for example.com/gpu. Requested: 1, Available: 0"
        );
    }

    #[derive(Debug, Clone)]
    enum Step {
        Assign(usize, usize, usize, Vec<usize>),
        Release(usize),
        Healthy(Vec<usize>),
        Reboot,
    }

    fn step() -> impl Strategy<Value = Step> {
        let devices = || prop::collection::vec(0..8usize, 0..12);
        prop_oneof![
            8 => (0..3usize, 0..5usize, 1..4usize, devices())
                .prop_map(|(pod, container, count, preferred)| Step::Assign(pod, container, count, preferred)),
            1 => (0..3usize).prop_map(Step::Release),
            1 => devices().prop_map(Step::Healthy),
            1 => Just(Step::Reboot),
        ]
    }

    proptest! {
        #[test]
        fn no_device_is_assigned_to_two_containers_that_can_run_at_the_same_time(steps in prop::collection::vec(step(), 1..50)) {
            let (mut all, mut healthy) = (Assignments::default(), ids(0..8));
            let pods = [pod(0), pod(1), pod(2)];
            for step in steps {
                match step {
                    Step::Assign(pod, container, count, preferred) => {
                        let preferred: Vec<_> = preferred.iter().map(usize::to_string).collect();
                        let request = request(&pods[pod], CONTAINERS[container], count);
                        if let Ok(ids) = all.assign(request, &healthy, &preferred) {
                            prop_assert!(ids.len() == count && ids.is_subset(&healthy));
                        }
                    }
                    Step::Release(pod) => drop(all.release(&pod.to_string())),
                    Step::Healthy(numbers) => healthy = ids(numbers),
                    Step::Reboot => {
                        all = serde_json::from_value(json!(all)).unwrap();
                        all.forget_responses();
                    }
                }
                let held = all.of_resource(GPU);
                for (i, (uid, a, ids)) in held.iter().enumerate() {
                    for (other_uid, b, other_ids) in &held[..i] {
                        let together = STAGES.iter().any(|stage| stage.contains(a) && stage.contains(b));
                        prop_assert!(ids.is_disjoint(other_ids) || (uid == other_uid && !together));
                    }
                }
            }
        }

        /// Checks that all containers of a pod get their devices if the node has as many as the pod's effective request, which is the
        /// amount that the scheduler counts for the pod. Otherwise a pod that the scheduler has placed might not fit.
        #[test]
        fn devices_can_be_assigned_to_all_containers_if_the_pods_effective_request_is_available(counts in prop::array::uniform5(0..4usize)) {
            let [init, sidecar, late_init, app, other] = counts;
            let healthy = ids(0..init.max(sidecar + late_init).max(sidecar + app + other));
            let (mut all, pod) = (Assignments::default(), pod(0));
            for (container, count) in CONTAINERS.into_iter().zip(counts) {
                prop_assert!(all.assign(request(&pod, container, count), &healthy, &[]).is_ok());
            }
        }
    }
}
