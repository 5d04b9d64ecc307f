//! The errors of everything that changes the kernel's network.

use std::net::IpAddr;
use std::path::PathBuf;

use ipnet::IpNet;

/// Why the node's network could not be set up.
#[derive(Debug, thiserror::Error)]
pub enum NetworkError {
    /// A program is not installed; the text names the package and the command that installs it.
    #[error("{program} is not installed: install it with `apt-get install {package}`")]
    NotInstalled {
        /// The name of the program that is not installed.
        program: &'static str,
        /// The name of the Debian and Ubuntu package that provides the missing program.
        package: &'static str,
    },
    /// `firewall-cmd` failed; the text is its error message.
    #[error("firewall-cmd failed: {0}")]
    Firewalld(String),
    /// The pod CIDR is too small to hold a gateway and at least one pod.
    #[error("pod network {0} is too small: it needs at least 4 addresses")]
    TooSmall(IpNet),
    /// The kernel refused a change over netlink.
    #[error("cannot {action}: {source}")]
    Netlink {
        /// A description of the netlink operation that the kernel refused.
        action: String,
        /// The kernel's error.
        #[source]
        source: rtnetlink::Error,
    },
    /// The named network interface, through which other nodes are reached, is down.
    #[error("the device {0} is down")]
    LinkDown(String),
    /// The named network device, through which other nodes are reached, is up but has no carrier.
    #[error("the device {0} has no carrier")]
    NoCarrier(String),
    /// This machine's routing table has no route to one of the other nodes.
    #[error("no route to the node {node} at {address}")]
    NoRoute {
        /// The name of the unreachable node.
        node: String,
        /// The InternalIP of the unreachable node.
        address: IpAddr,
    },
    /// Another node cannot be told apart from this one, because each of its addresses is also an address of this node.
    #[error("the node {node} has the same address as this one, {address}")]
    DuplicateAddress {
        /// The name of the other node that has the same address.
        node: String,
        /// The InternalIP that both nodes have.
        address: IpAddr,
    },
    /// The pod CIDR of another node overlaps that of this node, so both would give their pods the same addresses.
    #[error("the podCIDR {pod_cidr} of the node {node} overlaps that of this one")]
    OverlappingPodCidr {
        /// The name of the other node whose pod CIDR overlaps this node's.
        node: String,
        /// The pod CIDR of the other node.
        pod_cidr: IpNet,
    },
    /// A network device of the machine has an address inside the cluster's pod or Service range.
    #[error("the address {network} of the device {device} is inside the cluster's range {range}")]
    OverlappingNetwork {
        /// The name of the network device whose address is inside the cluster's pod or Service range.
        device: String,
        /// The device's address, with the prefix length of its subnet.
        network: IpNet,
        /// The cluster CIDR or service CIDR that contains the device's address.
        range: IpNet,
    },
    /// A route of the machine overlaps the cluster's pod or Service range.
    #[error("the route to {network} on the device {device} overlaps the cluster's range {range}")]
    OverlappingRoute {
        /// The name of the route's device.
        device: String,
        /// The route's destination.
        network: IpNet,
        /// The range of pods or Services.
        range: IpNet,
    },
    /// Another program's device or socket has the port of a tunnel.
    #[error("the UDP port of the device {0} is in use")]
    TunnelPortInUse(&'static str),
    /// A node is not on the local link, so only a tunnel could reach it.
    #[error("the node {0} is behind a router, where --network-backend=routes does not lead")]
    NotOnLink(String),
    /// The named node has not published a WireGuard public key.
    #[error("the node {0} has no WireGuard key: it runs an older version, or its check `routes` fails")]
    NoPublicKey(String),
    /// The device that `--network-interface` names is missing or has no address.
    #[error("the device {0} of --network-interface is missing or has no address")]
    NoInterface(String),
    /// The kernel lacks the module to create a type of network device.
    #[error("the kernel has no module {0}")]
    NoModule(&'static str),
    /// `wg` failed; the text is its error message.
    #[error("wg failed: {0}")]
    WireGuard(String),
    /// The sockets for probes between nodes cannot be opened.
    #[error("cannot open UDP port {port} for probes between nodes: {source}")]
    ProbePort {
        /// The UDP port of the probes between nodes.
        port: u16,
        /// The I/O error.
        #[source]
        source: std::io::Error,
    },
    /// `nft` refused a ruleset.
    #[error("nft rejected the {table} ruleset: {reason}")]
    Nft {
        /// The nftables table for which `nft` rejected the rules.
        table: &'static str,
        /// The error message of `nft`, truncated.
        reason: String,
    },
    /// `iptables` or `iptables-restore` refused rules.
    #[error("iptables failed: {reason}")]
    Iptables {
        /// The program's error message, truncated.
        reason: String,
    },
    /// A file, socket or kernel setting could not be read or written.
    #[error("{action} {path}: {source}")]
    File {
        /// The operation that failed on a file, socket or kernel setting, as a verb for the error message.
        action: &'static str,
        /// The path of the file, socket or kernel setting.
        path: PathBuf,
        /// The I/O error.
        #[source]
        source: std::io::Error,
    },
}
