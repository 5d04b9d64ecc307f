//! A fake container runtime in memory that behaves like containerd. Names must be unique, a container needs a ready sandbox, and stopping a
//! sandbox kills its containers. A creation that is cancelled leaks a containerd shim process.

use std::collections::HashMap;
use std::time::Duration;

use dyn_async::dyn_async;
use futures::StreamExt;
use futures::stream::BoxStream;
use k8s_cri::v1::{self as cri, ContainerState, PodSandboxState};
use node_core::labels::POD_UID;
use node_runtime::cri::StatusWithSignal;
use tokio::time::{sleep, timeout};
use tonic::Status;

use super::world::{Process, State, World};
use crate::interfaces::{Runtime, Trigger};

fn matches(labels: &HashMap<String, String>, selector: &[(&str, &str)]) -> bool {
    selector.iter().all(|(key, value)| labels[*key] == *value)
}

fn precondition(holds: bool) -> Result<(), Status> {
    holds.then_some(()).ok_or_else(|| Status::failed_precondition("the name is taken, or the state is wrong"))
}

/// A guard that records in the simulation that a containerd shim has leaked, if the runtime call that holds the guard is cancelled. Shims
/// that a killed agent leaves behind are removed by the agent's cleanup of shims, which is not simulated.
struct Shim<'a>(&'a World, &'a str, u32);

impl Drop for Shim<'_> {
    fn drop(&mut self) {
        let mut state = self.0.state();
        if state.run == self.2 {
            state.held.insert((self.1.into(), "shim"));
        }
    }
}

impl World {
    async fn create<T>(&self, uid: &str, effect: impl FnOnce(&mut State) -> Result<T, Status>) -> Result<T, Status> {
        let shim = Shim(self, uid, self.state().run);
        let result = self.change(effect).await;
        std::mem::forget(shim);
        result
    }
}

impl State {
    fn next_id(&mut self, uid: &str, name: &str) -> String {
        self.last_id += 1;
        format!("{:03}-{uid}-{name}", self.last_id)
    }

    fn is_ready(&self, sandbox: &str) -> bool {
        self.sandboxes.get(sandbox).is_some_and(|s| s.state() == PodSandboxState::SandboxReady)
    }

    pub(super) fn end_sandbox(&mut self, id: &str) {
        if let Some(sandbox) = self.sandboxes.get_mut(id).filter(|s| s.state() == PodSandboxState::SandboxReady) {
            sandbox.set_state(PodSandboxState::SandboxNotready);
            self.log(format_args!("{id} ends"));
            self.send_event(id);
        }
    }

    fn kill_at_once(&mut self, matches: impl Fn(&Process) -> bool) {
        for id in self.running(matches) {
            self.check_sigkill(&id, 0);
            self.exit(&id, 137);
        }
    }
}

#[dyn_async]
impl Runtime for World {
    fn lists_are_complete(&self) -> bool {
        true
    }

    fn knows_all_pods(&self) -> bool {
        true
    }

    async fn ready(&self) -> Result<(), Status> {
        Ok(())
    }

    async fn ready_for_sandbox(&self) -> Result<(), Status> {
        Ok(())
    }

    async fn network_error(&self) -> Option<String> {
        None
    }

    fn events(&self) -> BoxStream<'static, Vec<Trigger>> {
        let (sender, events) = futures::channel::mpsc::unbounded();
        self.state().runtime_events = Some(sender);
        events.ready_chunks(100).map(|all| all.concat()).boxed()
    }

    async fn list_sandboxes(&self, labels: &[(&str, &str)]) -> Result<Vec<cri::PodSandbox>, Status> {
        self.read(|state| state.sandboxes.values().filter(|s| matches(&s.labels, labels)).cloned().collect()).await
    }

    async fn sandbox_status(&self, id: &str) -> Result<Option<cri::PodSandboxStatus>, Status> {
        let network = cri::PodSandboxNetworkStatus { ip: "10.42.0.2".into(), ..Default::default() };
        let network = self.read(|state| state.is_ready(id).then_some(network)).await?;
        Ok(Some(cri::PodSandboxStatus { network, ..Default::default() }))
    }

    async fn run_sandbox(&self, config: cri::PodSandboxConfig, _: String) -> Result<String, Status> {
        let uid = config.labels[POD_UID].clone();
        self.create(&uid, |state| {
            precondition(state.sandboxes.values().all(|s| s.metadata != config.metadata))?;
            let id = state.next_id(&uid, "sandbox");
            state.log(format_args!("{id} runs"));
            state.require(state.is_stopped(&uid), "a pod has one sandbox", &uid);
            let sandbox = cri::PodSandbox {
                id: id.clone(),
                metadata: config.metadata,
                labels: config.labels,
                created_at: state.nanoseconds(),
                ..Default::default()
            };
            state.sandboxes.insert(id.clone(), sandbox);
            Ok(id)
        })
        .await
    }

    async fn stop_sandbox(&self, id: &str) -> Result<(), Status> {
        self.change(|state| {
            state.kill_at_once(|p| p.sandbox == id);
            // An urgent eviction kills the sandbox's process. containerd then confirms the stop before it has recorded the exit.
            let uid = state.sandboxes.get(id).map(|s| &s.labels[POD_UID]);
            let subject = uid.and_then(|uid| state.pods.get(uid));
            let is_killed = subject.is_some_and(|subject| subject.must_end);
            if !(is_killed && state.chance(50)) {
                state.end_sandbox(id);
            }
            Ok(())
        })
        .await
    }

    async fn remove_sandbox(&self, id: &str) -> Result<(), Status> {
        self.change(|state| {
            state.kill_at_once(|p| p.sandbox == id);
            state.processes.values_mut().for_each(|p| p.is_removed |= p.sandbox == id);
            state.sandboxes.remove(id);
            Ok(())
        })
        .await
    }

    async fn list_containers(&self, labels: &[(&str, &str)]) -> Result<Vec<cri::Container>, Status> {
        let item = |p: &Process| cri::Container {
            id: p.status.id.clone(),
            pod_sandbox_id: p.sandbox.clone(),
            state: p.status.state,
            labels: p.status.labels.clone(),
            ..Default::default()
        };
        self.read(|state| {
            state.processes.values().filter(|p| !p.is_removed && matches(&p.status.labels, labels)).map(item).collect()
        })
        .await
    }

    async fn container_status(&self, id: &str) -> Result<Option<StatusWithSignal>, Status> {
        let status = |p: &Process| StatusWithSignal { status: p.status.clone(), stop_signal: None };
        self.read(|state| state.processes.get(id).filter(|p| !p.is_removed).map(status)).await
    }

    async fn create_container(&self, request: cri::CreateContainerRequest, _: Option<&str>) -> Result<String, Status> {
        let (sandbox, config) = (request.pod_sandbox_id, request.config.unwrap_or_default());
        let cri::ContainerMetadata { name, attempt } = config.metadata.unwrap_or_default();
        let uid = config.labels[POD_UID].clone();
        self.create(&uid.clone(), |state| {
            let is_taken = state
                .processes
                .values()
                .any(|p| !p.is_removed && (&p.uid, &p.name, p.attempt) == (&uid, &name, attempt));
            precondition(!is_taken && state.is_ready(&sandbox))?;
            let id = state.next_id(&uid, &name);
            let status = cri::ContainerStatus {
                id: id.clone(),
                created_at: state.nanoseconds(),
                image: config.image,
                labels: config.labels,
                annotations: config.annotations,
                ..Default::default()
            };
            let memory = config.linux.and_then(|l| l.resources).unwrap_or_default().memory_limit_in_bytes;
            state
                .processes
                .insert(id.clone(), Process { status, sandbox, uid, name, attempt, memory, ..Default::default() });
            Ok(id)
        })
        .await
    }

    async fn start_container(&self, id: &str) -> Result<(), Status> {
        let Process { uid, sandbox, name, .. } = self.state().process(id).clone();
        self.create(&uid, |state| {
            precondition(state.is_ready(&sandbox))?;
            state.log(format_args!("{id} starts"));
            state.check_start(id);
            let now = state.nanoseconds();
            let process = state.process(id);
            process.status.set_state(ContainerState::ContainerRunning);
            (process.is_running, process.status.started_at) = (true, now);
            if name == "init" {
                self.exit_later(id, state.pick(1..2000), state.chance(state.faults.failing).into());
            }
            Ok(())
        })
        .await
    }

    async fn stop_container(&self, id: &str, grace_seconds: i64) -> Result<(), Status> {
        self.state().check_stop(id, grace_seconds);
        self.transit().await?;
        let exited = {
            let mut state = self.state();
            state.log(format_args!("{id} gets SIGTERM and {grace_seconds} s"));
            if let Some(code) = state.choose(&[Some(0), Some(0), Some(143), None]) {
                self.exit_later(id, state.pick(1..3000), code);
            }
            state.exited.clone()
        };
        let ended = async {
            while self.state().process(id).is_running {
                exited.notified().await;
            }
        };
        let _ = timeout(Duration::from_secs(grace_seconds.unsigned_abs()), ended).await;
        self.state().exit(id, 137);
        self.transit().await
    }

    async fn update_container(&self, id: &str, resources: cri::LinuxContainerResources) -> Result<(), Status> {
        self.change(|state| {
            state.log(format_args!("{id} gets {} bytes", resources.memory_limit_in_bytes));
            state.process(id).memory = resources.memory_limit_in_bytes;
            Ok(())
        })
        .await
    }

    async fn remove_container(&self, id: &str) -> Result<(), Status> {
        self.change(|state| {
            state.kill_at_once(|p| p.status.id == id);
            state.process(id).is_removed = true;
            Ok(())
        })
        .await
    }

    async fn exec_sync(&self, id: &str, command: Vec<String>, _: Duration) -> Result<cri::ExecSyncResponse, Status> {
        let (command, purpose) = (command[0].as_str(), command[1].as_str());
        match purpose {
            "preStop" => self.state().check_pre_stop(id),
            "livenessProbe" => self.state().check_liveness_probe(id),
            _ => {}
        }
        if matches!(command, "preStop" | "postStart") {
            self.state().log(format_args!("{id} runs {command}"));
            let millis = self.state().choose(&[10, 10, 1500, 8000]);
            sleep(Duration::from_millis(millis)).await;
        }
        let arrived = self.transit().await;
        let mut state = self.state();
        let process = state.process(id);
        let result = arrived.and(precondition(process.is_running));
        if command == "postStart" {
            process.had_post_start |= result.is_ok();
            process.has_failed_hook |= result.is_err();
        }
        let fails = match command {
            "preStop" | "postStart" => false,
            "probe" => process.is_faulty,
            _ => true,
        };
        result.map(|()| cri::ExecSyncResponse { exit_code: fails.into(), ..Default::default() })
    }

    async fn list_container_stats(&self, _: &[(&str, &str)]) -> Result<Vec<cri::ContainerStats>, Status> {
        let stats = |id| cri::ContainerStats {
            attributes: Some(cri::ContainerAttributes { id, ..Default::default() }),
            memory: Some(cri::MemoryUsage { usage_bytes: Some(cri::UInt64Value { value: 1 }), ..Default::default() }),
            ..Default::default()
        };
        self.read(|state| state.running(|_| true).into_iter().map(stats).collect()).await
    }
}
