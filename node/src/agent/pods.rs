//! The last stage of startup: what runs pods. Static pods wait only for the container runtime, the API's for the node's registration too.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use k8s_cri::v1::VersionResponse;

use super::Agent;
use crate::admission::{Admitter, Allowlist};
use crate::agent::healthz::startup_check;
use crate::config::AgentConfig;
use crate::cri::runtime_features::RuntimeFeatures;
use crate::dispatch::Pods;
use crate::error::AgentError;
use crate::images::node_credentials::NodeCredentials;
use crate::images::pull::PullRecords;
use crate::kuberuntime::container_resources::Kernel;
use crate::kuberuntime::fieldref::NodeFields;
use crate::kuberuntime::resolv::ClusterDns;
use crate::kuberuntime::user_ids::UserIds;
use crate::node::{Machine, allocatable};
use crate::objects::SourceCache;
use crate::pleg;
use crate::pod::status::NodeFacts;
use crate::resources::Amount;
use crate::resources::allocation::Allocations;
use crate::resources::cgroups::Cgroups;
use crate::server::{self, Listeners};
use crate::shared::Shared;
use crate::static_pods;
use crate::tunnel::{self, TunnelTargets};
use crate::volumes::{self, ImageVolumes, LocalVolumes, Volumes};

/// Wait after the directories of volumes could not be opened.
const RETRY: Duration = Duration::from_secs(2);

/// Waits for what pods need, and starts what looks after them, their volumes and the agent's API.
pub(super) async fn start(agent: &Agent, listeners: Listeners) {
    let (config, tasks) = (&agent.config, &agent.tasks);
    let startup = startup_check(&config.health);
    startup.pending("waiting for the container runtime");
    let version = agent.runtime.ready().await;
    startup.pending("opening the pods' volumes");
    let shared = loop {
        match build_shared(agent, &version).await {
            Ok(shared) => break Arc::new(shared),
            Err(error) => {
                tracing::info!(%error, "pods cannot run yet");
                startup.fail_with_fix(error, "make the data directory writable, with free space");
            }
        }
        tokio::time::sleep(RETRY).await;
    };
    let pods = Pods::new(shared.clone(), tasks.stop.clone());
    let saved = pods.restore().await;
    tasks.keep_running("clock-watch", pods.clone(), Pods::watch_clock_steps);
    let events = (shared.cri.clone(), pods.clone());
    tasks.supervise("pleg", events, |(cri, pods), stop| {
        pleg::run(cri, pods, stop)
    });
    crate::devices::start(tasks, &shared, &pods);
    crate::shutdown::start(tasks, &shared, &pods);
    let collector = crate::gc::start(tasks, shared.clone(), pods.clone());
    let conditions = agent.conditions.clone();
    crate::eviction::start(tasks, shared.clone(), pods.clone(), collector, conditions);
    crate::resources::start(tasks, &shared);
    serve(agent, listeners, shared.clone(), pods.clone());
    static_pods::start(tasks, &shared, &pods, saved).await;
    startup.pending("waiting for the node to be registered");
    agent.registrar.registered().await;
    start_registered(agent, shared, pods);
    startup.pass();
    tracing::info!(
        node = config.node_name,
        port = config.kubelet_port,
        "the node agent is running"
    );
}

/// Starts what needs the node's object.
fn start_registered(agent: &Agent, shared: Arc<Shared>, pods: Arc<Pods>) {
    let tasks = &agent.tasks;
    if let Some(contact) = &agent.contact {
        // The first renewal may come after the first list of pods.
        contact.made(Instant::now());
    }
    let tunnels = (shared.clone(), agent.servers.clone());
    tasks.supervise("tunnels", tunnels, |(shared, servers), stop| {
        tunnel::run(shared, servers, stop)
    });
    tasks.supervise("volumes-task", shared.volumes.clone(), Volumes::run);
    tasks.supervise("volume-capacity", shared, volumes::publish_capacity);
    tasks.keep_running("pod-watch", pods, Pods::run);
}

/// The ports were bound at the start, so that one that is taken is an error of the command. A restart binds them again.
fn serve(agent: &Agent, listeners: Listeners, shared: Arc<Shared>, pods: Arc<Pods>) {
    let (stop, mut bound) = (agent.tasks.stop.clone(), Some(listeners));
    let fix = "free the agent's ports, or choose others";
    let check = agent.config.health.check("kubelet-api", fix);
    let task = check.supervise(stop.clone(), move || {
        let (bound, shared, pods, stop) =
            (bound.take(), shared.clone(), pods.clone(), stop.clone());
        async move {
            let listeners = match bound {
                Some(listeners) => listeners,
                None => server::bind(&shared.config).await?,
            };
            server::serve(listeners, shared, pods, stop).await;
            Ok::<_, AgentError>(())
        }
    });
    agent.tasks.tracker.spawn(task);
}

/// The volumes of pods, with the driver of local volumes.
async fn open_volumes(agent: &Agent) -> Result<(Volumes, LocalVolumes), AgentError> {
    let directory = &agent.config.data_dir;
    let local = LocalVolumes::open(&agent.config).await;
    let local = local.map_err(AgentError::volumes(directory))?;
    let (client, recorder) = (agent.client.clone(), agent.recorder.clone());
    let node = agent.registrar.seen.subscribe();
    let volumes = Volumes::open(directory, client, recorder, node, &agent.tasks.stop);
    let volumes = volumes.map_err(AgentError::io(directory))?;
    volumes
        .drivers()
        .add(volumes::LOCAL, Arc::new(local.clone()));
    Ok((volumes, local))
}

async fn build_shared(agent: &Agent, version: &VersionResponse) -> Result<Shared, AgentError> {
    let (config, client) = (&agent.config, &agent.client);
    let (runtime, machine) = (&agent.runtime, &agent.machine);
    let (cpu_millis, memory_bytes, disk_bytes) = allocatable(machine, config);
    let host_ips: Vec<_> = config.node_ips.iter().map(ToString::to_string).collect();
    let signed = |value: u64| i64::try_from(value).unwrap_or(i64::MAX);
    let (volumes, local_volumes) = open_volumes(agent).await?;
    let capacity = Amount {
        cpu: signed(cpu_millis),
        memory: signed(memory_bytes),
    };
    let status = runtime.cri.status(true).await.unwrap_or_default();
    *agent.runtime_features.write() = RuntimeFeatures::of(&status);
    let name = &version.runtime_name;
    let image_volumes = ImageVolumes::new(volumes.pods_dir(), &runtime.cri, name, &status);
    let cgroups = Cgroups::open(config, machine, runtime).await;
    let cpu_manager = cgroups.cpu_manager().clone();
    let pulls = config.data_dir.join("image-pulls");
    Ok(Shared {
        config: config.as_ref().clone(),
        client: client.clone(),
        cri: runtime.cri.clone(),
        recorder: agent.recorder.clone(),
        own_node: agent.registrar.own.subscribe(),
        node: agent.registrar.seen.clone(),
        runtime_features: agent.runtime_features.clone(),
        admitter: admitter(agent, capacity, signed(disk_bytes)),
        user_ids: UserIds::new(volumes.pods_dir()),
        pull_records: PullRecords::open(&pulls, &runtime.cri).await,
        kernel: Kernel::read(signed(machine.memory_bytes), &cgroups),
        allocations: Allocations::new(volumes.pods_dir().to_path_buf(), capacity, cpu_manager),
        volumes: Arc::new(volumes),
        image_volumes: image_volumes.with_snapshotter(runtime.snapshotter()),
        node_credentials: NodeCredentials::new(config),
        local_volumes,
        sources: SourceCache::new(client, agent.services.clone()),
        cgroups,
        dns: ClusterDns {
            servers: config.cluster_dns.iter().map(ToString::to_string).collect(),
            domain: config.cluster_domain.clone(),
            host: String::new(),
        },
        facts: NodeFacts {
            host_ips: host_ips.clone(),
            runtime_name: version.runtime_name.clone(),
        },
        node_fields: NodeFields {
            host_ips,
            pod_ips: Vec::new(),
            cpu_millis: signed(cpu_millis),
            memory_bytes: signed(memory_bytes),
            ephemeral_storage_bytes: signed(disk_bytes),
        },
        devices: agent.devices.clone(),
        host_ports: agent.host_ports.clone(),
        policy_gate: agent.policy_gate.clone(),
        tunnel_targets: TunnelTargets::default(),
        self_fence: agent.contact.clone(),
    })
}

fn admitter(agent: &Agent, capacity: Amount, disk_bytes: i64) -> Admitter {
    let (config, machine) = (&agent.config, &agent.machine);
    Admitter {
        nodes: kube::Api::all(agent.client.clone()),
        node_name: config.node_name.clone(),
        node: agent.registrar.seen.clone(),
        allocatable: allocatable_resources(config, machine, capacity, disk_bytes),
        runtime_features: agent.runtime_features.clone(),
        devices: agent.devices.capacities(),
        app_armor: has_app_armor(),
        sysctls: Allowlist::new(&machine.kernel, &config.allowed_unsafe_sysctls),
    }
}

/// What the machine gives to pods, by the names of resources.
fn allocatable_resources(
    config: &AgentConfig,
    machine: &Machine,
    capacity: Amount,
    disk_bytes: i64,
) -> BTreeMap<String, i64> {
    let huge_pages = machine.huge_pages.iter().map(|(size, bytes)| {
        let bytes = i64::try_from(*bytes).unwrap_or(i64::MAX);
        (format!("hugepages-{size}"), bytes)
    });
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
    Path::new("/sys/kernel/security/apparmor").exists()
        && enabled.is_ok_and(|text| text.starts_with('Y'))
}
