//! Tests a rotation of the cluster's CA from its first step to its last, with one node that is online and one that is off meanwhile. Needs
//! root.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tests::{
    Kubectl, Machine, Network, WEB, across_nodes, binary, contains, eventually, ready_nodes, run, token, xebec,
};

/// The timeout for one step on a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
const NODES: [&str; 2] = ["worker-1", "worker-2"];
const CONTAINERS: &str =
    "get pods -l app=web --sort-by=.spec.nodeName -o jsonpath={.items[*].status.containerStatuses[0].containerID}";

#[test]
#[ignore = "slow"]
fn nodes_switch_to_the_new_ca_during_a_ca_rotation() -> Result<()> {
    let network = Network::new()?;
    let first = network.host(10)?;
    let server = format!("--server=https://{}:6443", first.address);
    let advertise = format!("--advertise-address={}", first.address);
    let flags = ["--disable-agent".to_owned(), advertise];
    let mut master = Machine::start(first, "server", "master-1", &flags)?;
    let kubectl = master.kubectl()?;
    ready_nodes(&kubectl, 0)?;
    let secret = token(&master.kubeconfig(), &["create"])?;
    let join = [server, format!("--token={}", secret.trim())];
    let follower = Machine::start(network.host(11)?, "agent", NODES[0], &join)?;
    let mut sleeper = Machine::start(network.host(12)?, "agent", NODES[1], &join)?;
    ready_nodes(&kubectl, 2)?;
    kubectl.run_with("apply -f -", WEB)?;
    across_nodes(&kubectl, &NODES)?;
    let before = kubectl.run(CONTAINERS)?;
    sleeper.process.take().context("running")?.stop()?;

    xebec(&master.kubeconfig(), &["certificate", "rotate-ca"])?;
    eventually("the node has certificates of both CAs", WAIT_TIMEOUT, || follows(&master, &follower))?;
    works(&kubectl, "between")?;
    contains(&xebec(&master.kubeconfig(), &["certificate", "status"])?, "node worker-2")?;
    // --force only skips the check of the masters.
    let mut finish = Command::new(binary()?);
    finish.args(["certificate", "rotate-ca", "--finish", "--force", "--kubeconfig"]).arg(master.kubeconfig());
    let finished = run(&mut finish, "")?;
    contains(&finished.stderr, "to join again: worker-2")?;
    finished.ok()?;
    eventually("the node trusts the new CA alone", WAIT_TIMEOUT, || {
        let ca = follower.data_dir().join("agent/pki/ca.crt");
        let trusted = std::fs::read_to_string(ca)?;
        ensure!(trusted == of_master(&master, "ca.crt")?);
        ensure!(trusted.matches("BEGIN").count() == 1, "{trusted}");
        Ok(())
    })?;
    // Connections of before end with the master: the node comes back with what it has now.
    master.kill()?;
    master.spawn()?;
    renews_its_lease(&kubectl)?;
    works(&kubectl, "after")?;
    comes_back(&master, &kubectl, &mut sleeper)?;
    across_nodes(&kubectl, &NODES)?;
    let after = kubectl.run(CONTAINERS)?;
    ensure!(before == after, "before: {before}\nafter: {after}");
    Ok(())
}

/// Reads the file `name` in the master's directory of keys and certificates.
fn of_master(master: &Machine, name: &str) -> Result<String> {
    let path = master.data_dir().join("server/tls").join(name);
    std::fs::read_to_string(&path).with_context(|| path.display().to_string())
}

/// Checks that a node trusts the same CAs as the master, and that both of its certificates come from the new CA and include the old CA's
/// cross-signature.
fn follows(master: &Machine, node: &Machine) -> Result<()> {
    let of_node = |name: &str| std::fs::read_to_string(node.data_dir().join("agent/pki").join(name));
    let cross_signed = of_master(master, "ca-cross.crt")?;
    ensure!(of_node("ca.crt")? == of_master(master, "ca.crt")?);
    for name in ["client.pem", "serving.pem"] {
        contains(&of_node(name)?, cross_signed.trim())?;
    }
    Ok(())
}

/// Checks that a new pod called `name` starts on the worker that stayed up during the CA rotation, and that `kubectl logs` and `kubectl
/// exec` work for it.
fn works(kubectl: &Kubectl, name: &str) -> Result<()> {
    let node = format!(r#"--overrides={{"spec":{{"nodeName":"{}"}}}}"#, NODES[0]);
    let command = "sh -c 'echo started; exec sleep 1000'";
    kubectl.run(&format!("run {name} --image=xebec-example:1 --grace-period=1 '{node}' --command -- {command}"))?;
    eventually("the pod says something", WAIT_TIMEOUT, || contains(&kubectl.run(&format!("logs {name}"))?, "started"))?;
    contains(&kubectl.run(&format!("exec {name} -- echo run"))?, "run")
}

fn renews_its_lease(kubectl: &Kubectl) -> Result<()> {
    let lease = format!("get lease -n kube-node-lease {} -o jsonpath={{.spec.renewTime}}", NODES[0]);
    let before = eventually("the master is back", WAIT_TIMEOUT, || kubectl.run(&lease))?;
    eventually("the node renews its lease", WAIT_TIMEOUT, || {
        ensure!(kubectl.run(&lease)? != before);
        Ok(())
    })?;
    eventually("the node is Ready", WAIT_TIMEOUT, || {
        let node = kubectl.run(&format!("get node {}", NODES[0]))?;
        contains(&node, " Ready ")
    })
}

/// Checks that a node that was off during the whole CA rotation logs what the operator must do, and that it rejoins with a new token.
fn comes_back(master: &Machine, kubectl: &Kubectl, node: &mut Machine) -> Result<()> {
    node.spawn()?;
    let waiting = node.process.take().context("running")?;
    eventually("it says what it waits for", WAIT_TIMEOUT, || {
        let log = std::fs::read_to_string(node.data_dir().join("log"))?;
        contains(&log, "the cluster's CA was changed while this node was off")
    })?;
    waiting.stop()?;
    let secret = token(&master.kubeconfig(), &["create"])?;
    node.arguments.retain(|flag| !flag.starts_with("--token"));
    node.arguments.push(format!("--token={}", secret.trim()));
    node.spawn()?;
    ready_nodes(kubectl, 2)
}
