//! Tests that a DNS name leads to a master even if the name's first address does not respond.

use std::net::TcpListener;

use anyhow::Result;
use tests::{Machine, Network, ready_nodes, token};

use super::Workstation;

#[test]
fn tokens_are_verified_through_a_name_whose_first_address_is_frozen() -> Result<()> {
    let (network, station) = (Network::new()?, Workstation::new()?);
    // Like a frozen master, the listener accepts connections and never responds.
    let frozen = TcpListener::bind("127.0.0.1:0")?;
    let port = frozen.local_addr()?.port();
    let flags = [
        "--disable-agent".to_owned(),
        "--token=a-long-pre-shared-token".to_owned(),
        format!("--https-port={port}"),
    ];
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
