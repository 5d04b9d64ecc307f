//! A benchmark of scheduling decisions in a large cluster. It only prints timings, and is run by hand with optimisation.

use super::*;
use k8s_openapi::api::core::v1::{Node, Pod};
use serde_json::{Value, json};

const NODES: usize = 5_000;
const PODS: usize = 50_000;

fn node(number: usize) -> Arc<Node> {
    let name = format!("n{number}");
    let resources = json!({"cpu": "64", "memory": "256Gi", "pods": "110"});
    let labels = json!({"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": format!("z{}", number % 3)});
    let node = json!({"metadata": {"name": name, "labels": labels}, "status": {"allocatable": resources}});
    Arc::new(serde_json::from_value(node).unwrap())
}

fn pod(number: usize, spec: &Value) -> Arc<PodInfo> {
    let app = format!("a{}", number % 100);
    let name = format!("p{number}");
    let requests = json!({"requests": {"cpu": "100m", "memory": "128Mi"}});
    let mut pod = json!({
        "metadata": {"name": name, "namespace": "default", "uid": name, "labels": {"app": app}},
        "spec": {"containers": [{"name": "c", "image": "i", "resources": requests}]},
    });
    let spec = spec.to_string().replace("APP", &app);
    let spec: Value = serde_json::from_str(&spec).unwrap();
    json_patch::merge(&mut pod, &json!({"spec": spec}));
    let pod: Pod = serde_json::from_value(pod).unwrap();
    Arc::new(PodInfo::new(Arc::new(pod)))
}

/// Returns this thread's CPU time in nanoseconds, which other load on the machine does not affect.
fn worked() -> f64 {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap();
    text.split(' ').next().unwrap().parse().unwrap()
}

fn measure(title: &str, services: bool, spec: &Value) {
    let mut state = State::default();
    (0..NODES).for_each(|number| state.cluster.set_node(node(number)));
    for app in (0..100).filter(|_| services) {
        let selector = [("app".to_owned(), format!("a{app}"))].into();
        let workloads = &mut state.cluster.workloads;
        workloads.set_service("default", &format!("s{app}"), Some(selector));
    }
    let now = Instant::now();
    (0..PODS).for_each(|number| state.queue.add(pod(number, spec), now));
    let start = worked();
    let mut placed = 0u32;
    while let Some(Decision::Bind { .. }) = state.decide(now) {
        placed += 1;
    }
    let each = (worked() - start) / 1e3 / f64::from(placed.max(1));
    println!("{title:24} {placed} pods placed, {each:.0} us each");
}

#[test]
#[ignore = "prints timings"]
fn benchmark_of_scheduling_decisions_in_a_large_cluster() {
    let selector = json!({"matchLabels": {"app": "APP"}});
    let hostname = "kubernetes.io/hostname";
    let zone = "topology.kubernetes.io/zone";
    measure("plain", false, &json!({}));
    measure("of services", true, &json!({}));
    let spread = |when: &str| {
        json!({"topologySpreadConstraints": [
            {"maxSkew": 1, "topologyKey": zone, "whenUnsatisfiable": when, "labelSelector": selector},
        ]})
    };
    measure("spread over zones", false, &spread("DoNotSchedule"));
    measure("spread softly", false, &spread("ScheduleAnyway"));
    let term = json!({"topologyKey": hostname, "labelSelector": selector});
    let anti_affinity = |how: &str, terms: Value| json!({"affinity": {"podAntiAffinity": {how: terms}}});
    let required = "requiredDuringSchedulingIgnoredDuringExecution";
    measure("one per node", false, &anti_affinity(required, json!([term])));
    let preferred = "preferredDuringSchedulingIgnoredDuringExecution";
    let terms = json!([{"weight": 100, "podAffinityTerm": term}]);
    measure("rather one per node", false, &anti_affinity(preferred, terms));
}
