//! The invariants that the pod simulation checks. Some must hold at each step of the agent, and others once no more faults are injected.

use std::time::Duration;

use k8s_cri::v1::PodSandboxState;
use k8s_openapi::api::core::v1::{Container, ContainerStatus, PodStatus};
use node_core::{labels, spec};
use tokio::time::Instant;

use super::node::memory_limit;
use super::world::{Process, State, Subject};

pub(super) const NOTHING_LEFT: &str = "nothing is left behind";
pub(super) const NOTHING_TAKEN: &str = "nothing is taken from a running pod";
pub(super) const RESTARTS_OFFLINE: &str = "containers restart without masters and ConfigMaps";
pub(super) const CONVERGES: &str = "pods and their statuses converge";
pub(super) const SUCCESS_IS_REAL: &str = "a pod succeeds only if its containers have completed";
pub(super) const KILL_HAS_CAUSE: &str = "no healthy container is killed";
pub(super) const PROBES_KEEP_PHASE: &str = "probes keep their phase through a restart";
pub(super) const PRE_STOP_ONCE: &str = "one run of the agent starts a preStop hook once";

/// The default period of container probes, in milliseconds. The simulation accepts a probe that is up to `PROBE_TOLERANCE_MILLIS` late.
const PROBE_PERIOD_MILLIS: i64 = 10_000;
const PROBE_TOLERANCE_MILLIS: i64 = 10;

/// The number of calls, including readings of the clock, that the agent's pod workers may make right after an event in the simulation. The
/// limit grows by `CALLS_PER_SECOND` with each second after the event. Exceeding it means that a worker is in a busy loop.
const CALL_BURST: u64 = 2000;
const CALLS_PER_SECOND: u64 = 40;

fn containers(status: &PodStatus) -> impl Iterator<Item = &ContainerStatus> {
    status.init_container_statuses.iter().chain(&status.container_statuses).flatten()
}

impl Subject {
    fn has_hooks(&self, name: &str) -> bool {
        spec::container(&self.pod, name).is_some_and(|c| c.lifecycle.is_some())
    }

    fn policy(&self) -> &str {
        spec::restart_policy(&self.pod)
    }

    fn is_deleted(&self) -> bool {
        self.is_gone || self.pod.metadata.deletion_timestamp.is_some()
    }
}

impl State {
    /// Returns the started instances of the container `name` in the pod `uid`, the oldest first.
    fn runs(&self, uid: &str, name: &str) -> Vec<&Process> {
        self.processes.values().filter(|p| p.uid == uid && p.name == name && p.status.started_at > 0).collect()
    }

    fn require_all<const N: usize>(&mut self, subject: &str, rules: [(bool, &str); N]) {
        for (holds, invariant) in rules {
            self.require(holds, invariant, subject);
        }
    }

    pub(super) fn is_stopped(&self, uid: &str) -> bool {
        let mut ready = self.sandboxes.values().filter(|s| s.state() == PodSandboxState::SandboxReady);
        self.running(|p| p.uid == uid).is_empty() && ready.all(|s| s.labels[labels::POD_UID] != uid)
    }

    pub(super) fn count_call(&mut self) -> bool {
        self.calls.1 += 1;
        let holds = self.calls.1 < CALL_BURST + CALLS_PER_SECOND * self.calls.0.elapsed().as_secs();
        self.require(holds, "no worker spins", "");
        holds
    }

    pub(super) fn check_start(&mut self, id: &str) {
        let new = &self.processes[id];
        let (subject, earlier) = (&self.pods[&new.uid], self.runs(&new.uid, &new.name));
        let is_final = |p: &&Process| match subject.policy() {
            "Never" => true,
            "OnFailure" => p.has_completed && !p.is_faulty && !subject.may_restart,
            _ => false,
        };
        let is_initialized = new.name == "init"
            || spec::container(&subject.pod, "init").is_none()
            || self
                .runs(&new.uid, "init")
                .iter()
                .any(|p| p.sandbox == new.sandbox && !p.is_running && p.status.exit_code == 0);
        let holds = |kind| self.held.contains(&(new.uid.clone(), kind));
        let rules = [
            (earlier.iter().all(|p| !p.is_running), "no container runs twice at once"),
            (
                !new.name.starts_with("main") || !earlier.iter().any(is_final),
                "no container runs again against its policy",
            ),
            (earlier.iter().all(|p| p.attempt < new.attempt), "each restart is counted"),
            (!spec::has_ended(&subject.pod), "nothing starts in a pod that has ended"),
            (is_initialized, "init containers come first"),
            (holds("volumes") && holds("cgroup"), "a container has its volumes and its cgroup"),
        ];
        self.require_all(id, rules);
    }

    /// Checks that a liveness probe runs a whole number of probe periods after its container started. Only the first probe of each run of
    /// the agent is checked, since later ones may follow a slow probe or repeat a failed one.
    pub(super) fn check_liveness_probe(&mut self, id: &str) {
        let (run, now) = (self.run, self.nanoseconds());
        let process = self.process(id);
        let is_first = process.probed_by.replace(run) != Some(run);
        let phase = (now - process.status.started_at) / 1_000_000 % PROBE_PERIOD_MILLIS;
        self.require(!is_first || phase <= PROBE_TOLERANCE_MILLIS, PROBES_KEEP_PHASE, id);
    }

    pub(super) fn check_pre_stop(&mut self, id: &str) {
        let run = self.run;
        let process = self.process(id);
        process.kill_began.get_or_insert_with(Instant::now);
        let is_first = process.pre_stop_by.replace(run) != Some(run);
        self.require(is_first, PRE_STOP_ONCE, id);
    }

    fn has_grace_until(&self, process: &Process, time: Instant) -> bool {
        let grace = Duration::from_secs(self.pods[&process.uid].grace.unsigned_abs());
        !grace.is_zero() && process.kill_began.is_none_or(|began| time < began + grace)
    }

    pub(super) fn check_stop(&mut self, id: &str, grace_seconds: i64) {
        self.process(id).kill_began.get_or_insert_with(Instant::now);
        let process = &self.processes[id];
        if !process.is_running {
            return;
        }
        let subject = &self.pods[&process.uid];
        let is_faulty = process.is_faulty || process.has_failed_hook;
        let is_last = self.running(|p| p.uid == process.uid).len() == 1;
        let is_sidecar = process.name == "sidecar";
        // Without a hook, the beginning of its grace period is not seen here.
        let is_early =
            is_sidecar && process.pre_stop_by.is_some() && !is_last && self.has_grace_until(process, Instant::now());
        let rules = [
            (is_faulty || subject.may_end || subject.may_restart || (is_sidecar && is_last), KILL_HAS_CAUSE),
            (is_faulty || !is_early, "sidecars stop last"),
        ];
        self.require_all(id, rules);
        self.check_sigkill(id, grace_seconds);
    }

    /// Checks the invariants for a container that will get SIGKILL in `seconds`.
    pub(super) fn check_sigkill(&mut self, id: &str, seconds: i64) {
        let process = &self.processes[id];
        let subject = &self.pods[&process.uid];
        let (has_hooks, at) =
            (subject.has_hooks(&process.name), Instant::now() + Duration::from_secs(seconds.unsigned_abs()));
        let has_waited_unseen = process.name == "sidecar" && !has_hooks && process.kill_began.is_some();
        let rules = [
            (
                !has_hooks || process.pre_stop_by.is_some() || subject.grace == 0,
                "every container gets its preStop hook",
            ),
            (has_waited_unseen || !self.has_grace_until(process, at), "every container gets its grace period"),
        ];
        self.require_all(id, rules);
    }

    /// Returns whether the container has exited and needs no restart. As in the kubelet, if a lifecycle hook of the container has failed,
    /// its exit code decides whether `OnFailure` restarts it.
    fn is_done(&self, uid: &str, container: &Container) -> bool {
        let runs = self.runs(uid, &container.name);
        runs.last().is_some_and(|p| {
            !p.is_running
                && match self.pods[uid].policy() {
                    "Never" => true,
                    "OnFailure" => p.has_completed || (p.has_failed_hook && p.status.exit_code == 0),
                    _ => false,
                }
        })
    }

    pub(super) fn check_status(&mut self, uid: &str, new: &PodStatus) {
        let (subject, none) = (&self.pods[uid], PodStatus::default());
        let (old, phase) = (subject.pod.status.as_ref().unwrap_or(&none), new.phase.as_deref());
        let is_done = || spec::containers(&subject.pod).iter().all(|c| self.is_done(uid, c));
        let had_hook = |c: &ContainerStatus| {
            let id = c.container_id.as_deref().unwrap_or_default().trim_start_matches("fake://");
            !c.ready || !subject.has_hooks(&c.name) || self.processes[id].had_post_start
        };
        let rules = [
            (!spec::has_ended(&subject.pod) || old.phase == new.phase, "no terminal phase reverts"),
            (!spec::is_pod_phase_terminal(phase) || self.is_stopped(uid), "a pod in a terminal phase does not run"),
            (phase != Some("Succeeded") || subject.is_deleted() || is_done(), SUCCESS_IS_REAL),
            (phase != Some("Failed") || subject.may_end || subject.policy() == "Never", "no pod fails without a cause"),
            (
                containers(old).zip(containers(new)).all(|(a, b)| a.restart_count <= b.restart_count),
                "restart counts only grow",
            ),
            (containers(new).all(had_hook), "every container gets its postStart hook"),
        ];
        self.require_all(uid, rules);
    }

    pub(super) fn check_deletion(&mut self, uid: &str) {
        let subject = &self.pods[uid];
        let is_over = spec::has_ended(&subject.pod) && !self.held.contains(&(uid.into(), "volumes"));
        self.require(subject.is_gone || is_over, "a pod is deleted after its last status and its volumes", uid);
    }

    fn healthy_run(&self, uid: &str, container: &Container) -> Option<&Process> {
        self.runs(uid, &container.name).pop().filter(|p| p.is_running && !p.is_faulty)
    }

    /// Returns the UID of a pod that violates its restart policy, if there is one. The current run of the agent has set that pod up, but
    /// one of its containers is neither running healthily nor finished for good.
    pub(super) fn not_restarted(&self) -> Option<String> {
        let mut pods =
            self.pods.iter().filter(|(_, s)| s.mounted_by == Some(self.run) && !s.may_end && s.policy() != "Never");
        let is_fine = |uid, c| self.healthy_run(uid, c).is_some() || self.is_done(uid, c);
        let (uid, _) = pods.find(|&(uid, s)| !spec::containers(&s.pod).iter().all(|c| is_fine(uid, c)))?;
        Some(uid.clone())
    }

    /// Returns the UID of a pod whose containers, resources or status have not converged, if there is one.
    pub(super) fn not_converged(&self) -> Option<String> {
        self.pods.keys().find(|uid| !self.has_converged(uid)).cloned()
    }

    fn has_converged(&self, uid: &str) -> bool {
        let subject = &self.pods[uid];
        let pod = &subject.pod;
        if subject.is_deleted() {
            return subject.is_gone && self.is_stopped(uid);
        }
        if spec::has_ended(pod) {
            return self.held.iter().all(|(of, kind)| of != uid || matches!(*kind, "logs" | "shim"));
        }
        let runs_as_specified = |container: &Container| {
            self.healthy_run(uid, container).is_some_and(|p| {
                let mut reported = pod.status.iter().flat_map(containers);
                p.memory == memory_limit(container)
                    && p.status.annotations[labels::CONTAINER_HASH] == spec::hash(container)
                    && reported.any(|c| c.name == p.name && c.ready && c.restart_count.unsigned_abs() == p.attempt)
            })
        };
        let mut ordinary = spec::containers(pod).iter();
        !subject.must_end
            && spec::container(pod, "sidecar").is_none_or(runs_as_specified)
            && ordinary.clone().any(runs_as_specified)
            && ordinary.all(|c| runs_as_specified(c) || self.is_done(uid, c))
    }

    /// Returns the name of one pod object, container, sandbox or kernel resource that has not been cleaned up, or `None` if there is none.
    pub(super) fn leftover(&self) -> Option<String> {
        let objects = self.pods.iter().filter(|(_, s)| !s.is_gone).map(|(uid, _)| uid);
        let containers = self.processes.iter().filter(|(_, p)| !p.is_removed).map(|(id, _)| id);
        let named = objects.chain(containers).chain(self.sandboxes.keys()).next().cloned();
        named.or_else(|| self.held.first().map(|(uid, kind)| format!("{kind} of {uid}")))
    }
}
