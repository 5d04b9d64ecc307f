//! Tests the manual's firewall commands with the real ufw and firewalld. Also tests the health check that detects a firewall between pods
//! and the API. Needs root.

use std::fs::Permissions;
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tests::{
    Curl, Kubectl, Machine, Network, Process, Ufw, binary, cache, contains, eventually, firewall_commands, ready_nodes,
    run,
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
    contains(&preflight(&master)?, &format!("fix: {commands}\n"))?;
    sh(&commands)?;
    contains(&preflight(&master)?, "ok       firewall")?;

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

/// A script that runs the firewalld installed below the root directory `$1`, with a separate configuration. Its D-Bus socket is an abstract
/// one, so it is private to the network namespace.
const FIREWALLD: &str = r#"root=$1
    for folder in run var/log etc/firewalld/zones; do mount -t tmpfs -o X-mount.mkdir tmpfs "$root/$folder"; done
    mount -t proc proc "$root/proc"; mount --bind /dev "$root/dev"
    chroot "$root" dbus-daemon --session --address=$DBUS_SYSTEM_BUS_ADDRESS --fork
    chroot "$root" firewalld --nofork --nopid"#;
const BUS: &str = "DBUS_SYSTEM_BUS_ADDRESS=unix:abstract=firewalld";

#[test]
#[ignore = "slow"]
fn pods_reach_the_api_after_the_firewalld_commands_that_the_manual_and_xebec_check_give() -> Result<()> {
    let root = cache().context("no cache directory")?.join("firewalld");
    ensure!(root.exists(), "firewalld is missing: run scripts/setup-slow-tests.sh");
    let (network, programs) = (Network::new()?, tempfile::tempdir()?);
    let program = programs.path().join("firewall-cmd");
    let client = format!("#!/bin/sh\n{BUS} exec chroot '{}' /usr/bin/firewall-cmd \"$@\"\n", root.display());
    std::fs::write(&program, client)?;
    std::fs::set_permissions(&program, Permissions::from_mode(0o755))?;
    let path = format!("{}:{}", programs.path().display(), std::env::var("PATH")?);

    let mut master = Machine::prepare(binary()?, network.host(10)?, "server", "master", &[])?;
    master.environment.push(("PATH".into(), path.clone()));
    master.spawn()?;
    let kubectl = master.kubectl()?;
    let api = SocketAddr::from((master.host.address, 6443));
    let connect = || TcpStream::connect_timeout(&api, Duration::from_secs(2));
    eventually("the API listens", TIMEOUT, || Ok(connect()?))?;

    let mut daemon = master.host.command("env");
    daemon.args([BUS, "unshare", "--mount", "--pid", "--kill-child", "bash", "-ec", FIREWALLD, "bash"]);
    let _firewalld = Process::start(daemon.arg(&root), &programs.path().join("log"))?;
    let sh = |script: &str| {
        let mut command = master.host.command("sh");
        run(command.args(["-ec", script]).env("PATH", &path), "")?.ok()
    };
    eventually("firewalld runs", TIMEOUT, || sh("firewall-cmd --state"))?;
    ensure!(connect().is_err(), "firewalld leaves the port open");

    let commands = firewall_commands(&network, "docs/requirements.md", "Open the firewall", 1)?;
    contains(&preflight(&master)?, &format!("fix: {commands}\n"))?;
    sh(&commands)?;
    connect()?;
    contains(&preflight(&master)?, "ok       firewall")?;
    a_pod_reaches_the_api_and_the_agent(&kubectl, &master)
}
