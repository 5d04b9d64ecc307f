//! Tests NetworkPolicies on two nodes, and the stream through which the masters send the policies to the nodes.

use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use tests::{
    Background, Cluster, Kubectl, Machine, Network, Output, binary, contains, eventually, ready_nodes, run, token,
};

const WAIT_TIMEOUT: Duration = Duration::from_secs(90);
const SERVE: &str = "mkdir /tmp/www; echo hello > /tmp/www/index.html; exec httpd -f -p 8080 -h /tmp/www";
const STREAM: &str = "get --raw /xebec/network-policies?watch=true";

const DENY: &str = "
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: deny}
spec: {podSelector: {matchLabels: {app: db}}}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: no-egress}
spec: {podSelector: {matchLabels: {app: early}}, policyTypes: [Egress]}
";

const ALLOW: &str = "
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: from-api}
spec:
  podSelector: {matchLabels: {app: db}}
  ingress: [{from: [podSelector: {matchLabels: {app: api}}], ports: [port: http]}]
";

const STUB_DOMAIN: &str = "
apiVersion: v1
kind: Service
metadata: {name: zone}
spec: {clusterIP: 10.43.0.53, selector: {app: zone}, ports: [{port: 53, targetPort: 8080}]}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: from-dns}
spec:
  podSelector: {matchLabels: {app: zone}}
  ingress:
  - from:
    - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: kube-system}}
      podSelector: {matchLabels: {k8s-app: kube-dns}}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: coredns-custom, namespace: kube-system}
data:
  zone.server: |
    test:53 {
      forward . 10.43.0.53 {
        force_tcp
      }
    }
";

fn create_pod(kubectl: &Kubectl, name: &str, node: &str, script: &str) -> Result<String> {
    let pod = format!(
        "
apiVersion: v1
kind: Pod
metadata: {{name: {name}, labels: {{app: {name}}}}}
spec:
  nodeName: {node}
  terminationGracePeriodSeconds: 1
  containers:
  - name: main
    image: xebec-example:1
    command: [sh, -c, '{script}']
    ports: [{{name: http, containerPort: 8080}}]
"
    );
    eventually("the pod is created", WAIT_TIMEOUT, || kubectl.run_with("apply -f -", &pod))
}

fn address(kubectl: &Kubectl, pod: &str) -> Result<String> {
    kubectl.run(&format!("wait pod/{pod} --for=condition=Ready --timeout=90s"))?;
    kubectl.run(&format!("get pod {pod} -o jsonpath={{.status.podIP}}"))
}

/// Returns whether an HTTP request from `pod` to `host` gets a response. A timeout gives `false`, and any other failure is an error.
fn reaches(kubectl: &Kubectl, pod: &str, host: &str) -> Result<bool> {
    let get = format!("timeout 2 wget -q -O - http://{host}:8080; echo status $?");
    let output = kubectl.run_with(&format!("exec -i {pod} -- sh"), &get)?;
    let has_timed_out = ["status 143", "status 124"].iter().any(|one| output.contains(one));
    ensure!(output.contains("hello") || has_timed_out, "{output}");
    Ok(!has_timed_out)
}

fn until(kubectl: &Kubectl, pod: &str, host: &str, is_allowed: bool) -> Result<()> {
    let what = format!("{pod} reaches {host}: {is_allowed}");
    eventually(&what, WAIT_TIMEOUT, || {
        ensure!(reaches(kubectl, pod, host)? == is_allowed);
        Ok(())
    })
}

fn explain(kubectl: &Kubectl, from: &str, to: &str) -> Result<Output> {
    let mut command = Command::new(binary()?);
    command.args(["explain-connection", from, to, "--port=8080", "--kubeconfig"]);
    run(command.arg(kubectl.kubeconfig()), "")
}

#[test]
fn network_policies_apply_across_nodes_from_the_first_packet_and_while_the_agent_is_down() -> Result<()> {
    let network = Network::new()?;
    let host = network.host(10)?;
    let advertise = format!("--advertise-address={}", host.address);
    let mut master = Machine::start(host, "server", "master", &[advertise])?;
    let kubectl = &master.kubectl()?;
    ready_nodes(kubectl, 1)?;
    let flags = [
        format!("--server=https://{}:6443", master.host.address),
        format!("--token={}", token(&master.kubeconfig(), &["create"])?.trim()),
    ];
    let mut worker = Machine::start(network.host(11)?, "agent", "worker", &flags)?;
    ready_nodes(kubectl, 2)?;
    for (pod, node) in [("db", "worker"), ("api", "master"), ("other", "master")] {
        create_pod(kubectl, pod, node, SERVE)?;
    }
    let (db, other) = (address(kubectl, "db")?, address(kubectl, "other")?);
    kubectl.run("expose pod db --port=8080")?;
    until(kubectl, "other", "db", true)?;
    until(kubectl, "api", "db", true)?;

    kubectl.run_with("apply -f -", DENY)?;
    until(kubectl, "api", &db, false)?;
    kubectl.run_with("apply -f -", ALLOW)?;
    until(kubectl, "api", "db", true)?;
    ensure!(!reaches(kubectl, "other", "db")?);
    denials_are_counted(kubectl)?;
    the_command_explains(kubectl, &db)?;
    forwarded_queries_count_as_those_of_kube_dns(kubectl, &master)?;

    until(kubectl, "db", &other, true)?;
    let first = format!("timeout 2 wget -q -O - http://{other}:8080; echo ended; sleep 600");
    create_pod(kubectl, "early", "worker", &first)?;
    let log = eventually("the first connection has ended", WAIT_TIMEOUT, || {
        let log = kubectl.run("logs early")?;
        contains(&log, "ended").map(|()| log)
    })?;
    ensure!(!log.contains("hello"), "{log}");

    worker.kill()?;
    until(kubectl, "api", &db, true)?;
    ensure!(!reaches(kubectl, "other", &db)?);
    kubectl.run("delete networkpolicies --all")?;
    worker.spawn()?;
    until(kubectl, "other", &db, true)
}

/// Checks that DNS queries that the master's cluster DNS forwards count as traffic from `kube-dns`. A server on the worker whose
/// NetworkPolicy admits only `kube-dns` must receive these queries, but no other connection from the master.
fn forwarded_queries_count_as_those_of_kube_dns(kubectl: &Kubectl, master: &Machine) -> Result<()> {
    kubectl.run_with("apply -f -", STUB_DOMAIN)?;
    let print = "exec nc -ll -p 8080 -e dd bs=512 count=1 of=/tmp/received oflag=append conv=notrunc";
    create_pod(kubectl, "zone", "worker", print)?;
    address(kubectl, "zone")?;
    let on_master = |script: &str| run(master.host.command("sh").args(["-c", script]), "");
    eventually("the query arrives", WAIT_TIMEOUT, || {
        on_master("timeout 2 busybox nslookup -type=a forwarded.test. 10.43.0.10")?;
        kubectl.run("exec zone -- grep -q forwarded /tmp/received")
    })?;
    let connected = on_master("busybox nc -w 2 10.43.0.53 53 -e true && echo connected")?;
    ensure!(connected.stdout.is_empty(), "the node counts as kube-dns");
    Ok(())
}

fn denials_are_counted(kubectl: &Kubectl) -> Result<()> {
    eventually("denied packets are counted", WAIT_TIMEOUT, || {
        let metrics = kubectl.run("get --raw /api/v1/nodes/worker/proxy/metrics")?;
        let counts = |line: &str| {
            line.starts_with("xebec_network_policy_denied_packets_total")
                && line.contains(r#"policy="deny""#)
                && !line.ends_with(" 0")
        };
        ensure!(metrics.lines().any(counts), "{metrics}");
        Ok(())
    })
}

fn the_command_explains(kubectl: &Kubectl, db: &str) -> Result<()> {
    let allowed = explain(kubectl, "default/api", db)?.ok()?;
    contains(&allowed, "spec.ingress[0] allows it")?;
    let denied = explain(kubectl, "default/other", "default/db")?;
    ensure!(!denied.success, "{denied:?}");
    contains(&denied.stdout, "default/deny isolates the pod")?;
    contains(&denied.stdout, "spec.ingress[0] does not match the source")?;
    let missing = explain(kubectl, "default/nobody", "default/db")?;
    contains(&missing.stderr, "pod default/nobody not found")?;
    let service = kubectl.run("get service db -o jsonpath={.spec.clusterIP}")?;
    let service = explain(kubectl, "default/api", &service)?;
    contains(&service.stderr, "address of Service default/db")
}

#[test]
fn network_policy_feed_is_readable_only_by_nodes_omits_pod_specs_and_is_empty_if_unused() -> Result<()> {
    let cluster = Cluster::control_plane()?;
    let kubectl = &cluster.kubectl()?;
    for user in ["jane", "system:serviceaccount:default:default", "system:anonymous"] {
        let refused = kubectl.fail(&format!("{STREAM} --as={user}"), "")?;
        contains(&refused, "cannot get path")?;
    }
    create_pod(kubectl, "db", "n2", "echo password")?;
    let as_node = format!("{STREAM} --as=system:node:n1 --as-group=system:nodes");
    let mut stream = Background::start(&mut kubectl.command(&as_node))?;
    stream.says("synced", WAIT_TIMEOUT)?;
    ensure!(!stream.so_far().concat().contains("update"));

    kubectl.run_with("apply -f -", ALLOW)?;
    for part in [r#"{"pod":"#, r#"{"policy":"#, "synced"] {
        stream.says(part, WAIT_TIMEOUT)?;
    }
    kubectl.run("label pod db tier=back")?;
    stream.says(r#""tier":"back""#, WAIT_TIMEOUT)?;
    kubectl.run("delete pod db --force")?;
    stream.says("podDeleted", WAIT_TIMEOUT)?;
    stream.says("heartbeat", WAIT_TIMEOUT)?;
    ensure!(!stream.so_far().concat().contains("password"));

    kubectl.run("delete networkpolicies --all")?;
    stream.says("synced", WAIT_TIMEOUT)?;
    let lines = stream.so_far().concat();
    let last = lines.rsplit("snapshot").next().unwrap_or_default();
    ensure!(!last.contains("update"), "{lines}");
    Ok(())
}
