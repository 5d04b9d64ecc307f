//! The one place where the agent's parts meet: built from the configuration, started in order, ended together.

mod network;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::Node;
use parking_lot::RwLock;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::abilities::Abilities;
use crate::admission::Allowlist;
use crate::allocation::Allocations;
use crate::api;
use crate::cgroups::Cgroups;
use crate::config::AgentConfig;
use crate::container_resources::Kernel;
use crate::container_runtime::{Runtime, cgroup_driver};
use crate::dispatch::Pods;
use crate::enroll::Enrolled;
use crate::error::AgentError;
use crate::events::Recorder;
use crate::fieldref::NodeFields;
use crate::network::ServiceCache;
use crate::node::{self, Heartbeat, Machine, allocatable, register, renew};
use crate::objects::Objects;
use crate::pod::status::NodeFacts;
use crate::pull::PullRecords;
use crate::resolv::ClusterDns;
use crate::resources::Amount;
use crate::self_fence::Contact;
use crate::shared::{HostPorts, Shared};
use crate::tunnel::{self, PodPlaces};
use crate::user_ids::UserIds;
use crate::volumes::{self, ImageVolumes, LocalVolumes, Volumes};
use crate::{healthz, kernel_settings, known_servers, pleg, server};

/// How long the agent's tasks may take to end.
const STOP_LIMIT: Duration = Duration::from_secs(5);

/// Runs the node agent until `shutdown`. Containers keep running when it ends: the next start takes them over.
/// The certificates of a node that is `enrolled` are kept good; those of any other are somebody else's to renew.
#[inline(never)] // Boxed, so that this crate compiles it (docs/adr/0002).
pub fn run(
    config: AgentConfig,
    enrolled: Option<Enrolled>,
    shutdown: CancellationToken,
) -> BoxFuture<'static, Result<(), AgentError>> {
    Box::pin(run_agent(config, enrolled, shutdown))
}

async fn run_agent(
    config: AgentConfig,
    enrolled: Option<Enrolled>,
    shutdown: CancellationToken,
) -> Result<(), AgentError> {
    std::fs::create_dir_all(&config.data_dir).map_err(AgentError::io(&config.data_dir))?;
    // Everything ends with this token: by the caller's wish, or when this function returns early.
    let stop = shutdown.child_token();
    let _guard = stop.clone().drop_guard();
    let tasks = TaskTracker::new();
    let (client, servers) = api::client(&config)?;
    let kept = enrolled.as_ref().map(Enrolled::servers_file);
    if let Some(enrolled) = enrolled {
        tasks.spawn(enrolled.keep_renewed(client.clone(), stop.clone()));
    }
    let healthz = healthz::bind(config.healthz_port).await?;
    let listener = server::bind(&config).await?;
    let machine = Machine::read(&config.data_dir);
    kernel_settings::apply();
    crate::halt::note(&config);
    let local_volumes = LocalVolumes::open(&config).await;
    let local_volumes = local_volumes.map_err(AgentError::volumes(&config.data_dir))?;
    let config = Arc::new(config);
    let runtime = Runtime::new(&config)?;
    runtime.spawn_tasks(&tasks, &stop);
    let node = tokio::select! {
        node = register(client.clone(), &config, &machine) => node?,
        () = shutdown.cancelled() => return Ok(()),
    };
    let services = ServiceCache::start(client.clone(), stop.clone());
    let (host_ports, host_ports_now) = HostPorts::new();
    let shared = build_shared(
        &config,
        &client,
        &runtime,
        &machine,
        &node,
        services,
        host_ports,
        local_volumes,
        &stop,
    )
    .await?;
    let shared = Arc::new(shared);
    tasks.spawn(tunnel::keep(shared.clone(), servers.clone(), stop.clone()));
    tasks.spawn(known_servers::follow(
        shared.services.clone(),
        servers,
        kept,
        stop.clone(),
    ));
    start_node(&tasks, &shared, node, machine, &runtime, &stop);
    network::serve_services(&tasks, &shared, host_ports_now, &stop);
    let pods = start_pods(&tasks, &shared, &runtime, &stop);
    tasks.spawn(healthz::serve(healthz, config.health.clone(), stop.clone()));
    tasks.spawn(server::serve(listener, shared, pods, stop.clone()));
    tracing::info!(
        node = config.node_name,
        port = config.kubelet_port,
        "the node agent runs"
    );
    stop.cancelled().await;
    tasks.close();
    let ended = tokio::time::timeout(STOP_LIMIT, tasks.wait()).await;
    if ended.is_err() {
        tracing::warn!("some of the node agent's tasks did not end in time");
    }
    Ok(())
}

/// Starts what looks after pods, their volumes and their logs.
fn start_pods(
    tasks: &TaskTracker,
    shared: &Arc<Shared>,
    runtime: &Runtime,
    stop: &CancellationToken,
) -> Arc<Pods> {
    tasks.spawn(shared.volumes.clone().run(stop.clone()));
    tasks.spawn(volumes::keep_told(shared.clone(), stop.clone()));
    let pods = Pods::new(shared.clone(), stop.clone());
    tasks.spawn(pods.clone().run());
    tasks.spawn(pleg::run(runtime.cri.clone(), pods.clone(), stop.clone()));
    pods
}

/// The volumes of pods, with the driver of those that lie on this node.
fn open_volumes(
    config: &AgentConfig,
    client: &kube::Client,
    recorder: &Recorder,
    node: watch::Receiver<Arc<Node>>,
    local: &LocalVolumes,
    stop: &CancellationToken,
) -> Result<Volumes, AgentError> {
    let (client, recorder) = (client.clone(), recorder.clone());
    let volumes = Volumes::open(&config.data_dir, client, recorder, node, stop);
    let volumes = volumes.map_err(AgentError::io(&config.data_dir))?;
    let local = Arc::new(local.clone());
    volumes.drivers().add(volumes::LOCAL, local);
    Ok(volumes)
}

/// Starts what keeps the node's object, Lease, network and images true.
fn start_node(
    tasks: &TaskTracker,
    shared: &Arc<Shared>,
    node: Node,
    machine: Machine,
    runtime: &Runtime,
    stop: &CancellationToken,
) {
    let config = Arc::new(shared.config.clone());
    let client = &shared.client;
    let back = Arc::new(Notify::new());
    let heartbeat = Heartbeat {
        client: client.clone(),
        config,
        machine,
        cri: runtime.cri.clone(),
        recorder: shared.recorder.clone(),
        written: node.status.clone().unwrap_or_default(),
        abilities: shared.abilities.clone(),
        back: back.clone(),
    };
    let contact = shared.self_fence.clone();
    tasks.spawn(renew(client.clone(), node, contact, back, stop.clone()));
    tasks.spawn(heartbeat.run(stop.clone()));
    let own = runtime.is_own();
    tasks.spawn(network::follow(shared.clone(), own, stop.clone()));
}

async fn build_shared(
    config: &Arc<AgentConfig>,
    client: &kube::Client,
    runtime: &Runtime,
    machine: &Machine,
    node: &Node,
    services: Arc<ServiceCache>,
    host_ports: HostPorts,
    local_volumes: LocalVolumes,
    stop: &CancellationToken,
) -> Result<Shared, AgentError> {
    let (cpu_millis, memory_bytes, disk_bytes) =
        allocatable(machine, &config.reserve, &config.eviction_hard);
    let host_ips = vec![config.node_ip.to_string()];
    let signed = |value: u64| i64::try_from(value).unwrap_or(i64::MAX);
    let recorder = Recorder::start(client.clone(), &config.node_name);
    let seen = watch::Sender::new(Arc::new(node.clone()));
    let node_now = seen.subscribe();
    let volumes = open_volumes(config, client, &recorder, node_now, &local_volumes, stop)?;
    let capacity = Amount {
        cpu: signed(cpu_millis),
        memory: signed(memory_bytes),
    };
    let version = runtime.ready().await;
    let status = runtime.cri.status(true).await.unwrap_or_default();
    let name = &version.runtime_name;
    let image_volumes = ImageVolumes::new(volumes.pods_dir(), &runtime.cri, name, &status);
    let cgroups = Cgroups::detect(cgroup_driver(&runtime.cri, &status).await);
    let pulls = config.data_dir.join("image-pulls");
    Ok(Shared {
        config: config.as_ref().clone(),
        client: client.clone(),
        cri: runtime.cri.clone(),
        recorder,
        own_node: node::follow(client.clone(), seen.clone(), stop.clone()),
        node: seen,
        allocatable: given(config, machine, capacity, signed(disk_bytes)),
        abilities: Arc::new(RwLock::new(Abilities::of(&status))),
        app_armor: has_app_armor(),
        sysctls: Allowlist::new(&machine.kernel, &config.allowed_unsafe_sysctls),
        user_ids: UserIds::new(volumes.pods_dir()),
        pull_records: PullRecords::open(&pulls, &runtime.cri).await,
        kernel: Kernel::read(signed(machine.memory_bytes), cgroups.is_unified()),
        allocations: Allocations::new(volumes.pods_dir().to_path_buf(), capacity),
        volumes: Arc::new(volumes),
        image_volumes,
        local_volumes,
        config_maps: Objects::new(client.clone()),
        secrets: Objects::new(client.clone()),
        claims: Objects::new(client.clone()),
        services,
        cgroups,
        dns: ClusterDns {
            server: config.cluster_dns.map(|ip| ip.to_string()),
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
        host_ports,
        pod_places: PodPlaces::default(),
        self_fence: config.self_fence.then(Contact::new),
    })
}

/// What the machine gives to pods, by the names of resources.
fn given(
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
        ("pods", config.max_pods.into()),
    ];
    let usual = usual.map(|(name, amount)| (name.to_string(), amount));
    usual.into_iter().chain(huge_pages).collect()
}

fn has_app_armor() -> bool {
    let enabled = std::fs::read_to_string("/sys/module/apparmor/parameters/enabled");
    Path::new("/sys/kernel/security/apparmor").exists()
        && enabled.is_ok_and(|text| text.starts_with('Y'))
}
