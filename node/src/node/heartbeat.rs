//! Keeps the Node's status up to date: written when it changes, and every five minutes.
//!
//! Upstream: `pkg/kubelet/kubelet_node_status.go`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use corev1_helpers::is_node_status_ready;
use health::{NODE_CONDITION, Problem};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, NodeStatus};
use k8s_openapi::jiff;
use kube::api::{Api, Patch, PatchParams};
use node_core::api;
use node_core::config::AgentConfig;
use node_core::config::fixed::{REPORT_PERIOD, STATUS_UPDATE_PERIOD};
use node_core::events::Recorder;
use node_resources::devices::Capacities;
use node_resources::eviction::Conditions;
use node_resources::machine::Machine;
use node_runtime::cri::runtime_features::RuntimeFeatures;
use node_runtime::cri::{Cri, runtime_features};
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::lasting::Lasting;
use super::readiness::Grace;
use super::registration::Registration;
use super::status::{LocalState, RuntimeView, events};
use super::{disk, readiness, status};

/// The update interval of the node's status while the node is not ready, or the status cannot be written.
const RETRY: Duration = Duration::from_secs(1);
/// The minimum interval between two updates of the node's status. It is also the update interval while a new node becomes ready.
const MIN_UPDATE_INTERVAL: Duration = Duration::from_millis(200);
/// How long a node counts as new, and has its status updated at the fast interval while it becomes ready.
const FAST_UPDATE_DURATION: Duration = Duration::from_secs(20);
/// How long the response to a status write is preferred over an older Node from the watch. After that the watch is trusted, since a restore
/// of the cluster brings back lower resource versions.
const WATCH_DELAY: Duration = Duration::from_secs(3);
const RUNTIME_TIMEOUT: Duration = Duration::from_secs(5);

/// The task that keeps the Node's status up to date.
#[derive(Clone)]
pub(crate) struct Heartbeat {
    pub(crate) client: kube::Client,
    pub(crate) config: Arc<AgentConfig>,
    pub(crate) machine: Machine,
    pub(crate) cri: Cri,
    pub(crate) recorder: Recorder,
    /// The container runtime's optional features, which the task that updates the node's status keeps up to date.
    pub(crate) runtime_features: runtime_features::SharedFeatures,
    pub(crate) registration: watch::Receiver<Registration>,
    pub(crate) conditions: Conditions,
    pub(crate) devices: watch::Receiver<Capacities>,
    pub(crate) volume_bytes: watch::Receiver<u64>,
}

/// The state that is kept from one update of the Node's status to the next.
#[derive(Default)]
struct Memory {
    /// The Node that the API server returned for the agent's last write. The watch of the Node may not show that write yet.
    response: Option<Arc<Node>>,
    /// The status that the agent last wrote, and the time of that write. The status in the API can differ from it, because the API server
    /// may format it differently and other components add to it.
    written: Option<(NodeStatus, Instant)>,
    runtime: RuntimeView,
    grace: Grace,
    lasting: Lasting,
    write_fails: bool,
    is_cordoned: bool,
}

impl Heartbeat {
    /// Updates the Node's status periodically. Never returns.
    pub(crate) async fn run(mut self) {
        let (mut memory, started) = (Memory::default(), Instant::now());
        let mut pressures = self.conditions.subscribe();
        let mut shutdown = self.config.shutdown.subscribe();
        loop {
            let problems = self.config.health.problems();
            let local = LocalState {
                pressures: pressures.borrow_and_update().clone(),
                disk_shortage: disk::pressure(&self.config, &problems),
                devices: self.devices.borrow_and_update().clone(),
                volume_bytes: *self.volume_bytes.borrow_and_update(),
                is_shutting_down: *shutdown.borrow_and_update(),
                problems: memory.lasting.update(&problems, Instant::now()),
            };
            let node = self.registration.borrow_and_update().node();
            let settled = match node {
                Some(node) => self.update(node, &problems, &local, &mut memory).await,
                None => true,
            };
            let period = if settled {
                STATUS_UPDATE_PERIOD
            } else if started.elapsed() < FAST_UPDATE_DURATION && !memory.write_fails {
                MIN_UPDATE_INTERVAL
            } else {
                RETRY
            };
            sleep(MIN_UPDATE_INTERVAL).await;
            tokio::select! {
                () = sleep(period - MIN_UPDATE_INTERVAL) => {}
                () = self.config.health.changed_from(&problems) => {}
                Ok(()) = self.registration.changed() => {}
                Ok(()) = self.devices.changed() => {}
                Ok(()) = self.volume_bytes.changed() => {}
                Ok(()) = pressures.changed() => {}
                Ok(()) = shutdown.changed() => {}
            }
        }
    }

    /// Computes the Node's status and writes it if necessary. Returns true if the node is Ready and no part of its status remains to be
    /// written.
    async fn update(&self, seen: Arc<Node>, problems: &[Problem], local: &LocalState, memory: &mut Memory) -> bool {
        let is_recent = memory.written.as_ref().is_some_and(|(_, at)| at.elapsed() < WATCH_DELAY);
        let response = memory.response.take();
        memory.response = response.filter(|response| is_recent && is_newer(response, &seen));
        let node = memory.response.clone().unwrap_or(seen);
        self.record_cordon(&node, memory);
        let stored = node.status.clone().unwrap_or_default();
        // A runtime that is known to hang would only delay the report of it.
        if !problems.iter().any(|problem| problem.check == "runtime") {
            self.query_runtime(&mut memory.runtime).await;
        }
        let now = Timestamp::now();
        let now = Timestamp::from_second(now.as_second()).unwrap_or(now);
        memory.runtime.failed_checks = readiness::causes(problems);
        let (config, runtime) = (&self.config, &memory.runtime);
        let status = status::status(config, &self.machine, local, runtime, &stored, now);

        let ready = is_node_status_ready(&status);
        let is_covered = memory.grace.covers(!ready, problems, Instant::now());
        if is_covered && is_node_status_ready(&stored) && !local.is_shutting_down {
            return false;
        }
        let is_written = memory
            .written
            .as_ref()
            .is_some_and(|(written, at)| at.elapsed() < REPORT_PERIOD.unsigned_abs() && status::same(&status, written));
        if is_written && status::is_stored(&status, &stored) {
            return ready;
        }
        let outcome = self.write(&node, patch(&status, &stored)).await;
        let failed_before = std::mem::replace(&mut memory.write_fails, outcome.is_err());
        match outcome {
            Ok(response) => {
                if memory.written.is_none() {
                    let name = &self.config.node_name;
                    self.recorder.node(name, false, "Starting", "Starting kubelet.");
                }
                self.record_events(&stored, &status);
                memory.response = Some(Arc::new(response));
                memory.written = Some((status, Instant::now()));
                ready
            }
            Err(_) if failed_before => false,
            Err(error) => {
                let error = api::message(&error);
                tracing::warn!(error, "failed to update the Node's status");
                false
            }
        }
    }

    /// Updates `view` from the container runtime. While the runtime is down, its last responses are kept.
    async fn query_runtime(&self, view: &mut RuntimeView) {
        let cri = &self.cri;
        let asked = async {
            view.version = cri.version().await?;
            let status = cri.status(false).await?;
            view.runtime_features = RuntimeFeatures::of(&status);
            *self.runtime_features.write() = view.runtime_features.clone();
            view.conditions = status.status.unwrap_or_default().conditions;
            Ok::<_, tonic::Status>(())
        };
        let error = match timeout(RUNTIME_TIMEOUT, asked).await {
            Ok(outcome) => outcome.err().map(|status| status.message().to_owned()),
            Err(_) => Some(format!("no response within {RUNTIME_TIMEOUT:?}")),
        };
        view.error = error;
        if view.error.is_none()
            && let Ok(Ok(images)) = timeout(RUNTIME_TIMEOUT, cri.list_images()).await
        {
            view.images = images;
        }
    }

    async fn write(&self, node: &Node, status: Value) -> kube::Result<Node> {
        let nodes: Api<Node> = Api::all(self.client.clone());
        // With the uid, so that the Node of another machine is never written.
        let body = json!({"metadata": {"uid": node.metadata.uid}, "status": status});
        let (params, patch) = (PatchParams::default(), Patch::Strategic(body));
        api::with_heartbeat_timeout(nodes.patch_status(&self.config.node_name, &params, &patch)).await
    }

    fn record_events(&self, before: &NodeStatus, status: &NodeStatus) {
        let (name, boot_id) = (&self.config.node_name, &self.machine.boot_id);
        if events::was_rebooted(before, boot_id) {
            let message = format!("Node {name} has been rebooted, boot id: {boot_id}");
            self.recorder.node(name, true, "Rebooted", message);
        }
        for reason in events::changed_conditions(before, status) {
            self.record_change(reason);
        }
    }

    fn record_cordon(&self, node: &Node, memory: &mut Memory) {
        let is_cordoned = node.spec.as_ref().and_then(|spec| spec.unschedulable) == Some(true);
        match (std::mem::replace(&mut memory.is_cordoned, is_cordoned), is_cordoned) {
            (false, true) => self.record_change("NodeNotSchedulable"),
            (true, false) => self.record_change("NodeSchedulable"),
            _ => {}
        }
    }

    fn record_change(&self, reason: &'static str) {
        let name = &self.config.node_name;
        let message = format!("Node {name} status is now: {reason}");
        self.recorder.node(name, false, reason, message);
    }
}

fn is_newer(node: &Node, than: &Node) -> bool {
    let version = |node: &Node| node.metadata.resource_version.as_ref()?.parse::<u64>().ok();
    node.metadata.uid == than.metadata.uid && version(node) > version(than)
}

/// Builds the strategic merge patch that changes the Node's status from `stored` to `status`. The patch replaces the list of addresses as a
/// whole, because they would otherwise be merged by type.
fn patch(status: &NodeStatus, stored: &NodeStatus) -> Value {
    let mut patch = serde_json::to_value(status).unwrap_or_default();
    if let Some(addresses) = patch.get_mut("addresses").and_then(Value::as_array_mut) {
        addresses.push(json!({"$patch": "replace"}));
    }
    if status::lists_problems(stored)
        && !status::lists_problems(status)
        && let Some(conditions) = patch.get_mut("conditions").and_then(Value::as_array_mut)
    {
        conditions.push(json!({"type": NODE_CONDITION, "$patch": "delete"}));
    }
    for (name, amount) in status::extended_changes(status, stored) {
        patch["allocatable"][name] = json!(amount);
    }
    // Another kernel or runtime may lack what the former one had.
    let names = stored.capacity.iter().flatten().map(|(name, _)| name);
    for name in names.filter(|name| name.starts_with("hugepages-")) {
        if patch["capacity"].get(name).is_none() {
            patch["capacity"][name] = Value::Null;
            patch["allocatable"][name] = Value::Null;
        }
    }
    patch["runtimeHandlers"] = json!(status.runtime_handlers);
    patch["features"] = json!(status.features);
    patch
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_status_patch_removes_resources_and_fields_that_the_machine_no_longer_reports() {
        let status = |value| serde_json::from_value::<NodeStatus>(value).unwrap();
        let own = status(json!({"capacity": {"hugepages-2Mi": "0"}}));
        let stored = status(json!({"capacity": {"hugepages-2Mi": "2Mi", "hugepages-1Gi": "1Gi"}}));
        let expected = json!({
            "capacity": {"hugepages-2Mi": "0", "hugepages-1Gi": null}, "allocatable": {"hugepages-1Gi": null},
            "runtimeHandlers": null, "features": null,
        });
        assert_eq!(patch(&own, &stored), expected);
    }

    #[test]
    fn node_status_patch_removes_the_condition_of_problems_that_are_gone() {
        let status = |conditions| serde_json::from_value::<NodeStatus>(json!({"conditions": conditions})).unwrap();
        let healthy = status(json!([]));
        let failing = status(json!([{"type": NODE_CONDITION, "status": "True"}]));
        assert!(!status::is_stored(&healthy, &failing));
        assert_eq!(patch(&healthy, &failing)["conditions"], json!([{"type": NODE_CONDITION, "$patch": "delete"}]));
        assert_eq!(patch(&failing, &failing)["conditions"], json!(failing.conditions));
    }
}
