//! Opens the parts of the agent that need a running container runtime, and connects the pod workers to them.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use features::Gate;
use k8s_cri::v1::{StatusResponse, VersionResponse};
use node_core::config::AgentConfig;
use node_core::error::AgentError;
use node_core::fieldref::NodeFields;
use node_core::objects::SourceCache;
use node_core::requirements::Amount;
use node_core::sysctls::Allowlist;
use node_core::termination::Records;
use node_pods::admission::Admitter;
use node_pods::dispatch::Pods;
use node_pods::host::{ApiClient, HostLauncher, HostNetwork, HostResources, HostVolumes, SystemClock};
use node_pods::interfaces::{Dependencies, NodeFacts};
use node_pods::kuberuntime::container_resources::Kernel;
use node_pods::kuberuntime::user_ids::UserIds;
use node_pods::tunnel_targets::TunnelTargets;
use node_resources::allocation::{Allocations, ResizeRules};
use node_resources::cgroups::Cgroups;
use node_resources::cgroups::reserved::{allocatable, allocatable_huge_pages};
use node_resources::machine::Machine;
use node_runtime::cri::runtime_features::RuntimeFeatures;
use node_runtime::images::node_credentials::NodeCredentials;
use node_runtime::images::pull::{PullLimits, PullRecords};
use node_server::server::Registry;
use node_volumes::{ImageVolumes, LocalVolumes, Volumes};

use super::Agent;

/// The parts of the agent that need a running container runtime. This struct exists only during startup; each task gets clones of what it
/// uses.
pub(super) struct Parts {
    pub volumes: Arc<Volumes>,
    pub local_volumes: LocalVolumes,
    pub cgroups: Cgroups,
    pub allocations: Arc<Allocations>,
    pub pull_records: Arc<PullRecords>,
    pub registry: Option<Arc<Registry>>,
    pub tunnel_targets: Arc<TunnelTargets>,
    pub facts: NodeFacts,
    node_fields: NodeFields,
    capacity: Amount,
    runtime_status: StatusResponse,
}

fn signed(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}

impl Parts {
    pub(super) async fn open(agent: &Agent, version: &VersionResponse) -> Result<Parts, AgentError> {
        let (config, runtime, machine) = (&agent.config, &agent.runtime, &agent.machine);
        let (cpu_millis, memory_bytes, disk_bytes) = allocatable(machine, config);
        let host_ips: Vec<_> = config.node_ips.iter().map(ToString::to_string).collect();
        let (volumes, local_volumes) = open_volumes(agent).await?;
        let capacity = Amount { cpu: signed(cpu_millis), memory: signed(memory_bytes) };
        let runtime_status = runtime.cri.status(true).await.unwrap_or_default();
        *agent.runtime_features.write() = RuntimeFeatures::of(&runtime_status);
        let cgroups = Cgroups::open(config, machine, runtime).await;
        let (pods_dir, cpu_manager) = (volumes.pods_dir().to_owned(), cgroups.cpu_manager().clone());
        let pull_records = Arc::new(PullRecords::open(&config.data_dir.join("image-pulls"), &runtime.cri).await);
        let registry = |sharing| Registry::new(config.clone(), runtime.cri.clone(), pull_records.clone(), sharing);
        let rules = ResizeRules { features: config.features, swap: cgroups.swap(), cgroup_v2: cgroups.is_unified() };
        if !config.kubelet.default_pod_sysctls.0.is_empty() && !config.features.enabled(Gate::DefaultPodSysctls) {
            tracing::warn!(
                "--default-pod-sysctls has no effect: it needs a version of Kubernetes that has the feature gate DefaultPodSysctls on"
            );
        }
        Ok(Parts {
            volumes: Arc::new(volumes),
            local_volumes,
            allocations: Arc::new(Allocations::new(pods_dir, capacity, cpu_manager).with_rules(rules)),
            cgroups,
            registry: runtime.sharing.clone().map(registry),
            pull_records,
            tunnel_targets: Arc::default(),
            facts: NodeFacts {
                host_ips: host_ips.clone(),
                runtime_name: version.runtime_name.clone(),
                features: agent.config.features,
            },
            node_fields: NodeFields {
                host_ips,
                pod_ips: Vec::new(),
                cpu_millis: capacity.cpu,
                memory_bytes: capacity.memory,
                ephemeral_storage_bytes: signed(disk_bytes),
            },
            capacity,
            runtime_status,
        })
    }

    pub(super) fn pods(&self, agent: &Agent) -> Arc<Pods> {
        let (config, runtime, pods_dir) = (&agent.config, &agent.runtime, self.volumes.pods_dir());
        let (name, status) = (&self.facts.runtime_name, &self.runtime_status);
        let image_volumes = ImageVolumes::new(pods_dir, &runtime.cri, name, status);
        let volumes = Arc::new(HostVolumes {
            volumes: self.volumes.clone(),
            image_volumes: image_volumes.with_snapshotter(runtime.snapshotter()),
            sources: SourceCache::new(&agent.pods_client, agent.services.clone()),
            user_ids: UserIds::new(pods_dir),
            node_fields: self.node_fields.clone(),
        });
        let resources = Arc::new(HostResources { cgroups: self.cgroups.clone(), devices: agent.devices.clone() });
        let launcher = Arc::new(HostLauncher {
            config: config.clone(),
            client: agent.pods_client.clone(),
            cri: runtime.cri.clone(),
            recorder: agent.recorder.clone(),
            runtime_features: agent.runtime_features.clone(),
            pull_records: self.pull_records.clone(),
            pull_limits: PullLimits::new(&config.kubelet),
            peers: self.registry.clone().map(|registry| registry as _),
            node_credentials: NodeCredentials::new(config),
            kernel: Kernel::read(signed(agent.machine.memory_bytes), &self.cgroups),
            volumes: volumes.clone(),
            resources: resources.clone(),
        });
        let network = Arc::new(HostNetwork {
            backend: config.backend,
            host_ports: agent.host_ports.clone(),
            tunnel_targets: self.tunnel_targets.clone(),
            policy_gate: agent.policy_gate.clone(),
        });
        let deps = Arc::new(Dependencies {
            runtime: Arc::new(runtime.cri.clone()),
            volumes,
            api: Arc::new(ApiClient { client: agent.client.clone(), node_name: config.node_name.clone() }),
            clock: Arc::new(SystemClock),
            launcher,
            resources,
            network,
            recorder: agent.recorder.clone(),
            sandboxes: Arc::default(),
            allocations: self.allocations.clone(),
            terminations: Records::new(&config.data_dir),
            facts: self.facts.clone(),
            self_fence: agent.fence.clone(),
        });
        let state = (deps.sandboxes.clone(), config.health.clone());
        agent.tasks.keep_running("sandboxes-task", state, |(sandboxes, health)| sandboxes.report(health));
        let admitter = admitter(agent, self.capacity, self.node_fields.ephemeral_storage_bytes);
        Pods::new(deps, admitter, agent.tasks.stop.clone())
    }
}

/// Opens the manager of pods' volumes and the driver of local volumes.
async fn open_volumes(agent: &Agent) -> Result<(Volumes, LocalVolumes), AgentError> {
    let directory = &agent.config.data_dir;
    let local = LocalVolumes::open(&agent.config).await;
    let local = local.map_err(AgentError::volumes(directory))?;
    let (client, recorder) = (agent.pods_client.clone(), agent.recorder.clone());
    let node = agent.registrar.seen.subscribe();
    let store = (!agent.config.self_fence).then(|| agent.store.clone());
    let (selinux, stop) = (agent.config.runtime.selinux, &agent.tasks.stop);
    let volumes = Volumes::open(directory, client, store, recorder, node, selinux, agent.config.features, stop);
    let volumes = volumes.map_err(AgentError::io(directory))?;
    volumes.drivers().add(node_volumes::LOCAL, Arc::new(local.clone()));
    Ok((volumes, local))
}

fn admitter(agent: &Agent, capacity: Amount, disk_bytes: i64) -> Admitter {
    let (config, machine) = (&agent.config, &agent.machine);
    Admitter {
        shutdown: config.shutdown.clone(),
        node: agent.registrar.seen.clone(),
        allocatable: allocatable_resources(config, machine, capacity, disk_bytes),
        runtime_features: agent.runtime_features.clone(),
        devices: agent.devices.capacities(),
        app_armor: has_app_armor(),
        sysctls: Allowlist::new(&machine.kernel, &config.allowed_unsafe_sysctls, agent.config.features),
    }
}

/// Returns the machine's allocatable resources, keyed by resource name.
fn allocatable_resources(
    config: &AgentConfig,
    machine: &Machine,
    capacity: Amount,
    disk_bytes: i64,
) -> BTreeMap<String, i64> {
    let huge_pages = allocatable_huge_pages(machine, &config.kubelet).into_iter();
    let huge_pages = huge_pages.map(|(size, bytes)| (format!("hugepages-{size}"), signed(bytes)));
    let usual = [
        ("cpu", capacity.cpu),
        ("memory", capacity.memory),
        ("ephemeral-storage", disk_bytes),
        ("pods", config.kubelet.max_pods.into()),
    ];
    let usual = usual.map(|(name, amount)| (name.to_string(), amount));
    usual.into_iter().chain(huge_pages).collect()
}

fn has_app_armor() -> bool {
    let enabled = std::fs::read_to_string("/sys/module/apparmor/parameters/enabled");
    Path::new("/sys/kernel/security/apparmor").exists() && enabled.is_ok_and(|text| text.starts_with('Y'))
}
