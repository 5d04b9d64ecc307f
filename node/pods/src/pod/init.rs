//! Decides the next actions for a pod's init containers, which run one after another while sidecars (KEP-753) keep running. It does no I/O.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container as Spec, Pod};
use k8s_openapi::jiff;
use node_core::spec;

use super::actions::{Action, KillReason};
use super::decide::{kill, start};
use super::resize;
use crate::observed::{Container, Observed, Sandbox, State};

/// The progress of a pod's initialization.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Progress {
    /// The pod's initialization is not finished, so its regular containers have to wait.
    Pending,
    /// Ordinary containers may run.
    Initialized,
    /// An init container has failed and will not be restarted, so the pod has failed too.
    Failed,
}

/// Adds the actions for the pod's init containers, and returns the progress of initialization.
pub(super) fn decide(
    pod: &Pod,
    observed: &Observed,
    sandbox: &Sandbox,
    now: Timestamp,
    actions: &mut Vec<Action>,
) -> Progress {
    let counts = |c: &&Container| c.sandbox_id == sandbox.id && !observed.is_before_restart(c);
    let here = |name: &str| observed.latest(name).filter(counts);
    let initialized = spec::containers(pod).iter().any(|c| here(&c.name).is_some());
    let specs = spec::init_containers(pod);
    // The last init container that ran shows how far it is: those before it may have been collected as garbage.
    let reached = specs.iter().rposition(|c| here(&c.name).is_some());
    for (index, container) in specs.iter().enumerate() {
        let passed = initialized || reached.is_some_and(|r| index < r);
        let done = if spec::is_sidecar(container) {
            sidecar(pod, container, here(&container.name), observed, now, actions) || passed
        } else if passed {
            true
        } else {
            match ordinary(pod, container, here(&container.name), observed, now, actions) {
                Progress::Initialized => true,
                other => return other,
            }
        };
        if !done {
            return Progress::Pending;
        }
    }
    Progress::Initialized
}

fn ordinary(
    pod: &Pod,
    container: &Spec,
    last: Option<&Container>,
    observed: &Observed,
    now: Timestamp,
    actions: &mut Vec<Action>,
) -> Progress {
    let restarts = spec::restarts_when_unhealthy(pod, container);
    match last {
        Some(c) if c.state == State::Running => {
            resize::decide(pod, container, c, observed, actions);
            return Progress::Pending;
        }
        Some(c) if c.state == State::Exited && observed.has_successor(c) => {}
        // The kernel may have killed only a child of its shell.
        Some(c) if c.succeeded() && c.reason == "OOMKilled" && restarts => {}
        Some(c) if c.succeeded() && c.reason == "OOMKilled" => return Progress::Failed,
        Some(c) if c.succeeded() => return Progress::Initialized,
        Some(c) if c.failed() && !spec::restarts_after(pod, container, c.exit_code) => {
            return Progress::Failed;
        }
        Some(c) if c.state == State::Unknown => {
            actions.push(kill_unknown(c));
            return Progress::Pending;
        }
        _ => {}
    }
    actions.push(start(pod, container, observed, now));
    Progress::Pending
}

/// Returns the action that kills a container in an unknown state. It may still be running, so its replacement must wait.
fn kill_unknown(container: &Container) -> Action {
    let message = "Init container is in \"unknown\" state, try killing it before restart";
    kill(container, KillReason::Unknown, message.into())
}

/// Adds the actions that keep a sidecar running. Returns true once the containers after it may start.
fn sidecar(
    pod: &Pod,
    container: &Spec,
    last: Option<&Container>,
    observed: &Observed,
    now: Timestamp,
    actions: &mut Vec<Action>,
) -> bool {
    let Some(running) = last.filter(|c| c.state == State::Running) else {
        actions.push(match last {
            Some(c) if c.state == State::Unknown => kill_unknown(c),
            _ => start(pod, container, observed, now),
        });
        return false;
    };
    let probes = observed.probe(running);
    let name = &container.name;
    if container.startup_probe.is_some() && probes.startup != Some(true) {
        if probes.startup == Some(false) {
            let message = format!("Init container {name} failed startup probe");
            actions.push(kill(running, KillReason::StartupProbe, message));
        }
        return false;
    }
    if running.hash != spec::hash(container) && !running.hash.is_empty() {
        actions.push(kill(running, KillReason::Changed, format!("Init container {name} definition changed")));
    } else if probes.liveness == Some(false) {
        actions.push(kill(running, KillReason::LivenessProbe, format!("Init container {name} failed liveness probe")));
    } else {
        resize::decide(pod, container, running, observed, actions);
    }
    true
}
