//! Tests which addresses masters use on machines with two interfaces, and behind NAT. Needs root.

use std::time::Duration;

use anyhow::Result;
use tests::{Kubectl, Machine, Network, binary, contains, eventually, run, xebec};

const WAIT_TIMEOUT: Duration = Duration::from_secs(90);
/// A public address that no machine of the test has.
const PUBLIC: &str = "198.51.100.7";

/// Starts a master with `--node-ip`, whose default route leaves by a second interface that leads nowhere.
fn start(network: &Network, number: u8, flags: &[String]) -> Result<Machine> {
    let host = network.host(number)?;
    for command in [
        "link add nat0 type veth peer name nowhere",
        "address add 10.0.2.15/24 dev nat0",
        "link set nat0 up",
        "link set nowhere up",
        "route replace default via 10.0.2.2",
    ] {
        host.ip(command)?;
    }
    let own = ["--disable-agent".to_owned(), "--token=a token that both masters share".to_owned()];
    Machine::start(host, "server", &format!("master-{number}"), &[&own, flags].concat())
}

fn advertises(kubectl: &Kubectl, address: &str) -> Result<()> {
    eventually("the API has this endpoint", WAIT_TIMEOUT, || {
        contains(&kubectl.run("get endpointslice kubernetes -o jsonpath={..addresses}")?, address)
    })
}

#[test]
fn new_masters_advertise_the_addresses_of_their_nodes_and_keep_their_stores_at_the_node_ip() -> Result<()> {
    let network = Network::new()?;
    let mut first = start(&network, 11, &[])?;
    advertises(&first.kubectl()?, &first.host.address.to_string())?;

    let flags = [format!("--join=https://{}:6443", first.host.address), format!("--node-external-ip={PUBLIC}")];
    let mut second = start(&network, 12, &flags)?;
    advertises(&second.kubectl()?, PUBLIC)?;
    let members = xebec(&second.kubeconfig(), &["member", "list"])?;
    contains(&members, &format!("https://{}:2380", second.host.address))
}

#[test]
fn keys_are_rotated_although_a_masters_public_address_cannot_be_reached() -> Result<()> {
    let network = Network::new()?;
    let mut first = start(&network, 11, &[])?;
    let flags = [format!("--join=https://{}:6443", first.host.address), format!("--node-external-ip={PUBLIC}")];
    let _second = start(&network, 12, &flags)?;
    advertises(&first.kubectl()?, PUBLIC)?;
    for command in
        ["token rotate-server", "certificate rotate", "certificate rotate-ca", "certificate rotate-ca --finish"]
    {
        let mut xebec = first.host.command(binary()?);
        xebec.args(command.split(' ')).arg("--data-dir").arg(first.data_dir());
        eventually(command, WAIT_TIMEOUT, || run(&mut xebec, "")?.ok())?;
    }
    Ok(())
}
