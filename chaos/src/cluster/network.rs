//! The network of a test cluster: its numbered hosts, and the virtual IP addresses that move between them.

use std::net::Ipv4Addr;
use std::path::Path;

use anyhow::Result;
use testbed::{Host, sandbox};

/// The last octet of the first host's IP address. The next constants are last octets too.
const FIRST_HOST: u8 = 10;
const API_VIP: u8 = 5;
const POOL_ADDRESS: u8 = 6;
const NEIGHBOUR: u8 = 7;

pub struct Network {
    /// The network's hosts. This field comes first, so that the hosts are removed before their network.
    pub hosts: Vec<Host>,
    lan: testbed::Network,
}

impl Network {
    /// Creates a network with `hosts` hosts. They are network namespaces if this process may create them and `loopback` is false, and
    /// otherwise loopback addresses.
    pub fn new(hosts: usize, loopback: bool) -> Result<Self> {
        let lan = if loopback || !sandbox::is_root() {
            testbed::Network::loopback()
        } else {
            testbed::Network::of_this_process()?
        };
        let hosts = (FIRST_HOST..).take(hosts).map(|last| lan.host(last));
        let hosts = hosts.collect::<Result<_>>()?;
        Ok(Self { hosts, lan })
    }

    /// Creates a host for another cluster.
    pub fn neighbour(&self) -> Result<Host> {
        self.lan.host(NEIGHBOUR)
    }

    pub fn has_links(&self) -> bool {
        self.bridge().is_some()
    }

    pub fn bridge(&self) -> Option<&str> {
        self.lan.bridge()
    }

    pub fn api_vip(&self) -> Ipv4Addr {
        self.lan.address(API_VIP)
    }

    /// The only address of the load balancers' pool.
    pub fn pool_address(&self) -> Ipv4Addr {
        self.lan.address(POOL_ADDRESS)
    }

    /// Returns the gateway address of the test network, which is the source address of the test's clients.
    pub fn gateway(&self) -> Ipv4Addr {
        self.lan.gateway()
    }

    /// Returns a command that runs `program` on the host with the index `host`.
    pub fn command(&self, host: usize, program: &Path) -> tokio::process::Command {
        self.hosts[host].command(program).into()
    }
}
