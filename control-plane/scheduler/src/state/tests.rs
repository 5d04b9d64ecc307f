//! End-to-end tests of scheduling decisions, from nodes and pods to node names or failure messages.

use super::*;
use crate::cluster_events::ClusterEvents;
use k8s_openapi::api::core::v1::{Node, Pod};
use serde_json::{Value, json};

fn node(name: &str, cpu: &str, extra: Value) -> Arc<Node> {
    let mut node = json!({
        "metadata": {"name": name, "labels": {"kubernetes.io/hostname": name}},
        "status": {"allocatable": {"cpu": cpu, "memory": "4Gi", "pods": "10"}},
    });
    json_patch::merge(&mut node, &extra);
    Arc::new(serde_json::from_value(node).unwrap())
}

fn pod(name: &str, extra: Value) -> Arc<PodInfo> {
    let mut pod = json!({
        "metadata": {"name": name, "namespace": "default", "uid": name, "labels": {"app": "x"}},
        "spec": {"containers": [{"name": "c", "resources": {"requests": {"cpu": "500m"}}}]},
    });
    json_patch::merge(&mut pod, &extra);
    let pod: Pod = serde_json::from_value(pod).unwrap();
    Arc::new(PodInfo::new(Arc::new(pod)))
}

fn state(nodes: &[Arc<Node>]) -> State {
    let mut state = State::default();
    nodes.iter().for_each(|n| state.cluster.set_node(n.clone()));
    state
}

/// Schedules one pod. Returns the chosen node, or the failure message without the part that preemption appends.
fn schedule_in(state: &mut State, pod: Arc<PodInfo>) -> String {
    let outcome = schedule_with_full_message(state, pod);
    let end = outcome.find(" preemption: ").unwrap_or(outcome.len());
    outcome[..end].to_owned()
}

fn schedule_with_full_message(state: &mut State, pod: Arc<PodInfo>) -> String {
    let now = Instant::now();
    state.queue.add(pod, now);
    match state.decide(now).unwrap() {
        Decision::Bind { node, .. } => node,
        Decision::ResizeFits(_) => unreachable!("no pod is resized"),
        Decision::Wait(_, failure) => failure.error.to_string(),
    }
}

/// Schedules pods with these specs one after the other. Returns for each pod the name of its node, or the reason why it could not be
/// scheduled.
fn schedule(nodes: &[Arc<Node>], specs: &[Value]) -> Vec<String> {
    let mut state = state(nodes);
    let specs = specs.iter().enumerate();
    let schedule = |(i, spec): (usize, &Value)| {
        let pod = pod(&format!("p{i}"), json!({"spec": spec}));
        schedule_in(&mut state, pod)
    };
    specs.map(schedule).collect()
}

#[test]
fn pods_are_scheduled_to_nodes_with_room_until_all_nodes_are_full() {
    let nodes = [node("a", "1", json!({})), node("b", "500m", json!({}))];
    let mut placed = schedule(&nodes, &[json!({}), json!({}), json!({}), json!({})]);
    let last = placed.pop().unwrap();
    placed.sort();
    assert_eq!(placed, ["a", "a", "b"]);
    assert_eq!(last, "0/2 nodes are available: 2 Insufficient cpu.");
}

#[test]
fn equivalent_pods_get_the_same_failure_message_until_the_cluster_changes() {
    let mut state = state(&[node("a", "500m", json!({}))]);
    schedule_in(&mut state, pod("1", json!({})));
    let message = "0/1 nodes are available: 1 Insufficient cpu. preemption: 0/1 nodes are available: \
                1 No preemption victims found for incoming pod.";
    for name in ["2", "3"] {
        assert_eq!(schedule_with_full_message(&mut state, pod(name, json!({}))), message);
    }
    state.cluster.set_node(node("b", "500m", json!({})));
    assert_eq!(schedule_in(&mut state, pod("4", json!({}))), "b");
}

#[test]
fn unschedulable_pod_message_counts_the_nodes_for_each_reason() {
    let tainted = json!({"spec": {"taints": [{"key": "k", "effect": "NoSchedule"}]}});
    let nodes =
        [node("a", "1", json!({"spec": {"unschedulable": true}})), node("b", "1", tainted), node("c", "1", json!({}))];
    assert_eq!(
        schedule(&nodes, &[json!({"nodeSelector": {"disk": "ssd"}})]),
        ["0/3 nodes are available: 1 node(s) didn't match Pod's node affinity/selector, \
          1 node(s) had untolerated taint(s), 1 node(s) were unschedulable."]
    );
    assert_eq!(schedule(&[], &[json!({})]), ["no nodes available to schedule pods"]);
}

#[test]
fn anti_affinity_keeps_pods_apart_and_affinity_brings_them_together() {
    let nodes = [node("a", "4", json!({})), node("b", "4", json!({}))];
    let term = json!([{"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {"app": "x"}}}]);
    let anti_affinity =
        json!({"affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": term}}});
    let mut placed = schedule(&nodes, &[anti_affinity.clone(), anti_affinity.clone(), anti_affinity]);
    let last = placed.pop().unwrap();
    placed.sort();
    assert_eq!(placed, ["a", "b"]);
    assert_eq!(last, "0/2 nodes are available: 2 node(s) didn't match pod anti-affinity rules.");
    let together = json!({"affinity": {"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": term}}});
    let placed = schedule(&nodes, &[together.clone(), together.clone(), together]);
    assert!(placed.iter().all(|n| *n == placed[0]), "{placed:?}");
}

#[test]
fn host_port_conflicts_and_spread_constraints_are_enforced() {
    let nodes = [node("a", "4", json!({})), node("b", "4", json!({}))];
    let web = json!([{"name": "c", "ports": [{"containerPort": 80, "hostPort": 80}], "restartPolicy": "Always"}]);
    let port = json!({"containers": web});
    let of_sidecar = json!({"containers": [{"name": "a"}], "initContainers": web});
    let mut placed = schedule(&nodes, &[port.clone(), of_sidecar, port]);
    assert_eq!(
        placed.pop().unwrap(),
        "0/2 nodes are available: 2 node(s) didn't have free ports for the requested pod ports."
    );
    let spread = json!({"topologySpreadConstraints": [{
        "maxSkew": 1, "topologyKey": "kubernetes.io/hostname", "whenUnsatisfiable": "DoNotSchedule",
        "labelSelector": {"matchLabels": {"app": "x"}},
    }]});
    let mut placed = schedule(&nodes, &[spread.clone(), spread.clone(), spread.clone(), spread]);
    placed.sort();
    assert_eq!(placed, ["a", "a", "b", "b"]);
}

#[test]
fn failure_message_names_every_insufficient_resource() {
    let nodes = [
        node("a", "1", json!({})),
        node("b", "1", json!({"status": {"allocatable": {"pods": "0", "example.com/gpu": "1"}}})),
    ];
    let wants = json!({"cpu": "2", "memory": "8Gi", "example.com/gpu": "1"});
    let spec = json!({"containers": [{"name": "c", "resources": {"requests": wants}}]});
    assert_eq!(
        schedule(&nodes, &[spec]),
        ["0/2 nodes are available: 1 Insufficient example.com/gpu, 1 Too many pods, 2 Insufficient cpu, \
             2 Insufficient memory."]
    );
}

#[test]
fn node_affinity_can_select_nodes_by_name() {
    let nodes = [node("a", "1", json!({})), node("b", "1", json!({}))];
    let on = |names: &[&str]| {
        let fields = names.iter().map(|name| json!({"key": "metadata.name", "operator": "In", "values": [name]}));
        let fields: Vec<Value> = fields.collect();
        let terms = json!({"nodeSelectorTerms": [{"matchFields": fields}]});
        json!({"affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": terms}}})
    };
    assert_eq!(
        schedule(&nodes, &[on(&["b"]), on(&["b"]), on(&["b"]), on(&["a", "b"])]),
        [
            "b",
            "b",
            "0/2 nodes are available: 1 Insufficient cpu, 1 node(s) didn't satisfy plugin(s) [NodeAffinity].",
            "0/2 nodes are available: pod affinity terms conflict."
        ]
    );
}

#[test]
fn pod_affinity_terms_select_namespaces_by_their_labels() {
    let mut state = state(&[node("a", "4", json!({})), node("b", "4", json!({}))]);
    let labels = |team: &str| [("team".to_owned(), team.to_owned())].into();
    state.cluster.namespaces.set("blue", labels("blue"));
    state.cluster.namespaces.set("red", labels("red"));
    let schedule = |state: &mut State, name: &str, namespace: &str, team: &str| {
        let term = json!([{
            "topologyKey": "kubernetes.io/hostname", "labelSelector": {},
            "namespaceSelector": {"matchLabels": {"team": team}},
        }]);
        let affinity = json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": term}});
        let extra = json!({"metadata": {"namespace": namespace}, "spec": {"affinity": affinity}});
        schedule_in(state, pod(name, extra))
    };
    let first = schedule(&mut state, "1", "blue", "blue");
    let second = schedule(&mut state, "2", "red", "blue");
    assert_ne!(first, second, "the second keeps away from blue pods");
    let third = schedule(&mut state, "3", "blue", "red");
    let reasons =
        "1 node(s) didn't match pod anti-affinity rules, 1 node(s) didn't satisfy existing pods anti-affinity rules.";
    assert_eq!(third, format!("0/2 nodes are available: {reasons}"));
    assert_eq!(schedule(&mut state, "4", "other", "green").len(), 1);
}

#[test]
fn affinity_terms_of_running_pods_affect_where_a_new_pod_is_scheduled() {
    let nodes = [node("a", "4", json!({})), node("b", "4", json!({}))];
    let term = json!({"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {"app": "x"}}});
    let preferred = json!([{"weight": 100, "podAffinityTerm": term}]);
    let wants = |what: &str, how: &str, terms: &Value| {
        let how = format!("{how}DuringSchedulingIgnoredDuringExecution");
        json!({"spec": {"affinity": {what: {how: terms}}}})
    };
    for (extra, expect_same) in [
        (wants("podAffinity", "preferred", &preferred), true),
        (wants("podAntiAffinity", "preferred", &preferred), false),
        (wants("podAffinity", "required", &json!([term])), true),
    ] {
        let mut state = state(&nodes);
        let first = schedule_in(&mut state, pod("first", extra.clone()));
        let second = schedule_in(&mut state, pod("second", json!({})));
        assert_eq!(first == second, expect_same, "{extra}");
    }
}

#[test]
fn pods_of_one_service_are_spread_by_default() {
    let zone = |zone: &str| json!({"metadata": {"labels": {"topology.kubernetes.io/zone": zone}}});
    let nodes = [node("a1", "4", zone("a")), node("a2", "4", zone("a")), node("b1", "4", zone("b"))];
    let mut state = state(&nodes);
    let selector = [("app".to_owned(), "x".to_owned())].into();
    state.cluster.workloads.set_service("default", "x", Some(selector));
    let mut placed = Vec::new();
    for name in ["1", "2", "3"] {
        placed.push(schedule_in(&mut state, pod(name, json!({}))));
    }
    assert_ne!(placed[0][..1], placed[1][..1], "zones first: {placed:?}");
    placed.sort();
    assert_eq!(placed, ["a1", "a2", "b1"]);
}

#[test]
fn scheduler_prefers_nodes_that_already_have_the_pods_image() {
    let images = json!([{"names": ["example.com/db:latest"], "sizeBytes": 900 << 20}]);
    let nodes =
        [node("a", "4", json!({})), node("b", "4", json!({"status": {"images": images}})), node("c", "4", json!({}))];
    let spec = json!({"containers": [{"name": "c", "image": "example.com/db"}]});
    assert_eq!(schedule(&nodes, &[spec]), ["b"]);
}

#[test]
fn cached_scheduling_results_for_a_node_are_invalidated_when_the_node_changes() {
    let nodes = [node("a", "4", json!({})), node("b", "4", json!({}))];
    let mut state = state(&nodes);
    for name in ["1", "2"] {
        schedule_in(&mut state, pod(name, json!({})));
    }
    let cordoned = json!({"spec": {"unschedulable": true}});
    state.cluster.set_node(node("a", "4", cordoned));
    for name in ["3", "4"] {
        assert_eq!(schedule_in(&mut state, pod(name, json!({}))), "b");
    }
    state.cluster.remove_node("b");
    state.cluster.set_node(node("a", "4", json!({})));
    assert_eq!(schedule_in(&mut state, pod("5", json!({}))), "a");
}

#[test]
fn forgetting_an_assumed_pod_keeps_a_newer_pod_with_the_same_name() {
    let mut state = state(&[node("a", "500m", json!({}))]);
    let [first, second] = ["1", "2"].map(|uid| pod("db-0", json!({"metadata": {"uid": uid}})));
    assert_eq!(schedule_in(&mut state, first.clone()), "a");
    state.cluster.remove_pod(&first.key);
    assert_eq!(schedule_in(&mut state, second.clone()), "a");
    state.forget(&first, "a");
    let none = "0/1 nodes are available: 1 Insufficient cpu.";
    assert_eq!(schedule_in(&mut state, pod("other", json!({}))), none);
    state.forget(&second, "a");
    assert_eq!(schedule_in(&mut state, pod("other", json!({}))), "a");
}

#[test]
fn nodes_with_equal_scores_are_chosen_round_robin() {
    let large = json!({"status": {"allocatable": {"memory": "1000Gi", "pods": "100"}}});
    let nodes = ["a", "b", "c"].map(|name| node(name, "1000", large.clone()));
    let small = json!({"containers": [{"name": "c"}]});
    let mut placed = schedule(&nodes, &vec![small; 6]);
    placed.sort();
    assert_eq!(placed, ["a", "a", "b", "b", "c", "c"]);
}

#[test]
fn assigning_a_pod_requeues_pods_blocked_by_affinity_but_not_by_anti_affinity() {
    let terms = json!([{"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {"app": "y"}}}]);
    for (what, is_there) in [("podAffinity", false), ("podAntiAffinity", true)] {
        let mut state = state(&[node("a", "4", json!({}))]);
        let other = pod("there", json!({"metadata": {"labels": {"app": "y"}}}));
        if is_there {
            state.cluster.add_pod(other, "a");
        }
        let required = json!({"requiredDuringSchedulingIgnoredDuringExecution": terms});
        let now = Instant::now();
        let new = pod("new", json!({"spec": {"affinity": {what: required}}}));
        state.queue.add(new, now);
        let Some(Decision::Wait(_, failure)) = state.decide(now) else {
            panic!("{what} is not heeded");
        };
        let events = failure.error.events;
        assert_eq!(events.intersects(ClusterEvents::POD_ASSIGNED), !is_there, "{what}");
        assert!(events.intersects(ClusterEvents::POD_DELETED), "{what}");
    }
}

#[test]
fn topology_domains_of_removed_nodes_do_not_accumulate() {
    let mut state = state(&[]);
    let mut domains = || {
        let name = format!("n{}", state.cluster.version());
        state.cluster.set_node(node(&name, "1", json!({})));
        let domains = state.cluster.topology("kubernetes.io/hostname").len();
        state.cluster.remove_node(&name);
        domains
    };
    assert!((0..100).all(|_| domains() < 20));
}

#[test]
fn scheduler_filters_ignore_pods_whose_removal_from_a_node_is_simulated() {
    let hostname = "kubernetes.io/hostname";
    let selector = json!({"matchLabels": {"app": "x"}});
    let anti_affinity = json!({"affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution":
        [{"topologyKey": hostname, "labelSelector": selector}]}}});
    let spread = json!({"topologySpreadConstraints": [{
        "maxSkew": 1, "topologyKey": hostname, "whenUnsatisfiable": "DoNotSchedule", "labelSelector": selector,
    }]});
    let port = json!({"containers": [{"name": "c", "ports": [{"containerPort": 80, "hostPort": 80}]}]});
    let large = json!({"containers": [{"name": "c", "resources": {"requests": {"cpu": "3"}}}]});
    for spec in [anti_affinity, spread, port, large] {
        let mut state = state(&[node("a", "4", json!({})), node("b", "1", json!({}))]);
        let extra = json!({"spec": spec});
        let on_a = pod("there", extra.clone());
        state.cluster.add_pod(on_a.clone(), "a");
        state.cluster.arrange();
        let newcomer = pod("new", extra);
        let profile = Profile::default();
        let cycle = Cycle { pod: &newcomer, cluster: &state.cluster, args: &profile.args };
        let filters = crate::filters::Filters::prepare(cycle, &profile).ok().unwrap();
        let mut trial = state.cluster.node("a").unwrap().trial();
        let rejected = filters.rejection(&trial);
        assert!(rejected.is_some_and(|r| r.rejection.resolvable), "{spec}");
        trial.remove_pod(&on_a.key);
        assert!(filters.rejection(&trial).is_none(), "{spec}");
        trial.add_pod(on_a);
        assert!(filters.rejection(&trial).is_some(), "{spec}");
    }
}

#[test]
fn a_pod_goes_only_to_a_node_that_declares_the_features_that_it_needs() {
    let rule = json!({"action": "RestartAllContainers", "exitCodes": {"operator": "In", "values": [1]}});
    let specs = [json!({"containers": [{"name": "c", "restartPolicyRules": [rule]}]})];
    let declares = json!({"status": {"declaredFeatures": ["RestartAllContainersOnContainerExits"]}});
    let nodes = [node("a", "4", json!({})), node("b", "1", declares)];
    assert_eq!(schedule(&nodes, &specs), ["b"]);
    assert_eq!(
        schedule(&nodes[..1], &specs),
        ["0/1 nodes are available: 1 node(s) didn't match Pod's required features."]
    );
}

#[test]
fn a_topology_spread_constraint_with_an_empty_selector_counts_all_pods_of_the_namespace() {
    let spread = json!({"maxSkew": 1, "topologyKey": "kubernetes.io/hostname", "whenUnsatisfiable": "DoNotSchedule", "labelSelector": {}});
    let spec = json!({"topologySpreadConstraints": [spread]});
    let nodes = [node("a", "100", json!({})), node("b", "1", json!({}))];
    assert_eq!(schedule(&nodes, &[spec.clone(), spec]), ["a", "b"]);
}
