//! A virtual IP address that this machine can hold for a time, so that a local program can listen on it. The kernel removes the address
//! unless it is renewed, so the address does not outlive a killed or frozen process.

use std::net::IpAddr;
use std::time::Duration;

use rtnetlink::{AddressAddRequest, Handle};
use tokio::time::Instant;

use super::expiring::expiring_address;
use super::links::Link;
use super::packets::Mac;
use super::socket::PacketSocket;
use super::{AnnounceError, announcement_interval, links, packets};
use crate::kernel::netlink::{connect, step};

/// The lifetime of the virtual IP on its interface. The kernel counts in seconds, and may remove it up to one second late.
const LIFETIME_SECONDS: u32 = 2;
/// The address label of an IPv4 virtual IP. Programs that list a machine's addresses show this label in place of the name of the network
/// interface.
const LABEL: &str = "xebec-vip";

/// The number of probes that [`VirtualIp::probe`] sends. It waits `PROBE_TIMEOUT` after each.
const PROBES: u32 = 3;
const PROBE_TIMEOUT: Duration = Duration::from_millis(100);
/// The time after which a former holder of the virtual IP can no longer have that address. If the holder was killed, the address has
/// expired on its interface by then.
const HANDOVER_TIME: Duration = Duration::from_secs(5);

/// A virtual IP address that this machine can take over, with the state of whether it currently holds the address.
pub struct VirtualIp {
    address: IpAddr,
    interface: Option<String>,
    netlink: Handle,
    socket: PacketSocket,
    held: Option<Held>,
    is_handover: bool,
}

struct Held {
    link: u32,
    since: Instant,
    announce_at: Instant,
    /// Whether a probe has confirmed that no other host has the virtual IP. The probe is made once this machine has held the address for
    /// `HANDOVER_TIME`, by when it has expired on a former holder.
    is_confirmed: bool,
}

impl VirtualIp {
    /// How often [`VirtualIp::hold`] must be called.
    pub const RENEW_INTERVAL: Duration = Duration::from_millis(500);

    /// Opens the sockets for a virtual IP. `interface` is used if no interface is in the address's subnet. Needs `CAP_NET_RAW`, and later
    /// `CAP_NET_ADMIN`.
    pub fn open(address: IpAddr, interface: Option<String>) -> Result<VirtualIp, AnnounceError> {
        Ok(VirtualIp {
            address,
            interface,
            netlink: connect()?,
            socket: PacketSocket::open(if address.is_ipv4() { packets::ARP } else { packets::IPV6 })?,
            held: None,
            is_handover: false,
        })
    }

    /// Checks that this machine has a network interface on which it could hold the virtual IP `address` now. `interface` names the
    /// interface to use, if one is configured.
    pub fn check(address: IpAddr, interface: Option<&str>) -> Result<(), AnnounceError> {
        Ok(links::find(&links::read(), address, interface)?.check()?)
    }

    /// Records that another machine of this cluster has held the virtual IP until now. This machine then takes the address immediately, and
    /// probes for conflicts only a few seconds later. The delay is needed because the previous holder's kernel still answers for the
    /// address after its process was killed.
    pub fn expect_handover(&mut self) {
        self.is_handover = true;
    }

    /// Probes `link` for an address conflict (RFC 5227), and fails if another host responds for the virtual IP.
    async fn probe(&self, link: &Link, links: &[Link]) -> Result<(), AnnounceError> {
        self.socket.waiting();
        for _ in 0..PROBES {
            self.socket.send(link.index, &packets::probe(self.address, link.mac));
            tokio::time::sleep(PROBE_TIMEOUT).await;
            if let Some(mac) = self.other_holder(link, links) {
                return Err(AnnounceError::InUse(self.address, mac));
            }
        }
        Ok(())
    }

    /// Reads the queued packets and returns the MAC address of another host that uses the address. Responses from this machine's other
    /// interfaces on the same link are ignored.
    fn other_holder(&self, link: &Link, links: &[Link]) -> Option<Mac> {
        let all = self.socket.waiting().into_iter();
        let asserted = all.filter(|packet| {
            packet.link == link.index && packets::asserted_address(&packet.payload) == Some(self.address)
        });
        asserted.map(|packet| packet.from).find(|mac| links.iter().all(|own| own.mac != *mac))
    }

    /// Adds the virtual IP to the interface or renews it there, and announces it on the network when an announcement is due.
    ///
    /// # Errors
    ///
    /// Returns [`AnnounceError::InUse`] if another machine also has the address. The machine that had the address first keeps it, and that
    /// may be this one, so keep calling this method after that error.
    pub async fn hold(&mut self) -> Result<(), AnnounceError> {
        let (links, address, now) = (links::read(), self.address, Instant::now());
        let link = links::find(&links, address, self.interface.as_deref())?;
        link.check()?;
        if self.held.as_ref().is_some_and(|held| held.link != link.index) {
            self.release().await;
        }
        if self.held.is_none() && !std::mem::take(&mut self.is_handover) {
            self.probe(link, &links).await?;
        }
        let added = self.request(link.index).replace().execute().await;
        added.map_err(step(format!("add {address} to {}", link.name)))?;
        let held = self.held.get_or_insert_with(|| {
            tracing::info!(%address, interface = link.name, "holding the virtual IP address");
            Held { link: link.index, since: now, announce_at: now, is_confirmed: false }
        });
        if held.announce_at <= now + Self::RENEW_INTERVAL / 2 {
            held.announce_at = now + announcement_interval(now - held.since);
            let packet = packets::announcement(address, link.mac);
            self.socket.send(link.index, &packet);
        }
        let (is_settled, is_confirmed) = (now - held.since >= HANDOVER_TIME, held.is_confirmed);
        held.is_confirmed = is_settled;
        if !is_settled || is_confirmed && self.other_holder(link, &links).is_none() {
            return Ok(());
        }
        let probed = self.probe(link, &links).await;
        match (&probed, is_confirmed) {
            (Ok(()), _) => {}
            (Err(_), false) => self.release().await,
            // The reply keeps the conflict in sight for the next call.
            (Err(_), true) => self.socket.send(link.index, &packets::probe(address, link.mac)),
        }
        probed
    }

    /// Removes the virtual IP address from the interface, if this machine holds it. If the removal fails, the address expires by itself.
    pub async fn release(&mut self) {
        let Some(held) = self.held.take() else {
            return;
        };
        let message = self.request(held.link).message_mut().clone();
        let _ = self.netlink.address().del(message).execute().await;
        tracing::info!(address = %self.address, "released the virtual IP address");
    }

    fn request(&self, link: u32) -> AddressAddRequest {
        expiring_address(&self.netlink, link, self.address, LABEL, LIFETIME_SECONDS)
    }
}
