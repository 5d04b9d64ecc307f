//! A virtual IP address that this machine can hold for a time, so that a local program can listen on it. The kernel removes the address
//! unless it is renewed, so the address does not outlive a killed or frozen process.
//!
//! The cluster's leader is the only candidate in the address's [`Election`], which probes, advertises and announces as for a pool address.
//! A leader that does not hold the address sends empty advertisements, so that its successor probes too.

use std::net::IpAddr;
use std::time::Duration;

use rtnetlink::{AddressAddRequest, Handle};
use tokio::time::Instant;

use super::candidates::Fitness;
use super::election::{Election, Outgoing};
use super::identity::id_of;
use super::links::Link;
use super::packets::{Mac, Sender};
use super::socket::PacketSocket;
use super::{AnnounceError, links, packets};
use crate::kernel::extra_address::extra_address;
use crate::kernel::netlink::{connect, step};

/// The lifetime of the virtual IP on its interface. The kernel counts in seconds, and may remove it up to one second late.
const LIFETIME_SECONDS: u32 = 2;
/// The address label of an IPv4 virtual IP. Programs that list a machine's addresses show this label in place of the name of the network
/// interface.
const LABEL: &str = "xebec-vip";

/// The time after which a former holder of the virtual IP can no longer have that address. If the holder was killed, the address has
/// expired on its interface by then.
const HANDOVER_TIME: Duration = Duration::from_secs(5);
/// How long a holder waits for another host's reply to its probes.
const REPLY_TIMEOUT: Duration = Duration::from_secs(4);

/// A virtual IP address that this machine holds while it leads its cluster.
pub struct VirtualIp {
    address: IpAddr,
    interface: Option<String>,
    own: Sender,
    netlink: Handle,
    advertisements: PacketSocket,
    /// Whether the cluster's last leader held the address, if that is known.
    was_held: Option<bool>,
    term: Option<Term>,
}

/// The state of a machine while it leads.
struct Term {
    link: u32,
    mac: Mac,
    election: Election,
    /// The socket for ARP or NDP.
    neighbours: PacketSocket,
    held_since: Option<Instant>,
    /// For how long the address had been held at the last step. Packets that are waiting have arrived after that.
    held_for: Option<Duration>,
    /// The other host that has the address, and when it was last heard.
    conflict: Option<(Mac, Instant)>,
}

impl VirtualIp {
    /// How often [`VirtualIp::hold`] must be called.
    pub const RENEW_INTERVAL: Duration = Duration::from_millis(500);

    /// Opens the sockets for a virtual IP. `interface` is used if no interface is in the address's subnet. Needs `CAP_NET_RAW`, and later
    /// `CAP_NET_ADMIN`. The machines that elect a leader together have the same `store_id`, and advertise as one node.
    pub fn open(address: IpAddr, interface: Option<String>, store_id: u64) -> Result<VirtualIp, AnnounceError> {
        Ok(VirtualIp {
            address,
            interface,
            own: Sender { node: store_id, cluster: 0 },
            netlink: connect()?,
            advertisements: PacketSocket::open(packets::ELECTION)?,
            was_held: None,
            term: None,
        })
    }

    /// Names the cluster by the UID of its namespace `kube-system`. Until then, other clusters count as ordinary hosts.
    pub fn set_cluster_uid(&mut self, uid: &str) {
        self.own.cluster = id_of(uid);
    }

    /// Checks that this machine has a network interface on which it could hold the virtual IP `address` now. `interface` names the
    /// interface to use, if one is configured.
    pub fn check(address: IpAddr, interface: Option<&str>) -> Result<(), AnnounceError> {
        Ok(links::find(&links::read(), address, interface)?.check()?)
    }

    /// Listens to the leader. Call it every few seconds while another machine of this cluster leads. If that leader holds the address, this
    /// machine later takes it over at once, and probes only when it has expired there.
    pub fn follow(&mut self) {
        self.receive_advertisements();
    }

    /// Acts as if the last leader had advertised the address.
    #[cfg(test)]
    pub(super) fn succeed_holder(&mut self) {
        self.was_held = Some(true);
    }

    fn receive_advertisements(&mut self) {
        let now = Instant::now();
        for packet in self.advertisements.waiting() {
            let Some((sender, claims)) = packets::parse_advertisement(&packet.payload) else {
                continue;
            };
            let claim = claims.into_iter().find(|claim| claim.address == self.address);
            if sender.node == self.own.node {
                self.was_held = Some(claim.is_some());
                // A former leader that was frozen claims the address until it learns of its successor. The handover then begins again.
                if let Some(term) = &mut self.term
                    && claim.is_some()
                    && term.held_since.is_some()
                    && term.mac != packet.from
                {
                    term.held_since = Some(now);
                    term.held_for = Some(Duration::ZERO);
                }
            } else if let Some(claim) = claim
                && let Some(term) = &mut self.term
                && term.link == packet.link
                && sender.is_foreign_to(self.own)
                && term.election.receive_foreign(claim, self.own.cluster > sender.cluster, now)
            {
                term.conflict = Some((packet.from, now));
            }
        }
    }

    fn begin_term(&self, link: &Link, now: Instant) -> Result<Term, AnnounceError> {
        let neighbours = PacketSocket::open(if self.address.is_ipv4() { packets::ARP } else { packets::IPV6 })?;
        let mut election = Election::new(self.own.node, now);
        election.set_candidates(&[(self.address, Fitness::default())].into(), |_| false, now);
        if self.was_held == Some(true) {
            election.resume(self.address, now);
        }
        Ok(Term {
            link: link.index,
            mac: link.mac,
            election,
            neighbours,
            held_since: None,
            held_for: None,
            conflict: None,
        })
    }

    /// Probes for the virtual IP until it is known to be free. From then on, adds it to the interface or renews it there, and announces it.
    ///
    /// # Errors
    ///
    /// Returns [`AnnounceError::InUse`] if another machine also has the address. The machine that had the address first keeps it, and that
    /// may be this one, so keep calling this method after that error.
    pub async fn hold(&mut self) -> Result<(), AnnounceError> {
        let links = links::read();
        let address = self.address;
        let link = links::find(&links, address, self.interface.as_deref())?;
        link.check()?;
        if self.term.as_ref().is_some_and(|term| term.link != link.index) {
            self.release().await;
        }
        self.receive_advertisements();
        let now = Instant::now();
        let term = self.term.take().map_or_else(|| self.begin_term(link, now), Ok)?;
        let term = self.term.insert(term);
        let held_before = term.held_since.is_some();
        let outgoing = term.step(address, &links, now);
        let conflict = term.conflict;
        if term.held_since.is_some() {
            let added = self.request(link.index).replace().execute().await;
            added.map_err(step(format!("add {address} to {}", link.name)))?;
            if !held_before {
                tracing::info!(%address, interface = link.name, "holding the virtual IP address");
            }
        } else {
            self.advertisements.send(link.index, &packets::advertisement(self.own, &[]));
            if held_before {
                self.remove(link.index).await;
            }
        }
        for packet in outgoing.packets(self.own, link.mac) {
            self.advertisements.send(link.index, &packet);
        }
        conflict.map_or(Ok(()), |(host, _)| Err(AnnounceError::InUse(address, host)))
    }

    /// Gives the virtual IP address up, if this machine holds it or probes for it.
    pub async fn release(&mut self) {
        let Some(term) = self.term.take() else {
            return;
        };
        self.was_held = Some(term.held_since.is_some());
        if term.held_since.is_some() {
            self.remove(term.link).await;
        }
    }

    /// Removes the address from the interface. If that fails, the address expires by itself.
    async fn remove(&self, link: u32) {
        let message = self.request(link).message_mut().clone();
        let _ = self.netlink.address().del(message).execute().await;
        tracing::info!(address = %self.address, "released the virtual IP address");
    }

    fn request(&self, link: u32) -> AddressAddRequest {
        extra_address(&self.netlink, link, self.address, LABEL, LIFETIME_SECONDS)
    }
}

impl Term {
    /// Runs the election. A holder ignores other hosts while its predecessor may still respond, and then probes and yields to them. After
    /// that it only reports them, because they came later.
    fn step(&mut self, address: IpAddr, links: &[Link], now: Instant) -> Outgoing {
        let is_handover = self.held_for.is_some_and(|time| time < HANDOVER_TIME);
        let is_confirmed = self.held_for.is_some_and(|time| time >= HANDOVER_TIME + REPLY_TIMEOUT);
        let from_other_host = self.neighbours.waiting().into_iter().find(|packet| {
            packet.link == self.link
                && packets::asserted_address(&packet.payload) == Some(address)
                && links.iter().all(|own| own.mac != packet.from)
        });
        if let Some(packet) = from_other_host.filter(|_| !is_handover) {
            self.conflict = Some((packet.from, now));
            if !is_confirmed {
                self.election.conflict(address, now);
            }
        }
        let mut outgoing = self.election.step(now);
        self.held_since = self.election.holds(address).then_some(self.held_since.unwrap_or(now));
        self.held_for = self.held_since.map(|since| now - since);
        if let Some(held_for) = self.held_for {
            self.conflict.take_if(|(_, heard)| now - *heard >= REPLY_TIMEOUT);
            if held_for >= HANDOVER_TIME && (!is_confirmed || self.conflict.is_some()) {
                outgoing.probe.push(address);
            }
        }
        outgoing
    }
}
