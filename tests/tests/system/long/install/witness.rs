//! Tests installing, upgrading and removing a witness with the commands of the manual, under real systemd and SSH.

use anyhow::{Result, ensure};
use tests::{FreshMachine, Network, binary, block, contains, eventually, no_witness_command_left_out};

use super::Reader;
use super::WAIT_TIMEOUT;

const PAGE: &str = "docs/ha.md";

#[test]
fn a_witness_is_installed_upgraded_and_removed() -> Result<()> {
    let network = Network::new()?;
    let boot = |last, name| {
        let machine = FreshMachine::boot(network.host(last)?, name)?;
        machine.give(&binary()?)?;
        machine.run("mv xebec /usr/local/bin")?;
        anyhow::Ok(machine)
    };
    let (first, second, witness) = (boot(11, "master-1")?, boot(12, "master-2")?, boot(13, "router")?);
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
