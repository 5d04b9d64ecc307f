//! Tests that masters without a node reach workloads through the tunnels that the agents open to them, using a node that accepts no
//! connections from outside. Needs root.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tests::{Background, Curl, Host, Kubectl, Machine, Network, WEB, contains, eventually, ready_nodes, run, token};

/// The timeout for one step on a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(90);
const PODS: &str = "/api/v1/namespaces/default/pods";

/// The nftables rules that allow only outgoing connections, as behind a NAT router.
const CLOSED: &str = "add table inet outside
add chain inet outside in { type filter hook input priority 0; }
add chain inet outside through { type filter hook forward priority -10; }
add rule inet outside in iifname eth0 ct state new drop
add rule inet outside through iifname eth0 ct state new drop
";

/// A host-network pod with one web server on a declared port, and another on a port that it does not declare.
const ON_HOST: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: on-host}
spec:
  hostNetwork: true
  terminationGracePeriodSeconds: 1
  containers:
  - name: web
    image: xebec-example:1
    command: [sh, -c, 'mkdir -p /tmp/www; echo "on the host" > /tmp/www/index.html; httpd -p 8090 -h /tmp/www; exec httpd -f -p 8080 -h /tmp/www']
    ports: [{containerPort: 8080}]
    readinessProbe: {httpGet: {path: /, port: 8080}, periodSeconds: 1}
"#;

fn master(host: Host, name: &str, flags: &[String]) -> Result<Machine> {
    let advertise = format!("--advertise-address={}", host.address);
    let own = ["--disable-agent".to_owned(), advertise];
    Machine::start(host, "server", name, &[&own, flags].concat())
}

#[test]
fn masters_without_a_node_reach_a_node_that_accepts_no_connections() -> Result<()> {
    let network = Network::new()?;
    let mut first = master(network.host(10)?, "master-1", &[])?;
    let kubectl = first.kubectl()?;
    ready_nodes(&kubectl, 0)?;
    let server = format!("https://{}:6443", first.host.address);
    let secret = |role: &str| {
        let secret = token(&first.kubeconfig(), &["create", role]);
        secret.map(|secret| format!("--token={}", secret.trim()))
    };
    let join = [format!("--join={server}"), secret("--role=server")?];
    let flags = [format!("--server={server}"), secret("--role=agent")?];
    let mut second = master(network.host(20)?, "master-2", &join)?;
    let other = second.kubectl()?;
    ready_nodes(&other, 0)?;

    let host = network.host(11)?;
    run(host.command("nft").args(["-f", "-"]), CLOSED)?.ok()?;
    let worker = Machine::start(host, "agent", "worker", &flags)?;
    ready_nodes(&kubectl, 1)?;
    kubectl.run_with("apply -f -", WEB)?;
    kubectl.run_with("apply -f -", ON_HOST)?;
    kubectl.run("rollout status daemonset/web --timeout=90s")?;
    kubectl.run("wait pod/on-host --for=condition=Ready --timeout=90s")?;
    let pod = kubectl.run("get pods -l app=web -o jsonpath={.items[0].metadata.name}")?;
    for kubectl in [&kubectl, &other] {
        everything_is_reached(kubectl, &pod)?;
    }
    only_what_runs_there(&kubectl, &worker)?;

    // A master that comes back is found again at once.
    second.kill()?;
    second.spawn()?;
    eventually("the master is back", WAIT_TIMEOUT, || other.run("get --raw /readyz"))?;
    contains(&other.run(&format!("get --raw {PODS}/{pod}:8080/proxy/"))?, "on worker")?;
    drop(worker);
    Ok(())
}

fn everything_is_reached(kubectl: &Kubectl, pod: &str) -> Result<()> {
    eventually("the agent has a tunnel to each master", WAIT_TIMEOUT, || {
        contains(&kubectl.run(&format!("exec {pod} -- echo inside"))?, "inside")
    })?;
    kubectl.run(&format!("logs {pod}"))?;
    for (path, expect) in [
        (format!("{PODS}/{pod}:8080/proxy/"), "on worker"),
        ("/api/v1/namespaces/default/services/web:80/proxy/".into(), "on worker"),
        (format!("{PODS}/on-host:8080/proxy/"), "on the host"),
        ("/api/v1/nodes/worker:8080/proxy/".into(), "on the host"),
        ("/api/v1/nodes/worker/proxy/healthz".into(), "ok"),
    ] {
        let printed = kubectl.run(&format!("get --raw {path}"));
        contains(&printed.with_context(|| path.clone())?, expect)?;
    }
    let mut command = kubectl.command(&format!("port-forward pod/{pod} :8080"));
    let mut forward = Background::start(&mut command)?;
    forward.says("Forwarding from 127.0.0.1:", WAIT_TIMEOUT)?;
    let printed = forward.so_far().join("\n");
    let port = printed.split("127.0.0.1:").nth(1).and_then(|rest| rest.split(' ').next());
    let response = Curl::new(format!("http://127.0.0.1:{}/", port.context("a port")?)).ok()?;
    contains(&response, "on worker")
}

/// Checks that the API server's node proxy does not connect to a port of the node that no pod declares, and that a node's credentials give
/// no access to pods.
fn only_what_runs_there(kubectl: &Kubectl, worker: &Machine) -> Result<()> {
    let refused = kubectl.fail("get --raw /api/v1/nodes/worker:8090/proxy/", "")?;
    contains(&refused, "belongs to no pod of the node")?;
    let pki = worker.data_dir().join("agent/pki");
    let node = format!("--client-certificate={0}/client.pem --client-key={0}/client.pem", pki.display());
    let refused = kubectl.fail(&format!("get --raw {PODS}/on-host:8080/proxy/ {node}"), "")?;
    ensure!(refused.contains("Forbidden") || refused.contains("forbidden"), "{refused}");
    // Whoever is no node has nothing to offer; the superuser is let in by RBAC, and refused by the tunnel itself.
    let refused = kubectl.fail("create --raw /xebec/tunnel -f -", "{}")?;
    contains(&refused, "only a node may open a tunnel")?;
    let nobody = "create --raw /xebec/tunnel -f - --as=jane --as-group=system:authenticated";
    contains(&kubectl.fail(nobody, "{}")?, "cannot post path")
}
