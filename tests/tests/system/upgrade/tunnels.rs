//! Tests that pods keep reaching each other through an upgrade from the last release, a reboot and a rollback, over a VPN and behind NAT.
//!
//! The tests need root, and the binary of that release.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tests::{
    Host, Kubectl, Machine, Network, WEB, across_nodes, binary, contains, eventually, ready_nodes, released, run,
    token, xebec,
};

const TIMEOUT: Duration = Duration::from_secs(120);
const NODES: [&str; 2] = ["master", "worker"];
const TURN_ON: &str = "cluster settings --set vxlan-filter=true";
/// The rule that drops VXLAN packets from other hosts, as `nft` lists it.
const FILTER: &str = "0x58 ip saddr != @nodes-ip drop";

fn sh(mut command: Command, script: &str) -> Result<String> {
    run(command.args(["-ec", script]), "")?.ok()
}

/// A master and a worker, each with a pod.
struct Site {
    kubectl: Kubectl,
    machines: [Machine; 2],
}

impl Site {
    fn start(program: &Path, [first, second]: [Host; 2], [own, workers]: [Vec<String>; 2]) -> Result<Site> {
        let mut join = vec![format!("--server=https://{}:6443", first.address)];
        let flags = [own, vec![format!("--advertise-address={}", first.address)]].concat();
        let mut master = Machine::start_program(program.to_owned(), first, "server", NODES[0], &flags)?;
        let kubectl = master.kubectl()?;
        ready_nodes(&kubectl, 1)?;
        join.push(format!("--token={}", token(&master.kubeconfig(), &["create"])?.trim()));
        let worker = Machine::start_program(program.to_owned(), second, "agent", NODES[1], &[workers, join].concat())?;
        ready_nodes(&kubectl, 2)?;
        kubectl.run_with("apply -f -", WEB)?;
        let site = Site { kubectl, machines: [master, worker] };
        site.works().map(|()| site)
    }

    fn works(&self) -> Result<()> {
        eventually("the pods reach each other", TIMEOUT, || across_nodes(&self.kubectl, &NODES))
    }

    fn xebec(&self, arguments: &str) -> Result<String> {
        xebec(&self.machines[0].kubeconfig(), &Vec::from_iter(arguments.split(' ')))
    }

    /// Waits until the command's output or error has this text.
    fn says(&self, arguments: &str, text: &str) -> Result<()> {
        eventually(text, TIMEOUT, || {
            contains(&self.xebec(arguments).unwrap_or_else(|error| format!("{error:#}")), text)
        })
    }

    /// Waits until the machine's rules for the tunnel have, or lack, this text. That shows which agent has written them.
    fn has_rule(machine: &Machine, text: &str, expected: bool) -> Result<()> {
        eventually(text, TIMEOUT, || {
            let rules = sh(machine.host.command("sh"), "nft list table inet xebec-tunnel")?;
            ensure!(rules.contains(text) == expected, "{rules}");
            Ok(())
        })
    }

    fn change_version(&mut self, index: usize, program: &Path) -> Result<()> {
        self.machines[index].upgrade(program.to_owned())?;
        Self::has_rule(&self.machines[index], "@nodes-ip", program == binary()?)?;
        self.works().with_context(|| format!("{} with {}", NODES[index], program.display()))
    }

    fn upgrade(&mut self) -> Result<()> {
        self.change_version(0, &binary()?)?;
        self.says(TURN_ON, "node worker runs Xebec 0.7")?;
        self.change_version(1, &binary()?)?;
        self.says("status", "--set vxlan-filter=true")
    }

    /// Turns the filter on, reboots the worker while the master is down, and rolls both back.
    fn filter_reboot_and_roll_back(&mut self, old: &Path) -> Result<()> {
        eventually("the filter is accepted", TIMEOUT, || self.xebec(TURN_ON))?;
        self.machines.iter().try_for_each(|machine| Self::has_rule(machine, FILTER, true))?;
        self.works()?;
        eventually("the status passes", TIMEOUT, || self.xebec("status"))?;

        let [master, worker] = &mut self.machines;
        master.kill()?;
        worker.kill()?;
        for machine in [&*master, &*worker] {
            run(machine.host.command(binary()?).args(["halt", "--data-dir"]).arg(machine.data_dir()), "")?.ok()?;
            let left = sh(machine.host.command("sh"), "nft list ruleset; ip link; ip route")?;
            ensure!(!left.contains("xebec") && !left.contains("unreachable"), "{left}");
        }
        worker.spawn()?;
        Self::has_rule(worker, FILTER, true)?;
        Self::has_rule(worker, &master.host.address.to_string(), true)?;
        master.spawn()?;
        self.works()?;

        self.change_version(1, old)?;
        self.change_version(0, old)
    }
}

/// Gives a host the interface `wg0`, which leads to the bridge `vpn`.
fn join_vpn(host: &Host) -> Result<()> {
    let n = host.address.octets()[3];
    let namespace = host.namespace().context("no namespace")?;
    let link = format!("ip link add vpn-{n} up master vpn type veth peer name wg0 netns {}", namespace.display());
    sh(Command::new("sh"), &link)?;
    sh(host.command("sh"), &format!("ip addr add 198.51.100.{n}/24 dev wg0; ip link set wg0 mtu 1420 up")).map(drop)
}

#[test]
#[ignore = "slow"]
fn tunnel_through_a_named_vpn_survives_an_upgrade_a_reboot_and_a_rollback() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let Some(old) = released(&directory)? else {
        return Ok(());
    };
    let network = Network::new()?;
    sh(Command::new("sh"), "ip link add vpn up type bridge")?;
    let hosts = [network.host(10)?, network.host(11)?];
    hosts.iter().try_for_each(join_vpn)?;
    let flags =
        |host: &Host| vec!["--network-interface=wg0".to_owned(), format!("--node-external-ip={}", host.address)];
    let flags = hosts.each_ref().map(flags);
    let mut site = Site::start(&old, hosts, flags)?;

    site.upgrade()?;
    contains(&site.machines[1].host.ip("-d link show xebec-vxlan")?, "dev wg0")?;
    site.filter_reboot_and_roll_back(&old)?;

    // The earlier version restores the device that the kernel deletes with its interface.
    site.machines[1].host.ip("link del wg0")?;
    join_vpn(&site.machines[1].host)?;
    site.works()
}

#[test]
#[ignore = "slow"]
fn node_behind_nat_survives_an_upgrade_a_reboot_and_a_rollback() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let Some(old) = released(&directory)? else {
        return Ok(());
    };
    let (public, private) = (Network::new()?, Network::new()?);
    let hosts = [public.host(10)?, private.host(11)?];
    let inside = hosts[1].address;
    let outside = private.address(111);
    let send_from = |source| {
        let table = format!(
            "table ip nat {{ chain r {{ type filter hook prerouting priority -300; ip daddr {inside} udp dport 8472 drop; }}
                chain i {{ type nat hook prerouting priority -100; ip daddr {outside} dnat to {inside}; }}
                chain o {{ type nat hook postrouting priority 100; ip saddr {inside} snat to {source}; }}; }}"
        );
        let script = format!("echo 1 >/proc/sys/net/ipv4/ip_forward; nft 'table ip nat; delete table ip nat; {table}'");
        sh(Command::new("sh"), &script)
    };
    send_from(private.address(112))?;
    let mut site = Site::start(&old, hosts, [Vec::new(), vec![format!("--node-external-ip={outside}")]])?;

    site.upgrade()?;
    site.says(TURN_ON, "node worker would have its packets dropped by master")?;
    site.works()?;
    send_from(outside)?;
    site.filter_reboot_and_roll_back(&old)
}

#[test]
#[ignore = "slow"]
fn new_cluster_has_the_filter_and_can_be_rolled_back() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let network = Network::new()?;
    let mut site = Site::start(&binary()?, [network.host(10)?, network.host(11)?], [Vec::new(), Vec::new()])?;
    site.machines.iter().try_for_each(|machine| Site::has_rule(machine, FILTER, true))?;
    let Some(old) = released(&directory)? else {
        return Ok(());
    };
    site.change_version(0, &old)?;
    site.change_version(1, &old)
}
