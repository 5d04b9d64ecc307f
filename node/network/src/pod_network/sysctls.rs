//! The sysctls that the host needs for pods to be reachable.
//!
//! This module must not know addresses of pods or Services.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use super::BRIDGE;
use crate::error::NetworkError;
use crate::family::IpFamily;

const CONNTRACK_MAX_PER_CORE: usize = 32_768;
const CONNTRACK_MIN: usize = 131_072;

const ROUTE_LOOPBACK: &str = "net/ipv4/conf/all/route_localnet";

const IPV6_DEVICES: &str = "/proc/sys/net/ipv6/conf";
const IPV6_FORWARDING: &str = "net/ipv6/conf/all/forwarding";
/// The prefix of the names of the agent's own network devices.
const OWN_DEVICE: &str = "xebec";

/// Sets the sysctls that are needed to route between pods, Services and external hosts. `has_rules` says whether the node's packet filter
/// rules are installed. Routing of loopback addresses, which NodePorts on 127.0.0.1 need, is enabled only then.
pub(super) fn configure_kernel(family: IpFamily, has_rules: bool) -> Result<(), NetworkError> {
    allow_routing(family)?;
    if family == IpFamily::V6 {
        return enable_ipv6_on_bridge();
    }
    // NodePorts on 127.0.0.1: addresses of the loopback network are translated, and kept from other devices by a rule.
    set(ROUTE_LOOPBACK, if has_rules { "1" } else { "0" })?;
    // Pod traffic enters and leaves by the same bridge: the kernel must not send pods ICMP redirects.
    set("net/ipv4/conf/all/send_redirects", "0")?;
    set_on_device("ipv4", BRIDGE, "send_redirects", "0")?;
    set_on_device("ipv4", BRIDGE, "forwarding", "1")
}

/// Sets the bridge's IPv6 sysctls: its addresses are usable at once, without duplicate address detection, and no pod can advertise a router
/// to the host.
pub(super) fn enable_ipv6_on_bridge() -> Result<(), NetworkError> {
    let names = ["accept_dad", "accept_ra", "disable_ipv6"];
    names.into_iter().try_for_each(|name| set_on_device("ipv6", BRIDGE, name, "0"))
}

pub(super) fn has_ipv6() -> bool {
    Path::new(IPV6_DEVICES).exists()
}

/// Enables IP forwarding, and none of the other sysctls of the pod network. It is for a runtime that sets up the pod network itself.
/// Routing of the loopback network must stay off then, because none of Xebec's rules protects that network.
pub(super) fn allow_routing(family: IpFamily) -> Result<(), NetworkError> {
    if family == IpFamily::V4 {
        return set("net/ipv4/ip_forward", "1");
    }
    if !is(IPV6_FORWARDING, "1") {
        keep_router_advertisements()?;
    }
    set(IPV6_FORWARDING, "1")
}

/// Keeps router advertisements working on a forwarding host. With forwarding on, the kernel ignores them and drops their default route
/// unless `accept_ra` is 2. The default for new devices is not changed, since they may belong to pods.
fn keep_router_advertisements() -> Result<(), NetworkError> {
    for entry in std::fs::read_dir(IPV6_DEVICES).into_iter().flatten().flatten() {
        let device = entry.file_name().to_string_lossy().into_owned();
        let has = |name, value| is(&format!("net/ipv6/conf/{device}/{name}"), value);
        let is_hosts = !matches!(&*device, "all" | "default" | "lo") && !device.starts_with(OWN_DEVICE);
        if is_hosts && has("accept_ra", "1") && has("forwarding", "0") {
            set_on_device("ipv6", &device, "accept_ra", "2")?;
        }
    }
    Ok(())
}

/// Returns whether the kernel drops the IPv4 packets that arrive on `device` for another host or a pod. IPv6 has no such switch.
pub(super) fn is_not_forwarding(device: &str) -> bool {
    is(&format!("net/ipv4/conf/{device}/forwarding"), "0")
}

fn is(name: &str, value: &str) -> bool {
    std::fs::read_to_string(Path::new("/proc/sys").join(name)).is_ok_and(|now| now.trim() == value)
}

fn set_on_device(family: &str, device: &str, name: &str, value: &str) -> Result<(), NetworkError> {
    match set(&format!("net/{family}/conf/{device}/{name}"), value) {
        // The device was deleted a moment ago. The next round makes the bridge again.
        Err(NetworkError::File { source, .. }) if source.kind() == ErrorKind::NotFound => Ok(()),
        done => done,
    }
}

/// Turns `route_localnet` off, which restores the kernel's default protection that keeps traffic of the loopback network inside the host.
pub(super) fn close_loopback() -> Result<(), NetworkError> {
    set(ROUTE_LOOPBACK, "0")
}

/// Raises the conntrack limit to kube-proxy's value for the machine's number of processors; it is never lowered. Only the machine's own
/// network namespace can change the limit, so elsewhere it stays.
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
        move |source| NetworkError::File { action, path, source }
    };
    let old = std::fs::read_to_string(&path).map_err(error("cannot read"))?;
    if old.trim() == value {
        return Ok(());
    }
    std::fs::write(&path, value).map_err(error("cannot write"))?;
    tracing::info!(name, value, "set a sysctl");
    Ok(())
}
