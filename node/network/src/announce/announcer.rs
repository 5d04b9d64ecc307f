//! Runs the elections for the pool addresses, and responds to ARP and NDP for those that this node holds.
//!
//! This module runs on [its own thread](super::thread). It must not take the locks of the agent's caches, or start a process, because
//! either can take a second on a busy node.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, UdpSocket};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use super::AnnounceError;
use super::candidates::{Candidates, Fitness};
use super::election::Election;
use super::identity::id_of;
use super::links::{self, Link, Links};
use super::packets::{self, Claim, Mac, Packet, Request, Sender};
use super::parked::{self, Parked, park, still_parked, unpark_all};
use super::socket::{PacketSocket, Received, join_solicited_node_group};
use crate::agent::NodeAgent;
use crate::checkpoint::Checkpoint;
use crate::routes::Balancing;

/// How often the agent must send [`Desired`] again while it has addresses.
pub(super) const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// The number of intervals without [`Desired`] after which the agent counts as hung. Its rules then follow no endpoints, so the node leaves
/// the elections.
const MAX_MISSED_REFRESHES: u32 = 3;
/// How long a host counts as an election peer after its last advertisement. A peer's ARP and NDP packets are not treated as an address
/// conflict, because the election decides which peer holds the address.
const PEER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a node still counts as the holder of a pool address after its last advertisement, as long as it keeps responding to ARP or NDP
/// for that address.
const HOLDER_TIMEOUT: Duration = Duration::from_secs(2 * parked::LIFETIME_SECONDS as u64);
/// The maximum number of other nodes that are tracked in the elections for load balancer addresses. A limit is needed because their
/// advertisement packets are not authenticated.
const MAX_PEERS: usize = 4096;
/// The minimum time between two Events about the same address conflict. For this long, the node also lists the address as unusable.
const REPORT_INTERVAL: Duration = Duration::from_secs(600);
/// The maximum number of unusable addresses that a node lists.
const MAX_UNUSABLE: usize = 256;

/// What the announcer should announce. Both sets are empty if this node must not announce any address.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Desired {
    /// The id that tells this cluster's advertisements from those of others on the link, or 0 while it is unknown.
    pub(super) cluster: u64,
    /// The pool addresses of all LoadBalancer Services.
    pub(super) addresses: BTreeSet<IpAddr>,
    pub(super) candidates: Candidates,
}

/// The node's settings and the announcer's outputs. [`super::Pool`] describes most of them.
#[derive(Clone)]
pub(super) struct Node {
    pub(super) name: String,
    pub(super) interface: Option<String>,
    pub(super) agent: Arc<dyn NodeAgent>,
    pub(super) balancing: watch::Sender<Balancing>,
    pub(super) parked: Checkpoint,
    /// The channel that publishes the addresses to park if the agent crashes.
    pub(super) forwarded: watch::Sender<Parked>,
}

/// Announces what `desired` has until `stop` is cancelled, and then parks the addresses that this node holds.
pub(super) async fn run(
    node: Node,
    desired: watch::Receiver<Desired>,
    stop: CancellationToken,
) -> Result<(), AnnounceError> {
    let (mut announcer, resumed) = (None, still_parked(&node.parked).await);
    // `serve` advertises the resumed addresses before it first waits, so the kernel responds for them until this process does.
    let serving = async { join(serve(&node, desired, &mut announcer, resumed), unpark_all(&node.parked)).await.0 };
    if let Some(outcome) = stop.run_until_cancelled(serving).await {
        return outcome;
    }
    let Some(mut announcer) = announcer else {
        return Ok(());
    };
    let held = announcer.forwarded();
    // Parking can wait for the kernel, and one probe without a response gives an address to another node.
    let responding = async {
        while announcer.serve_until_links_change().await.is_ok() {}
        std::future::pending::<()>().await;
    };
    tokio::select! {
        () = park(&held, &node.parked) => {}
        () = responding => {}
    }
    Ok(())
}

async fn serve(
    node: &Node,
    mut desired: watch::Receiver<Desired>,
    announcer: &mut Option<Announcer>,
    mut resumed: Parked,
) -> Result<(), AnnounceError> {
    let mut is_hung = false;
    loop {
        let Desired { cluster, addresses, mut candidates } = desired.borrow_and_update().clone();
        if is_hung {
            tracing::warn!("the agent hangs, so this node gives up its load balancer addresses until it runs again");
            candidates.clear();
        }
        let (expects_refresh, mut timeout) = (!candidates.is_empty(), pin!(refresh_timeout()));
        if announcer.is_none() && !addresses.is_empty() {
            *announcer = Some(Announcer::open(node.clone(), cluster)?);
        }
        let resumed = std::mem::take(&mut resumed);
        if let Some(announcer) = announcer {
            announcer.addresses = addresses;
            announcer.own.cluster = cluster;
            if announcer.candidates != candidates {
                announcer.candidates = candidates;
                announcer.place(&resumed)?;
            }
        }
        if announcer.take_if(|announcer| announcer.addresses.is_empty()).is_some() {
            node.balancing.send_modify(|own| own.unusable.clear());
        }
        is_hung = loop {
            let event = async {
                match announcer.as_mut() {
                    Some(announcer) => announcer.serve_until_links_change().await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                Ok(()) = desired.changed() => break false,
                () = &mut timeout, if expects_refresh => break true,
                served = event => served?,
            }
            if let Some(announcer) = announcer {
                announcer.place(&Parked::new())?;
            }
        };
    }
}

/// Waits until a refresh is overdue. It counts intervals, so that a pause of the whole process counts as only one.
async fn refresh_timeout() {
    for _ in 0..MAX_MISSED_REFRESHES {
        sleep(REFRESH_INTERVAL).await;
    }
}

/// The state of the announcer, which answers ARP and NDP for the addresses of the load balancer pool. It holds the packet sockets, and the
/// elections in which the nodes decide which of them announces each address. There is one election for each network interface on which this
/// node has been able to announce a pool address.
struct Announcer {
    own: Sender,
    /// The pool addresses of all LoadBalancer Services. They include those that this node may not hold now, because the node may be the
    /// next one to get a local endpoint of the Service, and may then hold its address.
    addresses: BTreeSet<IpAddr>,
    /// For each pool address, the MAC address of the node that last held it, and when that was last confirmed.
    holders: BTreeMap<IpAddr, (Mac, Instant)>,
    candidates: Candidates,
    segments: BTreeMap<u32, Segment>,
    /// The load balancer addresses that no network interface of this node can announce, and for which an Event has already reported that.
    unplaced: BTreeSet<IpAddr>,
    /// The time of the last election advertisement from each other node, keyed by the node's MAC address.
    peers: BTreeMap<Mac, Instant>,
    /// The time at which an Event last reported, for each address, that a host is using it or that its subnet reserves it.
    conflicts: BTreeMap<IpAddr, Instant>,
    node: Node,
    links: Links,
    advertisements: PacketSocket,
    arp: PacketSocket,
    /// The packet socket on which IPv6 neighbor discovery (NDP) is answered. It is open only while there are IPv6 load balancer addresses,
    /// because the kernel passes it every IPv6 packet.
    ndp: Option<PacketSocket>,
}

struct Segment {
    link: Link,
    election: Election,
    /// The load balancer addresses that this node holds on the network link. Each IPv6 address is mapped to the socket that keeps the node
    /// in that address's multicast group.
    held: BTreeMap<IpAddr, Option<UdpSocket>>,
}

impl Announcer {
    fn open(node: Node, cluster: u64) -> Result<Announcer, AnnounceError> {
        Ok(Announcer {
            own: Sender { node: id_of(&node.name), cluster },
            addresses: BTreeSet::new(),
            holders: BTreeMap::new(),
            candidates: Candidates::new(),
            segments: BTreeMap::new(),
            unplaced: BTreeSet::new(),
            peers: BTreeMap::new(),
            conflicts: BTreeMap::new(),
            node,
            links: Links::new()?,
            advertisements: PacketSocket::open(packets::ELECTION)?,
            arp: PacketSocket::open(packets::ARP)?,
            ndp: None,
        })
    }

    /// Adds each pool address that this node could hold to the election on the network interface where it would be announced. Skips
    /// interfaces that are down.
    fn place(&mut self, resumed: &Parked) -> Result<(), AnnounceError> {
        let (links, now) = (&self.links.current, Instant::now());
        let mut placed: BTreeMap<u32, BTreeMap<IpAddr, Fitness>> = BTreeMap::new();
        let reported = std::mem::take(&mut self.unplaced);
        for (address, (service, fitness)) in &self.candidates {
            match links::find(links, *address, self.node.interface.as_deref()) {
                Ok(link) if link.check().is_err() => {}
                Ok(link) => {
                    placed.entry(link.index).or_default().insert(*address, *fitness);
                    let segment = self.segments.entry(link.index).or_insert_with(|| Segment {
                        link: link.clone(),
                        election: Election::new(self.own.node, now),
                        held: BTreeMap::new(),
                    });
                    segment.link.clone_from(link);
                }
                Err(error) => {
                    self.unplaced.insert(*address);
                    // Another node may be in a subnet that this one lacks.
                    if !matches!(error, AnnounceError::NoSubnet(_)) {
                        self.conflicts.insert(*address, now);
                    }
                    if !reported.contains(address) {
                        let message = format!("Node {} cannot announce: {error}", self.node.name);
                        self.node.agent.record_warning(service.reference(), "AnnounceFailed", message);
                    }
                }
            }
        }
        for (index, segment) in &mut self.segments {
            let addresses = placed.get(index).cloned().unwrap_or_default();
            let is_recent = |(_, heard): &(Mac, Instant)| now - *heard < HOLDER_TIMEOUT;
            let had_holder = |address| self.holders.get(&address).is_some_and(is_recent);
            segment.election.set_candidates(&addresses, had_holder, now);
            for (_, address) in resumed.iter().filter(|(link, _)| link == index) {
                segment.election.resume(*address, now);
            }
        }
        if !self.candidates.keys().any(IpAddr::is_ipv6) {
            self.ndp = None;
        } else if self.ndp.is_none() {
            self.ndp = Some(PacketSocket::open(packets::IPV6)?);
        }
        self.step()?;
        self.segments.retain(|index, _| placed.contains_key(index));
        Ok(())
    }

    /// Runs the elections that decide which node announces each pool address, and responds to ARP and NDP requests. Returns when the
    /// machine's network interfaces change. It is cancel-safe.
    async fn serve_until_links_change(&mut self) -> Result<(), AnnounceError> {
        loop {
            let due = self.segments.values().map(|s| s.election.next_step()).min();
            let solicitation = async {
                match &self.ndp {
                    Some(socket) => socket.receive().await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = self.links.changed() => return Ok(()),
                () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => self.step()?,
                packet = self.advertisements.receive() => self.receive(&packet?),
                packet = self.arp.receive() => self.respond(&packet?, Request::from_arp),
                packet = solicitation => self.respond(&packet?, Request::from_ipv6),
            }
        }
    }

    fn receive(&mut self, packet: &Received) {
        if let Some((sender, claims)) = packets::parse_advertisement(&packet.payload) {
            self.receive_advertisement(packet, sender, &claims);
        } else if let Some((sender, parked)) = packets::parse_parked(&packet.payload)
            && !sender.is_foreign_to(self.own)
        {
            self.record_holder(packet.from, parked.into_iter());
        }
    }

    /// Records that the host `node` is a node of this cluster, and has `addresses`.
    fn record_holder(&mut self, node: Mac, addresses: impl Iterator<Item = IpAddr>) {
        let known = addresses.filter(|address| self.addresses.contains(address));
        self.holders.extend(known.map(|address| (address, (node, Instant::now()))));
        if self.peers.len() < MAX_PEERS {
            self.peers.insert(node, Instant::now());
        }
    }

    fn receive_advertisement(&mut self, packet: &Received, sender: Sender, claims: &[Claim]) {
        if sender.is_foreign_to(self.own) {
            self.receive_foreign(packet, sender, claims);
        } else if sender.node != self.own.node {
            self.record_holder(packet.from, claims.iter().map(|claim| claim.address));
            if let Some(segment) = self.segments.get_mut(&packet.link) {
                segment.election.receive(sender.node, claims, Instant::now());
            }
        }
    }

    fn receive_foreign(&mut self, packet: &Received, sender: Sender, claims: &[Claim]) {
        let keeps = self.own.cluster > sender.cluster;
        for claim in claims {
            let segment = self.segments.get_mut(&packet.link);
            if segment.is_some_and(|segment| segment.election.receive_foreign(*claim, keeps, Instant::now())) {
                let fix = "That host is a node of another cluster: give each cluster a --load-balancer-pool of its own";
                self.report_conflict(claim.address, packet.from, fix);
            }
        }
    }

    fn report_conflict(&mut self, address: IpAddr, host: Mac, fix: &str) {
        if let Some((service, _)) = self.candidates.get(&address)
            && !self.conflicts.contains_key(&address)
        {
            self.conflicts.insert(address, Instant::now());
            let message = format!("{}. {fix}", AnnounceError::InUse(address, host));
            tracing::warn!("{message}");
            self.node.agent.record_warning(service.reference(), "AddressConflict", message);
        }
    }

    /// Processes the election advertisements of other nodes that are queued in the socket. Call it before deciding which addresses this
    /// node holds, because this process may not have run for a while and may have missed some.
    fn receive_waiting(&mut self) {
        for packet in self.advertisements.waiting() {
            self.receive(&packet);
        }
    }

    fn notice_conflict(&mut self, packet: &Received) -> Option<()> {
        let (address, now) = (packets::asserted_address(&packet.payload)?, Instant::now());
        let Segment { link, election, .. } = self.segments.get_mut(&packet.link)?;
        let is_holder = self.holders.get(&address).is_some_and(|(mac, _)| *mac == packet.from);
        if packet.from == link.mac {
            return None;
        } else if is_holder || self.peers.contains_key(&packet.from) {
            election.holder_responded(address, now);
        } else if election.conflict(address, now) {
            let fix = format!(
                "Take the address out of --load-balancer-pool. If that host is a node, let the link of {} pass the Ethernet type {:#x}, \
                 by which nodes elect a holder",
                link.name,
                packets::ELECTION
            );
            self.report_conflict(address, packet.from, &fix);
        }
        Some(())
    }

    fn respond(&mut self, packet: &Received, parse: fn(&[u8]) -> Option<Request>) {
        self.receive_waiting();
        self.notice_conflict(packet);
        if let Some(Segment { link, election, .. }) = self.segments.get(&packet.link)
            && let Some(request) = parse(&packet.payload)
            && let Some(claim) = election.claim(request.target)
        {
            if request.is_probe() {
                self.advertisements.send(link.index, &packets::advertisement(self.own, &[claim]));
            }
            let response = request.response(link.mac, packet.from);
            self.arp.send(link.index, &response);
        }
    }

    fn step(&mut self) -> Result<(), AnnounceError> {
        self.receive_waiting();
        // The reply to a probe may be among them.
        for packet in self.arp.waiting() {
            self.respond(&packet, Request::from_arp);
        }
        for packet in self.ndp.as_ref().map(PacketSocket::waiting).unwrap_or_default() {
            self.respond(&packet, Request::from_ipv6);
        }
        self.peers.retain(|_, heard| heard.elapsed() < PEER_TIMEOUT);
        self.holders.retain(|_, (_, heard)| heard.elapsed() < HOLDER_TIMEOUT);
        self.conflicts
            .retain(|address, reported| reported.elapsed() < REPORT_INTERVAL || self.unplaced.contains(address));
        for segment in self.segments.values_mut() {
            let outgoing = segment.election.step(Instant::now());
            segment.record_held()?;
            let own = (segment.link.mac, Instant::now());
            self.holders.extend(segment.election.held().map(|address| (address, own)));
            // What drops the holder's broadcasts drops ours too.
            let direct = outgoing.probe.iter().filter_map(|address| {
                let (to, _) = *self.holders.get(address).filter(|(to, _)| *to != own.0)?;
                Some(Packet { to, ..packets::probe(*address, segment.link.mac) })
            });
            for packet in outgoing.packets(self.own, segment.link.mac).chain(direct) {
                self.advertisements.send(segment.link.index, &packet);
            }
        }
        let held = self.segments.values().flat_map(|segment| segment.election.held()).collect();
        self.node.balancing.send_if_modified(|own| std::mem::replace(&mut own.announced, held) != own.announced);
        let unusable = self.conflicts.keys().copied().filter(|address| !self.holders.contains_key(address));
        let unusable = unusable.take(MAX_UNUSABLE).collect();
        self.node.balancing.send_if_modified(|own| std::mem::replace(&mut own.unusable, unusable) != own.unusable);
        let forwarded = self.forwarded();
        self.node.forwarded.send_if_modified(|own| std::mem::replace(own, forwarded) != *own);
        Ok(())
    }

    /// Returns the pool addresses that this node holds and whose traffic its proxy rules keep forwarding even while the agent is down. Each
    /// comes with its network interface.
    fn forwarded(&self) -> Parked {
        let segments = self.segments.iter();
        segments.flat_map(|(link, segment)| segment.election.forwarded().map(|ip| (*link, ip))).collect()
    }
}

impl Segment {
    fn record_held(&mut self) -> std::io::Result<()> {
        let (mut before, interface) = (std::mem::take(&mut self.held), &self.link.name);
        for address in self.election.held() {
            let membership = match (before.remove(&address), address) {
                (Some(membership), _) => membership,
                (None, address) => {
                    tracing::info!(%address, interface, "announcing a load balancer address");
                    match address {
                        IpAddr::V4(_) => None,
                        IpAddr::V6(v6) => Some(join_solicited_node_group(v6, self.link.index)?),
                    }
                }
            };
            self.held.insert(address, membership);
        }
        for address in before.into_keys() {
            tracing::info!(%address, interface, "released a load balancer address");
        }
        Ok(())
    }
}
