//! Decides which addresses a master uses: the one that it advertises for its API, and the one of this machine at which its store listens.
//!
//! As in k3s, a new master advertises `--advertise-address`, or else `--node-external-ip`, or else `--node-ip`, and its store is at
//! `--node-ip`. The node's addresses count only if they did so at the master's first start, which a marker file records. Otherwise an
//! upgrade or a playbook could move all masters at once, which leaves them without a quorum.

use std::net::IpAddr;
use std::path::Path;

use file_util::atomic_file;

/// The file in `DATA_DIR/server` that a master has if its addresses follow those of its node.
const MARKER: &str = "follows-node-addresses";
/// The files in `DATA_DIR/server` that every start writes, and that no snapshot brings.
const OF_EARLIER_START: [&str; 2] = ["admin.kubeconfig", "tls/apiserver.crt"];

/// The values of a master's flags that name an address. Those of the node are of the cluster's primary IP family.
#[derive(Clone, Copy, Debug, Default)]
pub struct AddressFlags {
    pub advertise_address: Option<IpAddr>,
    /// The value of `--bind-address`, unless it is a wildcard.
    pub bind_address: Option<IpAddr>,
    pub node_external_ip: Option<IpAddr>,
    pub node_ip: Option<IpAddr>,
}

/// A master's addresses, as far as its flags determine them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MasterAddresses {
    /// The address of this machine at which the store listens, with the flag that names it. `None` stands for that of the default route.
    pub own: Option<(&'static str, IpAddr)>,
    /// The address at which nodes, pods and clients reach the API. `None` stands for the own address.
    pub advertised: Option<IpAddr>,
    /// The node's address that a new master would advertise, and that this one does not because it keeps its address.
    pub ignored: Option<IpAddr>,
    follows_node: bool,
}

impl MasterAddresses {
    /// Returns the addresses of the master whose directory is `server`. It changes nothing.
    pub fn of(flags: AddressFlags, server: &Path) -> Self {
        let follows_node = if OF_EARLIER_START.iter().any(|file| server.join(file).exists()) {
            server.join(MARKER).exists()
        } else {
            new_master_follows_node(flags, crate::has_address)
        };
        Self::resolve(flags, follows_node)
    }

    fn resolve(flags: AddressFlags, follows_node: bool) -> Self {
        let given = flags.advertise_address.or(flags.bind_address);
        let of_node = flags.node_external_ip.or(flags.node_ip);
        let bound = flags.bind_address.map(|address| ("--bind-address", address));
        if follows_node && of_node.is_some() {
            let own = bound.or(flags.node_ip.map(|address| ("--node-ip", address)));
            return Self { own, advertised: given.or(of_node), ignored: None, follows_node };
        }
        let own = flags.advertise_address.map(|address| ("--advertise-address", address)).or(bound);
        let ignored = if given.is_none() { of_node } else { None };
        Self { own, advertised: given, ignored, follows_node }
    }

    pub fn own_address(&self) -> Option<IpAddr> {
        self.own.map(|(_, address)| address)
    }

    /// Records for later starts whether the addresses follow those of the node. Call it before the master issues its certificates.
    pub fn record(&self, server: &Path) -> Result<(), atomic_file::Error> {
        let marker = server.join(MARKER);
        match (marker.exists(), self.follows_node) {
            (false, true) => atomic_file::write_private(&marker, ""),
            (true, false) => atomic_file::remove(&marker),
            _ => Ok(()),
        }
    }
}

/// Returns whether a new master takes addresses from its node's flags. It does unless it is given an address of this machine for both the API
/// and the store. An advertise address that the machine does not have is that of a NAT gateway.
fn new_master_follows_node(flags: AddressFlags, has_address: impl Fn(IpAddr) -> bool) -> bool {
    let has_node_address = flags.node_external_ip.or(flags.node_ip).is_some();
    match flags.advertise_address {
        Some(advertised) => has_node_address && !has_address(advertised),
        None => has_node_address && flags.bind_address.is_none(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(last: u8) -> Option<IpAddr> {
        (last != 0).then(|| IpAddr::from([192, 0, 2, last]))
    }

    fn flags([advertise, bind, external, node]: [u8; 4]) -> AddressFlags {
        AddressFlags {
            advertise_address: address(advertise),
            bind_address: address(bind),
            node_external_ip: address(external),
            node_ip: address(node),
        }
    }

    #[test]
    fn new_master_advertises_its_addresses_in_the_order_of_k3s_and_listens_on_one_of_its_own() {
        // The machine has the addresses below 100, and 0 stands for none.
        for (given, advertised, own) in [
            ([0, 0, 0, 0], 0, 0),
            ([0, 0, 0, 4], 4, 4),
            ([0, 0, 103, 4], 103, 4),
            ([0, 0, 103, 0], 103, 0),
            ([0, 2, 103, 4], 2, 2),
            ([1, 0, 103, 4], 1, 1),
            ([101, 0, 0, 4], 101, 4),
            ([101, 0, 0, 0], 101, 101),
        ] {
            let follows_node = new_master_follows_node(flags(given), |own| Some(own) < address(100));
            let found = MasterAddresses::resolve(flags(given), follows_node);
            assert_eq!([found.advertised, found.own_address()], [address(advertised), address(own)], "{given:?}");
        }
    }

    #[test]
    fn master_that_has_run_follows_its_node_address_only_if_it_did_at_its_first_start() {
        for (first_flags, later_own) in [([0, 0, 0, 0], 0), ([0, 0, 0, 4], 5)] {
            let server = tempfile::tempdir().unwrap();
            MasterAddresses::of(flags(first_flags), server.path()).record(server.path()).unwrap();
            std::fs::write(server.path().join("admin.kubeconfig"), "").unwrap();
            let later = MasterAddresses::of(flags([0, 0, 0, 5]), server.path());
            assert_eq!(later.own_address(), address(later_own));
            assert_eq!(later.ignored.is_some(), later_own == 0);
        }
    }
}
