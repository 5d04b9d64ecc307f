//! The observed state of a pod: the runtime's sandboxes and containers, probe results and backoff.
//!
//! The modules `decide` and `status` take this state and the pod's spec as their inputs. This module does not depend on how the state was
//! obtained.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use k8s_cri::v1 as cri;
use k8s_openapi::jiff;
use node_core::backoff::Backoff;
use node_core::labels;
use node_core::termination::Disruption;
use node_core::waiting::Waiting;
use node_resources::allocation::Resources;
use serde::{Deserialize, Serialize};

/// The container annotation that records how often all of the pod's containers had been restarted together before this container was
/// created.
pub(crate) const POD_RESTARTS: &str = "io.xebec.container.podRestarts";

/// A container's state in the runtime.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    Created,
    Running,
    Exited,
    Unknown,
}

/// One sandbox of the pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sandbox {
    pub id: String,
    pub(crate) attempt: u32,
    pub ready: bool,
    pub host_network: bool,
    pub(crate) ips: Vec<String>,
    pub created_at: i64,
}

/// One container of the pod, running or dead.
#[derive(Debug, Clone, PartialEq)]
pub struct Container {
    pub id: String,
    pub(crate) sandbox_id: String,
    pub name: String,
    pub image: String,
    pub(crate) image_id: String,
    pub state: State,
    pub created_at: i64,
    pub(crate) started_at: i64,
    pub(crate) finished_at: i64,
    pub exit_code: i32,
    pub reason: String,
    pub message: String,
    pub(crate) restart_count: u32,
    /// How many times all containers of the pod had been restarted together (`RestartAllContainers`) when this container was created.
    pub(crate) pod_restarts: u32,
    pub hash: String,
    pub log_path: String,
    pub(crate) user: Option<cri::LinuxContainerUser>,
    /// The signal with which the runtime stops the container, if it says so.
    pub(crate) stop_signal: Option<String>,
}

/// Converts a container runtime's timestamp, in nanoseconds since 1970, to a `Timestamp`. Returns `None` for 0, which means "never".
pub fn timestamp(nanoseconds: i64) -> Option<Timestamp> {
    (nanoseconds > 0).then(|| Timestamp::from_nanosecond(nanoseconds.into()).ok()).flatten()
}

impl Container {
    pub(crate) fn from_cri(status: &cri::ContainerStatus, sandbox_id: &str) -> Container {
        let annotation = |key: &str| status.annotations.get(key).cloned().unwrap_or_default();
        Container {
            id: status.id.clone(),
            sandbox_id: sandbox_id.to_string(),
            name: status.labels.get(labels::CONTAINER_NAME).cloned().unwrap_or_default(),
            image: status.image.as_ref().map(|i| i.image.clone()).unwrap_or_default(),
            image_id: status.image_ref.clone(),
            state: match status.state() {
                cri::ContainerState::ContainerCreated => State::Created,
                cri::ContainerState::ContainerRunning => State::Running,
                cri::ContainerState::ContainerExited => State::Exited,
                cri::ContainerState::ContainerUnknown => State::Unknown,
            },
            created_at: status.created_at,
            started_at: status.started_at,
            finished_at: status.finished_at,
            exit_code: status.exit_code,
            reason: status.reason.clone(),
            message: status.message.clone(),
            restart_count: annotation(labels::RESTART_COUNT).parse().unwrap_or(0),
            pod_restarts: annotation(POD_RESTARTS).parse().unwrap_or(0),
            hash: annotation(labels::CONTAINER_HASH),
            log_path: status.log_path.clone(),
            user: status.user.clone().and_then(|user| user.linux),
            stop_signal: None,
        }
    }

    pub(crate) fn finished(&self) -> Timestamp {
        timestamp(self.finished_at).or_else(|| timestamp(self.created_at)).unwrap_or_default()
    }

    pub fn failed(&self) -> bool {
        self.state == State::Exited && self.exit_code != 0
    }

    pub(crate) fn succeeded(&self) -> bool {
        self.state == State::Exited && self.exit_code == 0
    }
}

/// The probe results of one running container.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ProbeResults {
    /// The result of the startup probe, or `None` until it has one.
    pub startup: Option<bool>,
    /// The result of the liveness probe, or `None` until it has one.
    pub liveness: Option<bool>,
    /// The result of the readiness probe, or `None` until it has one.
    pub readiness: Option<bool>,
}

/// The progress of a change of the pod's resources (KEP-1287).
#[derive(Debug, Clone, Default)]
pub struct Resize {
    /// The resource requests and limits that were last sent to the container runtime, keyed by container name. The pod-level resources have
    /// their own key.
    pub(crate) actuated: Resources,
    /// The names of the containers for which the container runtime has not confirmed the last update of their resources.
    pub(crate) unconfirmed: BTreeSet<String>,
    /// Whether the pod's volumes in memory have yet to get their new sizes.
    pub(crate) has_outdated_volumes: bool,
    /// The reason why the node has not yet granted a pod's in-place resize: `Deferred` or `Infeasible`.
    pub pending: Option<Waiting>,
    /// The generation of the pod spec whose resources are currently being applied, or `None` if no resize is in progress.
    pub(crate) in_progress: Option<i64>,
    /// The error of the last attempt to apply a pod's resized resources.
    pub error: Option<String>,
}

/// What the pod worker has begun to do to containers and must remember itself, because the container runtime does not record it. An example
/// is that a container was killed in order to be replaced. Each field is a set of container IDs.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Intents {
    /// The containers that were killed because their spec changed. They restart at once, regardless of the restart policy.
    pub(crate) replaced: BTreeSet<String>,
    /// The containers that were killed for a failed probe, a dead sandbox or a shutdown. They restart regardless of their exit code.
    pub(crate) interrupted: BTreeSet<String>,
    /// The containers whose postStart hook has not succeeded yet.
    pub(crate) post_start: BTreeSet<String>,
}

/// The observed state of a pod: everything that its worker knows about it besides its spec.
#[derive(Debug, Clone, Default)]
pub struct Observed {
    /// The pod's sandboxes, newest first.
    pub sandboxes: Vec<Sandbox>,
    /// The pod's containers, newest first.
    pub containers: Vec<Container>,
    /// The probe results, keyed by container id.
    pub probes: BTreeMap<String, ProbeResults>,
    /// Backoff of crashed containers, by container name.
    pub backoff: BTreeMap<String, Backoff>,
    /// The reason why the last start of each container failed, keyed by container name.
    pub waiting: BTreeMap<String, Waiting>,
    pub resize: Resize,
    pub(crate) intents: Intents,
    /// The number of times that all of the pod's containers were restarted together, including a restart that is under way.
    pub(crate) pod_restarts: u32,
    /// The ids of the sandboxes that this worker has stopped. A sandbox that died by itself must still be stopped, because it keeps its IP
    /// address until then.
    pub stopped: BTreeSet<String>,
    /// Whether the pod's runtime supports recursive read-only mounts.
    pub recursive_read_only: bool,
    /// Whether a DRA driver has yet to unprepare the pod's claims. The pod gets no final phase until then.
    pub(crate) holds_devices: bool,
    /// Whether the pod is terminating permanently, for example because of its deadline or its deletion. No container is started any more.
    pub(crate) terminating: bool,
    /// Whether the pod has ended, so that nothing of it runs any more.
    pub(crate) finished: bool,
    /// The reason, such as `DeadlineExceeded`, and the message with which the agent itself has failed the pod, if it has.
    pub failure: Option<Waiting>,
    /// The `DisruptionTarget` condition to report when the agent itself has failed the pod.
    pub(crate) disruption: Option<Disruption>,
}

impl Observed {
    /// Whether the container runs, and its postStart hook has yet to succeed.
    pub(crate) fn awaits_hook(&self, container: &Container) -> bool {
        container.state == State::Running && self.intents.post_start.contains(&container.id)
    }

    /// Returns whether the container was stopped in order to be replaced, after a change of its spec or a restart of all containers.
    pub(crate) fn is_replaced(&self, container: &Container) -> bool {
        self.intents.replaced.contains(&container.id) || self.is_before_restart(container)
    }

    /// Returns whether the agent has killed this container in order to start a new instance of it.
    pub(crate) fn has_successor(&self, container: &Container) -> bool {
        self.is_replaced(container) || self.intents.interrupted.contains(&container.id)
    }

    /// Returns whether `container` was created before the last restart of all the pod's containers together.
    pub(crate) fn is_before_restart(&self, container: &Container) -> bool {
        container.pod_restarts < self.pod_restarts
    }

    /// The newest container of that name.
    pub fn latest(&self, name: &str) -> Option<&Container> {
        self.containers.iter().find(|c| c.name == name)
    }

    /// Returns the second newest instance of the container `name`: the one that ended before the newest.
    pub fn previous(&self, name: &str) -> Option<&Container> {
        self.containers.iter().filter(|c| c.name == name).nth(1)
    }

    /// Returns the pod's current sandbox, in which its containers run, or `None` if that sandbox is not ready.
    pub(crate) fn ready_sandbox(&self) -> Option<&Sandbox> {
        self.sandboxes.first().filter(|s| s.ready)
    }

    /// Returns the containers that may have a process: those that are running or in an unknown state.
    pub fn running(&self) -> impl Iterator<Item = &Container> {
        self.containers.iter().filter(|c| matches!(c.state, State::Running | State::Unknown))
    }

    pub fn probe(&self, container: &Container) -> ProbeResults {
        self.probes.get(&container.id).copied().unwrap_or_default()
    }
}
