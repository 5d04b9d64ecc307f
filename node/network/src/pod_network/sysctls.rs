//! How the host's kernel must be set for pods to be reached.
//!
//! It must not know addresses of pods or Services.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use super::BRIDGE;
use crate::error::NetworkError;

const CONNTRACK_MAX_PER_CORE: usize = 32_768;
const CONNTRACK_MIN: usize = 131_072;

const ROUTE_LOOPBACK: &str = "net/ipv4/conf/all/route_localnet";

/// Sets what routing between pods, Services and the world needs. `has_rules` says that the node's own rules are in place.
pub(super) fn configure_kernel(has_rules: bool) -> Result<(), NetworkError> {
    allow_routing()?;
    // NodePorts on 127.0.0.1: addresses of the loopback network are translated, and kept from other devices by a rule.
    set(ROUTE_LOOPBACK, if has_rules { "1" } else { "0" })?;
    // Pod traffic enters and leaves by the same bridge: the kernel must not send pods ICMP redirects.
    set("net/ipv4/conf/all/send_redirects", "0")?;
    for (name, value) in [("send_redirects", "0"), ("forwarding", "1")] {
        match set(&format!("net/ipv4/conf/{BRIDGE}/{name}"), value) {
            // The bridge was deleted a moment ago: the next round makes it.
            Err(NetworkError::File { source, .. }) if source.kind() == ErrorKind::NotFound => {}
            done => done?,
        }
    }
    Ok(())
}

/// Lets the kernel route, and no more: where a runtime makes the pods' network itself, no rule of ours keeps the loopback network inside.
pub(super) fn allow_routing() -> Result<(), NetworkError> {
    set("net/ipv4/ip_forward", "1")
}

/// Lets the kernel itself keep the loopback network inside again.
pub(super) fn close_loopback() -> Result<(), NetworkError> {
    set(ROUTE_LOOPBACK, "0")
}

/// Lets the kernel track as many connections as kube-proxy wants for the machine's processors; never fewer than before. Only the
/// machine's own network namespace can change it: elsewhere it stays.
pub(super) fn raise_conntrack_max() {
    let path = Path::new("/proc/sys/net/netfilter/nf_conntrack_max");
    let processors = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let desired = (processors * CONNTRACK_MAX_PER_CORE).max(CONNTRACK_MIN);
    let now = std::fs::read_to_string(path).unwrap_or_default();
    if now.trim().parse::<usize>().is_ok_and(|now| now < desired)
        && let Err(error) = std::fs::write(path, desired.to_string())
    {
        tracing::debug!(%error, desired, "failed to raise nf_conntrack_max");
    }
}

fn set(name: &str, value: &str) -> Result<(), NetworkError> {
    let path = PathBuf::from("/proc/sys").join(name);
    let error = |action| {
        let path = path.clone();
        move |source| NetworkError::File {
            action,
            path,
            source,
        }
    };
    let old = std::fs::read_to_string(&path).map_err(error("cannot read"))?;
    if old.trim() == value {
        return Ok(());
    }
    std::fs::write(&path, value).map_err(error("cannot write"))?;
    tracing::info!(name, value, "set a sysctl");
    Ok(())
}
