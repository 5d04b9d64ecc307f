//! The address at which containerd asks its agent for the content of other nodes, and the key by which the two know each other. A pod
//! can capture any port of its node with a `hostPort`, and one on the host's network can connect to loopback.

use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::path::PathBuf;

use node_core::config::{Identity, Pem};

/// A port on loopback, with a self-signed certificate that both ends present. Both last for one run of the agent.
pub struct Mirror {
    pub listener: TcpListener,
    port: u16,
    /// The certificate and its key.
    pem: String,
    /// Where containerd reads them.
    file: PathBuf,
}

impl std::fmt::Debug for Mirror {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Mirror").field("port", &self.port).finish_non_exhaustive()
    }
}

impl Mirror {
    pub(super) fn new(file: PathBuf) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        listener.set_nonblocking(true)?;
        let own = rcgen::generate_simple_self_signed([Ipv4Addr::LOCALHOST.to_string()]).map_err(io::Error::other)?;
        let pem = own.cert.pem() + &own.signing_key.serialize_pem();
        Ok(Self { port: listener.local_addr()?.port(), listener, pem, file })
    }

    pub fn identity(&self) -> Identity {
        Identity { cert: Pem::Inline(self.pem.clone()), key: Pem::Inline(self.pem.clone()) }
    }

    /// Writes the key for containerd, and returns the mirror's table for a `hosts.toml`. Without `resolve`, containerd never asks it for
    /// a tag.
    pub(crate) fn publish(&self) -> io::Result<String> {
        crate::containerd::write_if_changed(&self.file, &self.pem)?;
        let (port, file) = (self.port, toml::Value::from(&*self.file.to_string_lossy()));
        Ok(format!("\n[host.\"https://127.0.0.1:{port}\"]\ncapabilities = [\"pull\"]\nca = {file}\nclient = {file}\n"))
    }
}
