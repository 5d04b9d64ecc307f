//! The host's resolvers: the file that names them, read again when it changes.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use parking_lot::Mutex;

use super::resolver::Resolver;

/// The most resolvers that are read from the file.
const MAX_RESOLVERS: usize = 8;
/// What systemd-resolved writes for everyone but itself: the real resolvers.
const SYSTEMD_RESOLV_CONF: &str = "/run/systemd/resolve/resolv.conf";
/// systemd-resolved's own listener.
const SYSTEMD_STUB: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 53));

/// The file that names the host's real resolvers.
pub fn host_resolv_conf() -> PathBuf {
    let usual = PathBuf::from("/etc/resolv.conf");
    let text = std::fs::read_to_string(&usual).unwrap_or_default();
    let only_stub = !text.is_empty() && nameservers(&text).all(|address| address == SYSTEMD_STUB);
    let systemd = Path::new(SYSTEMD_RESOLV_CONF);
    if only_stub && systemd.exists() {
        systemd.to_owned()
    } else {
        usual
    }
}

pub(super) fn nameservers(text: &str) -> impl Iterator<Item = IpAddr> {
    text.lines().filter_map(|line| {
        let mut words = line.split_whitespace();
        (words.next() == Some("nameserver"))
            .then(|| words.next())??
            .parse()
            .ok()
    })
}

#[derive(Debug)]
pub(super) struct ResolvConf {
    path: PathBuf,
    /// The addresses of the cluster DNS: asking them would go on forever.
    own: Vec<IpAddr>,
    cached: Mutex<(Option<SystemTime>, Vec<Arc<Resolver>>)>,
}

impl ResolvConf {
    pub(super) fn new(path: PathBuf, own: Vec<IpAddr>) -> ResolvConf {
        let cached = Mutex::default();
        let file = ResolvConf { path, own, cached };
        // While the process is root: perhaps nobody else may read the file.
        file.resolvers();
        file
    }

    /// The resolvers to ask, in order.
    pub(super) fn resolvers(&self) -> Vec<Arc<Resolver>> {
        let modified = std::fs::metadata(&self.path).and_then(|metadata| metadata.modified());
        let modified = modified.ok();
        let mut cached = self.cached.lock();
        if modified.is_none() || cached.0 != modified {
            let text = match std::fs::read_to_string(&self.path) {
                Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => {
                    return cached.1.clone();
                }
                text => text.unwrap_or_default(),
            };
            let addresses = nameservers(&text).filter(|address| !self.own.contains(address));
            let resolvers = addresses.map(|address| Resolver::new(SocketAddr::new(address, 53)));
            *cached = (modified, resolvers.take(MAX_RESOLVERS).collect());
        }
        cached.1.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolvers_are_read_but_never_ourselves() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let file = dir.path().join("resolv.conf");
        let own = "10.43.0.10".parse().expect("address");
        std::fs::write(
            &file,
            "search a\nnameserver 10.43.0.10\nnameserver 192.0.2.53 \n#nameserver 1.1.1.1\n",
        )
        .expect("write");
        let read = ResolvConf::new(file.clone(), vec![own]);
        assert_eq!(
            read.resolvers()
                .iter()
                .map(|r| r.address)
                .collect::<Vec<_>>(),
            ["192.0.2.53:53".parse().expect("address")]
        );
        std::fs::remove_file(&file).expect("remove");
        assert!(read.resolvers().is_empty());
    }
}
