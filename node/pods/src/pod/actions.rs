//! The actions that bring a pod from its observed to its desired state. `decide` chooses them, and the pod's worker carries them out.

use jiff::Timestamp;
use k8s_openapi::jiff;
use node_core::waiting::Waiting;

/// The reason why a container is killed, which determines its grace period.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KillReason {
    /// The container is killed because its pod's sandbox is gone or is being replaced.
    Replaced,
    /// The container is killed because its spec has changed. A new container replaces it, regardless of the restart policy.
    Changed,
    /// The container is killed because its liveness probe failed.
    LivenessProbe,
    /// The container is killed because its startup probe failed.
    StartupProbe,
    /// The container is killed, with the minimum grace period, because the exit of another container has triggered a restart of all
    /// containers in the pod.
    RestartAll,
    /// The container is killed because its state in the runtime is unknown.
    Unknown,
}

/// One step that brings a pod towards its desired state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Create the pod's sandbox for the `attempt`th time.
    CreateSandbox { attempt: u32 },
    /// Stop a sandbox, its network and what still runs in it.
    StopSandbox { id: String },
    /// Remove a stopped sandbox.
    RemoveSandbox { id: String },
    /// Kill a container; `message` is the message of the Event.
    Kill { id: String, name: String, reason: KillReason, message: String },
    /// Run a postStart hook that was interrupted.
    PostStart { id: String, name: String },
    /// Resize the pod in place, by sending its changed requests and limits to the container runtime.
    Resize,
    /// Start a container that was started `restart_count` times before. `crashed_at` is when its previous instance exited.
    Start { name: String, restart_count: u32, crashed_at: Option<Timestamp> },
    /// Do not start a container before `until`.
    Hold { name: String, until: Timestamp, waiting: Waiting },
    /// Remove a dead container that is no longer needed.
    RemoveContainer { id: String },
    /// The pod has run to completion: stop what is left, and release its resources.
    Finish,
}
