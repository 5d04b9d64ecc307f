//! Tests of scheduling decisions with an extender that is a real HTTP server.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::{Arc, mpsc};

use features::Features;
use serde_json::{Value, json};
use tokio::runtime::Runtime;
use tokio::time::Instant;

use super::*;
use crate::Configuration;
use crate::state::{Decision, State};

/// Starts a mock extender that answers with `responses` one after the other. A null response is sent with the HTTP status 500. Returns the
/// server's URL, and a channel that receives the path and body of each request.
fn serve(responses: Vec<Value>) -> (String, mpsc::Receiver<(String, Value)>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("http://{}/gpu/", listener.local_addr().expect("an address"));
    let (requests, received) = mpsc::channel();
    std::thread::spawn(move || {
        for response in responses {
            let mut stream = BufReader::new(listener.accept().expect("a connection").0);
            let lines = stream.by_ref().lines().map(|line| line.expect("a line"));
            let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
            let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            let mut body = vec![0; length.expect("a length")];
            stream.read_exact(&mut body).expect("a body");
            let path = head[0].split(' ').nth(1).expect("a path").to_owned();
            let _ = requests.send((path, serde_json::from_slice(&body).expect("JSON")));
            let status = if response.is_null() { 500 } else { 200 };
            write!(stream.get_mut(), "HTTP/1.1 {status} X\r\nConnection: close\r\n\r\n{response}").expect("written");
        }
    });
    (url, received)
}

fn pod(name: &str, priority: i32, requests: Value) -> Arc<PodInfo> {
    let pod = json!({"metadata": {"name": name, "namespace": "default", "uid": name},
        "spec": {"priority": priority, "containers": [{"name": "c", "resources": {"requests": requests}}]}});
    Arc::new(PodInfo::new(Arc::new(serde_json::from_value(pod).expect("a pod"))))
}

fn gpu_pod() -> Arc<PodInfo> {
    pod("p", 10, json!({"cpu": "1", "example.com/gpu": "1"}))
}

/// A scheduler with the nodes a, b and c of one CPU each, and one extender.
struct Fixture {
    state: State,
    runtime: Runtime,
    requests: mpsc::Receiver<(String, Value)>,
}

impl Fixture {
    fn new(mut extender: Value, responses: &[Value]) -> Self {
        let (url, requests) = serve(responses.to_vec());
        extender["urlPrefix"] = url.into();
        extender["managedResources"] = json!([{"name": "example.com/gpu", "ignoredByScheduler": true}]);
        let file = json!({"apiVersion": "kubescheduler.config.k8s.io/v1", "kind": "KubeSchedulerConfiguration",
            "extenders": [extender]});
        let mut state = State::new(&Configuration::parse(&file.to_string()).expect("valid"), Features::NEWEST);
        for name in ["a", "b", "c"] {
            let node = json!({"metadata": {"name": name}, "status": {"allocatable": {"cpu": "1", "pods": "9"}}});
            state.cluster.set_node(Arc::new(serde_json::from_value(node).expect("a node")));
        }
        let runtime = Runtime::new().expect("a runtime");
        Self { state, runtime, requests }
    }

    /// Schedules the pod and returns the chosen node, the nominated node, or the failure message.
    fn decide(&mut self, pod: Arc<PodInfo>) -> String {
        let (_entered, now) = (self.runtime.enter(), Instant::now());
        self.state.queue.add(pod, now);
        match self.state.decide(now).expect("a decision") {
            Decision::Bind { node, .. } => node,
            Decision::ResizeFits(_) => unreachable!("no pod is resized"),
            Decision::Wait(_, failure) => match failure.nominated.filter(|node| !node.is_empty()) {
                Some(node) => format!("nominated {node}"),
                None => failure.error.to_string(),
            },
        }
    }
}

#[test]
fn scheduler_extender_filters_and_scores_nodes_only_for_the_pods_that_it_manages() {
    let extender = json!({"filterVerb": "filter", "prioritizeVerb": "score", "weight": 1, "nodeCacheCapable": true});
    let responses = [json!({"nodenames": ["b", "c"]}), json!([{"Host": "c", "Score": 5}])];
    let mut scheduler = Fixture::new(extender, &responses);
    assert_eq!(scheduler.decide(gpu_pod()), "c");
    let (path, filter) = scheduler.requests.recv().expect("a call");
    assert_eq!((&*path, &filter["Pod"]["metadata"]["name"]), ("/gpu/filter", &json!("p")));
    assert_eq!(filter["NodeNames"].as_array().map(Vec::len), Some(3));
    assert_eq!(scheduler.requests.recv().expect("a call").1["NodeNames"], json!(["b", "c"]));
    // The server has ended, and is not needed for this pod.
    assert_eq!(scheduler.decide(pod("plain", 0, json!({}))).len(), 1);
}

#[test]
fn extender_rejections_and_errors_are_reported_on_the_pod() {
    let failed = json!({"FailedNodes": {"a": "busy", "b": "busy"}, "FailedAndUnresolvableNodes": {"c": "no GPU"}});
    let table = [
        (false, json!({"Nodes": {"items": [{"metadata": {"name": "b"}}]}}), "b"),
        (false, failed, "0/3 nodes are available: 1 no GPU, 2 busy."),
        (false, json!({"Error": "no driver"}), "no driver"),
        (false, json!({"Nodes": {"items": [{"metadata": {"name": "z"}}]}}), "extender "),
        (false, Value::Null, "failed filter with extender at URL http://"),
        (true, Value::Null, "a"),
    ];
    for (ignorable, response, expected) in table {
        let mut scheduler = Fixture::new(json!({"filterVerb": "filter", "ignorable": ignorable}), &[response]);
        let outcome = scheduler.decide(gpu_pod());
        assert!(outcome.starts_with(expected), "{outcome}");
        let (_, request) = scheduler.requests.recv().expect("a call");
        assert_eq!(request["Nodes"]["items"].as_array().map(Vec::len), Some(3));
    }
}

#[test]
fn extender_chooses_the_preemption_node_and_may_name_only_victims_on_that_node() {
    let only = |uid: &str| json!({"NodeNameToMetaVictims": {"b": {"Pods": [{"UID": uid}]}}});
    for (response, expected) in [(only("on-b"), "nominated b"), (only("on-a"), "pods that are not there")] {
        let mut scheduler = Fixture::new(json!({"preemptVerb": "preempt", "nodeCacheCapable": true}), &[response]);
        for node in ["a", "b", "c"] {
            scheduler.state.cluster.add_pod(pod(&format!("on-{node}"), 0, json!({"cpu": "1"})), node);
        }
        let outcome = scheduler.decide(gpu_pod());
        assert!(outcome.contains(expected), "{outcome}");
        let (_, request) = scheduler.requests.recv().expect("a call");
        assert_eq!(request["NodeNameToMetaVictims"]["a"], json!({"Pods": [{"UID": "on-a"}], "NumPDBViolations": 0}));
    }
}

#[test]
fn an_extender_with_a_bind_verb_binds_only_the_pods_that_it_manages() {
    let scheduler = Fixture::new(json!({"bindVerb": "bind"}), &[json!({}), json!({"error": "taken"})]);
    let args = &scheduler.state.profiles.get(None).expect("a profile").args;
    let bound =
        |pod: Arc<PodInfo>| scheduler.runtime.block_on(bind(args, &pod, "a")).map_err(|error| error.to_string());
    assert_eq!(bound(pod("plain", 0, json!({}))), Ok(false));
    assert_eq!(bound(gpu_pod()), Ok(true));
    assert_eq!(bound(gpu_pod()), Err("taken".into()));
    let expected = json!({"PodName": "p", "PodNamespace": "default", "PodUID": "p", "Node": "a"});
    assert_eq!(scheduler.requests.recv().expect("a call").1, expected);
}

#[test]
fn extender_names_the_victims_on_nodes_that_lack_only_its_resource() {
    let busy = json!({"FailedNodes": {"a": "busy", "b": "busy", "c": "busy"}});
    let victims = json!({"NodeNameToMetaVictims": {"a": {"Pods": []}, "b": {"Pods": [{"UID": "on-b"}]}}});
    let extender = json!({"filterVerb": "filter", "preemptVerb": "preempt", "nodeCacheCapable": true});
    let mut scheduler = Fixture::new(extender, &[busy, victims]);
    for node in ["a", "b"] {
        scheduler.state.cluster.add_pod(pod(&format!("on-{node}"), 0, json!({})), node);
    }
    assert_eq!(scheduler.decide(gpu_pod()), "nominated b");
}
