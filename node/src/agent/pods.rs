//! The last stage of startup, which starts the tasks that run pods. Static pods wait only for the container runtime; the API's pods also
//! wait for the node's registration.

use std::sync::Arc;
use std::time::Duration;

use node_core::error::AgentError;
use node_core::pod_set::PodSet;
use node_pods::dispatch::Pods;
use node_pods::{pleg, shutdown, static_pods};
use node_resources::cgroups::enforce;
use node_resources::{devices, enforcement, eviction, stats};
use node_runtime::gc;
use node_server::healthz::startup_check;
use node_server::server::Listeners;
use node_server::{pods_api, server, tunnel};
use node_volumes::{CapacityDependencies, Volumes};

use super::Agent;
use super::parts::Parts;
use crate::offline::Offline;
use crate::unknown_pods;

/// The retry delay after the directories of volumes could not be opened.
const RETRY: Duration = Duration::from_secs(2);

/// Waits for the prerequisites of pods, and starts the tasks for pods, their volumes and the agent's API.
pub(super) async fn start(agent: &Agent, listeners: Listeners) {
    let (config, tasks) = (&agent.config, &agent.tasks);
    let startup = startup_check(&config.health);
    startup.pending("waiting for the container runtime");
    let version = agent.runtime.ready().await;
    startup.pending("opening the pods' volumes");
    let parts = loop {
        match Parts::open(agent, &version).await {
            Ok(parts) => break parts,
            Err(error) => {
                tracing::info!(%error, "pods cannot run yet");
                startup.fail_with_fix(error, "make the data directory writable, with free space");
            }
        }
        tokio::time::sleep(RETRY).await;
    };
    let pods = parts.pods(agent);
    let saved = pods.restore().await;
    tasks.keep_running("clock-watch", pods.clone(), Pods::watch_clock_steps);
    tasks.supervise("pleg", (pods.clone(), config.health.clone()), pleg::run);
    let directory = (parts.volumes.kubelet_dir().clone(), config.health.clone());
    tasks.keep_running("kubelet-directory-task", directory, |(directory, health)| directory.keep_linked(health));
    shutdown::start(tasks, config, &pods);
    start_resources(agent, &parts, pods.clone());
    share_images(agent, &parts);
    serve(agent, &parts, listeners, pods.clone());
    let state = (parts.volumes.kubelet_dir().pods_api(), pods.clone());
    let encode = config.encode_pod;
    let features = config.features;
    tasks.keep_running("pods-api-socket", state, move |(directory, pods)| {
        pods_api::serve(directory, pods, encode, features)
    });
    startup.pending("looking for pods that the container runtime does not know");
    unknown_pods::wait_for_none(&parts.cgroups, &agent.runtime.cri, &config.health).await;
    let state = (parts.cgroups.clone(), agent.runtime.cri.clone(), config.health.clone());
    tasks.keep_running("forgotten-pods-task", state, unknown_pods::watch);
    static_pods::start(tasks, config, &agent.client, &pods, saved).await;
    let offline = Offline {
        config: config.clone(),
        masters: agent.client.clone(),
        store: agent.store.clone(),
        pods: pods.clone(),
        node: agent.registrar.seen.clone(),
        services: agent.services.clone(),
        policy_gate: agent.policy_gate.clone(),
    };
    offline.start(tasks);
    startup.pending("waiting for the node to be registered");
    agent.registrar.registered().await;
    if let Some(fence) = &agent.fence {
        // Without a contact, each pod would be fenced at once.
        startup.pending("waiting for the first renewal of the node's Lease");
        fence.contact().await;
        fence.were_killed(node_pods::fence::take_killed(&config.data_dir, &parts.cgroups));
    }
    start_registered(agent, &parts, pods.clone());
    startup.pass();
    tracing::info!(node = config.node_name, port = config.kubelet_port, "the node agent is running");
    pods.synced().await;
    agent.knows_pods.send_replace(true);
}

/// Starts the management of devices, garbage collection, eviction and the enforcement of limits.
fn start_resources(agent: &Agent, parts: &Parts, pods: Arc<dyn PodSet>) {
    let tasks = &agent.tasks;
    let deps = Arc::new(devices::Dependencies {
        config: agent.config.clone(),
        volumes: parts.volumes.clone(),
        allocations: parts.allocations.clone(),
        node: agent.registrar.seen.clone(),
        devices: agent.devices.clone(),
    });
    devices::start(tasks, &deps, &pods);
    let deps = Arc::new(gc::Dependencies {
        config: agent.config.clone(),
        cri: agent.runtime.cri.clone(),
        recorder: agent.recorder.clone(),
        pull_records: parts.pull_records.clone(),
    });
    let collector = gc::start(tasks, deps, pods.clone());
    let deps = Arc::new(eviction::Dependencies {
        config: agent.config.clone(),
        cri: agent.runtime.cri.clone(),
        recorder: agent.recorder.clone(),
        volumes: parts.volumes.clone(),
        local_volumes: parts.local_volumes.clone(),
        cgroups: parts.cgroups.clone(),
    });
    let local_volumes = parts.local_volumes.clone();
    local_volumes.record_events(agent.recorder.clone());
    tasks.keep_running("kept-volumes", local_volumes, node_volumes::LocalVolumes::expire);
    eviction::start(tasks, deps, pods, collector, agent.conditions.clone());
    let deps = Arc::new(enforce::Dependencies {
        config: agent.config.clone(),
        cri: agent.runtime.cri.clone(),
        recorder: agent.recorder.clone(),
        allocations: parts.allocations.clone(),
        cgroups: parts.cgroups.clone(),
    });
    enforcement::start(tasks, &deps);
}

/// Starts the tasks that need the node to be registered.
fn start_registered(agent: &Agent, parts: &Parts, pods: Arc<Pods>) {
    let tasks = &agent.tasks;
    let deps =
        Arc::new(tunnel::Dependencies { config: agent.config.clone(), tunnel_targets: parts.tunnel_targets.clone() });
    let tunnels = (deps, agent.servers.clone());
    tasks.supervise("tunnels", tunnels, |(deps, servers), stop| tunnel::run(deps, servers, stop));
    tasks.supervise("volumes-task", parts.volumes.clone(), Volumes::run);
    let deps = Arc::new(CapacityDependencies {
        config: agent.config.clone(),
        client: agent.client.clone(),
        local_volumes: parts.local_volumes.clone(),
        node: agent.registrar.seen.clone(),
    });
    let weak = Arc::downgrade(&pods);
    parts.local_volumes.leave_to_pods(move || {
        let active = weak.upgrade().map(|pods| pods.active()).unwrap_or_default();
        let requests = active.iter().map(|pod| node_core::requirements::requested(pod, "ephemeral-storage"));
        requests.fold(0, u64::saturating_add_signed)
    });
    let state = (deps, agent.volume_bytes.clone());
    tasks.supervise("volume-capacity", state, |(deps, reserved), stop| {
        node_volumes::publish_capacity(deps, reserved, stop)
    });
    tasks.keep_running("pod-watch", pods, Pods::run);
}

/// Starts the embedded registry, if the node shares images.
fn share_images(agent: &Agent, parts: &Parts) {
    if let Some(registry) = parts.registry.clone() {
        let (client, stop) = (agent.client.clone(), agent.tasks.stop.clone());
        let check = agent.config.health.check("embedded-registry", "see the agent's log");
        agent
            .tasks
            .tracker
            .spawn(check.supervise(stop.clone(), move || registry.clone().run(client.clone(), stop.clone())));
    }
}

/// Starts serving the agent's API on `listeners`. They were bound when the agent started, so that a port that is in use makes the command
/// fail. If the serving task is restarted, it binds the ports again.
fn serve(agent: &Agent, parts: &Parts, listeners: Listeners, pods: Arc<Pods>) {
    let deps = Arc::new(stats::Dependencies {
        cri: agent.runtime.cri.clone(),
        volumes: parts.volumes.clone(),
        cgroups: parts.cgroups.clone(),
    });
    let stats = stats::Provider::new(deps, pods.clone());
    let deps = Arc::new(server::Dependencies {
        config: agent.config.clone(),
        client: agent.client.clone(),
        cri: agent.runtime.cri.clone(),
        volumes: parts.volumes.clone(),
        local_volumes: parts.local_volumes.clone(),
        cgroups: parts.cgroups.clone(),
        own_node: agent.registrar.own.subscribe(),
        facts: parts.facts.clone(),
        policy_gate: agent.policy_gate.clone(),
        registry: parts.registry.clone(),
    });
    let (stop, mut bound) = (agent.tasks.stop.clone(), Some(listeners));
    let fix = "free the agent's ports, or choose others";
    let check = agent.config.health.check("kubelet-api", fix);
    let task = check.supervise(stop.clone(), move || {
        let (bound, deps, pods, stop) = (bound.take(), deps.clone(), pods.clone(), stop.clone());
        let stats = stats.clone();
        async move {
            let listeners = match bound {
                Some(listeners) => listeners,
                None => server::bind(&deps.config).await?,
            };
            server::serve(listeners, deps, pods, stats, stop).await;
            Ok::<_, AgentError>(())
        }
    });
    agent.tasks.tracker.spawn(task);
}
