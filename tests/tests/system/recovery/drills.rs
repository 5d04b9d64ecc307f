//! Plays a drill and a recovery in every combination of circumstances, beside a production cluster whose node knows its master by a name.

use std::fs;
use std::net::{Ipv4Addr, TcpStream};

use anyhow::{Result, ensure};
use tests::{Machine, Network, contains, eventually, ready_nodes, run, token};

use super::restore::{WAIT_TIMEOUT, master, on, problems, start, stops_for_good, write};
use crate::masters::continuous_backup::prepare;

const SPARE: u8 = 31;
const POD: &str =
    "run only-in-the-copy --image=xebec-example:1 --overrides={\"spec\":{\"nodeName\":\"node-1\"}} -- sleep 3600";

#[derive(Clone, Copy, Debug)]
struct Case {
    is_isolated: bool,
    is_original_up: bool,
    has_same_name: bool,
    has_same_address: bool,
}

fn cases() -> impl Iterator<Item = Case> {
    (0..16).map(|bits| Case {
        is_isolated: bits & 1 != 0,
        is_original_up: bits & 2 != 0,
        has_same_name: bits & 4 != 0,
        has_same_address: bits & 8 != 0,
    })
}

/// A production cluster of one master, with a backup.
struct Production {
    network: Network,
    master: Machine,
    snapshot: String,
    token: String,
}

impl Production {
    fn back_up(network: Network, master: Machine) -> Result<Self> {
        let snapshot = on(&master, &["snapshot", "save"])?;
        let token = fs::read_to_string(master.data_dir().join("server/token"))?.trim().to_owned();
        Ok(Self { network, master, snapshot, token })
    }

    /// Sets up a spare machine as `case` says. One with the master's address has it as a second one, which it does not announce.
    fn spare(&mut self, case: Case, number: u8) -> Result<Machine> {
        if !case.is_original_up {
            self.master.kill()?;
        }
        let spare = prepare(&self.network, number, if case.has_same_name { "master-1" } else { "spare" }, &[])?;
        if case.is_isolated {
            self.route(&spare, "add")?;
        }
        if case.has_same_address {
            run(spare.host.command("sysctl").arg("net.ipv4.conf.all.arp_ignore=1"), "")?.ok()?;
            spare.host.ip(&format!("address add {}/32 dev lo", self.master.host.address))?;
        }
        Ok(spare)
    }

    fn route(&self, spare: &Machine, change: &str) -> Result<()> {
        spare.host.ip(&format!("route {change} prohibit {}", self.master.host.address)).map(drop)
    }

    /// Lets the spare machine and the original reach each other.
    fn reconnect(&mut self, case: Case, spare: &Machine) -> Result<()> {
        if case.is_isolated {
            self.route(spare, "delete")?;
        }
        if case.has_same_address {
            spare.host.ip(&format!("address delete {}/32 dev lo", self.master.host.address))?;
        }
        if case.is_original_up { Ok(()) } else { self.master.spawn() }
    }

    fn restore(&self, spare: &Machine, purpose: &[&str]) -> Result<String> {
        on(spare, &[&["cluster", "restore", &self.snapshot, "--token", &self.token], purpose].concat())
    }

    fn is_refused(&self, spare: &Machine, purpose: &[&str], reason: &str) -> Result<()> {
        contains(&format!("{:?}", self.restore(spare, purpose)), reason)?;
        ensure!(!spare.data_dir().join("server/store").exists(), "a refused restore has left a store");
        Ok(())
    }

    fn accepts_a_write(&mut self, name: &str) -> Result<()> {
        eventually("production accepts a write", WAIT_TIMEOUT, || write(&self.master.kubectl()?, name).map(drop))
    }
}

/// Makes the node's connections to `master` go to `address`, as a changed DNS name or a load balancer would.
fn divert(node: &Machine, master: Ipv4Addr, address: Ipv4Addr) -> Result<()> {
    let rules = format!(
        "add table ip name; flush table ip name; add chain ip name out {{ type nat hook output priority -150; }}; \
         add rule ip name out ip daddr {master} dnat to {address}"
    );
    run(node.host.command("nft").arg(rules), "")?.ok().map(drop)
}

#[test]
#[ignore = "slow"]
fn no_drill_stops_production_or_gets_its_node() -> Result<()> {
    let network = Network::new()?;
    let original = master(network.host(11)?, "master-1", &[])?;
    let address = original.host.address;
    let secret = token(&original.kubeconfig(), &["create"])?;
    let flags = [format!("--server=https://{address}:6443"), format!("--token={}", secret.trim())];
    let mut node = Machine::start(network.host(21)?, "agent", "node-1", &flags)?;
    let mut production = Production::back_up(network, original)?;
    let kubectl = production.master.kubectl()?;
    ready_nodes(&kubectl, 1)?;
    production.is_refused(&node, &["--test-copy"], "this master or node")?;
    eventually("pods are admitted", WAIT_TIMEOUT, || kubectl.run("get serviceaccount default"))?;
    production.snapshot = on(&production.master, &["snapshot", "save"])?;
    for (number, case) in (SPARE..).zip(cases()) {
        eprintln!("{case:?}");
        let mut spare = production.spare(case, number)?;
        production.is_refused(&spare, &[], "--test-copy")?;
        if case.has_same_address {
            production.is_refused(&spare, &["--test-copy"], "xebec cluster promote")?;
            production.reconnect(case, &spare)?;
        } else {
            production.restore(&spare, &["--test-copy"])?;
            start(&mut spare)?;
            spare.kubectl()?.run(POD)?;
            production.reconnect(case, &spare)?;
            ensure!(TcpStream::connect((spare.host.address, 6443)).is_err(), "a load balancer would use the copy");
            contains(&problems(&spare)?, "this cluster is a copy")?;
            divert(&node, address, spare.host.address)?;
            let logged = fs::read_to_string(node.log())?.len();
            node.kill()?;
            node.spawn()?;
            eventually("the node has tried the copy", WAIT_TIMEOUT, || {
                contains(&fs::read_to_string(node.log())?[logged..].to_lowercase(), "connection refused")
            })?;
            let status = spare.kubectl()?.run("get pod only-in-the-copy -o jsonpath={.status.hostIP}")?;
            ensure!(status.is_empty(), "production's node has taken the copy's pod");
            divert(&node, address, address)?;
        }
        production.accepts_a_write(&format!("after-drill-{number}"))?;
        ensure!(!production.master.data_dir().join("server/left-out.json").exists());
    }
    ready_nodes(&kubectl, 1).map(drop)
}

#[test]
#[ignore = "slow"]
fn every_recovery_is_refused_beside_a_working_original_and_otherwise_stops_it() -> Result<()> {
    for case in cases() {
        eprintln!("{case:?}");
        let network = Network::new()?;
        let original = master(network.host(11)?, "master-1", &[])?;
        let mut production = Production::back_up(network, original)?;
        let mut spare = production.spare(case, SPARE)?;
        // A machine with the master's address cannot reach the master.
        if case.is_original_up && !case.is_isolated && !case.has_same_address {
            production.is_refused(&spare, &["--replace"], "xebec member remove")?;
            production.accepts_a_write("after-the-rejection")?;
            continue;
        }
        production.restore(&spare, &["--replace"])?;
        start(&mut spare)?;
        ensure!(!on(&spare, &["cluster", "settings"])?.contains("is a copy"));
        production.reconnect(case, &spare)?;
        stops_for_good(&mut production.master)?;
        write(&spare.kubectl()?, "after-the-recovery")?;
    }
    Ok(())
}

#[test]
fn replacement_that_meets_the_original_at_its_first_start_waits_also_once_that_is_silent() -> Result<()> {
    let network = Network::new()?;
    let original = master(network.host(11)?, "master-1", &[])?;
    let mut production = Production::back_up(network, original)?;
    let case = Case { is_isolated: true, is_original_up: true, has_same_name: true, has_same_address: false };
    let mut spare = production.spare(case, SPARE)?;
    production.restore(&spare, &["--replace"])?;
    production.reconnect(case, &spare)?;
    for reason in ["has a quorum", "nobody has said what for"] {
        spare.spawn()?;
        eventually("it waits", WAIT_TIMEOUT, || contains(&fs::read_to_string(spare.log())?, reason))?;
        if reason == "has a quorum" {
            spare.kill()?;
            production.route(&spare, "add")?;
        }
    }
    // The master that waits notices the choice by itself.
    on(&spare, &["cluster", "restore", "--test-copy"])?;
    eventually("it is a copy", WAIT_TIMEOUT, || contains(&problems(&spare)?, "this cluster is a copy"))?;
    production.reconnect(case, &spare)?;
    // The check fails before the API starts.
    eventually("it serves", WAIT_TIMEOUT, || on(&spare, &["status", "--check=api"]))?;
    contains(&format!("{:?}", on(&spare, &["cluster", "promote"])), "still responds")?;
    production.accepts_a_write("after-the-drill")
}

#[test]
fn replacement_from_a_snapshot_of_a_test_copy_stops_the_original() -> Result<()> {
    let network = Network::new()?;
    let original = master(network.host(11)?, "master-1", &[])?;
    let mut production = Production::back_up(network, original)?;
    let mut copy = prepare(&production.network, SPARE, "spare", &[])?;
    production.restore(&copy, &["--test-copy"])?;
    start(&mut copy)?;
    production.snapshot = on(&copy, &["snapshot", "save"])?;
    copy.kill()?;
    production.master.kill()?;
    production.restore(&copy, &["--replace"])?;
    start(&mut copy)?;
    production.master.spawn()?;
    stops_for_good(&mut production.master)
}

#[test]
fn copy_that_is_given_a_masters_address_does_not_start_until_it_is_promoted() -> Result<()> {
    let network = Network::new()?;
    let mut original = master(network.host(11)?, "master-1", &[])?;
    write(&original.kubectl()?, "kept")?;
    let mut production = Production::back_up(network, original)?;
    let mut copy = prepare(&production.network, SPARE, "spare", &[])?;
    production.restore(&copy, &["--test-copy"])?;
    contains(&format!("{:?}", on(&copy, &["cluster", "promote"])), "still responds")?;

    production.master.kill()?;
    let mut successor = production.master;
    contains(
        &format!("{:?}", on(&successor, &["cluster", "restore", &production.snapshot, "--test-copy"])),
        "cannot run here",
    )?;
    start(&mut copy)?;
    copy.kill()?;
    let server = successor.data_dir().join("server");
    fs::remove_dir_all(&server)?;
    fs::rename(copy.data_dir().join("server"), server)?;
    let refused =
        run(successor.host.command("timeout").arg("60").arg(&successor.program).args(&successor.arguments), "")?;
    contains(&refused.stderr, "`xebec cluster promote --data-dir")?;
    on(&successor, &["cluster", "promote"])?;
    start(&mut successor)?;
    contains(&fs::read_to_string(successor.kubeconfig())?, ":6443")?;
    successor.kubectl()?.run("get configmap kept")?;
    eventually("it is healthy", WAIT_TIMEOUT, || on(&successor, &["status"])).map(drop)
}
