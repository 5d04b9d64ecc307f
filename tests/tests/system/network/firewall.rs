//! Tests the manual's firewall commands with the real ufw and firewalld. Also tests the health check that detects a firewall between pods
//! and the API. Needs root.

use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tests::{
    Curl, Firewalld, Kubectl, Machine, Network, Ufw, binary, block, contains, eventually, firewall_commands,
    ready_nodes, run,
};

/// The timeout for one step on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(120);

fn preflight(machine: &Machine) -> Result<String> {
    let mut command = machine.host.command(binary()?);
    Ok(run(command.arg("check").args(&machine.arguments), "")?.stdout)
}

fn a_pod_reaches_the_api_and_the_agent(kubectl: &Kubectl, master: &Machine) -> Result<()> {
    eventually("the pod is accepted", TIMEOUT, || {
        kubectl.run("run client --image=xebec-example:1 --command -- sleep 3600")
    })?;
    let agent = format!("{} 10250", master.host.address);
    for target in ["10.43.0.1 443", &agent] {
        eventually(target, TIMEOUT, || kubectl.run(&format!("exec client -- nc -w 2 {target} -e true")))?;
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn documented_ufw_rules_let_pods_reach_the_api_and_a_health_check_fails_if_it_is_blocked() -> Result<()> {
    let network = Network::new()?;
    let mut master = Machine::start(network.host(10)?, "server", "master", &[])?;
    let kubectl = master.kubectl()?;
    ready_nodes(&kubectl, 1)?;
    let ufw = Ufw::install(&master.host)?;
    let sh = |script: &str| ufw.sh(&master.host, script);
    sh("ufw --force enable")?;

    let commands = firewall_commands(&network, "docs/requirements.md", "Open the firewall", 0)?;
    contains(&preflight(&master)?, &format!("ufw: {commands}\n"))?;
    sh(&commands)?;

    a_pod_reaches_the_api_and_the_agent(&kubectl, &master)?;
    let code = Curl::on(&master.host, "https://127.0.0.1:6444/api/v1/nodes").insecure().code()?;
    ensure!(matches!(code, 401 | 403), "the API on loopback answered an anonymous client with {code}");

    let healthz = || Curl::on(&master.host, "http://127.0.0.1:10248/healthz").body();
    sh("ufw insert 1 deny from 10.42.0.0/16")?;
    eventually("the check fails", TIMEOUT, || {
        contains(&healthz()?, "pods cannot connect to the Service kubernetes at 10.43.0.1:443")?;
        contains(&healthz()?, "pods get no response from the cluster DNS at 10.43.0.10:53")?;
        contains(&kubectl.run("get events -A")?, "PodsCannotReachAPI")
    })?;
    ready_nodes(&kubectl, 1)?;
    sh("ufw delete deny from 10.42.0.0/16")?;
    eventually("the check passes", TIMEOUT, || {
        let checks = healthz()?;
        ensure!(!checks.contains("pods cannot connect") && !checks.contains("pods get no response"));
        Ok(())
    })
}

#[test]
#[ignore = "slow"]
fn pods_reach_the_api_after_the_firewalld_commands_that_the_manual_and_xebec_check_give() -> Result<()> {
    let (network, firewalld) = (Network::new()?, Firewalld::install()?);
    let mut master = Machine::prepare(binary()?, network.host(10)?, "server", "master", &[])?;
    master.environment.push(("PATH".into(), firewalld.path()?));
    master.spawn()?;
    let kubectl = master.kubectl()?;
    let api = SocketAddr::from((master.host.address, 6443));
    let connect = || TcpStream::connect_timeout(&api, Duration::from_secs(2));
    eventually("the API listens", TIMEOUT, || Ok(connect()?))?;

    let _daemon = firewalld.start(&master.host)?;
    ensure!(connect().is_err(), "firewalld leaves the port open");

    let commands = firewall_commands(&network, "docs/requirements.md", "Open the firewall", 1)?;
    contains(&preflight(&master)?, &format!("firewalld: {commands}\n"))?;
    firewalld.sh(&master.host, &commands)?;
    connect()?;
    a_pod_reaches_the_api_and_the_agent(&kubectl, &master)?;

    let sources = "firewall-cmd --permanent --zone=trusted --list-sources";
    ensure!(
        firewalld.sh(&master.host, sources)?.trim().is_empty(),
        "the agent has changed the permanent configuration"
    );
    let permanent = block("docs/nodes.md", "Rules for pods", 1)?.join(" && ");
    contains(&preflight(&master)?, &permanent)?;
    firewalld.sh(&master.host, &permanent)?;
    master.process.take().context("not running")?.stop()?;
    firewalld
        .sh(&master.host, "firewall-cmd --reload; firewall-cmd --zone=trusted --query-source=10.42.0.0/16")
        .map(drop)
}
