//! Prepares sandboxes and containers on the node: their configuration in CRI's terms, their mounts and their log files.
//!
//! Upstream: `pkg/kubelet/kuberuntime`, `pkg/kubelet/runtimeclass`.

use std::path::Path;
use std::sync::{Arc, LazyLock};

use dyn_async::dyn_async;
use features::{Gate, KubernetesVersion};
use k8s_cri::v1 as cri;
use k8s_openapi::api::core::v1::{Container, Pod};
use k8s_openapi::api::node::v1::RuntimeClass;
use kube::Api;
use node_core::config::AgentConfig;
use node_core::events::Recorder;
use node_core::fieldref::NodeFields;
use node_core::path_calls::on_own_thread;
use node_core::{api, spec};
use node_runtime::cri::Cri;
use node_runtime::cri::runtime_features::{HandlerFeatures, SharedFeatures};
use node_runtime::images::node_credentials::NodeCredentials;
use node_runtime::images::pull::{PullBackoff, PullLimits, PullRecords};
use node_runtime::images::sharing::Peers;
use node_runtime::logs;

use super::{HostResources, HostVolumes};
use crate::interfaces::{Isolation, Launch, Launcher, Pulled, SandboxError, StartError, Volumes};
use crate::kuberuntime::container_config::{Inputs, container_config};
use crate::kuberuntime::container_resources::{Kernel, linux_resources};
use crate::kuberuntime::env::environment;
use crate::kuberuntime::error::ConfigError;
use crate::kuberuntime::mounts::{self, Images, Mounts};
use crate::kuberuntime::resolv::{self, ClusterDns};
use crate::kuberuntime::sandbox_config::{SandboxInputs, sandbox_config};
use crate::kuberuntime::user_ids;
use crate::observed;

/// The longest hostname that the kernel accepts, in bytes.
const MAX_FQDN: usize = 64;

/// The paths of the CPUs' thermal throttling counters, which are masked in containers because they are a side channel.
static THERMAL_PATHS: LazyLock<Vec<String>> = LazyLock::new(|| {
    let cpus = std::fs::read_dir("/sys/devices/system/cpu").into_iter().flatten().flatten();
    let paths = cpus.map(|cpu| cpu.path().join("thermal_throttle")).filter(|path| path.exists());
    paths.map(|path| path.display().to_string()).collect()
});

pub struct HostLauncher {
    pub config: Arc<AgentConfig>,
    /// The API client with which RuntimeClasses and service accounts are read.
    pub client: kube::Client,
    pub cri: Cri,
    pub recorder: Recorder,
    pub runtime_features: SharedFeatures,
    pub pull_records: Arc<PullRecords>,
    pub pull_limits: PullLimits,
    pub peers: Option<Arc<dyn Peers>>,
    pub node_credentials: NodeCredentials,
    pub kernel: Kernel,
    pub volumes: Arc<HostVolumes>,
    pub resources: Arc<HostResources>,
}

#[dyn_async]
impl Launcher for HostLauncher {
    async fn isolation(&self, pod: &Pod) -> Result<Isolation, SandboxError> {
        let hostname = resolv::kernel_hostname(pod, &self.config.cluster_domain);
        if hostname.len() > MAX_FQDN {
            return Err(SandboxError::FqdnTooLong(hostname));
        }
        let handler = self.runtime_handler(pod).await?;
        let features = self.runtime_features.read().handlers.get(&handler).copied();
        let users = if spec::uses_user_namespace(pod) {
            check_user_namespaces(&handler, features)?;
            self.volumes.user_ids.allocate(spec::uid(pod))?
        } else {
            user_ids::of_node()
        };
        Ok(Isolation { handler, users, features: features.unwrap_or_default() })
    }

    fn prepare_sandbox(&self, pod: &Pod, attempt: u32, isolation: &Isolation) -> cri::PodSandboxConfig {
        for message in resolv::exceeded_limits(pod, &self.dns()) {
            self.recorder.warning(pod, None, "DNSConfigForming", message);
        }
        let config = self.sandbox_config(pod, attempt, isolation);
        if let Err(error) = std::fs::create_dir_all(&config.log_directory) {
            tracing::warn!(%error, path = config.log_directory, "failed to create the log directory");
        }
        config
    }

    async fn pull(&self, launch: &Launch<'_>, backoff: &mut PullBackoff) -> Result<Pulled, StartError> {
        self.pull_all(launch, backoff).await
    }

    async fn mount_images(&self, launch: &Launch<'_>, pulled: &Pulled) -> Result<Images, StartError> {
        self.mount_image_volumes(launch, pulled).await
    }

    async fn prepare_container(
        &self,
        launch: &Launch<'_>,
        image: cri::Image,
        images: Images,
    ) -> Result<cri::CreateContainerRequest, StartError> {
        let config = self.container_config(launch, image, images).await;
        let config = config.map_err(StartError::config)?;
        if let Err(error) = mounts::create_log_directory(launch.pod, &launch.container.name) {
            tracing::warn!(%error, "failed to create the log directory");
        }
        let sandbox = self.sandbox_config(launch.pod, launch.sandbox.attempt, &launch.isolation);
        Ok(cri::CreateContainerRequest {
            pod_sandbox_id: launch.sandbox.id.clone(),
            config: Some(config),
            sandbox_config: Some(sandbox),
        })
    }

    fn container_resources(&self, pod: &Pod, container: &Container) -> cri::LinuxContainerResources {
        linux_resources(pod, container, &self.kernel)
    }

    fn link_log(&self, launch: &Launch<'_>, id: &str) {
        let (pod, name) = (launch.pod, &launch.container.name);
        let log = Path::new(&log_directory(pod)).join(logs::log_path(name, launch.restart_count));
        if let Err(error) = logs::link(spec::namespace(pod), spec::name(pod), name, id, &log) {
            tracing::debug!(%error, "failed to symlink a container log");
        }
    }

    fn remove_container_files(&self, pod: &Pod, container: &observed::Container) {
        let (name, log) = (&container.name, Path::new(&container.log_path));
        if container.log_path.is_empty() {
            return;
        }
        logs::remove(spec::namespace(pod), spec::name(pod), name, &container.id, log);
        let pod_dir = self.volumes.pod_dir(spec::uid(pod));
        let message = mounts::termination_log_path(&pod_dir, name, container.restart_count);
        let _ = std::fs::remove_file(message);
    }

    async fn remove_logs(&self, pod: &Pod) {
        let _ = tokio::fs::remove_dir_all(log_directory(pod)).await;
    }
}

impl HostLauncher {
    async fn runtime_handler(&self, pod: &Pod) -> Result<String, SandboxError> {
        let name = pod.spec.as_ref().and_then(|s| s.runtime_class_name.clone());
        let Some(name) = name.filter(|n| !n.is_empty()) else {
            return Ok(String::new());
        };
        let classes: Api<RuntimeClass> = Api::all(self.client.clone());
        let found = classes.get(&name).await;
        found.map(|class| class.handler).map_err(|error| {
            if api::is_not_found(&error) {
                SandboxError::RuntimeClassNotFound(name)
            } else {
                SandboxError::RuntimeClassLookup { name, source: Box::new(error) }
            }
        })
    }

    /// Returns the DNS settings of the cluster and the host. The host's `resolv.conf` is read on each call, since the host may have moved
    /// to another network.
    fn dns(&self) -> ClusterDns {
        let config = &self.config;
        let file = config.resolv_conf.clone().unwrap_or_else(node_network::host_resolv_conf);
        let families = config.node_ips.iter().filter(|_| config.features.since(KubernetesVersion::V1_38));
        ClusterDns {
            servers: config.cluster_dns.iter().map(ToString::to_string).collect(),
            domain: config.cluster_domain.clone(),
            host: std::fs::read_to_string(file).unwrap_or_default(),
            fallback: families.map(|ip| net_util::loopback_of(*ip).to_string()).collect(),
        }
    }

    pub(super) fn sandbox_config(&self, pod: &Pod, attempt: u32, isolation: &Isolation) -> cri::PodSandboxConfig {
        let inputs = SandboxInputs {
            dns: &self.dns(),
            cgroup_parent: &self.resources.cgroups.pod_parent(pod),
            users: &isolation.users,
            default_sysctls: self
                .config
                .features
                .enabled(Gate::DefaultPodSysctls)
                .then_some(&self.config.kubelet.default_pod_sysctls),
        };
        sandbox_config(pod, attempt, &inputs)
    }

    async fn container_config(
        &self,
        launch: &Launch<'_>,
        image: cri::Image,
        images: Images,
    ) -> Result<cri::ContainerConfig, ConfigError> {
        let (pod, container, mounted) = (launch.pod, launch.container, &launch.mounted);
        let environment = self.environment(launch).await?;
        let inputs = Inputs {
            image_ref: image.id,
            devices: mounts::devices(container, mounted)?,
            mounts: self.mounts(launch, images, environment.clone()).await?,
            environment,
            run_options: self.resources.devices.run_options(pod, container).await?,
            groups: mounted.groups.iter().copied().collect(),
            target_id: launch.target_id.clone(),
            restart_count: launch.restart_count,
            image_uid: image.uid.map(|u| u.value),
            image_username: image.username,
            users: launch.isolation.users.clone(),
            kernel: self.kernel.clone(),
            masked_paths: THERMAL_PATHS.clone(),
            seccomp_default: self.config.kubelet.seccomp_default,
        };
        Ok(container_config(pod, container, inputs)?)
    }

    /// Builds the container's environment. That may read files in its volumes, which may hang.
    async fn environment(&self, launch: &Launch<'_>) -> Result<Vec<(String, String)>, ConfigError> {
        let pod = launch.pod.clone();
        let container = launch.container.clone();
        let mounted = launch.mounted.clone();
        let sources = self.volumes.sources.get(&pod).await?;
        let fields = NodeFields { pod_ips: launch.pod_ips.clone(), ..self.volumes.node_fields.clone() };
        let features = self.config.features;
        Ok(on_own_thread(move || environment(&pod, &container, &sources, &fields, &mounted.paths, features)).await??)
    }

    async fn mounts(
        &self,
        launch: &Launch<'_>,
        images: Images,
        environment: Vec<(String, String)>,
    ) -> Result<Vec<cri::Mount>, ConfigError> {
        let (pod, container) = (launch.pod.clone(), launch.container.clone());
        let (mounted, pod_ips) = (launch.mounted.clone(), launch.pod_ips.clone());
        let (isolation, restart_count) = (launch.isolation.clone(), launch.restart_count);
        let (pod_dir, config) = (self.volumes.pod_dir(spec::uid(&pod)), self.config.clone());
        let mounts = on_own_thread(move || {
            Mounts {
                pod: &pod,
                container: &container,
                pod_dir,
                mounted: &mounted,
                images: &images,
                environment: &environment,
                pod_ips: &pod_ips,
                cluster_domain: &config.cluster_domain,
                restart_count,
                recursive_read_only: isolation.features.recursive_read_only,
                users: &isolation.users,
            }
            .prepare()
        });
        Ok(mounts.await??)
    }
}

fn log_directory(pod: &Pod) -> String {
    logs::log_directory(spec::namespace(pod), spec::name(pod), spec::uid(pod))
}

/// Returns an error unless the runtime handler supports user namespaces. Without a user namespace, root in the pod would be root on the
/// node.
fn check_user_namespaces(handler: &str, features: Option<HandlerFeatures>) -> Result<(), SandboxError> {
    match features {
        Some(features) if features.user_namespaces => Ok(()),
        Some(_) => Err(SandboxError::NoUserNamespaces(handler.into())),
        None => Err(SandboxError::UnknownHandler { handler: handler.into() }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_namespace_pod_is_rejected_if_its_runtime_handler_does_not_support_user_namespaces() {
        let check = |handler, features: Option<bool>, expect: Result<(), &str>| {
            let features = features.map(|user_namespaces| HandlerFeatures { user_namespaces, ..Default::default() });
            let found = check_user_namespaces(handler, features).map_err(|e| e.to_string());
            assert_eq!(found, expect.map_err(str::to_string));
        };
        check("", Some(true), Ok(()));
        check("x", Some(true), Ok(()));
        check("", Some(false), Err("can't set `spec.hostUsers: false`, runtime does not support user namespaces"));
        check(
            "x",
            None,
            Err("can't set `spec.hostUsers: false`, RuntimeClass handler \"x\" does not support user namespaces: \
                 the handler \"x\" is not known"),
        );
    }
}
