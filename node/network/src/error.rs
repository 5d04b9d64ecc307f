//! The errors of everything that changes the kernel's network.

use std::net::Ipv4Addr;
use std::path::PathBuf;

use ipnet::IpNet;

/// Why the node's network could not be set up.
#[derive(Debug, thiserror::Error)]
pub enum NetworkError {
    /// A program is not installed; the text names the package and the command that installs it.
    #[error("{program} is not installed: install it with `apt-get install {package}`")]
    NotInstalled {
        /// The program looked for.
        program: &'static str,
        /// The Debian and Ubuntu package that has it.
        package: &'static str,
    },
    /// Only IPv4 pod networks are supported so far.
    #[error("pod network {0} is not IPv4: only IPv4 pod networks are supported so far")]
    NotIpv4(IpNet),
    /// A pod network must hold a gateway and at least one pod.
    #[error("pod network {0} is too small: a /30 or larger is needed")]
    TooSmall(IpNet),
    /// The kernel refused a change over netlink.
    #[error("cannot {action}: {source}")]
    Netlink {
        /// What was tried.
        action: String,
        /// The kernel's error.
        #[source]
        source: rtnetlink::Error,
    },
    /// The device that leads to other nodes is down.
    #[error("the device {0} is down")]
    LinkDown(String),
    /// The device that leads to other nodes is up, and connected to nothing.
    #[error("the device {0} has no carrier")]
    NoCarrier(String),
    /// The machine's own routes do not lead to another node.
    #[error("no route to the node {node} at {address}")]
    NoRoute {
        /// Its name.
        node: String,
        /// Its InternalIP.
        address: Ipv4Addr,
    },
    /// `nft` refused a ruleset.
    #[error("nft rejected the {table} ruleset: {reason}")]
    Nft {
        /// The table that was to be changed.
        table: &'static str,
        /// What `nft` said, shortened.
        reason: String,
    },
    /// `iptables` or `iptables-restore` refused rules.
    #[error("iptables failed: {reason}")]
    Iptables {
        /// What it said, shortened.
        reason: String,
    },
    /// A file, socket or kernel setting could not be read or written.
    #[error("{action} {path}: {source}")]
    File {
        /// What was tried, as a verb.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// The I/O error.
        #[source]
        source: std::io::Error,
    },
}
