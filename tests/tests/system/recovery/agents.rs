//! Tests that agents start without a master, and that a Node name belongs to only one machine.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tests::{Curl, Kubectl, Machine, Network, binary, contains, eventually, ready_nodes, run, token};

/// The timeout for one step on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(90);
const NAME: &str = "worker";
const TAKEN: &str = "the Node \"worker\" belongs to another machine";

/// A master without a node, and the flags with which an agent joins it.
struct Cluster {
    master: Machine,
    kubectl: Kubectl,
    join: [String; 2],
    network: Network,
}

impl Cluster {
    fn start() -> Result<Self> {
        let network = Network::new()?;
        let host = network.host(10)?;
        let server = format!("--server=https://{}:6443", host.address);
        let advertise = format!("--advertise-address={}", host.address);
        let flags = ["--disable-agent".to_owned(), "--etcd-expose-metrics".to_owned(), advertise];
        let mut master = Machine::start(host, "server", "master", &flags)?;
        let kubectl = master.kubectl()?;
        let secret = eventually("a token", TIMEOUT, || token(&master.kubeconfig(), &["create"]))?;
        let join = [server, format!("--token={}", secret.trim())];
        Ok(Self { master, kubectl, join, network })
    }

    fn agent(&self, host: u8) -> Result<Machine> {
        Machine::start(self.network.host(host)?, "agent", NAME, &self.join)
    }

    fn node_shows(&self, path: &str, expected: &str) -> Result<()> {
        eventually(path, TIMEOUT, || {
            let shown = self.kubectl.run(&format!("get node {NAME} -o jsonpath={{{path}}}"))?;
            ensure!(shown == expected, "{shown:?} is not {expected:?}");
            Ok(())
        })
    }

    fn node_is(&self, machine: &Machine) -> Result<()> {
        let address = machine.host.address.to_string();
        self.node_shows(".status.addresses[0].address", &address)?;
        ready_nodes(&self.kubectl, 1)
    }
}

fn health_says(machine: &Machine, expected: &str) -> Result<()> {
    eventually(expected, TIMEOUT, || {
        contains(&Curl::on(&machine.host, "http://127.0.0.1:10248/healthz?verbose").body()?, expected)
    })
}

fn is_healthy(machine: &Machine) -> Result<()> {
    health_says(machine, "healthz check passed")
}

fn ip(machine: &Machine, arguments: &str) -> Result<String> {
    run(machine.host.command("ip").args(arguments.split(' ')), "")?.ok()
}

fn log(machine: &Machine) -> Result<String> {
    Ok(std::fs::read_to_string(machine.data_dir().join("log"))?)
}

fn has_ended(machine: &mut Machine) -> Result<bool> {
    Ok(machine.process.as_mut().context("not started")?.ended()?.is_some())
}

fn is_refused(mut machine: Machine) -> Result<()> {
    eventually("it exits", TIMEOUT, || {
        ensure!(has_ended(&mut machine)?, "{}", log(&machine)?);
        Ok(())
    })?;
    machine.process = None;
    contains(&log(&machine)?, TAKEN)?;
    contains(&log(&machine)?, "kubectl delete node worker")
}

#[test]
fn only_one_of_two_machines_with_the_same_node_name_joins() -> Result<()> {
    let cluster = Cluster::start()?;
    let (mut winner, mut loser) = (cluster.agent(11)?, cluster.agent(12)?);
    eventually("one of two gives up", TIMEOUT, || {
        if has_ended(&mut winner)? {
            std::mem::swap(&mut winner, &mut loser);
        }
        ensure!(has_ended(&mut loser)?);
        Ok(())
    })?;
    ensure!(!loser.data_dir().join("agent/pki/client.pem").exists());
    is_refused(loser)?;
    contains(&log(&cluster.master)?, "denied a node's certificate request")?;
    cluster.node_is(&winner)?;

    let secret = token(&cluster.master.kubeconfig(), &["create", "--role=server"])?;
    let host = cluster.network.host(13)?;
    let flags = [
        cluster.join[0].replace("--server", "--join"),
        format!("--token={}", secret.trim()),
        format!("--advertise-address={}", host.address),
    ];
    is_refused(Machine::start(host, "server", NAME, &flags)?)?;

    cluster.kubectl.run(&format!("delete node {NAME}"))?;
    health_says(&winner, "[-]node: the Node was deleted")?;
    ensure!(cluster.kubectl.run("get nodes -o name")?.trim().is_empty());
    let reinstalled = cluster.agent(14)?;
    cluster.node_is(&reinstalled)?;
    is_refused(winner)?;
    contains(&log(&cluster.master)?, "rejected a second machine")
}

#[test]
fn agent_that_starts_while_its_master_is_down_waits_and_then_registers_its_node() -> Result<()> {
    let mut cluster = Cluster::start()?;
    cluster.master.kill()?;
    let mut agent = cluster.agent(11)?;
    health_says(&agent, "[-]startup: waiting to join at")?;
    cluster.master.spawn()?;
    cluster.node_is(&agent)?;
    is_healthy(&agent)?;
    let ca = cluster.master.data_dir().join("server/tls/ca.crt");
    let code = Curl::on(&agent.host, "https://127.0.0.1:6444/api/v1/nodes").trusting(&ca).code()?;
    ensure!(matches!(code, 401 | 403), "the API on loopback answered an anonymous client with {code}");
    let metrics = format!("http://{}:2381/metrics", cluster.master.host.address);
    contains(&Curl::on(&agent.host, metrics).ok()?, "etcd_server_has_leader")?;
    contains(&Curl::on(&cluster.master.host, "http://127.0.0.1:2381/metrics").ok()?, "etcd_server_has_leader")?;

    let capacity = r#"{"status":{"capacity":{"example.com/a":"4"}}}"#;
    let patch = format!("patch node {NAME} --subresource=status --type=merge -p {capacity}");
    cluster.kubectl.run(&patch)?;
    cluster.node_shows(r".status.allocatable.example\.com/a", "4")?;

    // Packets are lost, as after a power cut.
    cluster.master.host.set_plugged(false)?;
    health_says(&agent, "[-]api-server: no ")?;
    agent.restart()?;
    health_says(&agent, "[-]startup: waiting for the node to be registered")?;
    eventually("the pod network is set up", TIMEOUT, || contains(&ip(&agent, "-4 address")?, "10.42.0.1/24"))?;
    cluster.master.host.set_plugged(true)?;
    is_healthy(&agent)?;
    follows_its_address(&cluster, &mut agent)
}

/// Checks that an agent waits for the network if its machine has no IP address at the start. Also checks that the Node and its serving
/// certificate follow when the machine's address later changes.
fn follows_its_address(cluster: &Cluster, agent: &mut Machine) -> Result<()> {
    agent.kill()?;
    agent.arguments.retain(|flag| !flag.starts_with("--node-ip"));
    ip(agent, "address flush dev eth0")?;
    agent.spawn()?;
    health_says(agent, "[-]address: waiting for an address")?;
    for last in [21, 22] {
        let [a, b, c, _] = agent.host.address.octets();
        agent.host.address = [a, b, c, last].into();
        ip(agent, "address flush dev eth0")?;
        ip(agent, &format!("address add {}/24 dev eth0", agent.host.address))?;
        cluster.node_is(agent)?;
        // The master checks the serving certificate against the address.
        let through_master = format!("get --raw /api/v1/nodes/{NAME}/proxy/healthz?verbose");
        eventually("the master reaches the agent", TIMEOUT, || {
            contains(&cluster.kubectl.run(&through_master)?, "[+]serving-certificate ok")
        })?;
    }
    Ok(())
}

/// Checks that an agent registers its Node again after a restore from a snapshot that lacks the Node. The test has no container runtime.
/// The Node is registered anyway, and reports that the runtime is missing.
#[test]
fn agent_registers_its_node_again_after_a_restore_from_a_snapshot_without_it() -> Result<()> {
    let mut cluster = Cluster::start()?;
    let data_dir = cluster.master.data_dir().to_owned();
    let (snapshot, store) = (data_dir.join("before"), data_dir.join("server/store"));
    let mut save = cluster.master.host.command(binary()?);
    save.args(["snapshot", "save"]).arg(&snapshot);
    run(save.arg("--data-dir").arg(&data_dir), "")?.ok()?;

    let absent = format!("--container-runtime-endpoint=unix://{}/absent", data_dir.display());
    let flags = [cluster.join.as_slice(), &[absent]].concat();
    let _agent = Machine::start(cluster.network.host(11)?, "agent", NAME, &flags)?;
    let says_why = |kubectl: &Kubectl| {
        eventually("the Node says why it is not ready", TIMEOUT, || {
            let node = kubectl.run(&format!("get node {NAME} -o json"))?;
            contains(&node, "waiting for the container runtime. Fix: ")?;
            let lease = format!("get lease -n kube-node-lease {NAME} -o jsonpath={{.metadata.ownerReferences[0].uid}}");
            let owner = kubectl.run(&lease)?;
            contains(&node, &format!("\"uid\": \"{owner}\""))?;
            Ok(owner)
        })
    };
    let uid = says_why(&cluster.kubectl)?;

    cluster.master.kill()?;
    std::fs::remove_dir_all(&store)?;
    let mut restore = Command::new(binary()?);
    restore.args(["cluster", "restore", "--replace"]).arg(&snapshot);
    run(restore.arg("--data-dir").arg(cluster.master.data_dir()), "")?.ok()?;
    cluster.master.spawn()?;
    ensure!(says_why(&cluster.kubectl)? != uid);
    Ok(())
}
