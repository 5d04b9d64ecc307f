//! Takes addresses for the probe pods from the IPAM plugin `host-local`, which gives no pod an address that has a lease file.

use std::fs::File;
use std::io::{self, Write};
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use ipnet::IpNet;

use super::cni;
use super::plan::nth_address;

/// What stands in the probe pods' leases in place of the id of a sandbox.
pub const HOLDER: &str = "xebec-probe";
/// How many addresses of a podCIDR must stay free beside the probe pods', which must not keep a real pod from starting.
const MIN_FREE: usize = 8;
/// The number of host bits of a large podCIDR in which free addresses are looked for.
const SEARCH_BITS: u8 = 10;

/// The addresses of both probe pods in each podCIDR. They are given back when this is dropped.
pub(super) struct Leases {
    directory: PathBuf,
    pod_cidrs: Vec<IpNet>,
    /// The addresses of each pod, in the order of the podCIDRs.
    pub(super) addresses: [Vec<IpAddr>; 2],
}

fn is_own(lease: &Path) -> bool {
    std::fs::read(lease).is_ok_and(|text| text.starts_with(HOLDER.as_bytes()))
}

impl Leases {
    /// Leases the last free addresses, which pods get last. Returns `None` if too few are free.
    pub(super) fn take(agent_dir: &Path, pod_cidrs: &[IpNet]) -> io::Result<Option<Leases>> {
        let mut leases =
            Leases { directory: cni::leases(agent_dir), pod_cidrs: pod_cidrs.into(), addresses: Default::default() };
        std::fs::create_dir_all(&leases.directory)?;
        // An agent that was killed has left its own.
        leases.give_back();
        for cidr in pod_cidrs {
            let free = Vec::from_iter(leases.free(*cidr).take(MIN_FREE + 2));
            if free.len() < MIN_FREE + 2 {
                return Ok(None);
            }
            for (pod, address) in free.into_iter().take(2).enumerate() {
                // As the plugin does it, so only one of both can succeed.
                File::create_new(leases.path(address))?.write_all(format!("{HOLDER}\r\neth0").as_bytes())?;
                leases.addresses[pod].push(address);
            }
        }
        Ok(Some(leases))
    }

    /// Returns whether the addresses are still the probe pods', and no real pod will soon need them.
    pub(super) fn may_stay(&self) -> bool {
        self.addresses.iter().flatten().all(|address| is_own(&self.path(*address)))
            && self.pod_cidrs.iter().all(|cidr| self.free(*cidr).take(MIN_FREE).count() == MIN_FREE)
    }

    fn path(&self, address: IpAddr) -> PathBuf {
        self.directory.join(address.to_string())
    }

    fn free(&self, cidr: IpNet) -> impl Iterator<Item = IpAddr> {
        let bits = (cidr.max_prefix_len() - cidr.prefix_len()).min(SEARCH_BITS);
        let all = (2..(1 << bits) - 1).rev().map(move |offset| nth_address(cidr, offset));
        all.filter(|address| !self.path(*address).exists())
    }

    fn give_back(&self) {
        let all = std::fs::read_dir(&self.directory).into_iter().flatten().flatten().map(|entry| entry.path());
        // One that stays is removed the next time.
        all.filter(|lease| is_own(lease)).for_each(|lease| drop(std::fs::remove_file(lease)));
    }
}

impl Drop for Leases {
    fn drop(&mut self) {
        self.give_back();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probe_pods_have_the_last_free_addresses_until_real_pods_need_them() {
        let directory = tempfile::tempdir().unwrap();
        let take = || Leases::take(directory.path(), &["10.42.0.0/24".parse().unwrap()]).unwrap();
        let last = |leases: &Leases| leases.addresses.clone().map(|own| own[0].to_string());
        let start_pod = |last: u8| std::fs::write(cni::leases(directory.path()).join(format!("10.42.0.{last}")), "a");
        std::mem::forget(take());
        start_pod(253).unwrap();
        let leases = take().unwrap();
        assert_eq!(last(&leases), ["10.42.0.254", "10.42.0.252"]);
        (2..=243).try_for_each(start_pod).unwrap();
        assert!(leases.may_stay());
        start_pod(244).unwrap();
        assert!(!leases.may_stay());
        drop(leases);
        assert!(take().is_none());
        assert_eq!(std::fs::read_dir(cni::leases(directory.path())).unwrap().count(), 244);
    }
}
