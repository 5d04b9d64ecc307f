//! Tests what the probes of the pod network tell `xebec install`, `xebec status` and `xebec check`. Needs root.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tests::{
    FreshMachine, Machine, Network, Output, binary, contains, eventually, node_programs, ready_nodes, run, xebec,
};

const TIMEOUT: Duration = Duration::from_secs(120);
const PASSED: &str = "to other nodes' pods, have passed";

fn sh(machine: &Machine, script: &str) -> Result<String> {
    run(machine.host.command("sh").args(["-ec", script]), "")?.ok()
}

fn status(machine: &Machine) -> Result<Output> {
    run(machine.host.command(binary()?).args(["status", "--data-dir"]).arg(machine.data_dir()), "")
}

fn status_fails(machine: &Machine, text: &str) -> Result<()> {
    eventually(text, TIMEOUT, || {
        let status = status(machine)?;
        ensure!(!status.success, "{}", status.stdout);
        contains(&status.stdout, text)
    })
}

fn probes_pass(machine: &Machine) -> Result<()> {
    eventually("the probes pass", TIMEOUT, || {
        let printed = status(machine)?.ok()?;
        ensure!(!printed.contains("pending"), "{printed}");
        Ok(())
    })
}

fn start(network: &Network, flags: &[&str]) -> Result<Machine> {
    let flags = Vec::from_iter(flags.iter().map(|flag| (*flag).to_owned()));
    let mut node = Machine::start(network.host(10)?, "server", "node", &flags)?;
    ready_nodes(&node.kubectl()?, 1)?;
    Ok(node)
}

#[test]
#[ignore = "slow"]
fn join_names_a_closed_tunnel_port_and_undoes_nothing() -> Result<()> {
    let network = Network::new()?;
    let programs = node_programs(&binary()?)?;
    let master = FreshMachine::boot_with_runtime(programs.path(), network.host(10)?, "master")?;
    let node = FreshMachine::boot_with_runtime(programs.path(), network.host(11)?, "node")?;
    contains(&master.run("xebec install server")?, "have passed. No other node is ready to be probed")?;
    master.run(
        "nft 'table inet cloud { chain c { type filter hook prerouting priority -400; udp dport 8472 drop; }; }'",
    )?;
    let token = master.run("xebec token create")?;
    let join = format!("xebec install agent --server https://{}:6443 --token {}", master.host.address, token.trim());
    let printed = node.run(&join)?;
    contains(&printed, &format!("node master does not answer by VXLAN (UDP {}:8472)", master.host.address))?;
    contains(&printed, "This node has joined")?;
    ensure!(!printed.contains(PASSED), "{printed}");
    master.run("nft delete table inet cloud")?;
    contains(&node.run(&join)?, PASSED)
}

#[test]
fn failed_probes_print_the_rules_that_a_firewall_lacks() -> Result<()> {
    let network = Network::new()?;
    let node = start(&network, &[])?;
    // iptables cannot list this table, which is no problem while pods work.
    sh(&node, "iptables -P FORWARD DROP; nft 'add rule ip filter FORWARD tcp dport { 25, 465 } ct state new drop'")?;
    eventually("the jump is appended", TIMEOUT, || {
        contains(&sh(&node, "nft list table ip filter")?, "jump XEBEC-FORWARD")
    })?;
    probes_pass(&node)?;

    sh(&node, "nft delete table ip filter; iptables -A INPUT -i lo -j ACCEPT")?;
    sh(&node, "iptables -A INPUT -m conntrack --ctstate NEW -j REJECT")?;
    status_fails(&node, "dns-from-pods")?;
    status_fails(&node, "api-from-pods")?;
    let checked = run(node.host.command(binary()?).arg("check").args(&node.arguments), "")?.stdout;
    contains(&checked, "warning  firewall: pods get no response from the cluster DNS")?;
    let printed = status(&node)?.stdout;
    for firewall in
        ["`ip saddr 10.42.0.0/16 accept", "ufw: `ufw allow from 10.42.0.0/16`", "--permanent --zone=trusted"]
    {
        contains(&printed, firewall)?;
        contains(&checked, firewall)?;
    }
    let rules = printed.split("iptables: `").nth(1).and_then(|rest| rest.split('`').next()).context("no rules")?;
    sh(&node, &rules.replace("-A ", "iptables -I "))?;
    probes_pass(&node)
}

#[test]
fn flag_removes_the_rules_from_the_hosts_firewall() -> Result<()> {
    let network = Network::new()?;
    let mut node = start(&network, &[])?;
    sh(&node, "iptables -P FORWARD DROP")?;
    eventually("the jump is appended", TIMEOUT, || contains(&sh(&node, "iptables -S FORWARD")?, "XEBEC-FORWARD"))?;
    node.arguments.push("--disable-firewall-rules".to_owned());
    node.upgrade(binary()?)?;
    eventually("the rules are gone", TIMEOUT, || {
        ensure!(!sh(&node, "iptables -S")?.contains("XEBEC"));
        Ok(())
    })?;
    // The policy drops the probes, so no result can come before the fifth of them.
    eventually("the status has a note", TIMEOUT, || contains(&status(&node)?.ok()?, "the pod network are pending"))?;
    contains(&sh(&node, "curl -fsS --noproxy '*' http://127.0.0.1:10248/healthz?verbose")?, "[?]first-probe pending")?;
    status_fails(&node, "-A FORWARD -s 10.42.0.0/16 -j ACCEPT")?;
    status_fails(&node, "forwarding: this node forwards nothing")
}

#[test]
fn sole_node_reports_an_interface_that_does_not_forward() -> Result<()> {
    let network = Network::new()?;
    let node = start(&network, &[])?;
    sh(&node, "echo 0 >/proc/sys/net/ipv4/conf/eth0/forwarding")?;
    status_fails(&node, "forwarding is off on eth0")?;
    sh(&node, "sysctl net/ipv4/conf/eth0/forwarding=1")?;
    probes_pass(&node)
}

#[test]
fn status_notes_a_node_that_has_no_addresses_for_probe_pods() -> Result<()> {
    let network = Network::new()?;
    let node = start(&network, &["--node-cidr-mask-size-ipv4=29"])?;
    eventually("the note", TIMEOUT, || {
        contains(&xebec(&node.kubeconfig(), &["status"])?, "The pod network is not probed on the node node")
    })
}
