//! One host of a test network, with an address and usually its own network namespace. It shares the file system of the machine that runs
//! the tests.

use std::ffi::OsStr;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::network::ip;

/// The folder in which `ip netns` keeps namespaces.
pub(crate) const NAMESPACES: &str = "/run/netns";

/// A host on a [`crate::Network`]. It is removed when dropped; a process that still runs on it keeps its namespace.
pub struct Host {
    /// The name of the host's network namespace, and of its veth end at the bridge. `None` if the host shares the caller's network.
    name: Option<String>,
    pub address: Ipv4Addr,
}

impl Host {
    /// Returns a host that has one of the caller's own addresses, and no namespace of its own.
    pub(crate) fn local(address: Ipv4Addr) -> Self {
        Self { name: None, address }
    }

    pub(crate) fn in_namespace(name: &str, address: Ipv4Addr) -> Self {
        Self { name: Some(name.to_owned()), address }
    }

    pub(crate) fn name(&self) -> Result<&str> {
        let name = self.name.as_deref();
        name.context("a host on loopback has no links of its own")
    }

    /// Returns the path of the host's network namespace, or `None` if it shares the caller's network.
    pub fn namespace(&self) -> Option<PathBuf> {
        Some(Path::new(NAMESPACES).join(self.name.as_ref()?))
    }

    /// A command that runs on this host.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        command_in(self.namespace().as_deref(), program)
    }

    /// Runs `ip` on this host, and returns what it printed.
    pub fn ip(&self, arguments: &str) -> Result<String> {
        ip(&format!("-n {} {arguments}", self.name()?))
    }

    /// Sets the host's network link up if `plugged` is true and down otherwise, which simulates plugging in or pulling its network cable.
    pub fn set_plugged(&self, plugged: bool) -> Result<()> {
        let state = if plugged { "up" } else { "down" };
        ip(&format!("link set {} {state}", self.name()?)).map(drop)
    }

    /// Brings the host's interface up and restores its own routes, as a network manager does.
    pub fn link_up(&self) -> Result<()> {
        let (address, [a, b, c, _]) = (self.address, self.address.octets());
        let subnet = format!("{a}.{b}.{c}.0/24 dev eth0 proto kernel scope link src {address}");
        self.ip("link set eth0 up")?;
        self.ip(&format!("route replace {subnet}"))?;
        self.ip(&format!("route replace default via {a}.{b}.{c}.1")).map(drop)
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        if let Some(name) = &self.name
            && let Err(error) = ip(&format!("netns del {name}"))
        {
            eprintln!("removing a host: {error:#}");
        }
    }
}

/// Returns a command that runs `program` in the given network namespace, or in the caller's network namespace if `namespace` is `None`.
pub(crate) fn command_in(namespace: Option<&Path>, program: impl AsRef<OsStr>) -> Command {
    let Some(namespace) = namespace else {
        return Command::new(program);
    };
    // Not `ip netns exec`: that hides /sys, which containers need.
    let mut command = Command::new("nsenter");
    command.arg(format!("--net={}", namespace.display()));
    command.arg("--").arg(program);
    command
}
