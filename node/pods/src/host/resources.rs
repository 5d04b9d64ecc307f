//! Implements the pod workers' `Resources` interface with the node's cgroups and devices.

use std::sync::Arc;

use dyn_async::dyn_async;
use k8s_openapi::api::core::v1::{Pod, PodStatus};
use node_core::requirements::PodResources;
use node_resources::cgroups::{CgroupError, Cgroups};
use node_resources::devices::{DeviceError, Devices};

use crate::interfaces::Resources;

pub struct HostResources {
    pub cgroups: Cgroups,
    pub devices: Arc<Devices>,
}

#[dyn_async]
impl Resources for HostResources {
    async fn create_cgroup(&self, pod: &Pod) -> Result<(), CgroupError> {
        let outcome = self.cgroups.create_pod(pod).await;
        self.cgroups.update_qos_cgroups();
        outcome
    }

    async fn limit_cgroup(&self, pod: &Pod, limits: PodResources) {
        self.cgroups.limit_pod(pod, limits).await;
        self.cgroups.update_qos_cgroups();
    }

    async fn remove_cgroup(&self, uid: &str) {
        // As in the kubelet, no process outlives its pod, whether or not the runtime knows it.
        self.cgroups.kill_pod(uid);
        self.cgroups.remove_pod(uid).await;
        self.cgroups.update_qos_cgroups();
    }

    fn has_processes(&self, uid: &str) -> bool {
        self.cgroups.pod_runs(uid)
    }

    fn memory_usage(&self, pod: &Pod) -> Option<i64> {
        self.cgroups.pod_memory(pod)
    }

    async fn prepare_devices(&self, pod: &Pod) -> Result<(), DeviceError> {
        self.devices.prepare(pod).await
    }

    async fn release_devices(&self, uid: &str) -> Result<(), DeviceError> {
        self.devices.release(uid).await
    }

    fn holds_devices(&self, uid: &str) -> bool {
        self.devices.holds(uid)
    }

    fn add_device_health(&self, pod: &Pod, status: &mut PodStatus) {
        self.devices.add_health(pod, status);
    }
}
