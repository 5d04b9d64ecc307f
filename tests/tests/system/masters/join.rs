//! Tests workers that join a cluster with a token. The master and the nodes run on separate hosts, which are network namespaces. Needs
//! root.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tests::{
    Host, Kubectl, Machine, Network, WEB, across_nodes, binary, contains, eventually, ready_nodes, run, token,
};

/// The timeout for one step on a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(90);

/// Starts an agent whose join must be rejected, and returns the last line of its output.
fn refused(host: &Host, server: &str, token: &str) -> Result<String> {
    let directory = tempfile::tempdir()?;
    // One that is let in would go on for ever.
    let mut command = host.command("timeout");
    command
        .arg("60")
        .arg(binary()?)
        .args(["agent", "--node-name=intruder", "--log-level=error"])
        .arg(format!("--node-ip={}", host.address))
        .arg(format!("--server={server}"))
        .arg(format!("--data-dir={}", directory.path().display()))
        .env("XEBEC_TOKEN", token);
    let output = run(&mut command, "")?;
    ensure!(!output.success, "it joined with {token:?}");
    let last = output.stderr.lines().last().unwrap_or_default().to_owned();
    ensure!(last.starts_with("error: "), "{}", output.stderr);
    Ok(last)
}

#[test]
fn workers_join_with_a_token() -> Result<()> {
    let network = Network::new()?;
    let first = network.host(10)?;
    let server = format!("https://{}:6443", first.address);
    let advertise = format!("--advertise-address={}", first.address);
    let flags = [advertise, "--anonymous-auth=false".into()];
    let mut master = Machine::start(first, "server", "master-1", &flags)?;
    let kubeconfig = master.kubeconfig();
    let kubectl = master.kubectl()?;
    ready_nodes(&kubectl, 1)?;

    let secret = token(&kubeconfig, &["create", "--description=for the test"])?;
    let secret = secret.trim();
    let join = [format!("--server={server}"), format!("--token={secret}")];
    let mut worker = Machine::start(network.host(11)?, "agent", "worker-1", &join)?;
    ready_nodes(&kubectl, 2)?;
    contains(&kubectl.run("get nodes")?, "worker-1   Ready    <none>")?;
    kubectl.run_with("apply -f -", WEB)?;
    across_nodes(&kubectl, &["master-1", "worker-1"])?;
    comes_back(&kubectl, &mut worker, &server)?;
    strangers(&kubeconfig, &network.host(12)?, &server, secret)
}

/// Checks that machines can join at an address that the master's certificate does not include. The master gets the address after it has
/// created its certificate, as if a load balancer or a DNS name pointed to it.
#[test]
fn machines_can_join_through_an_address_that_is_not_in_the_masters_certificate() -> Result<()> {
    let network = Network::new()?;
    let mut flags = vec!["--disable-agent".to_owned()];
    let mut master = Machine::start(network.host(10)?, "server", "master-1", &flags)?;
    let (kubectl, kubeconfig) = (master.kubectl()?, master.kubeconfig());
    let address = master.host.address.to_string();
    let alias = format!("{}.99", address.rsplit_once('.').context("an IPv4 address")?.0);
    let mut ip = master.host.command("ip");
    run(ip.args(["address", "add", &format!("{alias}/32"), "dev", "lo"]), "")?.ok()?;
    let create = |role| {
        let created = eventually("a token", WAIT_TIMEOUT, || token(&kubeconfig, &["create", "--role", role]));
        anyhow::Ok(format!("--token={}", created?.trim()))
    };

    let (host, join) = (network.host(11)?, [format!("--server=https://{alias}:6443"), create("agent")?]);
    let checked = run(host.command(binary()?).args(["check", "agent"]).args(&join), "")?;
    contains(&checked.stdout, "ok       token")?;
    let _worker = Machine::start(host, "agent", "worker-1", &join)?;
    ready_nodes(&kubectl, 1)?;

    flags.extend([format!("--join=https://{alias}:6443"), create("server")?]);
    let host = network.host(12)?;
    let checked = run(host.command(binary()?).args(["check", "server", "--data-dir=absent"]).args(&flags), "")?;
    contains(&checked.stdout, "ok       cluster")?;
    let members = kubectl.run("get --raw /xebec/masters")?;
    anyhow::ensure!(members.matches("peerURLs").count() == 1, "the check added a member: {members}");
    let mut second = Machine::start(host, "server", "master-2", &flags)?;
    let through_second = second.kubectl()?;
    eventually("the second master serves", WAIT_TIMEOUT, || through_second.run("get node worker-1")).map(drop)
}

/// Kills a worker's agent and restarts it without a join token. Checks that the worker serves requests again, and that its containers were
/// not restarted. It also checks that the cluster has issued the worker's client and serving certificates.
fn comes_back(kubectl: &Kubectl, worker: &mut Machine, server: &str) -> Result<()> {
    let requests = kubectl.run("get csr")?;
    contains(&requests, "kubernetes.io/kubelet-serving")?;
    contains(&requests, "kubernetes.io/kube-apiserver-client-kubelet")?;
    ensure!(requests.matches("Approved,Issued").count() == 2, "{requests}");
    let containers = "get pods -l app=web -o jsonpath={.items[*].status.containerStatuses[0].containerID}";
    let before = kubectl.run(containers)?;
    worker.kill()?;
    worker.arguments.retain(|flag| !flag.starts_with("--token"));
    ensure!(worker.arguments.contains(&format!("--server={server}")));
    worker.spawn()?;
    let pod = "get pods -l app=web --field-selector=spec.nodeName=worker-1 -o name";
    let pod = kubectl.run(pod)?;
    eventually("the worker answers again", WAIT_TIMEOUT, || {
        let printed = kubectl.run(&format!("exec {} -- echo back", pod.trim()))?;
        contains(&printed, "back")
    })?;
    let after = kubectl.run(containers)?;
    ensure!(before == after, "before: {before}\nafter: {after}");
    Ok(())
}

/// Checks that joins with an invalid, unknown or deleted token are rejected, each with a message that gives the reason.
fn strangers(kubeconfig: &Path, host: &Host, server: &str, good: &str) -> Result<()> {
    let (hash, bootstrap) = good.split_once("::").context("a token")?;
    let wrong_cluster = format!("K10{}::{bootstrap}", "0".repeat(64));
    contains(&refused(host, server, &wrong_cluster)?, "is not of the cluster that the token belongs to")?;
    contains(
        &refused(host, server, &format!("{hash}::abcdef.0123456789abcdef"))?,
        "the cluster does not know this token",
    )?;
    contains(&refused(host, server, bootstrap)?, "use the whole line that `xebec token create` prints")?;
    let listed = token(kubeconfig, &["list"])?;
    contains(&listed, "for the test")?;
    let (id, secret) = bootstrap.split_once('.').context("a token")?;
    ensure!(!listed.contains(secret), "the list shows the secret");
    let wrong_secret = format!("{hash}::{id}.0123456789abcdef");
    contains(&refused(host, server, &wrong_secret)?, "the cluster does not know this token")?;
    contains(&token(kubeconfig, &["delete", id])?, &format!("token \"{id}\" deleted"))?;
    contains(&refused(host, server, good)?, "the cluster does not know this token")?;
    let short = token(kubeconfig, &["create", "--ttl=1s"])?;
    let (_, id) = short.split_once("::").context("a token")?;
    let id = id.split('.').next().context("a token")?;
    eventually("the expired token is deleted", WAIT_TIMEOUT, || {
        let listed = token(kubeconfig, &["list"])?;
        ensure!(!listed.contains(id), "{listed}");
        Ok(())
    })?;
    contains(&refused(host, server, short.trim())?, "the cluster does not know this token")
}
