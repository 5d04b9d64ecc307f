//! Computes a pod's next actions from its desired and observed state (`computePodActions`). It does no I/O, and the current time is passed
//! in.
//!
//! It returns the actions that can be taken now. The worker performs them, observes the pod again and repeats, until there are no actions
//! left except for delayed starts. This module does not handle a terminating pod, since none of its containers is started any more.
//!
//! Upstream: `pkg/kubelet/kuberuntime/kuberuntime_manager.go`.

use std::collections::HashMap;

use component_helpers::format_duration;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container as Spec, Pod};
use k8s_openapi::jiff;
use node_core::spec;
use node_core::waiting::Waiting;

use super::actions::{Action, KillReason};
use super::{containers, ephemeral, init, resize, restart_all};
use crate::observed::{Container, Observed, Sandbox, State};

/// The number of dead instances that are kept for each container of a pod. They are needed for `kubectl logs --previous` and for
/// `lastState` in the container's status.
const DEAD_CONTAINERS_KEPT: usize = 1;

/// Returns the actions to take now to bring the pod to its desired state.
pub fn decide(pod: &Pod, observed: &Observed, now: Timestamp) -> Vec<Action> {
    if observed.terminating {
        return Vec::new();
    }
    let Some(sandbox) = usable_sandbox(pod, observed) else {
        return replace_sandbox(pod, observed);
    };
    let mut actions = restart_all::decide(pod, observed);
    if !actions.is_empty() {
        return actions;
    }
    if let Some(container) = observed.running().find(|c| observed.awaits_hook(c)) {
        let (id, name) = (container.id.clone(), container.name.clone());
        return vec![Action::PostStart { id, name }];
    }
    resize::decide_pod(pod, observed, &mut actions);
    ephemeral::decide(pod, observed, now, &mut actions);
    match init::decide(pod, observed, sandbox, now, &mut actions) {
        init::Progress::Failed => return vec![Action::Finish],
        init::Progress::Pending => {}
        init::Progress::Initialized => {
            let alive = containers::decide(pod, observed, sandbox, now, &mut actions);
            if !alive {
                return vec![Action::Finish];
            }
        }
    }
    actions.extend(stop_sandboxes(&observed.sandboxes[1..], observed));
    actions.extend(garbage(observed));
    actions
}

fn usable_sandbox<'a>(pod: &Pod, observed: &'a Observed) -> Option<&'a Sandbox> {
    let ready = observed.sandboxes.iter().filter(|s| s.ready).count();
    let newest = observed.sandboxes.first()?;
    let host_network = spec::host_network(pod);
    let usable =
        newest.ready && ready == 1 && newest.host_network == host_network && (host_network || !newest.ips.is_empty());
    usable.then_some(newest)
}

/// Returns the actions that stop the old sandbox and create a new one. No new sandbox is created if nothing would run in it.
fn replace_sandbox(pod: &Pod, observed: &Observed) -> Vec<Action> {
    let attempt = observed.sandboxes.first().map_or(0, |s| s.attempt + 1);
    if !anything_to_run(pod, observed) {
        return vec![Action::Finish];
    }
    let mut actions: Vec<Action> = observed
        .running()
        .map(|c| kill(c, KillReason::Replaced, "Pod sandbox changed, it will be killed and re-created.".into()))
        .collect();
    actions.extend(stop_sandboxes(&observed.sandboxes, observed));
    actions.push(Action::CreateSandbox { attempt });
    actions
}

/// Returns the actions that stop these sandboxes. As in the kubelet, dead sandboxes are stopped too, since only that releases their
/// addresses.
fn stop_sandboxes(sandboxes: &[Sandbox], observed: &Observed) -> Vec<Action> {
    let is_left = |s: &&Sandbox| s.ready || !observed.stopped.contains(&s.id);
    let stop = |s: &Sandbox| Action::StopSandbox { id: s.id.clone() };
    sandboxes.iter().filter(is_left).map(stop).collect()
}

/// Returns whether any container would run in a new sandbox.
fn anything_to_run(pod: &Pod, observed: &Observed) -> bool {
    if observed.containers.is_empty() {
        return true;
    }
    // A new sandbox would run the init containers a second time.
    if spec::restart_policy(pod) == "Never" && !observed.sandboxes.is_empty() {
        return false;
    }
    let any = spec::containers(pod).iter().any(|c| match observed.latest(&c.name) {
        Some(last) if last.state == State::Exited => {
            observed.has_successor(last) || spec::restarts_after(pod, c, last.exit_code)
        }
        Some(last) if last.state != State::Created => spec::restarts_when_unhealthy(pod, c),
        _ => true,
    });
    let init_failed = spec::init_containers(pod).iter().any(|c| {
        observed
            .latest(&c.name)
            .filter(|l| !observed.is_before_restart(l))
            .is_some_and(|l| l.failed() && !spec::restarts_after(pod, c, l.exit_code))
    });
    any && !init_failed
}

/// Returns the action that kills `container`.
pub(super) fn kill(container: &Container, reason: KillReason, message: String) -> Action {
    Action::Kill { id: container.id.clone(), name: container.name.clone(), reason, message }
}

/// Returns the action that starts a container: an immediate start, or a wait if the container is in crash loop backoff.
pub(super) fn start(pod: &Pod, container: &Spec, observed: &Observed, now: Timestamp) -> Action {
    let name = container.name.clone();
    let last = observed.latest(&name);
    let crashed_at = last
        .filter(|c| c.state == State::Exited)
        .filter(|c| !observed.is_replaced(c) || restart_all::is_trigger(pod, c))
        .map(Container::finished);
    if let (Some(event), Some(backoff)) = (crashed_at, observed.backoff.get(&name))
        && let Some(until) = backoff.until(event, now)
    {
        let message = format!(
            "back-off {} restarting failed container={name} pod={}",
            format_duration(backoff.delay()),
            spec::format_pod(pod)
        );
        return Action::Hold { name, until, waiting: Waiting { reason: "CrashLoopBackOff".into(), message } };
    }
    let restart_count =
        last.map_or(0, |c| if c.state == State::Created { c.restart_count } else { c.restart_count + 1 });
    Action::Start { name, restart_count, crashed_at }
}

/// Returns the actions that remove dead containers beyond those that are kept, and old sandboxes that have no containers left.
fn garbage(observed: &Observed) -> Vec<Action> {
    let mut dead: HashMap<&str, usize> = HashMap::new();
    let mut kept_sandboxes: Vec<&str> = Vec::new();
    let mut actions = Vec::new();
    for (index, container) in observed.containers.iter().enumerate() {
        let newest = !observed.containers[..index].iter().any(|c| c.name == container.name);
        let count = dead.entry(&container.name).or_default();
        let spare = !newest && container.state != State::Running && *count >= DEAD_CONTAINERS_KEPT;
        *count += usize::from(!newest && container.state != State::Running);
        if spare {
            actions.push(Action::RemoveContainer { id: container.id.clone() });
        } else {
            kept_sandboxes.push(&container.sandbox_id);
        }
    }
    let old = observed.sandboxes.iter().skip(1).filter(|s| !s.ready && !kept_sandboxes.contains(&s.id.as_str()));
    actions.extend(old.map(|s| Action::RemoveSandbox { id: s.id.clone() }));
    actions
}

#[cfg(test)]
#[path = "decide_tests.rs"]
mod tests;
