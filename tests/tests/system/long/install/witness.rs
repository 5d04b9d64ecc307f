//! Tests installing, upgrading and removing a witness with the commands of the manual, under real systemd and SSH.

use anyhow::{Result, ensure};
use tests::{FreshMachine, Network, binary, block, contains, eventually, no_witness_command_left_out};

use super::Reader;
use super::WAIT_TIMEOUT;

const PAGE: &str = "docs/ha.md";

fn boot(network: &Network, last: u8, name: &str) -> Result<FreshMachine> {
    let machine = FreshMachine::boot(network.host(last)?, name)?;
    machine.give(&binary()?)?;
    machine.run("mv xebec /usr/local/bin")?;
    Ok(machine)
}

#[test]
fn a_witness_is_installed_upgraded_and_removed() -> Result<()> {
    let network = Network::new()?;
    let first = boot(&network, 11, "master-1")?;
    let second = boot(&network, 12, "master-2")?;
    let witness = boot(&network, 13, "router")?;
    let mut reader = Reader { master: first.host.address.to_string(), ..Reader::default() };
    first.run("xebec install server --disable-agent")?;
    reader.token = first.run("xebec token create --role server")?;
    let join = "xebec install server --disable-agent --join https://MASTER:6443 --token K10…";
    reader.lines(&second, &[join.to_owned()])?;
    let lines = block(PAGE, "Add a witness", 0)?;
    reader.token = reader.lines(&first, &lines[..1])?;
    contains(&reader.lines(&witness, &lines[1..])?, "This witness has joined")?;
    witness.run("xebec check; xebec status; ! grep -r K10 /etc/xebec")?;

    first.allow_ssh_to(&[&second, &witness])?;
    first.run("cp /usr/local/bin/xebec .; echo >>xebec")?;
    witness.run("systemctl stop xebec-witness")?;
    contains(&first.fail("xebec upgrade --skip router ./xebec")?, "the witness router is not healthy")?;
    witness.run("systemctl start xebec-witness")?;
    eventually("all are healthy", WAIT_TIMEOUT, || first.run("xebec status"))?;
    let printed = first.run("xebec upgrade --settle 0s ./xebec")?;
    ensure!(printed.matches(": healthy").count() == 3, "{printed}");

    let lines = block(PAGE, "Remove or replace the witness", 0)?;
    reader.lines(&first, &lines[..1])?;
    reader.lines(&witness, &lines[1..])?;
    witness.run("test ! -e /var/lib/xebec; test ! -e /etc/xebec")?;
    no_witness_command_left_out(&reader.run)
}

#[test]
fn witness_removes_its_token_and_is_not_installed_again_after_a_reset() -> Result<()> {
    let network = Network::new()?;
    let master = boot(&network, 11, "master-1")?;
    let witness = boot(&network, 12, "router")?;
    let token = "0123456789abcdef0123456789abcdef";
    let join = format!("xebec install witness --join https://{}:6443 --token {token}", master.host.address);
    contains(&witness.run(&join)?, "joins as soon as")?;
    witness.run(&format!("systemctl restart --no-block xebec-witness; grep {token} /etc/xebec/witness.env"))?;
    master.run(&format!("xebec install server --disable-agent --token {token}"))?;
    let has_no_token = format!("xebec status; if grep -r {token} /etc/xebec; then exit 1; fi");
    eventually("the witness has joined, and removed its token", WAIT_TIMEOUT, || witness.run(&has_no_token))?;
    // Version 0.6 left the token there.
    witness.run(&format!("echo XEBEC_TOKEN={token} >/etc/xebec/witness.env; systemctl restart xebec-witness"))?;
    eventually("the witness removes the token at its start", WAIT_TIMEOUT, || witness.run(&has_no_token))?;
    master.run("xebec cluster reset")?;
    eventually("the witness notices", WAIT_TIMEOUT, || witness.fail("xebec status"))?;
    contains(&witness.fail(&join)?, "replace this witness")
}

#[test]
fn masters_are_purged_after_their_witness() -> Result<()> {
    let network = Network::new()?;
    let [first, second] = [boot(&network, 11, "master-1")?, boot(&network, 12, "master-2")?];
    let witness = boot(&network, 13, "router")?;
    let token = "--token 0123456789abcdef0123456789abcdef";
    let join = format!("--join https://{}:6443 {token}", first.host.address);
    first.run(&format!("xebec install server --disable-agent {token}"))?;
    second.run(&format!("xebec install server --disable-agent {join}"))?;
    witness.run(&format!("xebec install witness {join}; xebec uninstall --purge"))?;
    contains(&second.run("xebec uninstall --purge 2>&1")?, "The witness router was removed")?;
    contains(&first.run("xebec status --check api; xebec uninstall --purge 2>&1")?, "its last master")
}
