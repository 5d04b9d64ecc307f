//! Measures the per-packet cost of 1,000 policies and 5,000 pods, and how long a change takes to reach the kernel. See
//! `docs/development/benchmarks.md`.

use std::net::UdpSocket;

use super::*;

const NAMESPACES: usize = 100;
const PODS: usize = 5000;
const POLICIES: usize = 1000;

/// Returns the benchmark's pod number `index`. One pod of each namespace is on node 0, and ten pods of a namespace share a label.
fn nth_pod(index: usize, app: usize) -> Value {
    let (node, namespace) = (index / NAMESPACES, index % NAMESPACES);
    let labels = json!({"app": format!("app-{app}"), "node": node.to_string()});
    pod(&format!("ns-{namespace}"), &format!("pod-{index}"), &labels, node, namespace + 2)
}

/// Returns the benchmark's policy number `index`. Each policy selects a pod of node 0 in both directions, and has selectors of its own.
fn nth_policy(index: usize, port: usize) -> Value {
    let (namespace, app) = (index % NAMESPACES, index / NAMESPACES);
    let neighbor = json!({"matchLabels": {"name": format!("ns-{}", namespace ^ 1)}});
    let pods = json!({"matchExpressions": [{"key": "app", "operator": "In", "values": [format!("app-{}", app % 5), format!("own-{app}")]}]});
    let (peers, ports) =
        (json!([{"namespaceSelector": neighbor, "podSelector": pods}]), json!([{"protocol": "UDP", "port": port}]));
    let spec = json!({"ingress": [{"from": peers, "ports": ports}], "egress": [{"to": peers, "ports": ports}]});
    policy(&format!("ns-{namespace}"), &format!("policy-{index}"), &spec)
}

/// Returns the time to send one byte between two pods in one thread, which is the minimum cost of a packet. The result is the best of many
/// batches.
fn packet_time(sockets: &[UdpSocket; 2]) -> Duration {
    let batch = |_| {
        let begun = Instant::now();
        for (from, to) in [(0, 1), (1, 0)].repeat(100) {
            sockets[from].send(b"!").expect("sent");
            sockets[to].recv(&mut [0; 8]).expect("allowed");
        }
        begun.elapsed() / 200
    };
    (0..100).map(batch).min().expect("batches")
}

/// Returns the CPU time of this process and of the `nft` processes that it ran. Unlike wall-clock time, it is reliable on a busy machine.
fn cpu_time() -> Duration {
    let stat = std::fs::read_to_string("/proc/self/stat").expect("procfs");
    let ticks = stat.rsplit(')').next().expect("fields").split_whitespace();
    let ticks = ticks.skip(11).take(4).map(|n| n.parse::<u64>().expect("a number"));
    Duration::from_millis(ticks.sum::<u64>() * 10)
}

fn time_changes(agent: &Agent, what: &str, change: impl Fn(usize) -> Value) {
    let time = |round| {
        let (updates, begun) = (vec![update(&change(round))], Instant::now());
        agent.send_alone(updates);
        begun.elapsed()
    };
    let before = cpu_time();
    let mut times: Vec<_> = (1..=11).map(time).collect();
    times.sort();
    let (least, median, cpu) = (times[0], times[5], (cpu_time() - before) / 11);
    println!("{what}: least {least:.0?}, median {median:.0?}, mean CPU time {cpu:.0?}");
}

#[test]
#[ignore = "prints timings"]
fn measure_packet_cost_and_change_latency_with_a_thousand_policies() {
    assert!(can_run());
    let node = Node::new(0, false);
    let mut objects: Vec<Value> = (0..PODS).map(|i| nth_pod(i, i / NAMESPACES % 5)).collect();
    let hosts = [0, 1].map(|i| node.sandbox(i + 2, &objects[i]));
    for (index, pod) in objects.iter().enumerate().take(NAMESPACES).skip(2) {
        node.host.net.ip(&format!("link add veth{} type veth peer name pod{index}", index + 2));
        node.record(index + 2, &format!("02:00:00:00:00:{index:02x}"), pod);
    }
    let names = (0..NAMESPACES).map(|i| format!("ns-{i}"));
    objects.extend(names.map(|name| namespace(&name, &json!({"name": name}))));
    objects.extend((0..POLICIES).map(|i| nth_policy(i, 5000)));
    let sockets = [0, 1].map(|i| {
        let socket = hosts[i].net.run(|| UdpSocket::bind("0.0.0.0:5000")).expect("a port");
        socket.set_read_timeout(Some(TIMEOUT)).expect("an option");
        socket.connect((addresses(0, 3 - i)[0], 5000)).expect("a route");
        socket
    });
    let agent = node.start_agent();
    for _ in 0..2 {
        agent.snapshot(&[]);
        let (without, begun) = (packet_time(&sockets), Instant::now());
        agent.snapshot(&objects.iter().collect::<Vec<_>>());
        let (all, with) = (begun.elapsed(), packet_time(&sockets));
        println!("all rules: {all:.0?}; a packet: {without:?} without policies, {with:?} with them");
    }
    time_changes(&agent, "nothing", |_| nth_pod(4000, 0));
    time_changes(&agent, "a label", |round| nth_pod(4000, round % 5));
    time_changes(&agent, "a policy", |round| nth_policy(7, 6000 + round));
}
