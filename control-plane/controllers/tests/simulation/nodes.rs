//! Stands in for the scheduler and the nodes, which take a random time for each step of a pod.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use api_client::Verb;
use api_machinery::ObjectExt;
use k8s_openapi::jiff::Timestamp;
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::world::{CLAIMS, PODS, State, World, has_ended, image, pause};

pub const NODES: [&str; 3] = ["a", "b", "c"];
/// An image that never becomes ready.
pub const BROKEN: &str = "broken";
const LONGEST_STEP: Duration = Duration::from_secs(3);
/// How long the pod of a Job runs.
const WORK: Duration = Duration::from_secs(8);

pub async fn start(world: Arc<World>) {
    for name in NODES {
        world.send(Verb::Post, "nodes", json!({"metadata": {"name": name}})).await.expect("a node");
        world.send(Verb::Patch, &format!("nodes/{name}"), json!({"spec": {"taints": null}})).await.expect("no taint");
    }
    tokio::spawn(async move {
        let (mut known, mut changes) = (BTreeSet::new(), world.state.subscribe());
        while changes.changed().await.is_ok() {
            for pod in changes.borrow().all(PODS).filter(|pod| known.insert(pod.uid().to_owned())) {
                tokio::spawn(run_pod(world.clone(), pod.clone()));
            }
        }
    });
}

/// Gives a pod a phase and a readiness, unless it has ended or is gone.
pub async fn set_status(world: &World, pod: &Value, phase: &str, is_ready: bool) {
    if current(&world.state.borrow(), pod).is_none_or(has_ended) {
        return;
    }
    let (status, since) = (if is_ready { "True" } else { "False" }, format!("{:.0}", Timestamp::now()));
    let conditions = json!([{"type": "Ready", "status": status, "lastTransitionTime": since}]);
    let patch = json!({"metadata": {"uid": pod.uid()}, "status": {"phase": phase, "conditions": conditions}});
    world.log(format_args!("{} of {} is {phase}, ready: {is_ready}", pod.name(), image(pod)));
    let _ = world.send(Verb::Patch, &format!("pods/{}/status", pod.name()), patch).await;
}

fn current<'a>(state: &'a State, pod: &Value) -> Option<&'a Value> {
    state.get(PODS, pod.name()).filter(|found| found.uid() == pod.uid())
}

fn has_claims(state: &State, pod: &Value) -> bool {
    let volumes = pod.list(&["spec", "volumes"]).iter();
    let mut names = volumes.filter_map(|volume| volume["persistentVolumeClaim"]["claimName"].as_str());
    names.all(|name| state.get(CLAIMS, name).is_some_and(|claim| !claim.is_being_deleted()))
}

async fn run_pod(world: Arc<World>, pod: Value) {
    let is_deleted = |state: &State| current(state, &pod).is_none_or(Value::is_being_deleted);
    pause(LONGEST_STEP).await;
    world.until(|state| is_deleted(state) || has_claims(state, &pod)).await;
    let terms = &pod["spec"]["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"];
    let node = terms["nodeSelectorTerms"][0]["matchFields"][0]["values"][0].as_str().unwrap_or(NODES[0]);
    let binding = json!({"metadata": {"name": pod.name(), "uid": pod.uid()}, "target": {"name": node}});
    if world.send(Verb::Post, &format!("pods/{}/binding", pod.name()), binding).await.is_err() {
        return;
    }
    pause(LONGEST_STEP).await;
    if !is_deleted(&world.state.borrow()) {
        set_status(&world, &pod, "Running", image(&pod) != BROKEN).await;
    }
    if pod["spec"]["restartPolicy"] == "Never" && timeout(WORK, world.until(is_deleted)).await.is_err() {
        set_status(&world, &pod, "Succeeded", false).await;
    }
    world.until(is_deleted).await;
    pause(LONGEST_STEP).await;
    world.lingers.subscribe().wait_for(|lingers| !lingers).await.expect("the world exists");
    set_status(&world, &pod, "Failed", false).await;
    let options = json!({"gracePeriodSeconds": 0, "preconditions": {"uid": pod.uid()}});
    let _ = world.send(Verb::Delete, &format!("pods/{}", pod.name()), options).await;
}
