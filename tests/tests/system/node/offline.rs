//! Tests a node that is cut off from its master, and stays so while its agent restarts and while it reboots. Needs root.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use tests::{Kubectl, Machine, Network, binary, contains, eventually, ready_nodes, run, token};
use xebec_proto::pods::ListPodsRequest;
use xebec_proto::pods::pods_client::PodsClient;

/// The timeout for one step on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(180);
/// The directory to which the test application writes. The test's sandbox has its own `/var/log`, so the host's is not touched.
const OUT: &str = "/var/log/site";

/// Waits until the test application writes a new report. The report must show that the application can read its API objects (including
/// `greeting` from its ConfigMap), reaches the database by both of its names, and cannot reach the port that the network policy denies.
/// Returns the row that the application read from the database.
fn application_works(greeting: &str) -> Result<String> {
    let report = Path::new(OUT).join("app");
    let _ = std::fs::remove_file(&report);
    eventually("the application reaches its database", TIMEOUT, || {
        let line = std::fs::read_to_string(&report)?;
        let row = line.split_whitespace().last().unwrap_or_default();
        let expected = format!("{greeting} swordfish eyJ unreachable {row} {row}\n");
        ensure!(line == expected && row != "unreachable", "{line}");
        Ok(row.to_owned())
    })
}

fn application_has_started(times: u64) -> Result<()> {
    eventually("the application starts", TIMEOUT, || {
        let starts = Path::new(OUT).join("starts").metadata()?.len();
        ensure!(starts == times, "{starts} starts, and not {times}");
        Ok(())
    })
}

/// Waits until the node has saved its Services and NetworkPolicies on disk for an offline start. It writes these files later than those of
/// the pods' API objects.
fn network_is_stored(node: &Machine) -> Result<()> {
    eventually("the network is stored", TIMEOUT, || {
        let read = |file| std::fs::read_to_string(node.data_dir().join("agent/network").join(file));
        contains(&read("services.json")?, "db-0")?;
        contains(&read("policies.json")?, "db-0")
    })
}

/// Returns the number of pods that the node's pods API lists.
fn listed_pods(node: &Machine) -> Result<usize> {
    let socket = node.data_dir().join("agent/kubelet/pods-api/pods-api.sock");
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let mut client = PodsClient::connect(format!("unix:{}", socket.display())).await?;
        Ok(client.list_pods(ListPodsRequest {}).await?.into_inner().pods.len())
    })
}

fn shows(kubectl: &Kubectl, expected: &str) -> Result<()> {
    let pod = "{.metadata.name}:{.status.containerStatuses[0].restartCount}:{.status.containerStatuses[0].ready}";
    eventually(expected, TIMEOUT, || {
        let shown = ["app", "db-0"].map(|name| kubectl.run(&format!("get pod {name} -o jsonpath={pod}")));
        contains(&shown.into_iter().collect::<Result<Vec<_>>>()?.join(" "), expected)
    })
}

#[test]
fn pods_run_without_a_master_through_a_restart_and_a_reboot() -> Result<()> {
    let (network, keys) = (Network::new()?, tempfile::tempdir()?);
    let first = network.host(10)?;
    let server = format!("--server=https://{}:6443", first.address);
    let flags = ["--disable-agent".to_owned(), format!("--advertise-address={}", first.address)];
    let mut master = Machine::start(first, "server", "master", &flags)?;
    let kubectl = master.kubectl()?;
    ready_nodes(&kubectl, 0)?;
    let token = format!("--token={}", token(&master.kubeconfig(), &["create"])?.trim());
    let mut node = Machine::start(network.host(11)?, "agent", "edge", &[server, token])?;
    let stored = node.data_dir().join("agent/offline");
    ready_nodes(&kubectl, 1)?;
    kubectl.run_with("apply -f -", include_str!("offline/site.yaml"))?;
    kubectl.run("run doomed --image=xebec-example:1")?;
    let row = application_works("hello")?;
    let address = || kubectl.run("get pod db-0 -o jsonpath={.status.podIP}");
    let first_address = address()?;
    network_is_stored(&node)?;

    // Without the flag, a new agent probes and restarts containers.
    master.host.set_plugged(false)?;
    node.kill()?;
    node.spawn()?;
    std::fs::remove_file(Path::new(OUT).join("alive"))?;
    application_has_started(2)?;
    ensure!(application_works("hello")? == row && !stored.exists());

    // The flag is turned on while the pods run.
    master.host.set_plugged(true)?;
    let key = format!("--offline-key-file={}/key", keys.path().display());
    node.arguments.extend(["--offline-start".to_owned(), key]);
    node.upgrade(binary()?)?;
    shows(&kubectl, "app:1:true db-0:0:true")?;
    eventually("all objects are stored", TIMEOUT, || {
        // Three pods with their tokens, two ConfigMaps, two Secrets, a claim with its volume, and the Node's labels.
        let files = std::fs::read_dir(&stored)?.flatten();
        let count = files.filter(|file| file.path().extension().is_none()).count();
        ensure!(count == 13, "{count} files");
        Ok(())
    })?;

    node.host.set_plugged(false)?;
    node.restart()?;
    let doomed = kubectl.run("get pod doomed -o jsonpath={.metadata.uid}")?;
    kubectl.run("delete pod doomed --force")?;
    kubectl.run(r#"patch configmap settings -p '{"data":{"greeting":"again"}}'"#)?;
    ensure!(application_works("hello")? == row);
    ensure!(listed_pods(&node)? == 3);

    node.host.set_plugged(true)?;
    ensure!(application_works("again")? == row);
    eventually("the deleted pod is removed", TIMEOUT, || {
        ensure!(!node.data_dir().join("agent/kubelet/pods").join(&doomed).exists());
        Ok(())
    })?;
    shows(&kubectl, "app:2:true db-0:1:true")?;
    ensure!(address()? != first_address, "the test needs a new address");
    application_has_started(3)
}

#[test]
#[ignore = "slow"]
fn master_with_offline_start_runs_its_pods_after_a_reboot_even_without_a_quorum() -> Result<()> {
    let (network, keys) = (Network::new()?, tempfile::tempdir()?);
    let (first, second) = (network.host(10)?, network.host(11)?);
    let flags = [
        format!("--advertise-address={}", first.address),
        "--offline-start".to_owned(),
        format!("--offline-key-file={}/key", keys.path().display()),
    ];
    let mut master = Machine::start(first, "server", "site", &flags)?;
    let kubectl = master.kubectl()?;
    ready_nodes(&kubectl, 1)?;
    let secret = token(&master.kubeconfig(), &["create", "--role=server"])?;
    let flags = [
        format!("--advertise-address={}", second.address),
        format!("--join=https://{}:6443", master.host.address),
        format!("--token={}", secret.trim()),
        "--disable-agent".to_owned(),
    ];
    let mut other = Machine::start(second, "server", "other", &flags)?;
    ready_nodes(&other.kubectl()?, 1)?;
    kubectl.run_with("apply -f -", include_str!("offline/site.yaml"))?;
    let row = application_works("hello")?;
    network_is_stored(&master)?;

    other.kill()?;
    master.restart()?;
    ensure!(application_works("hello")? == row);
    kubectl.fail("get nodes --request-timeout=5s", "")?;

    other.spawn()?;
    eventually("the API is back", TIMEOUT, || {
        kubectl.run(r#"patch configmap settings -p '{"data":{"greeting":"again"}}'"#)
    })?;
    ensure!(application_works("again")? == row);
    shows(&kubectl, "app:1:true db-0:1:true")?;
    application_has_started(2)
}

#[test]
fn agent_rejects_the_flag_offline_start_together_with_the_flag_self_fence() -> Result<()> {
    let mut agent = Command::new(binary()?);
    agent.args(["agent", "--server=https://127.0.0.1:1", "--offline-start", "--self-fence"]);
    let error = run(&mut agent, "")?.ok().err().map(|error| format!("{error:#}"));
    contains(&error.unwrap_or_default(), "cannot be used with '--self-fence'")
}
