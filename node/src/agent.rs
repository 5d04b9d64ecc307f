//! Assembles the agent: builds its parts from the configuration, starts them in order, and stops them together.
//!
//! The container runtime, the pod network, the service proxy and DNS start at once, from what is on the disk: they need no master, and none
//! waits for another. Only `pods` waits, for the runtime and for the node's registration (docs/nodes.md).
//!
//! Upstream: `cmd/kubelet/app/server.go`.

mod network;
mod parts;
mod pods;
mod settings;

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use node_core::api;
use node_core::api::Servers;
use node_core::config::AgentConfig;
use node_core::error::AgentError;
use node_core::events::Recorder;
use node_core::self_fence::SelfFence;
use node_core::tasks::{Outcome, Tasks};
use node_network::{PolicyGate, ServiceCache};
use node_pods::host_ports::HostPorts;
use node_resources::cgroups::Driver;
use node_resources::devices::Devices;
use node_resources::machine::Machine;
use node_runtime::container_runtime::Runtime;
use node_runtime::cri::runtime_features;
use node_server::healthz::serve_healthz;
use node_server::server;
use rustix::fs::Mode;
use tokio_util::sync::CancellationToken;

use crate::enroll::{ClusterSettings, Enrolled};
use crate::known_servers;
use crate::node::{Heartbeat, LeaseHolder, Registrar, kernel_settings, probe_disk, self_fence};

/// How long the agent's tasks may take to end.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs the node agent until `shutdown`. Containers keep running when the agent ends, and its next start takes them over.
///
/// If `enrolled` is set, the agent gets its settings from the cluster and renews its certificates. In that case the caller serves
/// `/healthz` ([`serve_healthz`]), because the caller already has to wait before it can start the agent. Otherwise the node belongs to a
/// master, which provides its settings and certificates.
#[inline(never)] // Boxed, so that this crate compiles it (docs/adr/0002).
pub fn run(
    config: AgentConfig,
    enrolled: Option<Enrolled>,
    shutdown: CancellationToken,
) -> BoxFuture<'static, Result<(), AgentError>> {
    // containerd inherits the umask. A stricter one would close volumes and each container's root directory to users other than root.
    rustix::process::umask(Mode::WGRP | Mode::WOTH);
    Box::pin(async move {
        let stop = shutdown.child_token();
        let _guard = stop.clone().drop_guard();
        let port = enrolled.as_ref().map_or(config.healthz_port, |_| 0);
        let healthz = serve_healthz(port, config.health.clone(), stop.clone()).await?;
        let mut outcome = Ok(());
        while outcome.is_ok() && !stop.is_cancelled() {
            outcome = run_once(config.clone(), enrolled.as_ref(), stop.child_token()).await;
        }
        stop.cancel();
        // The port is free when this returns.
        let _ = healthz.await;
        outcome
    })
}

/// Runs the agent once. Returns at `stop`, on an error, or when the agent must restart because its settings or its Node have changed.
async fn run_once(mut config: AgentConfig, enrolled: Option<&Enrolled>, stop: CancellationToken) -> Outcome {
    let (tasks, mut ended) = Tasks::new(config.health.clone(), stop.clone());
    let mut started = None;
    let run = async {
        let mut joined = None;
        if let Some(enrolled) = enrolled {
            let settings = enrolled.settings().await?;
            settings::apply(&settings, &mut config);
            joined = Some((enrolled, settings));
        }
        let masters_settings = settings::apply_masters(&mut config);
        let listeners = server::bind(&config).await?;
        let agent: &Agent = started.insert(Agent::start(config, joined, tasks.clone())?);
        let run = async {
            pods::start(agent, listeners).await;
            std::future::pending::<Outcome>().await
        };
        tokio::select! {
            outcome = run => outcome,
            () = settings::outdated(&agent.config, masters_settings) => Ok(()),
        }
    };
    let outcome = tokio::select! {
        outcome = run => outcome,
        Some(outcome) = ended.recv() => outcome,
        () = stop.cancelled() => Ok(()),
    };
    stop.cancel();
    tasks.tracker.close();
    let ended = tokio::time::timeout(SHUTDOWN_TIMEOUT, tasks.tracker.wait()).await;
    if ended.is_err() {
        tracing::warn!("some of the node agent's tasks did not stop in time");
    }
    // After the tasks, since the registration would undo it.
    if let Some(agent) = started.filter(Agent::should_withdraw_fence) {
        self_fence::withdraw(agent.client.clone(), &agent.config).await;
    }
    outcome
}

/// The node agent's configuration, API clients and shared components that are created as soon as the agent starts.
struct Agent {
    config: Arc<AgentConfig>,
    tasks: Tasks,
    client: kube::Client,
    heartbeat_client: kube::Client,
    /// The API client that reads the objects that pods need. While the node is offline, the client answers from the responses that were
    /// saved earlier in the agent's offline `store`.
    pods_client: kube::Client,
    store: node_offline::Store,
    servers: Servers,
    failover: api::Failover,
    machine: Machine,
    devices: Arc<Devices>,
    runtime: Runtime,
    runtime_features: runtime_features::SharedFeatures,
    recorder: Recorder,
    registrar: Arc<Registrar>,
    services: Arc<ServiceCache>,
    host_ports: Arc<HostPorts>,
    policy_gate: Arc<PolicyGate>,
    conditions: node_resources::eviction::Conditions,
    /// The bytes that local volumes have reserved on the disk that holds pods' ephemeral storage.
    volume_bytes: tokio::sync::watch::Sender<u64>,
    fence: Option<SelfFence>,
    /// Whether the API's pods have been listed, so that each has a worker.
    knows_pods: tokio::sync::watch::Sender<bool>,
}

impl Agent {
    fn start(
        config: AgentConfig,
        joined: Option<(&Enrolled, ClusterSettings)>,
        tasks: Tasks,
    ) -> Result<Agent, AgentError> {
        let config = Arc::new(config);
        let (ca, identity) = (config.server_ca.clone(), config.client_identity.clone());
        let api::Clients { general: client, heartbeat: heartbeat_client, servers, failover } =
            api::Clients::new(&config.servers, ca, identity, &config.health)?;
        // Whoever writes there first reports a failure, and tries again.
        let _ = std::fs::create_dir_all(&config.data_dir);
        kernel_settings::apply();
        crate::halt::save_dns_address(&config);
        let machine = Machine::read(&config.data_dir);
        node_resources::enforcement::check(&config.kubelet, config.settings.is_some(), &machine)?;
        let registrar = Registrar::new(client.clone(), config.clone(), machine.architecture, joined.is_none());
        let (host_ports, host_ports_now) = HostPorts::new();
        let own_driver = || Driver::for_own_runtime(&config.data_dir, config.kubelet.cgroup_driver);
        let runtime = Runtime::new(&config, own_driver)?;
        let cri = runtime.cri.clone();
        let devices = Devices::load(&config.data_dir, &machine.boot_id, client.clone(), cri, config.features);
        let store = node_offline::Store::default();
        let node = registrar.seen.subscribe();
        let agent = Agent {
            pods_client: crate::offline::client(&config, &client, &store),
            store,
            runtime,
            devices: Arc::new(devices),
            runtime_features: runtime_features::SharedFeatures::default(),
            recorder: Recorder::start(client.clone(), &config.node_name, node, &tasks, config.features),
            registrar: Arc::new(registrar),
            services: Arc::new(ServiceCache::empty()),
            host_ports: Arc::new(host_ports),
            policy_gate: Arc::default(),
            conditions: Default::default(),
            volume_bytes: Default::default(),
            fence: config.self_fence.then(SelfFence::default),
            knows_pods: Default::default(),
            config,
            tasks,
            client,
            heartbeat_client,
            servers,
            failover,
            machine,
        };
        let (tracker, stop) = (&agent.tasks.tracker, &agent.tasks.stop);
        agent.runtime.spawn_tasks(tracker, stop);
        node_runtime::log_rotation::start(&agent.tasks, &agent.runtime.cri, &agent.config.kubelet);
        agent.tasks.keep_running("sysctls-task", (), |()| kernel_settings::keep_running());
        api::serve_on_loopback(&agent.config, &agent.servers, &agent.tasks);
        network::start(&agent, host_ports_now);
        agent.start_node();
        let servers_path = joined.as_ref().map(|(enrolled, _)| enrolled.servers_file());
        let watch_state = (agent.services.clone(), agent.servers.clone(), servers_path);
        agent.tasks.keep_running("servers-watch", watch_state, |(services, servers, servers_path)| {
            known_servers::watch(services, servers, servers_path)
        });
        if let Some((enrolled, settings)) = joined {
            agent.start_enrolled(enrolled, settings);
        }
        Ok(agent)
    }

    /// Returns whether this agent fences pods that are meant to keep running when it stops.
    fn should_withdraw_fence(&self) -> bool {
        let is_registered = self.registrar.state.borrow().node().is_some();
        self.config.self_fence && is_registered && !self.config.shutdown.is_shutting_down()
    }

    /// Starts the tasks that keep the Node, its status and its Lease up to date.
    fn start_node(&self) {
        let (config, tasks) = (&self.config, &self.tasks);
        tasks.keep_running("disk-task", config.clone(), probe_disk);
        let registrar = (self.registrar.clone(), tasks.clone());
        tasks.keep_running("node-watch", registrar, |(registrar, tasks)| registrar.run(tasks));
        if let Some(handlers) = self.runtime.handlers() {
            let state = (self.client.clone(), self.registrar.seen.subscribe(), handlers);
            tasks.keep_running("runtime-labels", state, crate::runtime_class::label_node);
        }
        let lease = LeaseHolder {
            client: self.heartbeat_client.clone(),
            servers: self.servers.clone(),
            failover: self.failover.clone(),
            name: config.node_name.clone(),
            registration: self.registrar.state.subscribe(),
            fence: self.fence.clone(),
            check: api::check(&config.health),
        };
        tasks.keep_running("node-lease", lease, LeaseHolder::run);
        let promise = self_fence::Promise {
            config: config.clone(),
            fence: self.fence.clone(),
            registrar: self.registrar.clone(),
            knows_pods: self.knows_pods.subscribe(),
        };
        tasks.keep_running("self-fence-task", promise, self_fence::Promise::keep);
        let heartbeat = Heartbeat {
            client: self.heartbeat_client.clone(),
            config: config.clone(),
            machine: self.machine.clone(),
            cri: self.runtime.cri.clone(),
            recorder: self.recorder.clone(),
            runtime_features: self.runtime_features.clone(),
            conditions: self.conditions.clone(),
            devices: self.devices.capacities(),
            volume_bytes: self.volume_bytes.subscribe(),
            registration: self.registrar.state.subscribe(),
        };
        tasks.keep_running("node-status", heartbeat, Heartbeat::run);
    }

    /// Starts the tasks that keep the certificates and settings of a node that joined with a token up to date.
    fn start_enrolled(&self, enrolled: &Enrolled, settings: ClusterSettings) {
        let tasks = &self.tasks;
        let state = (enrolled.clone(), self.client.clone(), tasks.clone());
        let (servers, registrar) = (self.servers.clone(), self.registrar.clone());
        tasks.keep_running("join-task", state.clone(), move |(enrolled, client, tasks)| {
            enrolled.keep_joined(client, servers.clone(), tasks)
        });
        tasks.keep_running("settings-watch", state.clone(), move |(enrolled, client, tasks)| {
            enrolled.follow_settings(client, settings.clone(), tasks)
        });
        tasks.keep_running("renewal-task", state, move |(enrolled, client, _)| {
            let registrar = registrar.clone();
            async move {
                registrar.registered().await;
                enrolled.keep_renewed(client).await;
            }
        });
    }
}
