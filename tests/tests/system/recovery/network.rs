//! Tests that routes, devices, rules and the cluster DNS are restored when other programs undo them.

use std::time::Duration;

use anyhow::{Result, ensure};
use tests::{
    Curl, Kubectl, Machine, Network, WEB, across_nodes, binary, contains, eventually, ready_nodes, run, token,
};

/// The timeout for one step on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(90);

const CLIENT: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: client}
spec:
  nodeName: worker
  terminationGracePeriodSeconds: 0
  containers:
  - name: main
    image: xebec-example:1
    command: [sh, -c, 'while :; do nslookup -type=a web.default.svc.cluster.local. >/dev/null && echo found || echo failed; sleep 0.1; done']
"#;

const UNDO: &str = "ip link set eth0 down; ip link set eth0 up; ip link del xebec0; nft flush ruleset
    ip addr del 10.43.0.10/32 dev lo; echo 0 >/proc/sys/net/ipv4/ip_forward";

fn sh(machine: &Machine, script: &str) -> Result<String> {
    run(machine.host.command("sh").args(["-ec", script]), "")?.ok()
}

/// Returns the process IDs of the machine's cluster DNS processes.
fn dns_processes(machine: &Machine) -> Result<Vec<String>> {
    let agent = machine.data_dir().canonicalize()?.join("agent");
    let line = format!("^xebec-dns cluster-dns --agent-dir={} ", agent.display());
    let found = run(std::process::Command::new("pgrep").args(["-f", &line]), "")?;
    Ok(found.stdout.lines().map(str::to_owned).collect())
}

/// Waits until the machine's DNS process has been replaced and the agent is healthy. `former` is the PID of the old process. Returns the
/// PID of the new one, which must be the only one.
fn replaced(machine: &Machine, former: &str) -> Result<String> {
    eventually("another DNS process serves", TIMEOUT, || {
        let found = dns_processes(machine)?;
        ensure!(found.len() == 1 && found[0] != former, "{found:?}");
        let health = Curl::on(&machine.host, "http://127.0.0.1:10248/healthz").body()?;
        ensure!(health == "ok", "{health}");
        Ok(found[0].clone())
    })
}

/// Waits for twenty more DNS lookups by the client, and checks that none has ever failed.
fn lookups_go_on(kubectl: &Kubectl) -> Result<()> {
    let logs = || eventually("logs", TIMEOUT, || kubectl.run("logs client"));
    let before = logs()?.lines().count();
    let all = eventually("the client goes on", TIMEOUT, || {
        let all = logs()?;
        ensure!(all.lines().count() > before + 20);
        Ok(all)
    })?;
    ensure!(!all.contains("failed"), "{all}");
    Ok(())
}

#[test]
fn node_keeps_dns_without_its_agent_and_restores_its_network_without_a_master() -> Result<()> {
    let network = Network::new()?;
    let first = network.host(10)?;
    let server = format!("--server=https://{}:6443", first.address);
    let advertise = format!("--advertise-address={}", first.address);
    let mut master = Machine::start(first, "server", "master", &[advertise])?;
    let kubectl = master.kubectl()?;
    ready_nodes(&kubectl, 1)?;
    let secret = token(&master.kubeconfig(), &["create"])?;
    let join = [server, format!("--token={}", secret.trim())];
    let mut worker = Machine::start(network.host(11)?, "agent", "worker", &join)?;
    ready_nodes(&kubectl, 2)?;
    kubectl.run_with("apply -f -", WEB)?;
    across_nodes(&kubectl, &["master", "worker"])?;
    kubectl.run_with("apply -f -", CLIENT)?;

    let mut dns = replaced(&worker, "")?;
    let status = std::fs::read_to_string(format!("/proc/{dns}/status"))?;
    contains(&status, "Uid:\t65534\t65534")?;
    worker.kill()?;
    worker.spawn()?;
    dns = replaced(&worker, &dns)?;
    sh(&worker, &format!("kill -KILL {dns}"))?;
    dns = replaced(&worker, &dns)?;
    lookups_go_on(&kubectl)?;
    sh(&worker, &format!("kill -STOP {dns}"))?;
    dns = replaced(&worker, &dns)?;

    sh(&worker, UNDO)?;
    across_nodes(&kubectl, &["master", "worker"])?;

    // With no master, and nothing left in memory or in the kernel.
    let address = kubectl.run("get service web -o jsonpath={.spec.clusterIP}")?;
    master.kill()?;
    worker.process.take().map_or(Ok(()), |agent| agent.stop())?;
    let look_up = "busybox nslookup -type=a web.default.svc.cluster.local. 10.43.0.10";
    contains(&sh(&worker, look_up)?, &address)?;
    sh(&worker, &format!("kill -KILL {dns}; {UNDO}"))?;
    worker.spawn()?;
    eventually("name and Service are back", TIMEOUT, || {
        sh(&worker, "ip addr show lo | grep -q 10.43.0.10")?;
        contains(&sh(&worker, look_up)?, &address)?;
        let call = || Curl::on(&worker.host, format!("http://{address}")).timeout_seconds(2).body();
        let answers = (0..16).map(|_| call()).collect::<Result<String>>()?;
        contains(&answers, "on master").and(contains(&answers, "on worker"))
    })?;

    worker.kill()?;
    let mut halt = worker.host.command(binary()?);
    run(halt.args(["halt", "--data-dir"]).arg(worker.data_dir()), "")?.ok()?;
    ensure!(dns_processes(&worker)?.is_empty());
    Ok(())
}
