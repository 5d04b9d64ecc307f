//! Tests that schedule pods with volume claims as the scheduler does.

mod changes;
mod limits;
mod random;

use api_client::Change;
use api_client::storage::{BIND_COMPLETED, SELECTED_NODE};
use k8s_openapi::api::core::v1::{Node, Pod};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::*;
use crate::cluster_events::ClusterEvents;
use crate::state::{Decision, State};

/// A scheduler for tests that knows only the objects that the test adds. It starts with the nodes `a` and `b`, and with StorageClasses for
/// static volumes, for delayed provisioning and for immediate provisioning.
struct Scheduler(State);

fn object<K: DeserializeOwned>(value: Value) -> Arc<K> {
    let text = value.to_string();
    Arc::new(serde_json::from_value(value).unwrap_or_else(|error| panic!("{error}: {text}")))
}

fn applied<K: DeserializeOwned>(new: Value) -> Change<K> {
    Change::Applied { old: None, new: object(new) }
}

fn node(name: &str) -> Arc<Node> {
    object(json!({
        "metadata": {"name": name, "labels": {"host": name, "topology.kubernetes.io/zone": name}},
        "status": {"allocatable": {"cpu": "100", "memory": "100Gi", "pods": "1000"}},
    }))
}

fn class(name: &str, provisioner: &str, mode: &str) -> Value {
    json!({"kind": "StorageClass", "metadata": {"name": name}, "provisioner": provisioner, "volumeBindingMode": mode})
}

/// Builds a claim of 5Gi, with `change` merged into it.
fn claim(name: &str, class: &str, change: Value) -> Value {
    let mut claim = json!({
        "kind": "PersistentVolumeClaim",
        "metadata": {"name": name, "namespace": "ns", "uid": name},
        "spec": {"storageClassName": class, "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "5Gi"}}},
        "status": {"phase": "Pending"},
    });
    json_patch::merge(&mut claim, &change);
    claim
}

fn bound(name: &str, volume: &str) -> Value {
    let change = json!({"metadata": {"annotations": {BIND_COMPLETED: "yes"}}, "spec": {"volumeName": volume}});
    claim(name, "static", change)
}

/// Builds a free volume of 10Gi on a node, with `change` merged into it.
fn volume(name: &str, node: &str, change: Value) -> Value {
    let here = json!({"matchExpressions": [{"key": "host", "operator": "In", "values": [node]}]});
    let mut volume = json!({
        "kind": "PersistentVolume",
        "metadata": {"name": name},
        "spec": {"storageClassName": "static", "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "10Gi"},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [here]}}},
        "status": {"phase": "Available"},
    });
    json_patch::merge(&mut volume, &change);
    volume
}

fn pod(name: &str, claims: &[&str]) -> Arc<PodInfo> {
    let volume = |claim: &&str| json!({"name": claim, "persistentVolumeClaim": {"claimName": claim}});
    let volumes: Vec<_> = claims.iter().map(volume).collect();
    pod_with(name, json!(volumes))
}

fn pod_with(name: &str, volumes: Value) -> Arc<PodInfo> {
    let pod: Arc<Pod> = object(json!({
        "metadata": {"name": name, "namespace": "ns", "uid": name},
        "spec": {"containers": [{"name": "c"}], "volumes": volumes},
    }));
    Arc::new(PodInfo::new(pod))
}

impl Scheduler {
    fn new(objects: impl IntoIterator<Item = Value>) -> Self {
        let mut new = Self(State::default());
        for name in ["a", "b"] {
            new.0.cluster.set_node(node(name));
        }
        let late = "WaitForFirstConsumer";
        new.add(class("static", "kubernetes.io/no-provisioner", late));
        new.add(class("dynamic", "csi.example", late));
        new.add(class("now", "csi.example", "Immediate"));
        objects.into_iter().for_each(|object| new.add(object));
        new
    }

    /// Hands the scheduler an object, as informers do.
    fn add(&mut self, value: Value) {
        let storage = &mut self.0.cluster.storage;
        let kind = value["kind"].clone();
        let events = match kind.as_str().unwrap_or_default() {
            "PersistentVolumeClaim" => return drop(storage.claim_changed(&applied(value))),
            "PersistentVolume" => return drop(storage.volume_changed(&applied(value))),
            "StorageClass" => storage.class_changed(&applied(value)),
            "CSIDriver" => storage.driver_changed(&applied(value)),
            "CSINode" => storage.csi_node_changed(&applied(value)),
            "CSIStorageCapacity" => storage.capacity_changed(&applied(value)),
            "VolumeAttachment" => storage.attachment_changed(&applied(value)),
            other => panic!("{other}"),
        };
        let expect = if kind == "VolumeAttachment" { ClusterEvents::NONE } else { ClusterEvents::STORAGE };
        assert_eq!(events, expect, "a new {kind}");
    }

    /// Schedules one pod and returns its node, or why there is none.
    fn schedule(&mut self, pod: &Arc<PodInfo>) -> String {
        let now = Instant::now();
        self.0.queue.add(pod.clone(), now);
        match self.0.decide(now).expect("a pod waits") {
            Decision::Bind { node, .. } => node,
            Decision::ResizeFits(_) => unreachable!("no pod is resized"),
            Decision::Wait(_, failure) => failure.error.to_string(),
        }
    }
}

/// Schedules a pod that uses the claim `c` in a cluster with `objects`, and returns its node or why there is none.
fn outcome(objects: impl IntoIterator<Item = Value>) -> String {
    Scheduler::new(objects).schedule(&pod("p", &["c"]))
}

fn nodes_say(reason: &str) -> String {
    format!("0/2 nodes are available: {reason}.")
}

/// Asserts that a pod with the claim `c` is rejected for `reason`. The rest of the message is not checked.
#[track_caller]
fn rejects(objects: impl IntoIterator<Item = Value>, reason: &str) {
    let outcome = outcome(objects);
    assert!(outcome.starts_with(&nodes_say(reason)), "{outcome}");
}

#[test]
fn unusable_claim_keeps_the_pod_unschedulable() {
    let with = |change: Value| [claim("c", "now", change)];
    rejects([], "persistentvolumeclaim \"c\" not found");
    let unbound = "pod has unbound immediate PersistentVolumeClaims";
    rejects(with(json!({})), unbound);
    rejects([claim("c", "absent", json!({}))], unbound);
    rejects([claim("c", "", json!({}))], unbound);
    let named = json!({"spec": {"volumeName": "v"}});
    rejects([claim("c", "static", named.clone()), volume("v", "a", json!({}))], unbound);
    let going = json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}});
    rejects(with(going), "persistentvolumeclaim \"c\" is being deleted");
    let lost = json!({"status": {"phase": "Lost"}, "spec": {"volumeName": "v"}});
    rejects(with(lost), "persistentvolumeclaim \"c\" bound to non-existent persistentvolume \"v\"");
    rejects([bound("c", "v")], "persistentvolume \"v\" not found");
}

#[test]
fn pod_with_a_bound_claim_is_placed_where_its_volume_is() {
    assert_eq!(outcome([bound("c", "v"), volume("v", "a", json!({}))]), "a");
    assert_eq!(outcome([bound("c", "v"), volume("v", "b", json!({}))]), "b");
    rejects(
        [bound("c", "v"), volume("v", "elsewhere", json!({}))],
        "2 node(s) didn't match PersistentVolume's node affinity",
    );
    let anywhere = |zones: &str| {
        let labels =
            json!({"metadata": {"labels": {"topology.kubernetes.io/zone": zones}}, "spec": {"nodeAffinity": null}});
        [bound("c", "v"), volume("v", "", labels)]
    };
    assert_eq!(outcome(anywhere("b")), "b");
    assert_eq!(outcome(anywhere("b__d")), "b");
    rejects(anywhere("d"), "2 node(s) had no available volume zone");
}

#[test]
fn pod_with_an_unbound_claim_is_scheduled_to_a_node_with_a_suitable_free_volume() {
    let waiting = || claim("c", "static", json!({}));
    let none = "2 node(s) didn't find available persistent volumes to bind";
    rejects([waiting()], none);
    assert_eq!(outcome([waiting(), volume("v", "a", json!({}))]), "a");
    assert_eq!(outcome([waiting(), volume("v", "b", json!({}))]), "b");
    rejects([waiting(), volume("v", "b", json!({"status": {"phase": "Released"}}))], none);
    let of_other = json!({"spec": {"claimRef": {"namespace": "ns", "name": "other"}}});
    rejects([waiting(), volume("v", "b", of_other)], none);
    let small = json!({"spec": {"capacity": {"storage": "1Gi"}}});
    rejects([waiting(), volume("v", "b", small)], none);
    let kept = json!({"spec": {"claimRef": {"namespace": "ns", "name": "c"}}});
    assert_eq!(outcome([waiting(), volume("v", "a", json!({})), volume("w", "b", kept)]), "b");
}

#[test]
fn two_claims_of_a_pod_need_two_volumes_on_one_node() {
    let all = |on: [&str; 3]| {
        let size = json!({"spec": {"resources": {"requests": {"storage": "8Gi"}}}});
        let volumes = ["u", "v", "w"].into_iter().zip(on);
        let volumes = volumes.map(|(name, node)| volume(name, node, json!({})));
        let claims = [claim("c", "static", size), claim("d", "static", json!({}))];
        Scheduler::new(claims.into_iter().chain(volumes)).schedule(&pod("p", &["c", "d"]))
    };
    assert_eq!(all(["a", "b", "a"]), "a");
    assert_eq!(all(["a", "b", "b"]), "b");
    assert!(all(["a", "b", ""]).contains("2 node(s) didn't find available"));
}

#[test]
fn volume_is_provisioned_where_the_class_and_the_capacity_allow_it() {
    let waiting = |change: Value| claim("c", "dynamic", change);
    let in_zone = |zone: &str| {
        let mut class = class("dynamic", "csi.example", "WaitForFirstConsumer");
        let zones = json!([{"key": "topology.kubernetes.io/zone", "values": [zone]}]);
        class["allowedTopologies"] = json!([{"matchLabelExpressions": zones}]);
        class
    };
    assert_eq!(outcome([waiting(json!({})), in_zone("b")]), "b");
    let none = "2 node(s) didn't find available persistent volumes to bind";
    rejects([waiting(json!({})), in_zone("d")], none);
    let on = |node: &str| json!({"metadata": {"annotations": {SELECTED_NODE: node}}});
    assert_eq!(outcome([waiting(on("b"))]), "b");
    rejects([waiting(on("gone"))], none);
}

#[test]
fn pod_is_placed_where_there_is_capacity_for_all_its_new_volumes() {
    let waiting = || claim("c", "dynamic", json!({}));
    let driver = json!({"kind": "CSIDriver", "metadata": {"name": "csi.example"}, "spec": {"storageCapacity": true}});
    let pool = |name: &str, node: Value, capacity: Value| {
        let mut pool = json!({"kind": "CSIStorageCapacity", "metadata": {"name": name, "namespace": "ns"},
            "storageClassName": "dynamic", "nodeTopology": node});
        json_patch::merge(&mut pool, &capacity);
        pool
    };
    let host = |name: &str| json!({"matchLabels": {"host": name}});
    let check = |capacities: Vec<Value>| {
        let objects = [waiting(), driver.clone()];
        outcome(objects.into_iter().chain(capacities))
    };
    let full = nodes_say("2 node(s) did not have enough free storage");
    let capacity = |size: &str| json!({"capacity": size});
    assert!(check(vec![]).starts_with(&full));
    assert_eq!(check(vec![pool("x", host("a"), capacity("1Gi")), pool("y", host("b"), capacity("5Gi"))]), "b");
    assert_eq!(check(vec![pool("x", host("a"), capacity("5Gi")), pool("y", host("b"), capacity("4Gi"))]), "a");
    let one_small = json!({"capacity": "100Gi", "maximumVolumeSize": "1Gi"});
    assert!(check(vec![pool("x", json!({}), one_small)]).starts_with(&full));
    assert!(check(vec![pool("x", json!(null), capacity("100Gi"))]).starts_with(&full));

    let two = ["c", "d"].map(|name| claim(name, "dynamic", json!({})));
    let capacities = [pool("x", host("a"), capacity("9Gi")), pool("y", host("b"), capacity("10Gi"))];
    let mut scheduler = Scheduler::new(two.into_iter().chain(capacities).chain([driver.clone()]));
    assert_eq!(scheduler.schedule(&pod("p", &["c", "d"])), "b", "capacity for both");
    assert!(check(vec![pool("x", json!({}), json!({}))]).starts_with(&full));
}

#[test]
fn pod_with_an_ephemeral_volume_is_scheduled_only_once_it_owns_the_claim() {
    let template = json!({"volumeClaimTemplate": {"spec": {"resources": {"requests": {"storage": "1Gi"}}}}});
    let pod = pod_with("p", json!([{"name": "scratch", "ephemeral": template}]));
    let owned = |uid: &str| {
        let owner = json!([{"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": uid, "controller": true}]);
        claim("p-scratch", "dynamic", json!({"metadata": {"ownerReferences": owner}}))
    };
    let check = |objects: Vec<Value>, expect: &str| {
        let outcome = Scheduler::new(objects).schedule(&pod);
        assert!(outcome.starts_with(expect), "{outcome}");
    };
    let waits = "waiting for ephemeral volume controller to create the persistentvolumeclaim \"p-scratch\"";
    check(vec![], &nodes_say(waits));
    let foreign = "PVC ns/p-scratch was not created for pod ns/p (pod is not owner)";
    check(vec![owned("other")], &nodes_say(foreign));
    let node = Scheduler::new([owned("p")]).schedule(&pod);
    assert!(["a", "b"].contains(&node.as_str()), "{node}");
}
