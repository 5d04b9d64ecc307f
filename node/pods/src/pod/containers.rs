//! Decides the next actions for a pod's regular containers. It does no I/O.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container as Spec, Pod};
use k8s_openapi::jiff;
use node_core::spec;

use super::actions::{Action, KillReason};
use super::decide::{kill, start};
use super::resize;
use crate::observed::{Container, Observed, Sandbox, State};

/// Adds the actions for the pod's regular containers. Returns false if all have ended and none will start again.
pub(super) fn decide(
    pod: &Pod,
    observed: &Observed,
    sandbox: &Sandbox,
    now: Timestamp,
    actions: &mut Vec<Action>,
) -> bool {
    let mut alive = false;
    for container in spec::containers(pod) {
        let last = observed.latest(&container.name);
        match last.filter(|c| c.sandbox_id == sandbox.id) {
            Some(running) if running.state == State::Running => {
                alive = true;
                match reason_to_kill(pod, container, running, observed) {
                    Some(kill) => actions.push(kill),
                    None => resize::decide(pod, container, running, observed, actions),
                }
            }
            Some(unknown) if unknown.state == State::Unknown => {
                alive = true;
                let message =
                    format!("Container {} is in unknown state, try killing it before restart", container.name);
                actions.push(kill(unknown, KillReason::Unknown, message));
            }
            // A container of an earlier sandbox counts as its last end: one that must not run again does not.
            _ => {
                let ended = last.filter(|c| c.state == State::Exited);
                let again =
                    |c: &Container| observed.has_successor(c) || spec::restarts_after(pod, container, c.exit_code);
                if ended.is_none_or(again) {
                    alive = true;
                    actions.push(start(pod, container, observed, now));
                }
            }
        }
    }
    alive
}

fn reason_to_kill(pod: &Pod, container: &Spec, running: &Container, observed: &Observed) -> Option<Action> {
    let name = &container.name;
    if running.hash != spec::hash(container) && !running.hash.is_empty() {
        let message = format!("Container {name} definition changed, will be restarted");
        return Some(kill(running, KillReason::Changed, message));
    }
    let probes = observed.probe(running);
    let (reason, what) = match (probes.startup, probes.liveness) {
        (Some(false), _) => (KillReason::StartupProbe, "startup"),
        (_, Some(false)) => (KillReason::LivenessProbe, "liveness"),
        _ => return None,
    };
    let again = if spec::restarts_when_unhealthy(pod, container) { ", will be restarted" } else { "" };
    Some(kill(running, reason, format!("Container {name} failed {what} probe{again}")))
}
