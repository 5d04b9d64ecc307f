//! Prints what a host's firewall must accept. It does not read the firewall's rules, because only the probes of a running node can tell what
//! those do (ADR 0167).

mod commands;

use std::net::IpAddr;

use cluster_settings::NetworkBackend;
use ipnet::IpNet;
use machine::health_socket;
use nix::sys::socket::SockaddrStorage;

use super::Options;
use commands::{Firewall, Source};

/// The node's checks whose fixes have the rules that a firewall may lack.
const PROBES: [&str; 5] = ["pod-traffic", "api-from-pods", "dns-from-pods", "peer-routes", "host-firewall"];

/// Returns the lines for `xebec check`: the probes that fail, and the commands that open this machine's ports.
pub async fn report(options: &Options) -> String {
    let problems = health_socket::ask(&options.role.data_dir).await.and_then(|report| report.node);
    let failing = problems.iter().flatten().filter(|problem| PROBES.contains(&problem.check.as_str()));
    let mut text =
        String::from_iter(failing.map(|one| format!("warning  firewall: {}\n         fix: {}\n", one.cause, one.fix)));

    let is_needed = |flag| matches!(flag, "https-port" | "store-peer-port" | "kubelet-port");
    let listeners = options.listeners.iter().filter(|(flag, ..)| is_needed(*flag));
    let mut ports = Vec::from_iter(listeners.map(|(.., port)| (*port, "tcp")));
    let settings = options.settings.as_ref();
    let backend = settings.map_or(NetworkBackend::Vxlan, |settings| settings.backend);
    let has_pods = options.role.node.is_some() && backend != NetworkBackend::None;
    if has_pods {
        ports.extend(backend.tunnel_port().map(|port| (port, "udp")));
    }
    let nodes = Source { is_ipv6: options.address_search.is_ipv6, range: subnet(options) };
    text += "note     firewall: its rules are not read. If this machine has one, open these ports to the cluster's machines\n";
    for firewall in Firewall::ALL {
        text += &format!("         {}: {}\n", firewall.name(), firewall.open(&ports, nodes).join(" && "));
    }
    if has_pods && let Some(settings) = settings {
        let command = node_network::firewalld_command(&settings.cluster_cidrs);
        text += &format!("         firewalld, so that a reload does not interrupt pods: {command}\n");
    }
    text
}

/// The subnet of this machine's address.
fn subnet(options: &Options) -> Option<IpNet> {
    let given = options.advertise_address.or(options.node_ip);
    let own = given.or_else(|| options.address_search.find())?;
    let ip = |address: SockaddrStorage| {
        let ipv4 = address.as_sockaddr_in().map(|a| IpAddr::from(a.ip()));
        ipv4.or_else(|| Some(address.as_sockaddr_in6()?.ip().into()))
    };
    let mut all = nix::ifaddrs::getifaddrs().ok()?;
    let assigned = all.find(|entry| entry.address.and_then(ip) == Some(own))?;
    let subnet = IpNet::with_netmask(own, ip(assigned.netmask?)?).ok();
    subnet.filter(|subnet| subnet.prefix_len() < subnet.max_prefix_len())
}
