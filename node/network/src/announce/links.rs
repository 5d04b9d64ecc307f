//! The Ethernet interfaces of this machine, and the one on which an address is announced.

use std::net::IpAddr;
use std::sync::mpsc;

use ipnet::IpNet;
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::SockaddrStorage;
use tokio::sync::oneshot;

use super::AnnounceError;
use super::packets::Mac;
use crate::error::NetworkError;
use crate::kernel::notifications::LinkWatch;

const THREAD_LIVES: &str = "the thread that lists the interfaces responds until it has no more requests";

/// A network interface on which ARP and NDP can be used.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Link {
    pub(super) index: u32,
    pub(super) name: String,
    pub(super) mac: Mac,
    flags: InterfaceFlags,
    addresses: Vec<IpNet>,
}

impl Link {
    /// Returns an error unless the interface can send packets.
    pub(super) fn check(&self) -> Result<(), NetworkError> {
        if !self.flags.contains(InterfaceFlags::IFF_UP) {
            return Err(NetworkError::LinkDown(self.name.clone()));
        }
        if self.flags.contains(InterfaceFlags::IFF_RUNNING) {
            Ok(())
        } else {
            Err(NetworkError::NoCarrier(self.name.clone()))
        }
    }

    /// Returns the subnet of this interface that contains `address`. A subnet is skipped if `address` is the interface's own address in it.
    fn subnet(&self, address: IpAddr) -> Option<IpNet> {
        let mut own = self.addresses.iter().copied();
        own.find(|own| own.contains(&address) && own.addr() != address)
    }
}

/// The node's current network interfaces. They are refreshed on a separate thread, because the kernel can take seconds to list them while
/// pods start. A node that sends no advertisement for one second loses the addresses that it announces.
pub(super) struct Links {
    pub(super) current: Vec<Link>,
    watch: LinkWatch,
    /// Asks the thread for a list. The thread lives as long as this sender, because the start of a thread also waits while pods start.
    requests: mpsc::Sender<oneshot::Sender<Vec<Link>>>,
    reading: Option<oneshot::Receiver<Vec<Link>>>,
}

impl Links {
    pub(super) fn new() -> Result<Links, AnnounceError> {
        let (requests, received) = mpsc::channel::<oneshot::Sender<_>>();
        let respond = move || received.into_iter().for_each(|reply| _ = reply.send(read()));
        std::thread::Builder::new().name("list-links".to_owned()).spawn(respond).map_err(AnnounceError::Thread)?;
        Ok(Links { watch: LinkWatch::new()?, current: read(), requests, reading: None })
    }

    /// Waits until the machine's network interfaces have changed and have been listed again. It is cancel safe.
    pub(super) async fn changed(&mut self) {
        let reading = match &mut self.reading {
            Some(reading) => reading,
            None => {
                self.watch.changed().await;
                let (reply, reading) = oneshot::channel();
                self.requests.send(reply).expect(THREAD_LIVES);
                self.reading.insert(reading)
            }
        };
        self.current = reading.await.expect(THREAD_LIVES);
        self.reading = None;
    }
}

/// Lists this machine's Ethernet interfaces, except loopback and those of the pod network.
pub(super) fn read() -> Vec<Link> {
    let entries: Vec<_> = nix::ifaddrs::getifaddrs().into_iter().flatten().collect();
    let without_arp = InterfaceFlags::IFF_LOOPBACK | InterfaceFlags::IFF_NOARP;
    let mut links = Vec::new();
    for entry in &entries {
        if let Some(link) = entry.address.as_ref().and_then(|a| a.as_link_addr())
            && let Some(mac) = link.addr().filter(|_| link.halen() == 6)
            && !entry.flags.intersects(without_arp)
            && !entry.interface_name.starts_with("xebec")
        {
            links.push(Link {
                index: link.ifindex() as u32,
                name: entry.interface_name.clone(),
                mac,
                flags: entry.flags,
                addresses: Vec::new(),
            });
        }
    }
    for entry in &entries {
        // An IPv4 address is listed under its label, such as `eth0:1`.
        let name = entry.interface_name.split(':').next();
        if let Some((address, mask)) = ip(entry.address).zip(ip(entry.netmask))
            && let Some(link) = links.iter_mut().find(|link| Some(&*link.name) == name)
        {
            link.addresses.extend(IpNet::with_netmask(address, mask));
        }
    }
    links
}

fn ip(address: Option<SockaddrStorage>) -> Option<IpAddr> {
    let address = address?;
    let v4 = address.as_sockaddr_in().map(|a| a.ip().into());
    v4.or_else(|| Some(address.as_sockaddr_in6()?.ip().into()))
}

/// Returns the interface on which to announce `address`: the one in the same subnet, or else the one named by `--network-interface`.
pub(super) fn find<'a>(links: &'a [Link], address: IpAddr, interface: Option<&str>) -> Result<&'a Link, AnnounceError> {
    // An IPv6 address that is held has the longest prefix; one of IPv4 is listed under its label.
    let is_own = |own: &IpNet| own.addr() == address && own.prefix_len() < 128;
    if let Some(link) = links.iter().find(|link| link.addresses.iter().any(is_own)) {
        return Err(AnnounceError::Assigned(address, link.name.clone()));
    }
    let is_named = |link: &Link| Some(&*link.name) == interface;
    let near = links.iter().filter_map(|l| Some((l, l.subnet(address)?)));
    match near.min_by_key(|(link, _)| (!is_named(link), link.check().is_err())) {
        Some((_, subnet)) if is_reserved(address, subnet) => Err(AnnounceError::Reserved(address, subnet.trunc())),
        Some((link, _)) => Ok(link),
        None => {
            let named = links.iter().find(|link| is_named(link));
            named.ok_or(AnnounceError::NoSubnet(address))
        }
    }
}

fn is_reserved(address: IpAddr, subnet: IpNet) -> bool {
    let is_end = address == subnet.network() || address.is_ipv4() && address == subnet.broadcast();
    is_end && subnet.prefix_len() + 1 < subnet.max_prefix_len()
}
