//! Tests the commands on a master that is installed already: further installations, and rollbacks of a version that does not start.

use anyhow::{Result, ensure};
use tests::{FreshMachine, Network, binary, contains, eventually};

use super::WAIT_TIMEOUT;

const INSTALL: &str = "xebec install server --disable-agent --token 0123456789abcdef0123456789abcdef";
/// A script that keeps the installed binary as the previous one, and replaces it by another build whose service never starts.
const BREAK: &str = r"
cd /usr/local/bin; cp xebec xebec.previous; cp xebec next; echo >>next; mv next xebec
printf '[Service]\nExecStartPre=cmp /usr/local/bin/xebec /usr/local/bin/xebec.previous' >/etc/systemd/system/xebec-server.service.d/break.conf
systemctl daemon-reload; ! systemctl restart xebec-server
";

fn boot(network: &Network, number: u8) -> Result<FreshMachine> {
    let machine = FreshMachine::boot(network.host(10 + number)?, &format!("master-{number}"))?;
    machine.give(&binary()?)?;
    machine.run("mv xebec /usr/local/bin")?;
    Ok(machine)
}

#[test]
fn another_installation_applies_what_is_asked_or_fails_and_never_replaces_the_cluster() -> Result<()> {
    let network = Network::new()?;
    let [first, second] = [boot(&network, 1)?, boot(&network, 2)?];
    first.run(&format!("umask 027; {INSTALL} --data-dir /srv/xebec"))?;
    first.run("stat -c %a /etc/xebec | grep 755; grep 127.0.0.1 .kube/config")?;
    let started = first.invocation()?;
    first.run(INSTALL)?;
    ensure!(first.invocation()? == started, "a repeated call has restarted the service");

    let printed =
        first.run("echo 'tls-san: [cluster.example.com]' >more.yaml; xebec install server --config more.yaml")?;
    contains(&printed, "These settings have changed: tls-san.")?;
    contains(&first.fail("xebec install server --data-dir /srv/other")?, "this master's cluster is in /srv/xebec")?;
    first.run("test ! -e /var/lib/xebec; test ! -e /srv/other")?;
    for edit in ["echo 'https-port: 6444' >>/etc/xebec/server.yaml", "echo K3S_DEBUG=true >/etc/xebec/server.env"] {
        let before = first.invocation()?;
        first.run(&format!("{edit}; xebec install server"))?;
        ensure!(first.invocation()? != before, "this was not applied: {edit}");
    }

    let url = format!("https://{}:6444", first.host.address);
    let printed = first.fail(&format!("xebec install agent --server {url}"))?;
    ensure!(printed.contains("is a node already") && !printed.contains("--purge"), "{printed}");
    second.run(INSTALL)?;
    contains(&second.fail(&format!("{INSTALL} --join {url}"))?, "in another cluster")?;
    second.run(&format!("xebec cluster rejoin --join {url} --token 0123456789abcdef0123456789abcdef"))?;
    second.run(&format!("{INSTALL} --join {url}"))?;
    contains(&second.run("xebec uninstall --purge 2>&1")?, "this master's copy of the datastore")?;
    contains(&first.run("xebec uninstall --purge 2>&1")?, "its last master")
}

#[test]
fn rollback_brings_back_a_master_that_does_not_start_whether_or_not_another_serves() -> Result<()> {
    let network = Network::new()?;
    let [first, second, third] = [boot(&network, 1)?, boot(&network, 2)?, boot(&network, 3)?];
    first.run(INSTALL)?;
    first.run(BREAK)?;
    contains(&first.run("xebec upgrade --rollback")?, "Only this machine is rolled back")?;
    first.run("xebec status --check api")?;

    for other in [&second, &third] {
        other.run(&format!("{INSTALL} --join https://{}:6443", first.host.address))?;
    }
    eventually("all vote", WAIT_TIMEOUT, || first.run("xebec status"))?;
    first.allow_ssh_to(&[&second, &third])?;
    second.run(BREAK)?;
    third.run("cd /usr/local/bin; cp xebec xebec.previous; cp xebec next; echo >>next; mv next xebec")?;
    third.run("systemctl restart xebec-server")?;
    let rollback = "xebec upgrade --rollback --settle 0s";
    contains(&first.fail(&format!("{rollback} --skip master-2 --timeout 1s"))?, "would break quorum")?;
    let printed = first.run(rollback)?;
    contains(&printed, "1. master-2")?;
    ensure!(printed.matches(": healthy").count() == 2, "{printed}");
    Ok(())
}
