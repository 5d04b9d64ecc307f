//! An address that a program of this machine listens on while it is its turn. The kernel removes it unless it is renewed, so it does not
//! outlive a process that was killed or is frozen.

use std::net::IpAddr;

use rtnetlink::packet_route::address::{AddressAttribute, AddressFlags, AddressScope, CacheInfo};
use rtnetlink::{AddressAddRequest, Handle};
use tokio::time::Instant;

use super::socket::PacketSocket;
use super::{AnnounceError, announcement_interval, links, packets};
use crate::kernel::netlink::{connect, step};

/// The kernel counts in seconds, and may be up to one late.
const LIFETIME_SECONDS: u32 = 2;
/// Programs that list addresses see it under this name in place of the interface's, if it is of IPv4.
const LABEL: &str = "xebec-vip";

/// A virtual IP address, held or not.
pub struct VirtualIp {
    address: IpAddr,
    interface: Option<String>,
    netlink: Handle,
    socket: PacketSocket,
    held: Option<Held>,
}

struct Held {
    link: u32,
    since: Instant,
    announce_at: Instant,
}

impl VirtualIp {
    /// How often [`VirtualIp::hold`] must be called.
    pub const RENEW_INTERVAL: std::time::Duration = std::time::Duration::from_millis(500);

    /// `interface` counts if none is in the address's subnet. Needs `CAP_NET_RAW`, and later `CAP_NET_ADMIN`.
    pub fn open(address: IpAddr, interface: Option<String>) -> Result<VirtualIp, AnnounceError> {
        Ok(VirtualIp {
            address,
            interface,
            netlink: connect()?,
            socket: PacketSocket::open(0)?,
            held: None,
        })
    }

    /// Fails if this machine could not hold the address now.
    pub fn check(address: IpAddr, interface: Option<&str>) -> Result<(), AnnounceError> {
        Ok(links::find(&links::read(), address, interface)?.check()?)
    }

    /// Takes the address or renews it, and announces it when that is due.
    pub async fn hold(&mut self) -> Result<(), AnnounceError> {
        let (links, address, now) = (links::read(), self.address, Instant::now());
        let link = links::find(&links, address, self.interface.as_deref())?;
        link.check()?;
        if self
            .held
            .as_ref()
            .is_some_and(|held| held.link != link.index)
        {
            self.release().await;
        }
        let added = self.request(link.index).replace().execute().await;
        added.map_err(step(format!("add {address} to {}", link.name)))?;
        let held = self.held.get_or_insert_with(|| {
            tracing::info!(%address, interface = link.name, "holding the virtual IP address");
            Held {
                link: link.index,
                since: now,
                announce_at: now,
            }
        });
        if held.announce_at <= now + Self::RENEW_INTERVAL / 2 {
            held.announce_at = now + announcement_interval(now - held.since);
            let packet = packets::announcement(address, link.mac);
            self.socket.send(link.index, &packet);
        }
        Ok(())
    }

    /// Removes the address if it is held. Should that fail, it expires.
    pub async fn release(&mut self) {
        let Some(held) = self.held.take() else {
            return;
        };
        let message = self.request(held.link).message_mut().clone();
        let _ = self.netlink.address().del(message).execute().await;
        tracing::info!(address = %self.address, "released the virtual IP address");
    }

    /// The kernel takes neither an IPv4 address of the scope `host` nor a deprecated IPv6 address as the source of new connections.
    fn request(&self, link: u32) -> AddressAddRequest {
        let length = ipnet::IpNet::from(self.address).prefix_len();
        let mut request = self.netlink.address().add(link, self.address, length);
        let message = request.message_mut();
        let mut lifetimes = CacheInfo::default();
        lifetimes.ifa_valid = LIFETIME_SECONDS;
        let attributes = &mut message.attributes;
        attributes.retain(|attribute| !matches!(attribute, AddressAttribute::Broadcast(_)));
        attributes.push(AddressAttribute::CacheInfo(lifetimes));
        if self.address.is_ipv4() {
            message.header.scope = AddressScope::Host;
            attributes.push(AddressAttribute::Label(LABEL.to_owned()));
        } else {
            let flags = AddressFlags::Nodad | AddressFlags::Noprefixroute;
            attributes.push(AddressAttribute::Flags(flags));
        }
        request
    }
}
