//! A benchmark of scheduling pods with claims in a large cluster. It only prints timings, and is run by hand with optimisation.

use std::time::Instant as Clock;

use super::*;

const NODES: usize = 5_000;
const PODS: usize = 5_000;

/// A function that returns the storage objects that a benchmark creates for the node with the given name.
type PerNode = fn(&str) -> Vec<Value>;

fn capacity(node: &str) -> Vec<Value> {
    vec![json!({
        "kind": "CSIStorageCapacity", "metadata": {"name": node, "namespace": "ns"}, "storageClassName": "dynamic",
        "nodeTopology": {"matchLabels": {"host": node}}, "capacity": "100Gi",
    })]
}

fn disks(node: &str) -> Vec<Value> {
    let disk = |number| volume(&format!("{node}-{number}"), node, json!({}));
    (0..4).map(disk).collect()
}

fn volumes_by_node(node: &str) -> Vec<Value> {
    let number = node.trim_start_matches('n');
    vec![volume(&format!("v{number}"), node, json!({})), bound(&format!("c{number}"), &format!("v{number}"))]
}

fn measure(title: &str, class: &str, per_node: PerNode) {
    let driver = json!({"kind": "CSIDriver", "metadata": {"name": "csi.example"}, "spec": {"storageCapacity": true}});
    let mut scheduler = Scheduler::new([driver]);
    for name in (0..NODES).map(|number| format!("n{number}")) {
        scheduler.0.cluster.set_node(node(&name));
        per_node(&name).into_iter().for_each(|o| scheduler.add(o));
    }
    let now = Instant::now();
    for number in 0..PODS {
        let name = format!("c{number}");
        if !class.is_empty() {
            scheduler.add(claim(&name, class, json!({})));
        }
        let pod = pod(&format!("p{number}"), &[&name]);
        scheduler.0.queue.add(pod, now);
    }
    let start = Clock::now();
    let mut placed = 0;
    while let Some(Decision::Bind { .. }) = scheduler.0.decide(now) {
        placed += 1;
    }
    let each = start.elapsed().as_secs_f64() * 1e6 / f64::from(placed.max(1));
    println!("{title:24} {placed} pods placed, {each:.0} us each");
}

#[test]
#[ignore = "prints timings"]
fn benchmark_of_scheduling_pods_with_volume_claims_in_a_large_cluster() {
    measure("capacity on each node", "dynamic", capacity);
    measure("four disks on each node", "static", disks);
    measure("a volume on each node", "", volumes_by_node);
}
