//! Tests that a DNS name leads to a master even if the name's first address does not respond.

use std::net::TcpListener;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use tests::{Machine, Network, eventually, ready_nodes, run, token};

use super::Workstation;

const WAIT_TIMEOUT: Duration = Duration::from_secs(90);

#[test]
fn agent_and_master_join_through_a_dns_name_whose_first_address_drops_packets() -> Result<()> {
    let network = Network::new()?;
    let pre_shared = "--token=a-long-pre-shared-token";
    let mut flags = vec!["--disable-agent".to_owned(), pre_shared.to_owned()];
    let mut first = Machine::start(network.host(200)?, "server", "m1", &flags)?;
    let kubectl = first.kubectl()?;
    ready_nodes(&kubectl, 0)?;

    // The resolver prefers the address that has the longest prefix in common with the client's.
    let (silent, working) = (network.address(12), first.host.address);
    let hosts = tempfile::NamedTempFile::new()?;
    let entries = format!("127.0.0.1 localhost\n{silent} api.test\n{working} api.test\n");
    std::fs::write(hosts.path(), entries)?;
    // The mount exists only in the test's sandbox.
    let mut mount = Command::new("mount");
    run(mount.arg("--bind").arg(hosts.path()).arg("/etc/hosts"), "")?.ok()?;
    let joining_host = |last: u8| {
        let host = network.host(last)?;
        // No interface has this MAC address. Without the entry, ARP would fail and report the address as unreachable.
        host.ip(&format!("neighbour add {silent} lladdr 02:00:00:00:00:12 dev eth0 nud permanent"))?;
        let found = run(host.command("getent").args(["ahosts", "api.test"]), "")?.ok()?;
        ensure!(
            found.starts_with(&format!("{silent} ")) && found.contains(&working.to_string()),
            "api.test must resolve to {silent} and then {working}: {found}"
        );
        anyhow::Ok(host)
    };

    let url = "https://api.test:6443";
    let generated = token(&first.kubeconfig(), &["create"])?;
    let join = [format!("--server={url}"), format!("--token={}", generated.trim())];
    let _agent = Machine::start(joining_host(13)?, "agent", "a1", &join)?;
    ready_nodes(&kubectl, 1)?;

    flags.push(format!("--join={url}"));
    let mut second = Machine::start(joining_host(14)?, "server", "m2", &flags)?;
    let through_second = second.kubectl()?;
    eventually("the second master serves", WAIT_TIMEOUT, || through_second.run("get node a1")).map(drop)
}

#[test]
fn join_token_check_succeeds_through_a_dns_name_whose_first_address_never_responds() -> Result<()> {
    let (network, station) = (Network::new()?, Workstation::new()?);
    // Like a frozen master, the listener accepts connections and never responds.
    let frozen = TcpListener::bind("127.0.0.1:0")?;
    let port = frozen.local_addr()?.port();
    let flags =
        ["--disable-agent".to_owned(), "--token=a-long-pre-shared-token".to_owned(), format!("--https-port={port}")];
    let mut master = Machine::start(network.host(11)?, "server", "m1", &flags)?;
    ready_nodes(&master.kubectl()?, 0)?;
    let hosts = format!("127.0.0.1 api.test\n{} api.test\n", master.host.address);
    station.write("etc/hosts", hosts)?;
    station.write("etc/host.conf", "multi on\n")?;

    let generated = token(&master.kubeconfig(), &["create"])?;
    let check = format!("check agent --data-dir new --server https://api.test:{port} --token");
    for token in [generated.trim(), "a-long-pre-shared-token"] {
        station.says(&format!("{check} {token}"), "ok       token")?;
    }
    master.kill()?;
    let cause = format!("127.0.0.1:{port}: connection timed out");
    station.says(&format!("{check} {}", generated.trim()), &cause)?;
    Ok(())
}
