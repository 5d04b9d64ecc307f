//! Tests that the Kubernetes version is a cluster setting that can be raised and lowered with one command. Needs root.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use tests::{Kubectl, Machine, Network, WEB, contains, eventually, ready_nodes, token, xebec};

/// The timeout for one step on a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(90);
const CONTAINER: &str = "get pods -o jsonpath={.items[*].status.containerStatuses[0].containerID}";
const KUBELET: &str = "get nodes -o jsonpath={.items[*].status.nodeInfo.kubeletVersion}";

/// Starts a master without a node, and waits until its API responds.
fn master(network: &Network, number: u8, flags: &[String]) -> Result<(Machine, Kubectl)> {
    let (host, name) = (network.host(10 + number)?, format!("master-{number}"));
    let own = ["--disable-agent".to_owned(), format!("--advertise-address={}", host.address)];
    let mut machine = Machine::start(host, "server", &name, &[&own, flags].concat())?;
    let kubectl = machine.kubectl()?;
    ready_nodes(&kubectl, 0)?;
    Ok((machine, kubectl))
}

/// Returns the flags with which a machine joins the cluster of `first` in the given `role`. `flag` is the name of the flag that takes the
/// master's URL.
fn joining(first: &Machine, role: &str, flag: &str) -> Result<Vec<String>> {
    let secret = token(&first.kubeconfig(), &["create", "--role", role])?;
    Ok(vec![format!("{flag}=https://{}:6443", first.host.address), format!("--token={}", secret.trim())])
}

/// Waits until these masters serve the minor version `minor`, and the node reports it.
fn has_version(masters: &[&Kubectl], minor: &str) -> Result<()> {
    eventually("all have the version", WAIT_TIMEOUT, || {
        for kubectl in masters {
            let version: Value = serde_json::from_str(&kubectl.run("get --raw /version")?)?;
            ensure!(version["emulationMinor"] == minor, "{version}");
            let kinds = kubectl.run("get --raw /apis/certificates.k8s.io/v1")?;
            ensure!(kinds.contains("ClusterTrustBundle") == (minor != "36"));
        }
        contains(&masters[0].run(KUBELET)?, &format!("v1.{minor}."))
    })
}

#[test]
#[ignore = "slow"]
fn kubernetes_version_is_upgraded_and_downgraded_while_containers_keep_running() -> Result<()> {
    let network = Network::new()?;
    let (first, kubectl) = master(&network, 1, &["--kubernetes-version=1.36".into()])?;
    let join = joining(&first, "server", "--join")?;
    let (_second, second_kubectl) = master(&network, 2, &join)?;
    let (mut third, third_kubectl) = master(&network, 3, &join)?;
    let all = [&kubectl, &second_kubectl, &third_kubectl];
    let join = joining(&first, "agent", "--server")?;
    let _node = Machine::start(network.host(20)?, "agent", "node-1", &join)?;
    ready_nodes(&kubectl, 1)?;
    kubectl.run_with("apply -f -", WEB)?;
    kubectl.run("rollout status daemonset/web --timeout=90s")?;
    let before = kubectl.run(CONTAINER)?;
    let kubeconfig = first.kubeconfig();
    let command = |words: &[&str]| xebec(&kubeconfig, &[&["cluster", "kubernetes-version"], words].concat());
    eventually("the cluster can lose a master", WAIT_TIMEOUT, || {
        let status = xebec(&kubeconfig, &["status"])?;
        contains(&status, "one master may fail")?;
        contains(&status, "`xebec cluster kubernetes-version 1.37` raises it")
    })?;
    has_version(&all, "36")?;

    contains(&command(&["1.37"])?, "Kubernetes: 1.37")?;
    has_version(&all, "37")?;
    command(&["1.38"])?;
    has_version(&all, "38")?;
    command(&["1.37"])?;
    has_version(&all, "37")?;

    let ca = kubectl.run(r"get configmap kube-root-ca.crt -o jsonpath={.data.ca\.crt}")?;
    let bundle = json!({"apiVersion": "certificates.k8s.io/v1", "kind": "ClusterTrustBundle",
        "metadata": {"name": "company"}, "spec": {"trustBundle": ca}});
    let path = "/apis/certificates.k8s.io/v1/clustertrustbundles";
    kubectl.run_with(&format!("create --raw {path} -f -"), &bundle.to_string())?;
    let rejection = command(&["1.36"]).err().context("it was lowered")?;
    contains(&format!("{rejection:#}"), "ClusterTrustBundle company")?;
    has_version(&all, "37")?;
    kubectl.run(&format!("delete --raw {path}/company"))?;

    // A master that is down delays nothing but the end of the lowering.
    third.kill()?;
    eventually("a leader is elected", WAIT_TIMEOUT, || command(&["1.36", "--dry-run"]))?;
    contains(&command(&["1.36"])?, "the change ends when it starts")?;
    has_version(&all[..2], "36")?;
    third.spawn()?;
    has_version(&all, "36")?;
    eventually("the lowering has ended", WAIT_TIMEOUT, || {
        let listing = command(&["-o", "json"])?;
        ensure!(!listing.contains(r#""done": false"#), "{listing}");
        contains(&listing, r#""done": true"#)
    })?;
    let after = kubectl.run(CONTAINER)?;
    ensure!(!before.is_empty() && before == after, "{before} {after}");
    Ok(())
}
