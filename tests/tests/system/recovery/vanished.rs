//! Tests that the connections of a machine that has vanished without closing them do not stay at a master's listeners.

use std::time::Duration;

use anyhow::{Result, ensure};
use tests::{Machine, Network, eventually, run};

use super::restore::{WAIT_TIMEOUT, three_masters};

/// Returns a line for each connection from `peer` at the port of `master`, with its timer.
fn accepted(master: &Machine, port: u16, peer: &Machine) -> Result<String> {
    let filter = format!("sport = :{port} and dst {}", peer.host.address);
    run(master.host.command("ss").args(["-Htno", "state", "established", &filter]), "")?.ok()
}

#[test]
fn connections_of_a_member_that_loses_its_link_and_its_power_end_by_themselves() -> Result<()> {
    let network = Network::new()?;
    let [first, second, mut third] = three_masters(&network, &[])?;
    let hold = format!("exec 3<>/dev/tcp/{0}/6443 4<>/dev/tcp/{0}/2379; read -r <&3", first.host.address);
    let mut client = third.host.command("bash").args(["-c", &hold]).spawn()?;
    for port in [6443, 2379, 2380] {
        eventually("the connection has a keepalive", WAIT_TIMEOUT, || {
            tests::contains(&accepted(&first, port, &third)?, "timer:(keepalive")
        })?;
    }
    client.kill()?;
    client.wait()?;
    third.host.set_plugged(false)?;
    third.kill()?;
    eventually("the peer ports have no dead connection", Duration::from_secs(90), || {
        let left = accepted(&first, 2380, &third)? + &accepted(&second, 2380, &third)?;
        ensure!(left.trim().is_empty(), "{left}");
        Ok(())
    })
}
