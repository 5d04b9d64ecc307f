//! Tests of which pods are preempted, and on which node. Most cases are taken from upstream's tests.
//!
//! A pod is written `NODE.NUMBER PRIORITY SIZE`. `SIZE` is its CPU request in units of 100m, and each node has 500m. `@TIME` gives its
//! start time, and `app` means that the PodDisruptionBudget protects it.

use std::sync::Arc;

use api_client::Change;
use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use serde_json::{Value, json};

use super::*;
use crate::cache::Cluster;
use crate::decision::rejection_of;
use crate::pod_info::PodInfo;
use crate::profile::Profile;

fn pod(text: &str, more: &Value) -> Arc<PodInfo> {
    let words: Vec<&str> = text.split(' ').collect();
    let priority = match words[1] {
        "neg" => -100,
        "low" => 0,
        "mid" => 100,
        "high" => 1000,
        "very" => 10000,
        other => panic!("{other}"),
    };
    let cpu = format!("{}00m", words[2]);
    let mut pod = json!({
        "metadata": {"name": words[0], "namespace": "default", "uid": words[0], "labels": {}},
        "spec": {"priority": priority,
            "containers": [{"name": "c", "resources": {"requests": {"cpu": cpu}}}]},
        "status": {},
    });
    for word in &words[3..] {
        match word.strip_prefix('@') {
            Some(time) => pod["status"]["startTime"] = json!(format!("2026-01-01T00:00:0{time}Z")),
            None => pod["metadata"]["labels"] = json!({(*word): ""}),
        }
    }
    json_patch::merge(&mut pod, more);
    let pod: Pod = serde_json::from_value(pod).expect("a pod");
    Arc::new(PodInfo::new(Arc::new(pod)))
}

/// Builds a cluster with these pods and the nodes that they name.
fn cluster(pods: &[&str]) -> Cluster {
    let mut cluster = Cluster::new(Features::NEWEST);
    for text in pods {
        let name = text.split('.').next().expect("a node's name");
        if cluster.node(name).is_none() {
            let node = json!({
                "metadata": {"name": name, "labels": {"host": name}},
                "status": {"allocatable": {"cpu": "500m", "pods": "9"}},
            });
            let node: Node = serde_json::from_value(node).expect("a node");
            cluster.set_node(Arc::new(node));
        }
        cluster.add_pod(pod(text, &json!({})), name);
    }
    cluster
}

/// Adds a budget that allows `allowed` more evictions of pods with the label `app`.
fn budget(cluster: &mut Cluster, allowed: i32, disrupted: &[&str]) {
    let disrupted = disrupted.iter().map(|name| (*name, "2026-01-01T00:00:00Z"));
    let disrupted: std::collections::BTreeMap<_, _> = disrupted.collect();
    let budget = json!({
        "metadata": {"name": "b", "namespace": "default"},
        "spec": {"selector": {"matchLabels": {"app": ""}}},
        "status": {"disruptionsAllowed": allowed, "disruptedPods": disrupted,
            "currentHealthy": 0, "desiredHealthy": 0, "expectedPods": 0},
    });
    let new: PodDisruptionBudget = serde_json::from_value(budget).expect("a budget");
    let new = Arc::new(new);
    cluster.budgets.apply(&Change::Applied { old: None, new });
}

/// Runs preemption for the pod. Returns the victims on the chosen node and the number of budgets that they violate, or why no node was
/// chosen.
fn chosen(cluster: &Cluster, pod: &Arc<PodInfo>) -> String {
    let profile = Profile::default();
    let cycle = Cycle { pod, cluster, args: &profile.args };
    let filters = Filters::prepare(cycle, &profile).ok().expect("a pod for some node");
    let mut diagnosis = Diagnosis { total: cluster.nodes().len(), ..Diagnosis::default() };
    for node in cluster.nodes() {
        let rejected = rejection_of(cycle, &filters, node);
        diagnosis.add(pod, node, rejected.expect("a full node"));
    }
    if let Some(why) = not_eligible(cycle, &diagnosis) {
        return why.to_owned();
    }
    match choose(cycle, &filters, &diagnosis) {
        Ok(best) => {
            let victims: Vec<&str> = best.victims.iter().map(|p| &*p.key.name).collect();
            let broken = match best.broken_budgets {
                0 => String::new(),
                count => format!(" breaks {count}"),
            };
            victims.join(" ") + &broken
        }
        Err(why) => why.to_string(),
    }
}

fn check(preemptor: &str, pods: &[&str], expect: &str) {
    let preemptor = pod(preemptor, &json!({}));
    assert_eq!(chosen(&cluster(pods), &preemptor), expect, "{pods:?}");
}

#[test]
fn preemption_chooses_the_node_with_the_lowest_priority_and_fewest_victims() {
    // The lowest highest priority.
    let pods = ["1.1 mid 2", "1.2 mid 3", "2.1 mid 2", "2.2 low 2", "3.1 low 2", "3.2 low 2"];
    check("p high 5", &pods, "3.1 3.2");
    // The lowest sum.
    let pods = ["1.1 mid 2", "1.2 mid 3", "2.1 mid 3", "2.2 low 2", "3.1 mid 2", "3.2 mid 2"];
    check("p high 5", &pods, "2.1 2.2");
    // The fewest, also where priorities are negative.
    let pods = [
        "1.1 mid 1",
        "1.2 neg 1",
        "1.3 mid 1",
        "1.4 neg 1",
        "2.1 mid 3",
        "2.2 neg 2",
        "3.1 mid 2",
        "3.2 neg 1",
        "3.3 low 1",
    ];
    check("p high 5", &pods, "2.1 2.2");
    let pods = ["1.1 mid 1", "1.2 neg 1", "1.3 neg 1", "2.1 mid 3", "2.2 neg 2", "3.1 mid 2", "3.2 neg 1", "3.3 low 1"];
    check("p high 5", &pods, "2.1 2.2");
    // One criterion after the other.
    let pods = [
        "1.1 mid 1",
        "1.2 low 1",
        "1.3 low 1",
        "2.1 high 3",
        "3.1 mid 2",
        "3.2 low 1",
        "3.3 low 1",
        "3.4 low 2",
        "4.1 mid 2",
        "4.2 mid 1",
        "4.3 mid 1",
        "4.4 neg 1",
    ];
    check("p very 5", &pods, "1.1 1.2 1.3");
}

#[test]
fn preemption_breaks_ties_by_the_node_whose_most_important_victim_started_last() {
    let pods = ["1.1 mid 2 @2", "1.2 mid 2 @2", "2.1 mid 2 @3", "2.2 mid 2 @3", "3.1 mid 2 @1", "3.2 mid 2 @1"];
    check("p high 5", &pods, "2.1 2.2");
    let pods = ["1.1 mid 2 @4", "1.2 mid 2 @2", "2.1 mid 2 @5", "2.2 mid 2 @1", "3.1 mid 2 @3", "3.2 mid 2 @6"];
    check("p high 5", &pods, "3.1 3.2");
    let pods = ["1.1 low 2 @4", "1.2 mid 2 @2", "2.1 mid 2 @6", "2.2 low 2 @1", "3.1 low 2 @3", "3.2 mid 2 @5"];
    check("p high 5", &pods, "2.1 2.2");
}

#[test]
fn preemption_evicts_as_few_pods_as_possible() {
    check("p high 3", &["1.1 low 1", "1.2 mid 3"], "1.2");
    let pods = ["1.1 mid 1", "1.2 low 1", "1.3 mid 2", "1.4 high 1"];
    check("p high 3", &pods, "1.3 1.2");
    let pods = ["1.1 low 1 @5", "1.2 low 1 @4", "1.3 mid 2 @3", "1.4 high 1 @2"];
    check("p high 3", &pods, "1.3 1.1");
    let none = "0/2 nodes are available: 2 No preemption victims found for incoming pod.";
    check("p low 3", &["1.1 mid 3", "2.1 low 3"], none);
    let pods = ["1.1 high 5", "2.1 low 1", "2.2 high 3", "3.1 high 5"];
    let none = "0/3 nodes are available: 1 Insufficient cpu, 2 No preemption victims found for incoming pod.";
    check("p high 3", &pods, none);
    let none = "0/1 nodes are available: 1 Preemption is not helpful for scheduling.";
    check("p high 6", &["1.1 low 5"], none);
}

#[test]
fn preemption_respects_disruption_budgets_where_possible() {
    let check = |allowed, disrupted: &[&str], pods: &[&str], expect: &str| {
        let mut cluster = cluster(pods);
        budget(&mut cluster, allowed, disrupted);
        let preemptor = pod("p high 5", &json!({}));
        assert_eq!(chosen(&cluster, &preemptor), expect, "{pods:?}");
    };
    let both = ["1.1 mid 2 app", "1.2 mid 2 app"];
    check(1, &[], &both, "1.1 1.2 breaks 1");
    check(1, &["2.1"], &both, "1.1 1.2 breaks 1");
    check(1, &["1.2"], &both, "1.1 1.2");
    check(0, &[], &["1.1 low 5 app", "2.1 mid 5"], "2.1");
    check(1, &[], &["1.1 low 5 app", "2.1 mid 5"], "1.1");
    // Who is protected comes back first, although the other is more important.
    let mut cluster = cluster(&["1.1 mid 2", "1.2 low 2 app"]);
    budget(&mut cluster, 0, &[]);
    assert_eq!(chosen(&cluster, &pod("p high 3", &json!({}))), "1.1");
}

#[test]
fn pods_are_preempted_to_satisfy_the_anti_affinity_or_topology_spread_of_a_pending_pod() {
    let anti_affinity = json!([{"topologyKey": "host", "labelSelector": {"matchLabels": {"app": ""}}}]);
    let anti_affinity = json!({"spec": {"affinity": {"podAntiAffinity":
        {"requiredDuringSchedulingIgnoredDuringExecution": anti_affinity}}}});
    let pods = ["1.1 low 1 app", "1.2 low 1", "2.1 high 1 app"];
    let preemptor = pod("p high 1", &anti_affinity);
    assert_eq!(chosen(&cluster(&pods), &preemptor), "1.1");
    let spread = json!({"metadata": {"labels": {"app": ""}}, "spec": {"topologySpreadConstraints": [{
        "maxSkew": 1, "topologyKey": "host", "whenUnsatisfiable": "DoNotSchedule",
        "labelSelector": {"matchLabels": {"app": ""}}}]}});
    // One of the two fits, but not without a skew.
    let pods = ["1.1 high 5 app", "2.1 low 1 app", "2.2 low 1 app", "2.3 low 1 app"];
    let preemptor = pod("p mid 3", &spread);
    assert_eq!(chosen(&cluster(&pods), &preemptor), "2.2 2.3");
}

#[test]
fn a_pod_does_not_preempt_again_while_a_victim_on_its_nominated_node_is_terminating() {
    let pods = ["1.1 low 3", "2.1 low 3"];
    let never = json!({"spec": {"preemptionPolicy": "Never"}});
    let why = "not eligible due to preemptionPolicy=Never.";
    assert_eq!(chosen(&cluster(&pods), &pod("p high 3", &never)), why);

    let preemptor = pod("p high 3", &json!({}));
    let mut nominated = cluster(&pods);
    nominated.nominated.set(preemptor.clone(), "1");
    assert!(!chosen(&nominated, &preemptor).starts_with("not eligible"));
    let waits = "not eligible due to a terminating pod on the nominated node.";
    let victim = |reason: &str| {
        let gone = json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}, "status": {"conditions":
            [{"type": "DisruptionTarget", "status": "True", "reason": reason}]}});
        pod("1.1 low 3", &gone)
    };
    nominated.add_pod(victim("EvictionByEvictionAPI"), "1");
    assert!(!chosen(&nominated, &preemptor).starts_with("not eligible"));
    nominated.add_pod(victim("PreemptionByScheduler"), "1");
    assert_eq!(chosen(&nominated, &preemptor), waits);
    nominated.nominated.set(preemptor.clone(), "");
    assert!(!chosen(&nominated, &preemptor).starts_with("not eligible"));
}

#[test]
fn preemption_leaves_room_for_nominated_pods_of_equal_priority() {
    let mut cluster = cluster(&["1.1 low 2", "1.2 low 2"]);
    cluster.nominated.set(pod("q high 2", &json!({})), "1");
    assert_eq!(chosen(&cluster, &pod("p high 2", &json!({}))), "1.1 1.2");
    assert_eq!(chosen(&cluster, &pod("p very 2", &json!({}))), "1.2");
}
