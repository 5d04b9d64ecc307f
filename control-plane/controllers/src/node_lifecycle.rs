//! The node lifecycle controller: detects nodes that stopped sending heartbeats, and reflects a node's problems in conditions and taints.
//!
//! A node is alive while its status or its Lease in `kube-node-lease` is renewed. `health` records every renewal as it arrives, so that a
//! missed heartbeat is detected at its deadline rather than one check later. Taints are decided in `taints`, and pods are evicted by the
//! taint eviction controller.
//!
//! Upstream: `pkg/controller/nodelifecycle`.

mod health;
mod overdue;
mod running_clock;
mod taints;
mod zone_states;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use api_client::{Change, EventType, Informer, ObjectKey, Patch, User, is_not_found};
use dyn_async::dyn_async;
use features::Gate;
use futures::future::join_all;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use serde_json::json;

use crate::context::{Context, Controller, Queue, after, until};
use crate::error::Outcome;
use crate::support::{Meta, is_ready, node_name};
use health::{Heartbeats, NodeHealth, ready_status, silence, status_beat};
use running_clock::RunningClock;
use taints::{Eviction, with_taints};
use zone_states::ZoneStates;

pub(crate) const LEASE_NAMESPACE: &str = "kube-node-lease";
/// The name of the index of scheduled pods by their node.
pub(crate) const BY_NODE: &str = "by node";
/// The interval between checks of a node that is down, because whether its pods may be evicted depends on the other nodes.
const MONITOR_PERIOD: Duration = Duration::from_secs(5);
/// Pairs of a stable Node label and the deprecated beta label that is kept equal to it.
const BETA_LABELS: [(&str, &str); 2] =
    [("kubernetes.io/os", "beta.kubernetes.io/os"), ("kubernetes.io/arch", "beta.kubernetes.io/arch")];

pub(crate) fn pods_by_node(context: &Context) -> Informer<Pod> {
    let pods = context.informer::<Pod>();
    pods.add_index(BY_NODE, |pod| Some(node_name(pod).to_owned()).filter(|n| !n.is_empty()).into_iter().collect());
    pods
}

pub(crate) fn start(context: &Context, queue: &Queue) -> Arc<dyn Controller> {
    let nodes = context.informer::<Node>();
    let leases = context.informers.in_namespace::<Lease>(LEASE_NAMESPACE);
    let backend = context.client.backend().clone();
    let heartbeats = Arc::new(Heartbeats::new(RunningClock::new(move || backend.commits())));
    let timed = heartbeats.clone();
    context.keep_running("heartbeat-clock", move || {
        let timed = timed.clone();
        async move { Err::<(), _>(timed.clock.keep_ticking().await) }
    });
    overdue::start(context, heartbeats.clone());
    let heard = heartbeats.clone();
    leases.on_change(move |change| heard.hear_lease(change));
    let keys = queue.clone();
    let heard = heartbeats.clone();
    let zone_states = Arc::new(Mutex::new(ZoneStates::default()));
    let (counted, recorder) = (zone_states.clone(), context.recorder.clone());
    nodes.on_change(move |change| {
        if let Change::Deleted(node) = change {
            let message = format!("Node {0} event: Removing Node {0} from Controller", node.name());
            recorder.record(node, EventType::Normal, "RemovingNode", message);
        }
        counted.lock().apply(change);
        heard.hear(change.object().name(), change, status_beat);
        if !matches!(change, Change::Applied { old: Some(old), new } if is_alike(old, new)) {
            keys.add(ObjectKey::of(change.object().as_ref()));
        }
    });
    Arc::new(NodeLifecycle {
        pods: pods_by_node(context),
        context: context.clone(),
        queue: queue.clone(),
        nodes,
        zone_states,
        heartbeats,
        known: Mutex::default(),
        last_eviction: Mutex::default(),
    })
}

/// Returns whether two versions of a Node differ in nothing that needs an immediate reconciliation. Heartbeats alone do not, because the
/// node's timer checks them.
fn is_alike(old: &Node, new: &Node) -> bool {
    let conditions = |node: &Node| -> Vec<(String, String)> {
        let all = node.status.iter().filter_map(|s| s.conditions.as_ref()).flatten();
        all.map(|c| (c.type_.clone(), c.status.clone())).collect()
    };
    old.spec == new.spec
        && old.labels() == new.labels()
        && conditions(old) == conditions(new)
        && old.is_deleting() == new.is_deleting()
}

struct NodeLifecycle {
    context: Context,
    queue: Queue,
    nodes: Informer<Node>,
    zone_states: Arc<Mutex<ZoneStates>>,
    heartbeats: Arc<Heartbeats>,
    pods: Informer<Pod>,
    known: Mutex<HashMap<String, NodeHealth>>,
    /// For each zone, the time at which one of its nodes last got a taint that evicts pods.
    last_eviction: Mutex<HashMap<String, Timestamp>>,
}

#[dyn_async]
impl Controller for NodeLifecycle {
    async fn reconcile(&self, key: &ObjectKey) -> Outcome {
        let Some(node) = self.nodes.get(key) else {
            self.known.lock().remove(&key.name);
            self.heartbeats.forget(&key.name);
            return Ok(());
        };
        let now = self.context.now();
        let (time_left, health) = self.observe(&node, now);
        let mut node = (*node).clone();
        if time_left.is_zero()
            && let Some(status) = silence(&node, now)
        {
            if self.has_renewed(&key.name).await? {
                self.queue.add(key.clone());
                return Ok(());
            }

            node.status = Some(status);
            node = match self.context.client.update_status(&node, &node.status).await {
                Err(status) if is_not_found(&status) => return Ok(()),
                result => result?,
            };
        }
        let ready = ready_status(&node);
        let is_silent = ready == Some("Unknown");
        if is_silent && health.was_ready == Some(true) {
            let message = format!("Node {} status is now: NodeNotReady", node.name());
            let recorder = &self.context.recorder;
            recorder.record_for(&node, EventType::Normal, "NodeNotReady", message);
        }
        // A node that reports NotReady still reports on its pods.
        let marked = if is_silent && !health.are_pods_marked { self.mark_pods_not_ready(&node).await } else { Ok(()) };
        if let Some(known) = self.known.lock().get_mut(&key.name) {
            known.was_ready = Some(ready == Some("True"));
            known.are_pods_marked = is_silent && marked.is_ok();
        }
        let next = match ready {
            _ if time_left.is_zero() => MONITOR_PERIOD,
            Some("True") => time_left,
            _ => time_left.min(MONITOR_PERIOD),
        };
        self.queue.add_after(key.clone(), self.heartbeats.clock.delay_for(next));
        self.mark(key, &node, now).await?;
        self.label(&node).await?;
        marked
    }
}

/// Returns the deprecated beta labels that are missing on the node or differ from their stable counterparts, each with the value that it
/// should have.
fn missing_labels(node: &Node) -> BTreeMap<&'static str, &String> {
    let label = |key: &str| node.labels().get(key);
    (BETA_LABELS.into_iter())
        .filter(|(stable, beta)| label(stable) != label(beta))
        .filter_map(|(stable, beta)| Some((beta, label(stable)?)))
        .collect()
}

/// Returns the eviction counter for the node's zone. The first call for a zone creates its series, which is exported from then on.
fn evictions(node: &Node) -> &'static component_metrics::Counter {
    crate::metrics::NODE_EVICTIONS.with([taints::zone(node).trim_matches(':')])
}

impl NodeLifecycle {
    /// Reads the node's Lease directly from the API, and returns whether it has a renewal that a lagging informer has not shown yet. A
    /// heartbeat in the Node's status needs no such check, because the controller's write of the status `Unknown` would then fail with a
    /// conflict.
    async fn has_renewed(&self, node: &str) -> Outcome<bool> {
        if self.context.options.features.is_switched_off(Gate::NodeControllerLeaseCircuitBreaker) {
            return Ok(false);
        }
        // Upstream's role for this controller has no Leases: its informers list them as this user.
        let client = self.context.client.as_user(User::component("system:kube-controller-manager"));
        let lease = client.list_one::<Lease>(Some(LEASE_NAMESPACE), node).await?;
        Ok(lease.is_some_and(|lease| self.heartbeats.confirm(&lease)))
    }

    /// Returns the time that is left for the node's next heartbeat, and its recorded health.
    fn observe(&self, node: &Arc<Node>, now: Timestamp) -> (Duration, NodeHealth) {
        let mut known = self.known.lock();
        let health = known.get(node.name()).filter(|h| h.uid == node.uid());
        let health = health.cloned().unwrap_or_else(|| {
            evictions(node);
            let health = NodeHealth {
                uid: node.uid().to_owned(),
                first_seen: self.heartbeats.clock.now(),
                was_ready: None,
                are_pods_marked: false,
            };
            known.insert(node.name().to_owned(), health.clone());
            let message = format!("Node {0} event: Registered Node {0} in Controller", node.name());
            self.context.recorder.record(node, EventType::Normal, "RegisteredNode", message);
            health
        });
        let options = &self.context.options.node_lifecycle;
        let grace =
            if ready_status(node).is_none() { options.startup_grace_period } else { options.monitor_grace_period };
        (self.heartbeats.time_left(node, health.first_seen, grace, now), health)
    }

    async fn label(&self, node: &Node) -> Outcome {
        let labels = missing_labels(node);
        if !labels.is_empty() {
            let patch = Patch::Strategic(json!({"metadata": {"labels": labels}}));
            self.context.client.send_patch::<Node>(None, node.name(), "", &patch).await?;
        }
        Ok(())
    }

    async fn mark_pods_not_ready(&self, node: &Node) -> Outcome {
        let pods = self.pods.by_index(BY_NODE, node.name());
        let results = join_all(pods.iter().filter(|pod| is_ready(pod)).map(|pod| self.mark_not_ready(pod)));
        results.await.into_iter().collect()
    }

    /// Marks a pod as not ready, because a pod on an unreachable node must not receive traffic.
    async fn mark_not_ready(&self, pod: &Arc<Pod>) -> Outcome {
        let mut changed = (**pod).clone();
        let now = self.context.now();
        let conditions = changed.status.iter_mut().filter_map(|s| s.conditions.as_mut()).flatten();
        for condition in conditions.filter(|c| c.type_ == "Ready") {
            condition.status = "False".into();
            condition.last_transition_time = Some(Time(now));
        }
        match self.context.client.send_status(&changed, &changed.status).await {
            Ok(_) => self.context.recorder.record(pod, EventType::Warning, "NodeNotReady", "Node is not ready"),
            Err(status) if is_not_found(&status) => {}
            Err(status) => return Err(status.into()),
        }
        Ok(())
    }

    async fn mark(&self, key: &ObjectKey, node: &Node, now: Timestamp) -> Outcome {
        let eviction = self.eviction(node, now);
        if let Eviction::Later(at) = eviction {
            self.queue.add_after(key.clone(), until(now, at));
        }
        let Some(changed) = with_taints(node, eviction, now) else {
            return Ok(());
        };
        let evicts = taints::is_evicting(&changed) && !taints::is_evicting(node);
        let patch = Patch::Strategic(json!({
            "metadata": {"resourceVersion": node.metadata.resource_version},
            "spec": {"taints": changed.spec.and_then(|spec| spec.taints)},
        }));
        match self.context.client.send_patch::<Node>(None, &key.name, "", &patch).await {
            Err(status) if !is_not_found(&status) => Err(status.into()),
            Ok(_) if evicts => {
                evictions(node).inc();
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Returns whether pods may be evicted from the node, given the health of the other nodes.
    fn eviction(&self, node: &Node, now: Timestamp) -> Eviction {
        let zone_states = self.zone_states.lock();
        if zone_states.all_are_down() {
            return Eviction::Stopped;
        }
        if matches!(ready_status(node), None | Some("True")) || taints::is_evicting(node) {
            return Eviction::Now;
        }
        let zone = taints::zone(node);
        let options = &self.context.options.node_lifecycle;
        let Some(pause) = zone_states.zone(&zone).eviction_pause(options) else {
            return Eviction::Held;
        };
        let pause = SignedDuration::try_from(pause).unwrap_or(SignedDuration::MAX);
        let mut last = self.last_eviction.lock();
        // A time in the future is from before the clock was set back.
        match last.get(&zone).filter(|last| **last <= now + MONITOR_PERIOD).map(|last| after(*last, pause)) {
            Some(allowed) if allowed > now => Eviction::Later(allowed),
            _ => {
                last.insert(zone, now);
                Eviction::Now
            }
        }
    }
}
