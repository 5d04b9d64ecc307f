//! The agent as containerd's mirror for the content of other nodes: for which registries, at which address, and by which key the two know
//! each other. A pod can capture any port of its node with a `hostPort`, and one on the host's network can connect to loopback.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, TcpListener};
use std::path::PathBuf;

use node_core::config::{Identity, Pem};
use parking_lot::Mutex;

use super::WILDCARD;
use crate::containerd::write_if_changed;

/// The registries that have an entry in `registries.yaml`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Entries {
    pub(crate) mirrors: BTreeSet<String>,
    pub(crate) configs: BTreeSet<String>,
}

impl Entries {
    /// Returns whether the images of the registry `host` are shared. A registry on loopback is another one on each node.
    pub(super) fn is_shared(&self, host: &str) -> bool {
        let name = host.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok()).map_or(host, |(name, _)| name);
        let address = name.trim_matches(['[', ']']).parse::<IpAddr>();
        let is_local = name == "localhost" || address.is_ok_and(|address| address.is_loopback());
        !is_local && (self.mirrors.contains(host) || self.mirrors.contains(WILDCARD) && !self.configs.contains(host))
    }
}

/// A port on loopback, with a self-signed certificate that both ends present. Both last for one run of the agent.
pub struct AgentMirror {
    pub listener: TcpListener,
    port: u16,
    /// The certificate and its key.
    pem: String,
    /// Where containerd reads them.
    file: PathBuf,
    entries: Mutex<Option<Entries>>,
}

impl std::fmt::Debug for AgentMirror {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("AgentMirror").field("port", &self.port).finish_non_exhaustive()
    }
}

impl AgentMirror {
    pub(crate) fn new(file: PathBuf) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        listener.set_nonblocking(true)?;
        let own = rcgen::generate_simple_self_signed([Ipv4Addr::LOCALHOST.to_string()]).map_err(io::Error::other)?;
        let pem = own.cert.pem() + &own.signing_key.serialize_pem();
        Ok(Self { port: listener.local_addr()?.port(), listener, pem, file, entries: Mutex::default() })
    }

    pub(crate) fn set_entries(&self, entries: &Entries) {
        let former = self.entries.lock().replace(entries.clone());
        if entries.mirrors.is_empty() && former.as_ref() != Some(entries) {
            tracing::warn!("this node shares no images: name their registries under `mirrors` in registries.yaml");
        }
    }

    pub(crate) fn is_shared(&self, host: &str) -> bool {
        self.entries.lock().as_ref().is_some_and(|entries| entries.is_shared(host))
    }

    pub fn identity(&self) -> Identity {
        Identity { cert: Pem::Inline(self.pem.clone()), key: Pem::Inline(self.pem.clone()) }
    }

    /// Writes the key for containerd, and returns the mirror's table for a `hosts.toml`. Without `resolve`, containerd never asks it for
    /// a tag.
    pub(super) fn publish(&self) -> io::Result<String> {
        write_if_changed(&self.file, &self.pem)?;
        let (port, file) = (self.port, toml::Value::from(&*self.file.to_string_lossy()));
        Ok(format!("\n[host.\"https://127.0.0.1:{port}\"]\ncapabilities = [\"pull\"]\nca = {file}\nclient = {file}\n"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(mirrors: &[&str], configs: &[&str]) -> Entries {
        let set = |hosts: &[&str]| hosts.iter().map(ToString::to_string).collect();
        Entries { mirrors: set(mirrors), configs: set(configs) }
    }

    #[test]
    fn only_registries_under_mirrors_are_shared() {
        let (named, all) = (entries(&["docker.io", "localhost:5000"], &[]), entries(&["*"], &["private.example"]));
        assert!(named.is_shared("docker.io") && all.is_shared("quay.io:443"));
        assert!(!named.is_shared("quay.io") && !all.is_shared("private.example"));
        for host in ["localhost", "localhost:5000", "127.0.0.1:5000", "[::1]:5000", "[::1]"] {
            assert!(!named.is_shared(host) && !all.is_shared(host), "{host}");
        }
    }
}
