//! Computes a pod's API status from its observed state, with the kubelet's reasons and messages. It does no I/O, and callers pass in the
//! current time.
//!
//! Upstream: `pkg/kubelet/kubelet_pods.go`.

use features::Gate;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{
    Container as Spec, ContainerState, ContainerStateRunning, ContainerStateTerminated, ContainerStateWaiting,
    ContainerStatus, ContainerUser, HostIP, LinuxContainerUser, Pod, PodIP, PodStatus, VolumeMount, VolumeMountStatus,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff;
use node_core::{requirements, spec};

use super::{conditions, phase, resize, restart_all};
use crate::admission::Rejection;
use crate::interfaces::NodeFacts;
use crate::kuberuntime::mounts;
use crate::observed::{Container, Observed, State};

/// Exit code of a container that could not be found when its pod ended, as the kubelet reports it.
const LOST_EXIT_CODE: i32 = 137;
/// The total number of bytes that the termination messages of all of a pod's containers may have.
const MESSAGES_LIMIT: usize = 12 * 1024;

/// Which of a pod's container lists a container is in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ContainerType {
    Init,
    Ordinary,
    Ephemeral,
}

/// Computes the pod's status. `previous` is the last status written, whose timestamps are kept where nothing changed.
pub fn generate(pod: &Pod, observed: &Observed, previous: &PodStatus, facts: &NodeFacts, now: Timestamp) -> PodStatus {
    let now = whole_seconds(now);
    let ended_before = spec::is_pod_phase_terminal(previous.phase.as_deref());
    if ended_before && previous.container_statuses.is_none() && observed.containers.is_empty() {
        // Its node refused it.
        return previous.clone();
    }
    let statuses = |list: &[Spec], container_type: ContainerType| -> Vec<ContainerStatus> {
        list.iter().map(|c| container_status(pod, c, container_type, observed, previous, facts)).collect()
    };
    let init = statuses(spec::init_containers(pod), ContainerType::Init);
    let ordinary = statuses(spec::containers(pod), ContainerType::Ordinary);
    let ephemeral = statuses(&spec::ephemeral::containers(pod), ContainerType::Ephemeral);
    // The sandbox counts too: whoever sees the final phase may reuse the pod's address and delete its volumes.
    let still_running =
        observed.holds_devices || observed.running().next().is_some() || observed.sandboxes.iter().any(|s| s.ready);
    let ended = observed.finished || ((observed.terminating || observed.failure.is_some()) && !still_running);
    let phase = match phase::phase(pod, &init, &ordinary, ended) {
        // What the pod has is not free before all of it has ended.
        phase if still_running && spec::is_pod_phase_terminal(Some(phase)) => {
            previous.phase.as_deref().unwrap_or("Pending")
        }
        phase => phase,
    };
    let mut status = PodStatus {
        phase: Some(phase.to_string()),
        qos_class: Some(requirements::qos_class(pod).as_str().to_string()),
        start_time: previous.start_time.clone().or(Some(Time(now))),
        host_ip: facts.host_ips.first().cloned(),
        host_ips: Some(facts.host_ips.iter().map(|ip| HostIP { ip: ip.clone() }).collect()),
        observed_generation: pod.metadata.generation,
        init_container_statuses: (!init.is_empty()).then_some(init),
        container_statuses: Some(ordinary),
        ephemeral_container_statuses: (!ephemeral.is_empty()).then_some(ephemeral),
        ..Default::default()
    };
    addresses(pod, observed, previous, facts, &mut status);
    resize::report(pod, observed, &mut status);
    // A phase that has come to its end never goes back.
    if ended_before {
        status.phase = previous.phase.clone();
        status.reason = previous.reason.clone();
        status.message = previous.message.clone();
    }
    if let Some(failure) = observed.failure.as_ref().filter(|_| !still_running && !ended_before) {
        status.phase = Some("Failed".into());
        status.reason = Some(failure.reason.clone());
        status.message = Some(failure.message.clone());
    }
    normalize(&mut status);
    status.conditions = Some(conditions::conditions(pod, observed, &status, previous, now, facts.features));
    status
}

/// Sorts the container statuses by name, and truncates their messages. In a pod that has ended, a container that was waiting to start is
/// marked as terminated.
///
/// Upstream: `normalizeStatus` and `TerminatePod` in `pkg/kubelet/status/status_manager.go`.
fn normalize(status: &mut PodStatus) {
    let [init, ordinary, ephemeral] =
        [&mut status.init_container_statuses, &mut status.container_statuses, &mut status.ephemeral_container_statuses]
            .map(|list| list.as_deref_mut().unwrap_or_default());
    ordinary.sort_by(|a, b| a.name.cmp(&b.name));
    ephemeral.sort_by(|a, b| a.name.cmp(&b.name));
    if spec::is_pod_phase_terminal(status.phase.as_deref()) {
        let waits = |c: &ContainerStatus| c.state.as_ref().is_some_and(|s| s.waiting.is_some());
        let is_initialized = init.last().is_none_or(|c| c.ready) || !ordinary.iter().all(waits);
        let due = init.iter_mut().take(1).chain(ordinary.iter_mut().filter(|_| is_initialized));
        due.filter(|c| waits(c)).for_each(|c| c.state = Some(lost(None)));
    }
    let limit = MESSAGES_LIMIT / (init.len() + ordinary.len() + ephemeral.len()).max(1);
    let all = init.iter_mut().chain(ordinary).chain(ephemeral);
    let states = all.flat_map(|c| [&mut c.state, &mut c.last_state]).flatten();
    for message in states.filter_map(|s| s.terminated.as_mut()?.message.as_mut()) {
        while message.len() > limit {
            message.pop();
        }
    }
}

/// Returns the status of a pod that the node's admission has rejected.
pub(super) fn rejected(pod: &Pod, rejection: &Rejection, now: Timestamp) -> PodStatus {
    let before = pod.status.clone().unwrap_or_default();
    PodStatus {
        phase: Some("Failed".into()),
        reason: Some(rejection.reason.clone()),
        message: Some(format!("Pod was rejected: {}", rejection.message)),
        qos_class: Some(requirements::qos_class(pod).as_str().to_string()),
        start_time: before.start_time.or(Some(Time(whole_seconds(now)))),
        observed_generation: pod.metadata.generation,
        conditions: before.conditions,
        ..Default::default()
    }
}

/// Returns whether the node agent is the one that sets pod conditions of this type.
pub(crate) fn is_own_condition(type_: &str) -> bool {
    conditions::KUBELET_CONDITIONS.contains(&type_)
}

/// Truncates a time to whole seconds, since the API's times have no fractions.
fn whole_seconds(time: Timestamp) -> Timestamp {
    Timestamp::from_second(time.as_second()).unwrap_or(time)
}

fn timestamp(nanoseconds: i64) -> Option<Timestamp> {
    crate::observed::timestamp(nanoseconds).map(whole_seconds)
}

fn addresses(pod: &Pod, observed: &Observed, previous: &PodStatus, facts: &NodeFacts, status: &mut PodStatus) {
    let ips: Vec<String> = match observed.sandboxes.first() {
        _ if spec::host_network(pod) => facts.host_ips.clone(),
        Some(sandbox) if !sandbox.ips.is_empty() => sandbox.ips.clone(),
        // The runtime forgets the address of a stopped sandbox, the API keeps it.
        _ => previous.pod_ips.iter().flatten().map(|p| p.ip.clone()).collect(),
    };
    if !ips.is_empty() {
        status.pod_ip = ips.first().cloned();
        status.pod_ips = Some(ips.into_iter().map(|ip| PodIP { ip }).collect());
    }
}

fn old_status<'a>(previous: &'a PodStatus, name: &str, container_type: ContainerType) -> Option<&'a ContainerStatus> {
    let list = match container_type {
        ContainerType::Init => &previous.init_container_statuses,
        ContainerType::Ordinary => &previous.container_statuses,
        ContainerType::Ephemeral => &previous.ephemeral_container_statuses,
    };
    list.iter().flatten().find(|s| s.name == name)
}

fn container_status(
    pod: &Pod,
    container: &Spec,
    container_type: ContainerType,
    observed: &Observed,
    previous: &PodStatus,
    facts: &NodeFacts,
) -> ContainerStatus {
    let name = &container.name;
    let latest = observed.latest(name);
    let old = old_status(previous, name, container_type);
    let ended =
        observed.finished || observed.failure.is_some() || spec::is_pod_phase_terminal(previous.phase.as_deref());
    let had_ended = |o: &&ContainerStatus| o.state.as_ref().is_some_and(|s| s.terminated.is_some());
    if let Some(old) = old.filter(had_ended).filter(|_| ended && latest.is_none()) {
        // It was collected as garbage.
        return old.clone();
    }
    let (state, last_state) = states(pod, container, observed, old, facts);
    let running = latest.filter(|c| c.state == State::Running && state.running.is_some());
    // What the API said of this very container holds until a probe says otherwise: a restart of the agent changes nothing.
    let before = |c: &Container, reported: fn(&ContainerStatus) -> bool| {
        let same = |o: &&ContainerStatus| o.container_id.as_deref().is_some_and(|id| id.ends_with(&c.id));
        old.filter(same).is_some_and(reported)
    };
    let started = running.is_some_and(|c| {
        let probed = observed.probe(c).startup;
        container.startup_probe.is_none() || probed.unwrap_or_else(|| before(c, |o| o.started == Some(true)))
    });
    let init = container_type == ContainerType::Init;
    let ready = match running {
        // Nobody is sent to a container that came to look at the others.
        _ if container_type == ContainerType::Ephemeral => false,
        Some(c) if !init || spec::is_sidecar(container) => {
            let probed = observed.probe(c).readiness;
            started && (container.readiness_probe.is_none() || probed.unwrap_or_else(|| before(c, |o| o.ready)))
        }
        _ => {
            let is_done = |c: &Container| c.succeeded() && !observed.is_before_restart(c);
            init && !spec::is_sidecar(container) && latest.is_some_and(is_done)
        }
    };
    let spec_image = container.image.clone().unwrap_or_default();
    ContainerStatus {
        name: name.clone(),
        container_id: latest.map(|c| format!("{}://{}", facts.runtime_name, c.id)),
        image: latest.map(|c| c.image.clone()).filter(|i| !i.is_empty()).unwrap_or(spec_image),
        image_id: latest.map(|c| c.image_id.clone()).unwrap_or_default(),
        // A container that was created and never started is removed, and its count must not go with it.
        restart_count: latest.map_or(0, |c| c.restart_count as i32).max(old.map_or(0, |o| o.restart_count)),
        ready,
        started: (container_type != ContainerType::Ephemeral).then_some(started),
        state: Some(state),
        last_state: Some(last_state),
        // What it runs with; a change allocated to it may not be set yet.
        resources: latest.map(|_| {
            let set = running.and(observed.resize.actuated.get(name));
            let promised = container.resources.as_ref();
            set.or(promised).cloned().unwrap_or_default()
        }),
        allocated_resources: latest.and(container.resources.as_ref()).and_then(|r| r.requests.clone()),
        user: latest.and_then(user),
        stop_signal: latest
            .filter(|_| facts.features.enabled(Gate::ContainerStopSignals))
            .and_then(|c| c.stop_signal.clone()),
        volume_mounts: volume_mounts(container, observed.recursive_read_only),
        ..Default::default()
    }
}

fn user(container: &Container) -> Option<ContainerUser> {
    let user = container.user.clone()?;
    let supplemental_groups = Some(user.supplemental_groups).filter(|groups| !groups.is_empty());
    Some(ContainerUser { linux: Some(LinuxContainerUser { uid: user.uid, gid: user.gid, supplemental_groups }) })
}

fn volume_mounts(container: &Spec, features: bool) -> Option<Vec<VolumeMountStatus>> {
    let mounts = container.volume_mounts.as_ref().filter(|m| !m.is_empty())?;
    let recursive = |m: &VolumeMount| {
        let recursive = mounts::is_recursive_read_only(m, features).unwrap_or(false);
        if recursive { "Enabled" } else { "Disabled" }.to_string()
    };
    let one = |m: &VolumeMount| VolumeMountStatus {
        name: m.name.clone(),
        mount_path: m.mount_path.clone(),
        read_only: m.read_only,
        recursive_read_only: (m.read_only == Some(true)).then(|| recursive(m)),
        ..Default::default()
    };
    Some(mounts.iter().map(one).collect())
}

/// Returns the `state` and the `lastState` for a container's status.
fn states(
    pod: &Pod,
    container: &Spec,
    observed: &Observed,
    old: Option<&ContainerStatus>,
    facts: &NodeFacts,
) -> (ContainerState, ContainerState) {
    let latest = observed.latest(&container.name);
    let ended = observed.finished || observed.terminating || observed.failure.is_some();
    let ended_before = observed.previous(&container.name).filter(|c| c.state == State::Exited);
    let last = ended_before.map(|c| terminated(c, facts)).or_else(|| old.and_then(|o| o.last_state.clone()));
    let last = last.unwrap_or_default();
    let waiting = observed.waiting.get(&container.name).filter(|_| !ended);
    // Ephemeral containers take no part in a restart of all.
    let is_replaced = |c: &Container| observed.has_successor(c) && spec::container(pod, &c.name).is_some();
    match latest {
        Some(c) if c.state == State::Running && !observed.awaits_hook(c) => {
            let running = ContainerStateRunning { started_at: timestamp(c.started_at).map(Time) };
            (ContainerState { running: Some(running), ..Default::default() }, last)
        }
        Some(c) if c.state == State::Exited => match waiting {
            Some(w) if is_replaced(c) || spec::restarts_after(pod, container, c.exit_code) => {
                (waiting_state(&w.reason, &w.message), terminated(c, facts))
            }
            None if is_replaced(c) && !ended => {
                let reason = if observed.is_before_restart(c) { restart_all::REASON } else { "ContainerCreating" };
                (waiting_state(reason, ""), terminated(c, facts))
            }
            _ => (terminated(c, facts), last),
        },
        Some(c) if c.state == State::Unknown => (lost(Some(format!("{}://{}", facts.runtime_name, c.id))), last),
        _ if ended && was_running(old) && latest.is_none() => (lost(None), last),
        _ => match (waiting, spec::init_containers(pod).is_empty()) {
            (Some(w), _) => (waiting_state(&w.reason, &w.message), last),
            (None, true) => (waiting_state("ContainerCreating", ""), last),
            (None, false) => (waiting_state("PodInitializing", ""), last),
        },
    }
}

fn was_running(old: Option<&ContainerStatus>) -> bool {
    old.and_then(|o| o.state.as_ref()).is_some_and(|s| s.running.is_some())
}

fn waiting_state(reason: &str, message: &str) -> ContainerState {
    let message = (!message.is_empty()).then(|| message.to_string());
    let waiting = ContainerStateWaiting { reason: Some(reason.to_string()), message };
    ContainerState { waiting: Some(waiting), ..Default::default() }
}

fn terminated(c: &Container, facts: &NodeFacts) -> ContainerState {
    let default_reason = if c.exit_code == 0 { "Completed" } else { "Error" };
    let reason = if c.reason.is_empty() { default_reason } else { &c.reason };
    // Clients of the kubelet get a time also for a container that could not start.
    let never_started = (reason == "StartError").then_some(Timestamp::UNIX_EPOCH);
    let terminated = ContainerStateTerminated {
        exit_code: c.exit_code,
        reason: Some(reason.to_string()),
        message: (!c.message.is_empty()).then(|| c.message.clone()),
        started_at: timestamp(c.started_at).or(never_started).map(Time),
        finished_at: timestamp(c.finished_at).map(Time),
        container_id: Some(format!("{}://{}", facts.runtime_name, c.id)),
        signal: None,
    };
    ContainerState { terminated: Some(terminated), ..Default::default() }
}

fn lost(container_id: Option<String>) -> ContainerState {
    let terminated = ContainerStateTerminated {
        exit_code: LOST_EXIT_CODE,
        reason: Some("ContainerStatusUnknown".into()),
        message: Some("The container could not be located when the pod was terminated".into()),
        container_id,
        ..Default::default()
    };
    ContainerState { terminated: Some(terminated), ..Default::default() }
}

#[cfg(test)]
#[path = "status_tests.rs"]
mod tests;
