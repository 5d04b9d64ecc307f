//! Tests when a silent node is detected, and what happens to the pods of nodes that are down or tainted.

use std::time::Duration;

use crate::fixture::{Cluster, skip};
use crate::{agent, selector, template};
use health::Health;
use k8s_openapi::api::apps::v1::ReplicaSet;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod, ServiceAccount};
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use serde_json::json;

const GRACE: Duration = Duration::from_secs(5);
const NODES: &str = "kube-node-lease";

fn now() -> String {
    Timestamp::now().strftime("%Y-%m-%dT%H:%M:%S%.6fZ").to_string()
}

/// Waits until the node's Ready condition is `Unknown`, and returns the time since its last heartbeat.
async fn noticed(cluster: &Cluster, name: &str, last_sign: Timestamp) -> SignedDuration {
    let is_unknown = |node: &Node| {
        let conditions = node.status.as_ref().and_then(|s| s.conditions.as_ref());
        let mut ready = conditions.into_iter().flatten().filter(|c| c.type_ == "Ready");
        ready.any(|c| c.status == "Unknown")
    };
    cluster.eventually::<Node>("", name, is_unknown).await;
    Timestamp::now().duration_since(last_sign)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_silent_node_is_detected_when_its_grace_period_ends() {
    let cluster = Cluster::start_with(|options| {
        options.node_lifecycle.monitor_grace_period = GRACE;
        options.node_lifecycle.startup_grace_period = GRACE;
    })
    .await;
    for name in ["leased", "reporting", "unheard"] {
        let node = cluster.create::<Node>(json!({"metadata": {"name": name}})).await;
        assert!(node.metadata.uid.is_some());
    }
    let created = Timestamp::now();
    let report = async |name: &str| {
        let ready = json!([{"type": "Ready", "status": "True", "reason": "KubeletReady", "message": "",
            "lastHeartbeatTime": now(), "lastTransitionTime": now()}]);
        let status = api_client::Patch::Merge(json!({"status": {"conditions": ready}}));
        let patched = cluster.client.patch::<Node>(None, name, "status", &status);
        patched.await.expect("reported");
    };
    report("leased").await;
    report("reporting").await;
    cluster
        .create_in::<Lease>(
            NODES,
            json!({"metadata": {"name": "leased"}, "spec": {"holderIdentity": "leased", "renewTime": now()}}),
        )
        .await;
    // Just after the controller's first look: what comes now must not wait for the second to count.
    tokio::time::sleep(GRACE / 5).await;
    let renewal = json!({"spec": {"renewTime": now()}});
    cluster.merge::<Lease>(NODES, "leased", renewal).await;
    report("reporting").await;
    let renewed = Timestamp::now();
    let (leased, reporting, unheard) = tokio::join!(
        noticed(&cluster, "leased", renewed),
        noticed(&cluster, "reporting", renewed),
        noticed(&cluster, "unheard", created),
    );
    let grace = SignedDuration::try_from(GRACE).expect("short");
    for (what, silence) in [("leased", leased), ("reporting", reporting), ("unheard", unheard)] {
        // Creation times have whole seconds.
        let early = grace - SignedDuration::from_millis(1100);
        assert!(silence > early && silence < grace + grace / 2, "{what}: {silence:#}");
    }
    cluster.stop().await;
}

#[tokio::test]
async fn leader_names_a_silent_node_until_its_term_or_the_grace_period_ends() {
    let health = Health::default();
    let mut cluster = Cluster::start_with(|options| options.health = health.clone()).await;
    let causes_after = async |seconds: u64| {
        skip(Duration::from_secs(seconds)).await;
        Vec::from_iter(health.problems().into_iter().map(|problem| problem.cause))
    };
    let silent = ["the node lost has been silent for over 20 s"];
    cluster.nodes.add("lost").await;
    assert_eq!(causes_after(31).await, [""; 0]);
    cluster.nodes.power_off("lost");
    assert_eq!(causes_after(30).await, silent);
    cluster.change_leader().await;
    assert_eq!(causes_after(0).await, [""; 0]);
    assert_eq!(causes_after(30).await, silent);
    assert_eq!(causes_after(30).await, [""; 0], "the Node's condition shows it now");
    cluster.stop().await;
}

#[tokio::test]
async fn pause_of_the_leader_does_not_count_as_the_silence_of_a_node() {
    let cluster = Cluster::start().await;
    let is_ready_after = async |seconds: u64| {
        skip(Duration::from_secs(seconds)).await;
        let node = cluster.client.get::<Node>(None, "quiet").await.expect("the node");
        let mut conditions = node.status.iter().flat_map(|status| &status.conditions).flatten();
        conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True")
    };
    cluster.nodes.add("quiet").await;
    assert!(is_ready_after(11).await);
    cluster.nodes.power_off("quiet");
    // No timer fires during the pause, and all of them fire after it.
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(120)).await;
    tokio::time::resume();
    assert!(is_ready_after(30).await, "the node has time to reconnect");
    assert!(!is_ready_after(25).await, "its grace period still ends");
    cluster.stop().await;
}

#[tokio::test]
async fn node_with_a_long_lease_is_not_named_between_two_renewals() {
    let health = Health::default();
    let cluster = Cluster::start_with(|options| options.health = health.clone()).await;
    cluster.nodes.add("slow").await;
    skip(Duration::from_secs(11)).await;
    cluster.nodes.power_off("slow");
    let longer = api_client::Patch::Merge(json!({"spec": {"leaseDurationSeconds": 120}}));
    cluster.client.patch::<Lease>(Some(NODES), "slow", "", &longer).await.expect("patched");
    skip(Duration::from_secs(30)).await;
    assert!(health.problems().is_empty(), "{:?}", health.problems());
    cluster.stop().await;
}

fn has_taint(node: &Node, effect: &str) -> bool {
    let mut taints = node.spec.iter().flat_map(|spec| &spec.taints).flatten();
    taints.any(|taint| taint.effect == effect)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_nodes_of_a_lost_zone_are_tainted_for_eviction() {
    let cluster = Cluster::start_with(|options| options.node_lifecycle.eviction_rate = 5.0).await;
    let is_up = |node: &Node| node.status.as_ref().is_some_and(|s| s.conditions.is_some());
    cluster.eventually::<Node>("", agent::NODE, is_up).await;
    let names = ["a", "b", "c", "d"];
    for name in names {
        let labels = json!({"topology.kubernetes.io/zone": "lost", "kubernetes.io/os": "linux"});
        let status = json!({"conditions": [{"type": "Ready", "status": "Unknown"}]});
        cluster.create::<Node>(json!({"metadata": {"name": name, "labels": labels}, "status": status})).await;
    }
    for name in names {
        let is_done = |node: &Node| {
            let mut labels = node.metadata.labels.iter().flatten();
            has_taint(node, "NoExecute") && labels.any(|(key, _)| key == "beta.kubernetes.io/os")
        };
        cluster.eventually::<Node>("", name, is_done).await;
    }
    cluster.stop().await;
}

async fn running_pod(cluster: &Cluster, tolerations: serde_json::Value) {
    cluster.eventually::<Node>("", agent::NODE, |_| true).await;
    let account = cluster.eventually::<ServiceAccount>("default", "default", |_| true);
    account.await;
    let spec = json!({"containers": [{"name": "c", "image": "i"}], "tolerations": tolerations});
    cluster.create_in::<Pod>("default", json!({"metadata": {"name": "p"}, "spec": spec})).await;
    cluster.eventually::<Pod>("default", "p", is_ready).await;
}

fn is_ready(pod: &Pod) -> bool {
    let mut conditions = pod.status.iter().flat_map(|s| &s.conditions).flatten();
    conditions.any(|c| c.type_ == "Ready" && c.status == "True")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_toleration_expires_even_if_the_taint_has_no_time_added() {
    let cluster = Cluster::start().await;
    running_pod(&cluster, json!([{"key": "k", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 1}]))
        .await;
    let tainted = Timestamp::now();
    let taints = json!({"spec": {"taints": [{"key": "k", "effect": "NoExecute"}]}});
    cluster.merge::<Node>("", agent::NODE, taints).await;
    cluster.eventually_gone::<Pod>("default", "p").await;
    assert!(Timestamp::now().duration_since(tainted) >= SignedDuration::from_secs(1));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pods_stay_ready_on_a_node_that_reports_not_ready() {
    let cluster = Cluster::start().await;
    running_pod(&cluster, json!([])).await;
    let status = json!({"status": {"conditions": [{"type": "Ready", "status": "False"}]}});
    cluster.merge_into::<Node>("", agent::NODE, "status", status).await;
    // The controller marks pods before it taints their node.
    cluster.eventually::<Node>("", agent::NODE, |node| has_taint(node, "NoSchedule")).await;
    assert!(is_ready(&cluster.client.get(Some("default"), "p").await.expect("there")));
    cluster.stop().await;
}

#[tokio::test]
async fn pods_of_a_lost_node_move_to_another_after_the_default_grace_period_and_toleration() {
    let cluster = Cluster::start().await;
    let spec = json!({"selector": selector("web"), "template": template("web", "one")});
    cluster.create_in::<ReplicaSet>("default", json!({"metadata": {"name": "web"}, "spec": spec})).await;
    let runs_on =
        |node| move |pods: &[Pod]| pods.iter().any(|pod| is_ready(pod) && json!(pod.spec)["nodeName"] == node);
    cluster.eventually_list("default", runs_on(agent::NODE)).await;
    cluster.nodes.add("node-2").await;

    cluster.nodes.power_off(agent::NODE);
    skip(Duration::from_secs(300)).await;
    let nodes = cluster.list::<Node>("").await;
    assert_eq!(Vec::from_iter(nodes.iter().map(|node| has_taint(node, "NoExecute"))), [true, false]);
    assert_eq!(cluster.list::<Pod>("default").await.len(), 1, "the pod tolerates the taint for five minutes");
    skip(Duration::from_secs(50)).await;
    cluster.eventually_list("default", runs_on("node-2")).await;
    cluster.stop().await;
}

#[tokio::test]
async fn pod_of_a_self_fencing_node_stays_longer_if_the_lease_is_renewed_after_the_taint() {
    let cluster = Cluster::start().await;
    running_pod(&cluster, json!([])).await;
    cluster.nodes.add("node-2").await;
    cluster.merge::<Node>("", agent::NODE, json!({"metadata": {"annotations": {"xebec.io/self-fence": "true"}}})).await;
    skip(Duration::from_secs(11)).await;

    cluster.nodes.power_off(agent::NODE);
    skip(Duration::from_secs(200)).await;
    cluster.merge::<Lease>(NODES, agent::NODE, json!({"spec": {"renewTime": now()}})).await;
    skip(Duration::from_secs(300)).await;
    assert_eq!(cluster.list::<Pod>("default").await.len(), 1, "the node only begins to stop the pod now");
    skip(Duration::from_secs(60)).await;
    cluster.eventually_gone::<Pod>("default", "p").await;
    cluster.stop().await;
}

#[tokio::test]
async fn pod_of_a_self_fencing_node_is_replaced_only_if_its_volumes_are_known_to_admit_other_nodes() {
    let cluster = Cluster::start().await;
    running_pod(&cluster, json!([])).await;
    let hostname = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": [agent::NODE]});
    let pinned = json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [hostname]}]}});
    for (name, affinity) in [("shared", Some(json!(null))), ("local", Some(pinned)), ("unknown", None)] {
        let (modes, size) = (json!(["ReadWriteOnce"]), json!({"storage": "1Gi"}));
        if let Some(affinity) = affinity {
            let spec =
                json!({"accessModes": modes, "capacity": size, "hostPath": {"path": "/a"}, "nodeAffinity": affinity});
            cluster.create::<PersistentVolume>(json!({"metadata": {"name": name}, "spec": spec})).await;
        }
        let spec =
            json!({"accessModes": modes, "resources": {"requests": size}, "volumeName": name, "storageClassName": ""});
        cluster.create_in::<PersistentVolumeClaim>("default", json!({"metadata": {"name": name}, "spec": spec})).await;
        let volumes = json!([{"name": "data", "persistentVolumeClaim": {"claimName": name}}]);
        let spec = json!({"containers": [{"name": "c", "image": "i"}], "nodeName": agent::NODE, "volumes": volumes});
        cluster.create_in::<Pod>("default", json!({"metadata": {"name": name}, "spec": spec})).await;
    }
    cluster.nodes.add("node-2").await;
    cluster.merge::<Node>("", agent::NODE, json!({"metadata": {"annotations": {"xebec.io/self-fence": "true"}}})).await;
    skip(Duration::from_secs(11)).await;

    cluster.nodes.power_off(agent::NODE);
    skip(Duration::from_secs(500)).await;
    cluster.eventually_gone::<Pod>("default", "shared").await;
    skip(Duration::from_secs(60)).await;
    assert_eq!(crate::fixture::names(&cluster.list::<Pod>("default").await), ["local", "unknown"]);
    cluster.stop().await;
}
