//! Generates the random pods, events and faults of a simulation run from its seed. The faults are then stopped in stages, and after each
//! stage the node must converge.

use std::time::Duration;

use k8s_cri::v1::ContainerState;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use node_core::pod_set::PodSet;
use node_core::termination::Termination;
use node_core::{labels, spec};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::agent::Agent;
use super::invariants::{CONVERGES, NOTHING_LEFT, RESTARTS_OFFLINE};
use super::world::{Faults, State, Subject, World};
use crate::interfaces::Volumes;

/// The time that the simulated node gets to converge. It is longer than the maximum restart backoffs of an init container, a sidecar and a
/// regular container added together.
const SETTLE_SECONDS: u32 = 1000;

#[derive(Debug, Clone, Copy)]
enum Event {
    Create,
    Crash,
    Complete,
    Hang,
    LoseState,
    LoseContainer,
    LoseSandbox,
    ChangeImage,
    Resize,
    Delete,
    ForceDelete,
    /// The pod is force-deleted, and a new pod with the same name or claim is created.
    Replace,
    Evict,
    ToggleMasters,
    ToggleConfigMap,
    RestartAgent,
    CancelledShutdown,
    Reboot,
    PowerLoss,
}

/// The events of a scenario, each with its weight in the random choice.
const EVENTS: [(Event, usize); 19] = [
    (Event::Create, 1),
    (Event::Crash, 4),
    (Event::Complete, 3),
    (Event::Hang, 4),
    (Event::LoseState, 1),
    (Event::LoseContainer, 1),
    (Event::LoseSandbox, 1),
    (Event::ChangeImage, 1),
    (Event::Resize, 3),
    (Event::Delete, 2),
    (Event::ForceDelete, 1),
    (Event::Replace, 2),
    (Event::Evict, 1),
    (Event::ToggleMasters, 3),
    (Event::ToggleConfigMap, 1),
    (Event::RestartAgent, 5),
    (Event::CancelledShutdown, 1),
    (Event::Reboot, 1),
    (Event::PowerLoss, 1),
];

pub(super) async fn run(world: &World) {
    let (mut agent, steps) = (Agent::start(world), world.state().begin());
    let events: Vec<Event> = EVENTS.iter().flat_map(|(event, weight)| vec![*event; *weight]).collect();
    for _ in 0..steps {
        pause(world).await;
        let event = world.state().choose(&events);
        agent = apply(world, agent, event).await;
    }
    world.state().faults.slow = 0;
    world.state().faults.failing = 0;
    settle(world, RESTARTS_OFFLINE, || world.state().not_restarted()).await;
    if std::mem::take(&mut world.state().faults).no_masters {
        world.state().relist();
    }
    settle(world, CONVERGES, || world.state().not_converged()).await;
    let uids: Vec<String> = world.state().pods.keys().cloned().collect();
    for uid in &uids {
        world.state().delete(uid, i64::MAX);
    }
    let leftover = || {
        let (pods, on_machine) = (&agent.pods, world.state().leftover());
        let has_record = uids.iter().any(|uid| pods.deps.terminations.read(uid).is_some());
        let found = [
            (!pods.list().is_empty(), "a worker"),
            (!pods.deps.allocations.pods().is_empty(), "an allocation"),
            (!world.known_pods().is_empty(), "a directory"),
            (has_record, "a record"),
        ];
        on_machine.or_else(|| Some(found.iter().find(|(is_left, _)| *is_left)?.1.into()))
    };
    settle(world, NOTHING_LEFT, leftover).await;
}

/// Sleeps for a random time. Short pauses make the next event happen while the previous one is still being handled.
async fn pause(world: &World) {
    let longest = world.state().choose(&[200, 3000, 15_000]);
    let millis = world.state().pick(1..longest);
    sleep(Duration::from_millis(millis)).await;
}

async fn settle(world: &World, invariant: &str, exception: impl Fn() -> Option<String>) {
    world.state().log(format_args!("waiting until {invariant}"));
    for _ in 0..SETTLE_SECONDS / 2 {
        if exception().is_none() || world.state().violation.is_some() {
            return;
        }
        sleep(Duration::from_secs(2)).await;
    }
    if let Some(subject) = exception() {
        world.state().require(false, invariant, &subject);
    }
}

async fn apply(world: &World, agent: Agent, event: Event) -> Agent {
    let uid = world.state().announce(event);
    match event {
        Event::Evict => evict(world, &agent, &uid),
        Event::CancelledShutdown => {
            world.state().allow_shutdown();
            agent.shutdown.set(true);
            pause(world).await;
            agent.shutdown.set(false);
        }
        Event::RestartAgent | Event::Reboot | Event::PowerLoss => {
            if matches!(event, Event::Reboot) {
                world.state().allow_shutdown();
                agent.shutdown.stop_pods().await;
            }
            drop(agent);
            world.state().end_agent(!matches!(event, Event::RestartAgent));
            pause(world).await;
            return Agent::start(world);
        }
        _ => world.state().apply(event, &uid),
    }
    agent
}

fn evict(world: &World, agent: &Agent, uid: &str) {
    if agent.pods.active().iter().any(|pod| spec::uid(pod) == uid) {
        let mut state = world.state();
        let grace = state.choose(&[0, 3]);
        state.subject(uid).end_within(grace);
        let grace_period = Some(Duration::from_secs(grace.unsigned_abs()));
        drop(agent.pods.kill(uid, Termination { grace_period, ..Termination::new("Evicted", "") }));
    }
}

impl Subject {
    fn end_within(&mut self, grace: i64) {
        (self.may_end, self.must_end, self.grace) = (true, true, self.grace.min(grace));
    }
}

fn memory(bytes: u64) -> Value {
    json!({"limits": {"memory": bytes.to_string()}})
}

impl State {
    /// Chooses the scenario's initial random settings, and returns the number of events.
    fn begin(&mut self) -> u64 {
        self.faults = Faults { slow: self.choose(&[0, 2, 10]), failing: self.choose(&[0, 2, 10]), ..Faults::default() };
        self.log(format!("{} % of calls are slow, {} % fail", self.faults.slow, self.faults.failing));
        self.create_pod(None);
        self.pick(2..10)
    }

    /// Chooses the random pod to which a simulated event will happen, logs the event, and returns the pod's uid.
    fn announce(&mut self, event: Event) -> String {
        let uid = self.choose(&Vec::from_iter(self.pods.keys().cloned()));
        self.log(format_args!("** {event:?} {uid}"));
        self.calls = (Instant::now(), 0);
        uid
    }

    fn container(&mut self, name: &str) -> Value {
        let exec = |command, purpose| json!({"exec": {"command": [command, purpose]}, "failureThreshold": 1});
        let mut container = json!({"name": name, "env": [{"name": "CHECK", "value": "probe"}]});
        for (probe, percent) in [("livenessProbe", 70), ("readinessProbe", 25), ("startupProbe", 20)] {
            if self.chance(percent) {
                container[probe] = exec("$(CHECK)", probe);
            }
        }
        if self.chance(50) {
            container["lifecycle"] =
                json!({"postStart": exec("postStart", "postStart"), "preStop": exec("preStop", "preStop")});
        }
        container
    }

    fn create_pod(&mut self, replaces: Option<&str>) {
        let (uid, grace) = (format!("p{}", self.pods.len()), self.choose(&[1, 5, 10]));
        let policy = self.choose(&["Always", "OnFailure", "Never"]);
        let (mut init, mut containers) = (Vec::new(), vec![self.container("main")]);
        if self.chance(30) {
            containers[0]["resources"] = memory(1000);
        }
        if policy != "Never" && self.chance(30) {
            containers[0]["resizePolicy"] = json!([{"resourceName": "memory", "restartPolicy": "RestartContainer"}]);
        }
        if self.chance(25) {
            containers.push(self.container("main2"));
        }
        if self.chance(25) {
            init.push(json!({"name": "init"}));
        }
        if self.chance(25) {
            let mut sidecar = self.container("sidecar");
            sidecar["restartPolicy"] = "Always".into();
            init.push(sidecar);
        }
        let deadline = self.chance(10).then(|| self.pick(1..40));
        let annotations = self.chance(20).then(|| json!({"devices": ""}));
        let owners = self.chance(30).then(|| json!([{"kind": "Job", "controller": true}]));
        let mut name = uid.clone();
        let mut volumes = json!([{"name": "data", "persistentVolumeClaim": {"claimName": uid}}]);
        if let Some(old) = replaces.map(|old| self.pods[old].pod.clone()) {
            if self.chance(50) {
                name = spec::name(&old).into();
            } else {
                volumes = json!(spec::volumes(&old));
            }
        }
        let pod = json!({
            "metadata": {"name": name, "uid": uid, "generation": 1, "annotations": annotations, "ownerReferences": owners},
            "spec": {"restartPolicy": policy, "terminationGracePeriodSeconds": grace, "activeDeadlineSeconds": deadline,
                "initContainers": init, "containers": containers, "volumes": volumes},
        });
        self.log(&pod);
        let pod: Pod = serde_json::from_value(pod).expect("a pod");
        let ends = deadline.is_some();
        self.pods.insert(uid.clone(), Subject { pod, grace, may_end: ends, must_end: ends, ..Default::default() });
        self.update(&uid, |_| {});
    }

    fn delete(&mut self, uid: &str, grace: i64) {
        let (now, grace) = (self.now(), grace.min(spec::grace_period_seconds(&self.pods[uid].pod)));
        self.subject(uid).end_within(grace);
        self.update(uid, |pod| {
            pod.metadata.deletion_timestamp = Some(Time(now));
            pod.metadata.deletion_grace_period_seconds = Some(grace);
        });
        if grace == 0 {
            self.remove(uid);
        }
    }

    fn allow_shutdown(&mut self) {
        for subject in self.pods.values_mut() {
            subject.may_restart = true;
            // A pod that is new to the agent is rejected.
            subject.may_end |= subject.pod.metadata.owner_references.is_some() || subject.mounted_by != Some(self.run);
            // The machine does not wait for a runtime that is slow or failing.
            if self.faults.slow + self.faults.failing > 0 {
                subject.grace = 0;
            }
        }
    }

    fn end_agent(&mut self, with_machine: bool) {
        for subject in self.pods.values_mut() {
            // An eviction that was not recorded yet is lost. The next run decides again.
            subject.must_end = subject.pod.spec.iter().any(|s| s.active_deadline_seconds.is_some());
        }
        if with_machine {
            for id in self.running(|_| true) {
                self.exit(&id, 255);
            }
            for id in Vec::from_iter(self.sandboxes.keys().cloned()) {
                self.end_sandbox(&id);
            }
            self.held.retain(|(_, kind)| !matches!(*kind, "volumes" | "cgroup"));
        }
    }

    fn apply(&mut self, event: Event, uid: &str) {
        match event {
            Event::Create => self.create_pod(None),
            Event::Replace if self.pods[uid].is_gone => {}
            Event::Replace => {
                self.delete(uid, 0);
                self.create_pod(Some(uid));
            }
            Event::Delete => {
                let grace = self.choose(&[1, i64::MAX]);
                self.delete(uid, grace);
            }
            Event::ForceDelete => self.delete(uid, 0),
            Event::ToggleMasters => {
                self.faults.no_masters ^= true;
                self.relist();
            }
            Event::ToggleConfigMap => self.faults.no_config_map ^= true,
            Event::LoseSandbox => {
                self.subject(uid).may_restart = true;
                if let Some(sandbox) = self.sandboxes.values().rfind(|s| s.labels[labels::POD_UID] == uid) {
                    self.end_sandbox(&sandbox.id.clone());
                }
            }
            Event::ChangeImage if spec::restart_policy(&self.pods[uid].pod) == "Never" => {}
            Event::ChangeImage | Event::Resize => self.change_spec(event, uid),
            _ => {
                let running = self.running(|p| p.uid == uid);
                if !running.is_empty() {
                    let id = self.choose(&running);
                    self.disturb(event, uid, &id);
                }
            }
        }
    }

    fn change_spec(&mut self, event: Event, uid: &str) {
        let (value, mut restarts) = (self.pick(1..4) * 1000, true);
        self.log(format_args!("the new value is {value}"));
        self.update(uid, |pod| {
            *pod.metadata.generation.get_or_insert(0) += 1;
            let main = &mut pod.spec.get_or_insert_default().containers[0];
            if matches!(event, Event::Resize) {
                main.resources = serde_json::from_value(memory(value)).ok();
                restarts = main.resize_policy.is_some();
            } else {
                main.image = Some(value.to_string());
            }
        });
        self.subject(uid).may_restart |= restarts;
    }

    fn disturb(&mut self, event: Event, uid: &str, id: &str) {
        let pod = &self.pods[uid].pod;
        let container = spec::container(pod, &self.processes[id].name);
        let is_probed = container.is_some_and(|c| c.liveness_probe.is_some());
        let mut statuses = pod.status.iter().flat_map(|s| &s.container_statuses).flatten();
        let is_reported = statuses.any(|c| c.ready && c.container_id.iter().any(|own| own.ends_with(id)));
        self.log(format_args!("the container is {id}"));
        let process = self.process(id);
        match event {
            Event::Hang => process.is_faulty |= is_probed,
            Event::LoseState => {
                process.is_faulty = true;
                process.status.set_state(ContainerState::ContainerUnknown);
            }
            Event::Complete => {
                process.has_completed = true;
                self.exit(id, 0);
            }
            // Of one that was never reported there would be no trace.
            Event::LoseContainer => {
                process.is_removed = is_reported;
                self.exit(id, 137);
            }
            _ => self.exit(id, 1),
        }
    }
}
