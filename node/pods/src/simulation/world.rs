//! The simulated machine and cluster, whose state survives restarts of the simulated agent. This module also injects delays and failures
//! into the agent's calls.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::channel::mpsc::UnboundedSender;
use k8s_cri::v1 as cri;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::Timestamp;
use kube::runtime::watcher::Event;
use parking_lot::{Mutex, MutexGuard};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};
use tonic::Status;

use crate::interfaces::{Clock, Trigger};

const EPOCH: Timestamp = Timestamp::constant(1_800_000_000, 0);

/// A simulated container and its history.
#[derive(Default, Clone)]
pub(super) struct Process {
    pub status: cri::ContainerStatus,
    pub sandbox: String,
    pub uid: String,
    pub name: String,
    pub attempt: u32,
    pub memory: i64,
    pub is_running: bool,
    pub is_removed: bool,
    /// Whether the container's probes fail or its state is unknown, so that the agent may kill it.
    pub is_faulty: bool,
    pub has_failed_hook: bool,
    pub had_post_start: bool,
    /// Which run of the agent last started the container's preStop hook. Runs are numbered, and each restart of the simulated agent begins
    /// a new one.
    pub pre_stop_by: Option<u32>,
    /// The number of the agent's run (each restart begins a new run) that last sent the container's liveness probe.
    pub probed_by: Option<u32>,
    /// When the agent first tried to run the container's preStop hook or to stop it.
    pub kill_began: Option<Instant>,
    /// Whether the container has exited with 0 by itself.
    pub has_completed: bool,
}

/// A simulated pod, with a record of what the scenario has done to it.
#[derive(Default)]
pub(super) struct Subject {
    pub pod: Pod,
    pub is_gone: bool,
    /// The shortest termination grace period that has been requested for this simulated pod, in seconds.
    pub grace: i64,
    /// Whether the simulation accepts that this pod terminates, because it was deleted, evicted or shut down, or has a deadline.
    pub may_end: bool,
    pub must_end: bool,
    /// Whether the simulation accepts restarts of the pod's containers, because the pod's spec has changed, its sandbox has died, or the
    /// machine is shutting down.
    pub may_restart: bool,
    /// The number of the simulated agent's run during which the pod's volumes were last mounted. Each restart of the agent begins a new
    /// run.
    pub mounted_by: Option<u32>,
}

#[derive(Default)]
pub(super) struct Faults {
    /// The percentage of the agent's calls that the simulation makes slow.
    pub slow: u64,
    pub failing: u64,
    pub no_masters: bool,
    pub no_config_map: bool,
}

pub(super) struct State {
    random: StdRng,
    began: Instant,
    pub trace: Vec<String>,
    pub violation: Option<String>,
    pub faults: Faults,
    /// The number of the agent's current run, which increases with each restart.
    pub run: u32,
    pub last_id: u32,
    /// The time of the scenario's last event, and the number of calls that the pod workers have made since then. It is used to detect a
    /// worker in a busy loop.
    pub calls: (Instant, u64),
    pub pods: BTreeMap<String, Subject>,
    pub sandboxes: BTreeMap<String, cri::PodSandbox>,
    pub processes: BTreeMap<String, Process>,
    /// The resources that pods hold on the machine, each as the pod's uid and the kind of resource.
    pub held: BTreeSet<(String, &'static str)>,
    pub exited: Arc<Notify>,
    pub runtime_events: Option<UnboundedSender<Vec<Trigger>>>,
    pub pod_events: Option<UnboundedSender<Event<Pod>>>,
}

impl State {
    pub fn pick(&mut self, range: Range<u64>) -> u64 {
        self.random.random_range(range)
    }

    pub fn choose<T: Clone>(&mut self, items: &[T]) -> T {
        items[self.random.random_range(0..items.len())].clone()
    }

    pub fn chance(&mut self, percent: u64) -> bool {
        percent > 0 && self.pick(0..100) < percent
    }

    pub fn now(&self) -> Timestamp {
        EPOCH + self.began.elapsed()
    }

    pub fn nanoseconds(&self) -> i64 {
        self.now().as_nanosecond() as i64
    }

    pub fn log(&mut self, line: impl std::fmt::Display) {
        if self.violation.is_none() {
            let time = self.began.elapsed().as_millis();
            self.trace.push(format!("{time:>7} {line}"));
        }
    }

    pub fn require(&mut self, holds: bool, invariant: &str, subject: &str) {
        if !holds {
            self.violation.get_or_insert_with(|| format!("{invariant}: {subject}"));
        }
    }

    pub fn subject(&mut self, uid: &str) -> &mut Subject {
        self.pods.get_mut(uid).expect("pods are never forgotten")
    }

    pub fn process(&mut self, id: &str) -> &mut Process {
        self.processes.get_mut(id).expect("containers are never forgotten")
    }

    /// The ids of the running containers that match.
    pub fn running(&self, matches: impl Fn(&Process) -> bool) -> Vec<String> {
        let all = self.processes.values().filter(|p| p.is_running && matches(p));
        all.map(|p| p.status.id.clone()).collect()
    }

    pub fn exit(&mut self, id: &str, code: i32) {
        let now = self.nanoseconds();
        let process = self.process(id);
        if std::mem::take(&mut process.is_running) {
            process.status.set_state(cri::ContainerState::ContainerExited);
            (process.status.exit_code, process.status.finished_at) = (code, now);
            self.log(format_args!("{id} exits with {code}"));
            self.exited.notify_waiters();
            self.send_event(id);
        }
    }

    /// Sends a runtime event for the container or sandbox `id`. Some events are lost on purpose.
    pub fn send_event(&mut self, id: &str) {
        if !self.chance(self.faults.failing)
            && let Some(events) = &self.runtime_events
        {
            let _ = events.unbounded_send(vec![Some(id.into())]);
        }
    }
}

#[derive(Clone)]
pub(super) struct World {
    state: Arc<Mutex<State>>,
    pub directory: PathBuf,
    /// Whether the agent reaches the runtime by gRPC, which costs several times as much as direct calls.
    pub uses_grpc: bool,
}

impl World {
    pub fn new(seed: u64, directory: &Path) -> World {
        let state = State {
            random: StdRng::seed_from_u64(seed),
            began: Instant::now(),
            trace: Vec::new(),
            violation: None,
            faults: Faults::default(),
            run: 0,
            last_id: 0,
            calls: (Instant::now(), 0),
            pods: BTreeMap::new(),
            sandboxes: BTreeMap::new(),
            processes: BTreeMap::new(),
            held: BTreeSet::new(),
            exited: Arc::default(),
            runtime_events: None,
            pod_events: None,
        };
        World { state: Arc::new(Mutex::new(state)), directory: directory.into(), uses_grpc: seed.is_multiple_of(10) }
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Simulates the transit of one request or response between the agent and a service that it calls. The transit takes a random time and
    /// may fail.
    pub async fn transit(&self) -> Result<(), Status> {
        let (millis, fails) = {
            let state = &mut *self.state();
            state.count_call();
            let longest = if state.chance(state.faults.slow) { 6000 } else { 20 };
            (state.pick(1..longest), state.chance(state.faults.failing))
        };
        sleep(Duration::from_millis(millis)).await;
        if fails { Err(Status::unavailable("injected")) } else { Ok(()) }
    }

    /// Simulates a call that changes the state through `effect`. The call may fail either before or after `effect` has run.
    pub async fn change<T>(&self, effect: impl FnOnce(&mut State) -> Result<T, Status>) -> Result<T, Status> {
        self.transit().await?;
        let result = effect(&mut self.state());
        self.transit().await.and(result)
    }

    /// Simulates a read call to the container runtime. It evaluates `read` at once and returns the result after a simulated delay, so the
    /// result may be outdated when it arrives.
    pub async fn read<T>(&self, read: impl FnOnce(&State) -> T) -> Result<T, Status> {
        let result = read(&self.state());
        self.transit().await.map(|()| result)
    }

    pub fn exit_later(&self, id: &str, millis: u64, code: i32) {
        let (world, id) = (self.clone(), id.to_owned());
        tokio::spawn(async move {
            sleep(Duration::from_millis(millis)).await;
            world.state().exit(&id, code);
        });
    }
}

impl Clock for World {
    fn now(&self) -> Timestamp {
        let mut state = self.state();
        // A loop without any other call would stop virtual time.
        assert!(state.count_call(), "a worker spins");
        state.now()
    }
}
