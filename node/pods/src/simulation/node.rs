//! Fake volumes, cgroups, devices, addresses and images for the pod simulation. They record which of these resources each pod holds.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use dyn_async::dyn_async;
use k8s_cri::v1 as cri;
use k8s_openapi::api::core::v1::{Container, Pod, PodStatus};
use node_core::requirements::{PodResources, amounts};
use node_core::{labels, spec};
use node_resources::cgroups::CgroupError;
use node_resources::devices::DeviceError;
use node_runtime::images::pull::PullBackoff;
use node_volumes::{Mounted, OperationError, Resize, VolumeError};
use tokio::sync::Notify;

use super::world::World;
use crate::interfaces::{Isolation, Launch, Launcher, Network, Pulled, Resources, SandboxError, StartError, Volumes};
use crate::kuberuntime::mounts::Images;
use crate::observed::{self, Sandbox};

const TOKEN_LIFETIME: Duration = Duration::from_secs(20);

pub(super) fn memory_limit(container: &Container) -> i64 {
    container.resources.as_ref().map_or(0, |r| amounts(r).limits.memory)
}

fn map<const N: usize>(pairs: [(&str, &str); N]) -> HashMap<String, String> {
    pairs.map(|(key, value)| (key.into(), value.into())).into()
}

impl World {
    fn hold(&self, pod: &Pod, kind: &'static str) {
        self.state().held.insert((spec::uid(pod).into(), kind));
    }

    fn release(&self, uid: &str, kind: &'static str) {
        let state = &mut *self.state();
        state.require(state.is_stopped(uid), super::invariants::NOTHING_TAKEN, kind);
        state.held.remove(&(uid.into(), kind));
    }
}

#[dyn_async]
impl Volumes for World {
    fn pod_dir(&self, uid: &str) -> PathBuf {
        self.directory.join("pods").join(uid)
    }

    fn known_pods(&self) -> Vec<String> {
        self.state().pods.keys().filter(|uid| self.pod_dir(uid).exists()).cloned().collect()
    }

    fn watch_objects(&self, pod: &Pod, _: &Arc<Notify>) {
        self.hold(pod, "watches");
    }

    async fn set_up(&self, pod: &Pod) -> Result<Mounted, VolumeError> {
        std::fs::create_dir_all(self.pod_dir(spec::uid(pod))).expect("a directory");
        self.hold(pod, "volumes");
        let arrived = self.transit().await;
        if self.state().faults.no_masters {
            // The request for a token times out.
            tokio::time::sleep(Duration::from_secs(10)).await;
        }
        let state = &mut *self.state();
        if arrived.is_err() || state.faults.no_masters || state.faults.no_config_map {
            return Err(VolumeError { reason: "FailedMount", message: String::new() });
        }
        state.subject(spec::uid(pod)).mounted_by = Some(state.run);
        Ok(Mounted { refresh_at: Some(state.now() + TOKEN_LIFETIME), ..Default::default() })
    }

    async fn resize(&self, _: &Pod, _: Resize) -> Result<(), OperationError> {
        Ok(self.transit().await?)
    }

    async fn unmount(&self, uid: &str) -> Result<(), OperationError> {
        self.state().subject(uid).mounted_by = None;
        self.transit().await?;
        self.release(uid, "volumes");
        Ok(())
    }

    async fn tear_down(&self, uid: &str) -> Result<(), OperationError> {
        self.release(uid, "watches");
        self.unmount(uid).await?;
        let _ = std::fs::remove_dir_all(self.pod_dir(uid));
        Ok(())
    }

    async fn unstaged(&self) {}
}

#[dyn_async]
impl Resources for World {
    async fn create_cgroup(&self, pod: &Pod) -> Result<(), CgroupError> {
        self.hold(pod, "cgroup");
        Ok(())
    }

    async fn limit_cgroup(&self, pod: &Pod, _: PodResources) {
        self.hold(pod, "cgroup");
    }

    async fn remove_cgroup(&self, uid: &str) {
        self.release(uid, "cgroup");
    }

    fn has_processes(&self, _: &str) -> bool {
        unreachable!("the simulated runtime forgets no pod")
    }

    fn memory_usage(&self, _: &Pod) -> Option<i64> {
        Some(1)
    }

    async fn prepare_devices(&self, pod: &Pod) -> Result<(), DeviceError> {
        if spec::annotation(pod, "devices").is_some() {
            self.hold(pod, "devices");
            let _ = self.transit().await;
        }
        Ok(())
    }

    async fn release_devices(&self, uid: &str) -> Result<(), DeviceError> {
        self.release(uid, "devices");
        Ok(())
    }

    fn holds_devices(&self, uid: &str) -> bool {
        self.state().held.contains(&(uid.into(), "devices"))
    }

    fn add_device_health(&self, _: &Pod, _: &mut PodStatus) {}
}

#[dyn_async]
impl Network for World {
    fn publish(&self, pod: &Pod, _: Option<&Sandbox>) {
        self.hold(pod, "address");
    }

    fn withdraw(&self, uid: &str) {
        self.release(uid, "address");
    }

    async fn policies_enforced(&self, _: &Pod, _: bool) -> Result<(), StartError> {
        Ok(())
    }
}

#[dyn_async]
impl Launcher for World {
    async fn isolation(&self, _: &Pod) -> Result<Isolation, SandboxError> {
        Ok(Isolation::default())
    }

    fn prepare_sandbox(&self, pod: &Pod, attempt: u32, _: &Isolation) -> cri::PodSandboxConfig {
        let uid = spec::uid(pod);
        cri::PodSandboxConfig {
            metadata: Some(cri::PodSandboxMetadata { uid: uid.into(), attempt, ..Default::default() }),
            labels: map([(labels::POD_UID, uid)]),
            ..Default::default()
        }
    }

    async fn pull(&self, _: &Launch<'_>, _: &mut PullBackoff) -> Result<Pulled, StartError> {
        self.transit().await.map_err(StartError::config)?;
        Ok(Pulled::default())
    }

    async fn mount_images(&self, _: &Launch<'_>, _: &Pulled) -> Result<Images, StartError> {
        Ok(Images::new())
    }

    async fn prepare_container(
        &self,
        launch: &Launch<'_>,
        _: cri::Image,
        _: Images,
    ) -> Result<cri::CreateContainerRequest, StartError> {
        let (pod, container, attempt) = (launch.pod, launch.container, launch.restart_count);
        self.hold(pod, "logs");
        let config = cri::ContainerConfig {
            metadata: Some(cri::ContainerMetadata { name: container.name.clone(), attempt }),
            labels: map([(labels::POD_UID, spec::uid(pod)), (labels::CONTAINER_NAME, &container.name)]),
            annotations: map([
                (labels::RESTART_COUNT, &attempt.to_string()),
                (labels::CONTAINER_HASH, &spec::hash(container)),
            ]),
            linux: Some(cri::LinuxContainerConfig {
                resources: Some(self.container_resources(pod, container)),
                security_context: None,
            }),
            ..Default::default()
        };
        Ok(cri::CreateContainerRequest {
            pod_sandbox_id: launch.sandbox.id.clone(),
            config: Some(config),
            sandbox_config: None,
        })
    }

    fn container_resources(&self, _: &Pod, container: &Container) -> cri::LinuxContainerResources {
        cri::LinuxContainerResources { memory_limit_in_bytes: memory_limit(container), ..Default::default() }
    }

    fn link_log(&self, _: &Launch<'_>, _: &str) {}

    fn remove_container_files(&self, _: &Pod, _: &observed::Container) {}

    async fn remove_logs(&self, pod: &Pod) {
        self.release(spec::uid(pod), "logs");
    }
}
