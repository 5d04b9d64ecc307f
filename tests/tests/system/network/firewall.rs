//! The manual's commands with the real ufw and firewalld, and the check that notices a firewall between pods and the API. Needs root.

use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tests::{
    Kubectl, Machine, Network, Ufw, binary, cache, contains, eventually, firewall_commands,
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
        eventually(target, TIMEOUT, || {
            kubectl.run(&format!("exec client -- nc -w 2 {target} -e true"))
        })?;
    }
    Ok(())
}

#[test]
fn pods_reach_the_api_with_the_manuals_ufw_rules_and_a_check_detects_when_they_cannot() -> Result<()>
{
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

    let healthz = || sh("curl -s --noproxy '*' http://127.0.0.1:10248/healthz");
    sh("ufw insert 1 deny from 10.42.0.0/16")?;
    eventually("the check fails", TIMEOUT, || {
        contains(
            &healthz()?,
            "pods cannot connect to the Service kubernetes at 10.43.0.1:443",
        )?;
        contains(&kubectl.run("get events -A")?, "PodsCannotReachAPI")
    })?;
    ready_nodes(&kubectl, 1)?;
    sh("ufw delete deny from 10.42.0.0/16")?;
    eventually("the check passes", TIMEOUT, || {
        ensure!(!healthz()?.contains("pods cannot connect"));
        Ok(())
    })
}

/// A script that starts the firewalld below `$1` with its own bus and configuration, and defines `firewall-cmd` for it.
const FIREWALLD: &str = r#"root=$1
    for folder in run var/log etc/firewalld/zones; do mount -t tmpfs -o X-mount.mkdir tmpfs "$root/$folder"; done
    mount -t proc proc "$root/proc"; mount --bind /dev "$root/dev"
    export DBUS_SYSTEM_BUS_ADDRESS=unix:path=/run/bus
    chroot "$root" dbus-daemon --session --address=$DBUS_SYSTEM_BUS_ADDRESS --fork
    chroot "$root" firewalld --nofork --nopid >&2 &
    firewall-cmd() { chroot "$root" firewall-cmd "$@"; }
    for _ in $(seq 60); do ! firewall-cmd --state >&2 || break; done"#;

#[test]
fn the_manuals_firewalld_commands_are_those_of_xebec_check_and_open_the_ports() -> Result<()> {
    let root = cache().context("no cache directory")?.join("firewalld");
    ensure!(
        root.exists(),
        "firewalld is missing: run scripts/setup-tests.sh"
    );
    let network = Network::new()?;
    let mut master = Machine::prepare(binary()?, network.host(10)?, "server", "master", &[])?;
    // Its rules stay when the namespace of its processes has ended.
    let firewalld = |master: &Machine, script: &str| {
        let mut command = master.host.command("unshare");
        command.args(["--mount", "--pid", "--kill-child", "bash", "-ec"]);
        run(
            command
                .args([&format!("{FIREWALLD}\n{script}"), "bash"])
                .arg(&root),
            "",
        )?
        .ok()
    };
    let api = SocketAddr::from((master.host.address, 6443));
    let connect = || TcpStream::connect_timeout(&api, Duration::from_secs(2));
    master.spawn()?;
    eventually("the API listens", TIMEOUT, || Ok(connect()?))?;
    firewalld(&master, "firewall-cmd --state")?;
    ensure!(connect().is_err(), "firewalld leaves the port open");

    let commands = firewall_commands(&network, "docs/requirements.md", "Open the firewall", 1)?;
    contains(&preflight(&master)?, &format!("fix: {commands}\n"))?;
    firewalld(&master, &commands)?;
    connect()?;
    contains(&preflight(&master)?, "ok       firewall")?;
    a_pod_reaches_the_api_and_the_agent(&master.kubectl()?, &master)
}
