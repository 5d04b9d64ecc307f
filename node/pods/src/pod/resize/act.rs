//! Applies a pod's new resources to its cgroup, its volumes in memory and the runtime, and reports the progress.

use std::collections::HashMap;
use std::sync::Arc;

use jiff::SignedDuration;
use k8s_openapi::api::core::v1::{Container as Spec, Pod, PodCondition};
use k8s_openapi::jiff;
use node_core::requirements::pod_resources;
use node_core::{labels, spec};
use node_resources::allocation::{POD_LEVEL, inherited_key, pod_level, with_resources};
use node_volumes::Resize;

use super::super::worker::Worker;
use super::{IN_PROGRESS, MemoryLimit, PENDING, ResizeError, check_memory, event, is_pod_outdated, outdated};

/// The delay before a failed resize is retried.
const RETRY: SignedDuration = SignedDuration::from_secs(10);

impl Worker {
    /// Asks the node to allocate the resources in the pod's current spec, as needed for an in-place resize. Returns a copy of the pod whose
    /// spec holds the resources that are actually allocated to it.
    pub(in crate::pod) async fn allocate(&mut self, pod: &Arc<Pod>) -> Arc<Pod> {
        let (allocation, pending) = self.deps.allocations.allocate(pod);
        let generation = pod.metadata.generation.unwrap_or(0);
        if let Some(why) = &pending {
            let reported = self.condition(PENDING);
            let same =
                |c: &PodCondition| c.reason.as_ref() == Some(&why.reason) && c.observed_generation == Some(generation);
            if !reported.is_some_and(same) {
                let reason = if why.reason == "Infeasible" { "ResizeInfeasible" } else { "ResizeDeferred" };
                let what = format!("Pod resize {}", why.reason);
                let message = event(&what, pod, generation, Some(&why.message));
                self.deps.recorder.warning(pod, None, reason, message);
            }
        }
        let pod = with_resources(pod, &allocation.allocated);
        if let Some(generation) = allocation.resizing
            && self.observed.resize.in_progress != Some(generation)
        {
            self.observed.resize.error = None;
            self.resize_at = None;
            let reported = self.condition(IN_PROGRESS);
            if reported.and_then(|c| c.observed_generation) != Some(generation) {
                let message = event("Pod resize started", &pod, generation, None);
                let recorder = &self.deps.recorder;
                recorder.normal(&pod, None, "ResizeStarted", message);
            }
        }
        self.observed.resize.pending = pending;
        self.observed.resize.actuated = allocation.actuated;
        self.observed.resize.unconfirmed = allocation.unconfirmed;
        self.observed.resize.has_outdated_volumes = allocation.has_outdated_volumes;
        self.observed.resize.in_progress = allocation.resizing;
        self.complete_resize(&pod).await;
        pod
    }

    fn condition(&self, type_: &str) -> Option<&PodCondition> {
        let mut conditions = self.last_status.conditions.iter().flatten();
        conditions.find(|c| c.type_ == type_)
    }

    /// Completes a resize once it has been applied to every running container.
    async fn complete_resize(&mut self, pod: &Pod) {
        let Some(generation) = self.observed.resize.in_progress else {
            return;
        };
        if !outdated(pod, &self.observed).is_empty() || is_pod_outdated(pod, &self.observed) {
            return;
        }
        self.deps.resources.limit_cgroup(pod, pod_resources(pod)).await;
        let uid = spec::uid(pod);
        let actuated = &mut self.observed.resize.actuated;
        self.deps.allocations.update(uid, |a| {
            // Unless the next resize was allocated meanwhile.
            if a.resizing == Some(generation) {
                (a.actuated, a.resizing) = (a.allocated.clone(), None);
                actuated.clone_from(&a.actuated);
            }
        });
        self.observed.resize.in_progress = None;
        self.volumes_are_stale = true;
        self.observed.resize.error = None;
        let message = event("Pod resize completed", pod, generation, None);
        let recorder = &self.deps.recorder;
        recorder.normal(pod, None, "ResizeCompleted", message);
    }

    /// Records the resources in the spec of `container` as actuated. It is called when the container starts with these resources or
    /// continues to run with them.
    pub(in crate::pod) fn actuated(&self, pod: &Pod, container: &Spec) {
        if spec::container(pod, &container.name).is_none() {
            return;
        }
        let own = container.resources.clone().unwrap_or_default();
        let name = container.name.clone();
        self.deps.allocations.update(spec::uid(pod), |a| {
            let (key, inherited) = (inherited_key(&name), pod_level(pod));
            if a.actuated.get(POD_LEVEL) == Some(&inherited) {
                a.actuated.remove(&key)
            } else {
                a.actuated.insert(key, inherited)
            };
            a.unconfirmed.remove(&name);
            a.actuated.insert(name, own);
        });
    }

    /// Sends the runtime all changed resources that need no restart. Always returns true, since the status must be updated either way.
    pub(in crate::pod) async fn resize(&mut self, pod: &Arc<Pod>) -> bool {
        let result = self.try_resize(pod).await.map_err(|error| error.to_string());
        if let Err(why) = &result {
            self.resize_at = Some(self.deps.clock.now() + RETRY);
            if self.observed.resize.error.as_ref() != Some(why) {
                let generation = self.observed.resize.in_progress.unwrap_or(0);
                let message = event("Pod resize error", pod, generation, Some(why));
                let recorder = &self.deps.recorder;
                recorder.warning(pod, None, "ResizeError", message);
            }
        }
        self.observed.resize.error = result.err();
        true
    }

    async fn try_resize(&self, pod: &Arc<Pod>) -> Result<(), ResizeError> {
        let before = pod_resources(&with_resources(pod, &self.observed.resize.actuated));
        let after = pod_resources(pod);
        let mut changes = outdated(pod, &self.observed);
        let containers_are_done = changes.is_empty();
        changes.retain(|o| !o.needs_restart());
        let uid = spec::uid(pod);
        let selector = [(labels::POD_UID, uid)];
        let stats = self.deps.runtime.list_container_stats(&selector).await;
        let stats = stats.map_err(|source| ResizeError::Stats { pod: spec::format_pod(pod), source })?;
        let used: HashMap<&str, i64> = stats
            .iter()
            .filter_map(|s| {
                let bytes = s.memory.as_ref()?.usage_bytes.as_ref()?.value;
                let id = s.attributes.as_ref()?.id.as_str();
                Some((id, i64::try_from(bytes).unwrap_or(i64::MAX)))
            })
            .collect();
        let of_pod = MemoryLimit {
            limit: after.memory_limit,
            before: before.memory_limit,
            used: self.deps.resources.memory_usage(pod),
        };
        let limit = |o: &super::Outdated<'_>| MemoryLimit {
            limit: o.desired.limits.memory,
            before: o.has.limits.memory,
            used: used.get(o.id).copied(),
        };
        let of_containers: Vec<_> = changes.iter().map(|o| (o.container.name.as_str(), limit(o))).collect();
        check_memory(&of_pod, &of_containers)?;
        let has_outdated_volumes = self.observed.resize.has_outdated_volumes;
        if has_outdated_volumes {
            self.deps.volumes.resize(pod, Resize::Shrinking).await?;
        }
        // Narrowed when all containers have followed.
        self.deps.resources.limit_cgroup(pod, before.widest(after)).await;
        for change in changes {
            let resources = self.deps.launcher.container_resources(pod, change.container);
            // If the response is lost and the user takes the resize back, the earlier resources must be sent again.
            self.deps.allocations.update(uid, |a| {
                a.unconfirmed.insert(change.container.name.clone());
            });
            let updated = self.deps.runtime.update_container(change.id, resources);
            updated.await.map_err(ResizeError::Runtime)?;
            self.actuated(pod, change.container);
        }
        if containers_are_done {
            if has_outdated_volumes {
                self.deps.volumes.resize(pod, Resize::All).await?;
            }
            self.deps.allocations.update(uid, |a| {
                // Unless the next resize was allocated meanwhile.
                a.has_outdated_volumes &= a.resizing != self.observed.resize.in_progress;
                a.actuated.insert(POD_LEVEL.into(), pod_level(pod));
            });
        }
        Ok(())
    }
}
