//! Reads the host's DNS resolvers from its `resolv.conf` file, and reads the file again when it changes.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV6};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use nix::net::if_::if_nametoindex;
use parking_lot::Mutex;

use super::PORT;
use super::resolver::Resolver;
use super::resolver_check::ResolverState;

/// The maximum number of DNS resolvers that are read from a `resolv.conf`.
const MAX_RESOLVERS: usize = 8;
/// The file in which systemd-resolved lists the real upstream resolvers instead of its own stub.
const SYSTEMD_RESOLV_CONF: &str = "/run/systemd/resolve/resolv.conf";
/// The address of systemd-resolved's stub resolver.
const SYSTEMD_STUB: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 53));

/// Returns the path of the `resolv.conf` that lists the host's real resolvers. That is `/etc/resolv.conf`, or systemd-resolved's own file
/// if the former lists only the local stub resolver.
pub fn host_resolv_conf() -> PathBuf {
    let usual = PathBuf::from("/etc/resolv.conf");
    let text = std::fs::read_to_string(&usual).unwrap_or_default();
    let only_stub = !text.is_empty() && nameservers(&text).all(|address| address.ip() == SYSTEMD_STUB);
    let systemd = Path::new(SYSTEMD_RESOLV_CONF);
    if only_stub && systemd.exists() { systemd.to_owned() } else { usual }
}

pub(super) fn nameservers(text: &str) -> impl Iterator<Item = SocketAddr> {
    text.lines().filter_map(|line| {
        let mut words = line.split_whitespace();
        nameserver((words.next() == Some("nameserver")).then(|| words.next())??)
    })
}

/// Parses the address of a `nameserver` line. A router's link-local address includes its interface: `fe80::1%eth0`.
fn nameserver(word: &str) -> Option<SocketAddr> {
    let Some((address, interface)) = word.split_once('%') else {
        return Some(SocketAddr::new(word.parse().ok()?, PORT));
    };
    let scope = if_nametoindex(interface).or_else(|_| interface.parse()).ok()?;
    Some(SocketAddrV6::new(address.parse().ok()?, PORT, 0, scope).into())
}

#[derive(Debug)]
pub(super) struct ResolvConf {
    path: PathBuf,
    /// The addresses of the cluster DNS, which are skipped because forwarding to them would loop.
    own: Vec<IpAddr>,
    cached: Mutex<(Option<SystemTime>, Vec<Arc<Resolver>>)>,
}

impl ResolvConf {
    pub(super) fn new(path: PathBuf, own: Vec<IpAddr>) -> ResolvConf {
        let cached = Mutex::default();
        let file = ResolvConf { path, own, cached };
        // While the process is root: perhaps nobody else may read the file.
        if file.resolvers().is_empty() {
            tracing::warn!(
                path = %file.path.display(),
                "the resolv.conf names no usable nameserver, so names outside the cluster get SERVFAIL; add one, or set --resolv-conf"
            );
        }
        file
    }

    /// Returns the upstream DNS resolvers that this `resolv.conf` lists, in order. While it lists none or cannot be read, as during a
    /// restart of the host's network, the last ones stay in use.
    pub(super) fn resolvers(&self) -> Vec<Arc<Resolver>> {
        let modified = std::fs::metadata(&self.path).and_then(|metadata| metadata.modified());
        let modified = modified.ok();
        let mut cached = self.cached.lock();
        if modified.is_none() || cached.0 != modified {
            let text = std::fs::read_to_string(&self.path).unwrap_or_default();
            let addresses = nameservers(&text).filter(|address| !self.own.contains(&address.ip()));
            let resolvers: Vec<_> = addresses.map(Resolver::new).take(MAX_RESOLVERS).collect();
            // Otherwise the next query reads the file again, because an interface that it names may come later.
            if !resolvers.is_empty() {
                *cached = (modified, resolvers);
            }
        }
        cached.1.clone()
    }

    /// Returns the states of the resolvers that are in use.
    pub(super) fn states(&self) -> Vec<ResolverState> {
        self.resolvers().iter().map(|resolver| resolver.state()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_local_nameserver_keeps_its_interface_as_the_scope_id() {
        let text = "nameserver fe80::53%lo\nnameserver fe80::53%7\nnameserver fe80::53%absent0";
        let found: Vec<_> = nameservers(text).map(|address| address.to_string()).collect();
        assert_eq!(found, ["[fe80::53%1]:53", "[fe80::53%7]:53"]);
    }

    #[test]
    fn cluster_dns_address_is_skipped_among_the_nameservers_of_resolv_conf() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let file = dir.path().join("resolv.conf");
        let own = "10.43.0.10".parse().expect("address");
        std::fs::write(&file, "search a\nnameserver 10.43.0.10\nnameserver 192.0.2.53 \n#nameserver 1.1.1.1\n")
            .expect("write");
        let read = ResolvConf::new(file.clone(), vec![own]);
        assert_eq!(
            read.resolvers().iter().map(|r| r.address).collect::<Vec<_>>(),
            ["192.0.2.53:53".parse().expect("address")]
        );
    }

    #[test]
    fn last_resolvers_stay_in_use_while_the_file_lists_none() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("resolv.conf");
        let read = ResolvConf::new(file.clone(), Vec::new());
        let addresses = || read.resolvers().iter().map(|r| r.address.to_string()).collect::<Vec<_>>();
        assert!(addresses().is_empty());
        for (second, text, expected) in [
            (1, "nameserver 192.0.2.1", "192.0.2.1:53"),
            (2, "search .", "192.0.2.1:53"),
            (3, "nameserver 192.0.2.2", "192.0.2.2:53"),
        ] {
            std::fs::write(&file, text).unwrap();
            let modified = SystemTime::UNIX_EPOCH + std::time::Duration::from_secs(second);
            std::fs::File::open(&file).unwrap().set_modified(modified).unwrap();
            assert_eq!(addresses(), [expected]);
        }
        std::fs::remove_file(&file).unwrap();
        assert_eq!(addresses(), ["192.0.2.2:53"]);
    }
}
