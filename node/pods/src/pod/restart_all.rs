//! The restart rule `RestartAllContainers` (KEP-5532): when a container exits, the pod runs again from its first init container, in the
//! same sandbox. This module does no I/O.
//!
//! Each container records how many such restarts happened before it was started. A container whose number is lower than the pod's is killed
//! and replaced. The kubelet removes the containers instead. Here their last states and logs are kept, and so is the backoff.
//!
//! Upstream: `ShouldAllContainersRestart` in `pkg/kubelet/container/helpers.go`.

use k8s_openapi::api::core::v1::Pod;
use node_core::spec;

use super::actions::{Action, KillReason};
use super::decide::kill;
use crate::observed::{Container, Observed, State};

/// The pod condition that reports a restart of all containers.
pub(super) const CONDITION: &str = "AllContainersRestarting";
/// The waiting reason of a container during a restart of all containers.
pub(super) const REASON: &str = "RestartingAllContainers";

const ACTION: &str = "RestartAllContainers";

/// Returns whether any container has a `RestartAllContainers` rule.
pub(super) fn has_rule(pod: &Pod) -> bool {
    let mut rules = spec::all_containers(pod).flat_map(|c| c.restart_policy_rules.iter().flatten());
    rules.any(|rule| rule.action == ACTION)
}

/// Returns whether the container's exit triggers a restart of all containers.
pub(super) fn is_trigger(pod: &Pod, container: &Container) -> bool {
    let rule = |own| spec::restart_rule(own, container.exit_code);
    container.state == State::Exited && spec::container(pod, &container.name).and_then(rule) == Some(ACTION)
}

/// Returns the newest observed instance of each container in the pod's spec, except for ephemeral containers.
fn latest<'a>(pod: &'a Pod, observed: &'a Observed) -> impl Iterator<Item = &'a Container> {
    spec::all_containers(pod).filter_map(|c| observed.latest(&c.name))
}

/// Returns how many times the pod's containers have all been restarted together (`RestartAllContainers`), including such a restart that is
/// due but has not happened yet.
pub(super) fn count(pod: &Pod, observed: &Observed) -> u32 {
    let after = |c: &Container| {
        let is_due = is_trigger(pod, c) && !observed.intents.replaced.contains(&c.id);
        c.pod_restarts.saturating_add(is_due.into())
    };
    latest(pod, observed).map(after).max().unwrap_or(0)
}

/// Returns the kill actions for a restart of all of the pod's containers. They kill each container that is still running from before that
/// restart, the last container first.
pub(super) fn decide(pod: &Pod, observed: &Observed) -> Vec<Action> {
    let is_left = |c: &&Container| observed.is_before_restart(c) && matches!(c.state, State::Running | State::Unknown);
    let message = |c: &Container| format!("Container {} is restarted with all others", c.name);
    let left = latest(pod, observed).filter(is_left);
    let mut kills: Vec<Action> = left.map(|c| kill(c, KillReason::RestartAll, message(c))).collect();
    kills.reverse();
    kills
}

/// Returns whether the pod is in the middle of a `RestartAllContainers` restart: the restart has been triggered, but none of the new
/// containers has been created yet.
pub(super) fn is_restarting(pod: &Pod, observed: &Observed) -> bool {
    observed.pod_restarts > 0 && latest(pod, observed).all(|c| observed.is_before_restart(c))
}
