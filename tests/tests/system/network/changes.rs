//! Tests that a node follows and reports changes of its host's network, and that a new cluster has VXLAN. Needs root.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use tests::{Curl, Machine, Network, binary, contains, eventually, ready_nodes, run, xebec};

const TIMEOUT: Duration = Duration::from_secs(120);

fn sh(machine: &Machine, script: &str) -> Result<String> {
    run(machine.host.command("sh").args(["-ec", script]), "")?.ok()
}

/// Waits until the node's check `name` fails with this cause, or else passes.
fn wait_for_check(machine: &Machine, name: &str, cause: Option<&str>) -> Result<()> {
    eventually(name, TIMEOUT, || {
        let checks = Curl::on(&machine.host, "http://127.0.0.1:10248/healthz").body()?;
        ensure!(checks.contains(name) == cause.is_some(), "{checks}");
        contains(&checks, cause.unwrap_or_default())
    })
}

#[test]
fn second_address_is_never_that_of_the_cluster_dns_and_follows_a_new_prefix() -> Result<()> {
    let network = Network::new()?;
    let flags = ["--cluster-cidr=10.42.0.0/16,fd42::/56".to_owned()];
    let mut node = Machine::prepare(binary()?, network.host(10)?, "server", "node", &flags)?;
    node.arguments.retain(|flag| !flag.starts_with("--node-ip="));
    sh(&node, "ip -6 route add default via fe80::1 dev eth0")?;
    node.spawn()?;
    let kubectl = node.kubectl()?;
    ready_nodes(&kubectl, 1)?;
    let has = |address: &str| {
        let addresses = kubectl.run("get node node -o jsonpath={.status.addresses[*].address}")?;
        ensure!(addresses == format!("{} {address} node", node.host.address), "{addresses}");
        Ok(())
    };
    // The kernel would send from the only global address, which is that of the cluster DNS.
    contains(&sh(&node, "ip -6 address show dev lo scope global")?, "deprecated")?;
    sh(&node, "ip link add vpn type bridge; ip link set vpn up; ip address add 2001:db8:7::10/128 dev vpn nodad")?;
    eventually("the node has the only address", TIMEOUT, || has("2001:db8:7::10"))?;
    sh(&node, "ip address add 2001:db8:1::10/64 dev eth0 nodad")?;
    eventually("the node prefers that of its LAN", TIMEOUT, || has("2001:db8:1::10"))?;

    sh(&node, "ip address del 2001:db8:1::10/64 dev eth0")?;
    wait_for_check(&node, "second-address", Some("no longer has its address 2001:db8:1::10"))?;
    ready_nodes(&kubectl, 1)?;
    sh(&node, "ip address add 2001:db8:2::10/64 dev eth0 nodad")?;
    eventually("the node follows", TIMEOUT, || has("2001:db8:2::10"))?;
    sh(&node, "ip address change 2001:db8:2::10/64 dev eth0 preferred_lft 0")?;
    sh(&node, "ip address add 2001:db8:3::10/64 dev eth0 nodad")?;
    eventually("the node leaves a deprecated prefix", TIMEOUT, || has("2001:db8:3::10"))?;
    wait_for_check(&node, "second-address", None)?;

    sh(&node, "ip -6 address flush dev eth0 scope global; ip address add fd00:7::10/64 dev eth0 nodad")?;
    eventually("the node has its private address while the uplink is down", TIMEOUT, || has("fd00:7::10"))?;
    sh(&node, "ip address add 2001:db8:4::10/64 dev eth0 nodad")?;
    eventually("the node returns to a public one", TIMEOUT, || has("2001:db8:4::10"))
}

#[test]
fn machine_ignores_a_vpn_that_takes_all_traffic_and_follows_its_address_into_a_bridge() -> Result<()> {
    let network = Network::new()?;
    let mut node = Machine::prepare(binary()?, network.host(10)?, "server", "node", &[])?;
    node.arguments.retain(|flag| !flag.starts_with("--node-ip="));
    let address = node.host.address.to_string();
    // These are the rules of wg-quick.
    let vpn = "ip link add vpn type bridge; ip link set vpn up; ip address add 198.51.100.7/32 dev vpn
        ip route add default dev vpn table 51820
        ip rule add not fwmark 51820 table 51820; ip rule add table main suppress_prefixlength 0";
    sh(&node, vpn)?;
    node.spawn()?;
    let kubectl = node.kubectl()?;
    ready_nodes(&kubectl, 1)?;
    let has = |address: &str| contains(&kubectl.run("get node node -o jsonpath={.status.addresses}")?, address);
    has(&address)?;

    node.kill()?;
    sh(
        &node,
        "ip -4 address flush dev eth0; ip link add lan type bridge; ip link set eth0 master lan; ip link set lan up",
    )?;
    sh(&node, &format!("ip address add {address}/24 dev lan; ip route add default dev vpn"))?;
    node.spawn()?;
    eventually("it serves at the same address", TIMEOUT, || has(&address))
}

#[test]
fn first_ipv6_address_is_that_of_the_main_tables_default_route() -> Result<()> {
    let network = Network::new()?;
    let flags = ["--cluster-cidr=10.42.0.0/16,fd42::/56".to_owned()];
    let mut node = Machine::prepare(binary()?, network.host(10)?, "server", "node", &flags)?;
    let script = "for n in 1 2; do
            ip link add net$n type bridge; ip link set net$n up; ip address add 2001:db8:$n::10/64 dev net$n nodad
        done
        ip -6 route add default via fe80::1 dev net1; ip -6 route add default via fe80::1 dev net2 metric 2000
        ip -6 route add default via fe80::1 dev net2 table 100 metric 1; ip -6 rule add table 100";
    sh(&node, script)?;
    node.spawn()?;
    let kubectl = node.kubectl()?;
    ready_nodes(&kubectl, 1)?;
    contains(&kubectl.run("get node node -o jsonpath={.status.addresses}")?, "2001:db8:1::10")
}

#[test]
fn machine_whose_link_is_down_takes_neither_a_virtual_address_nor_that_of_another_network() -> Result<()> {
    let network = Network::new()?;
    let mut node = Machine::prepare(binary()?, network.host(10)?, "server", "node", &[])?;
    node.arguments.retain(|flag| !flag.starts_with("--node-ip="));
    let address = node.host.address.to_string();
    node.spawn()?;
    let kubectl = node.kubectl()?;
    ready_nodes(&kubectl, 1)?;
    sh(&node, "ip link add storage type bridge; ip address add 198.51.100.7/24 dev storage; ip link set storage up")?;
    sh(&node, "ip -4 address flush dev eth0; ip address add 192.0.2.7/32 dev eth0")?;
    let since = Instant::now();
    eventually("it has kept its address for twice as long as a change takes", TIMEOUT, || {
        let log = node.process.as_ref().context("not started")?.tail();
        assert!(!log.contains("address has changed"), "{log}");
        ensure!(since.elapsed() > Duration::from_secs(6));
        contains(&log, "no longer has its address")
    })?;

    node.kill()?;
    // After a power cut, another network may be up first.
    sh(&node, "ip -4 address flush dev eth0; ip route add default via 198.51.100.1")?;
    sh(&node, "ip address add 169.254.7.10/16 dev eth0; ip address add 192.0.2.7/32 dev eth0")?;
    node.spawn()?;
    eventually("it waits", TIMEOUT, || {
        contains(
            &node.process.as_ref().context("not started")?.tail(),
            "eth0, the interface of this machine's address, has none",
        )
    })?;
    sh(&node, &format!("ip address add {address}/24 dev eth0"))?;
    eventually("it has its former address", TIMEOUT, || {
        contains(&kubectl.run("get endpointslice kubernetes -o jsonpath={.endpoints[0].addresses}")?, &address)
    })
}

#[test]
fn node_that_forwards_nothing_says_so_and_stays_ready() -> Result<()> {
    let network = Network::new()?;
    let mut node = Machine::start(network.host(10)?, "server", "node", &[])?;
    let kubectl = node.kubectl()?;
    ready_nodes(&kubectl, 1)?;
    sh(&node, "nft 'table inet owner { chain c { type filter hook forward priority 0; policy drop; }; }'")?;
    wait_for_check(&node, "pod-traffic", Some("pods on the same node (10.42.0.253), or to pods through a Service"))?;
    eventually("the status fails", TIMEOUT, || {
        contains(&format!("{:?}", xebec(&node.kubeconfig(), &["status"]).err()), "pod-traffic")
    })?;
    ready_nodes(&kubectl, 1)?;
    sh(&node, "nft delete table inet owner")?;
    wait_for_check(&node, "pod-traffic", None)
}

#[test]
fn new_cluster_has_vxlan_and_leaves_the_port_of_wireguard_to_a_service() -> Result<()> {
    let network = Network::new()?;
    let mut node = Machine::start(network.host(10)?, "server", "node", &[])?;
    let kubectl = node.kubectl()?;
    ready_nodes(&kubectl, 1)?;
    let settings = |arguments: &[&str]| xebec(&node.kubeconfig(), &[&["cluster", "settings"], arguments].concat());
    contains(
        &Vec::from_iter(settings(&[])?.split_whitespace()).join(" "),
        "network-backend vxlan creation of the cluster",
    )?;

    settings(&["--set=network-backend=routes"])?;
    let listing = settings(&["--unset=network-backend"])?;
    contains(&Vec::from_iter(listing.split_whitespace()).join(" "), "network-backend vxlan")?;

    let vpn = "{apiVersion: v1, kind: Service, metadata: {name: vpn}, spec: {type: LoadBalancer, ports: [{port: 51820, protocol: UDP}]}}";
    let create = || kubectl.run_with("create -f -", &format!("---\n{vpn}"));
    create()?;
    eventually("it has the port", TIMEOUT, || {
        contains(&kubectl.run("get service vpn")?, &node.host.address.to_string())
    })?;
    let rejection = settings(&["--set=network-backend=wireguard"]).err();
    contains(&format!("{rejection:?}"), "which the Service default/vpn has")?;

    kubectl.run("delete service vpn")?;
    settings(&["--set=network-backend=wireguard"])?;
    create()?;
    eventually("the port is reserved", TIMEOUT, || contains(&kubectl.run("describe service vpn")?, "PortUnavailable"))
}
