//! Announces the pool addresses of LoadBalancer Services.
//!
//! No interface gets them: the agent responds to ARP and NDP, and the proxy's rules take the packets that then come. So an address goes
//! with the process, is never a source address, and leads to no port of the node.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, UdpSocket};
use std::sync::Arc;

use sha2::{Digest, Sha256};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::AnnounceError;
use super::election::Election;
use super::links::{self, Link};
use super::packets::{self, Request};
use super::socket::{PacketSocket, Received, join_solicited_node_group};
use crate::agent::NodeAgent;
use crate::kernel::notifications::LinkWatch;
use crate::local_node::LocalNode;
use crate::services::{Key, ServiceCache, ServiceState};

/// What the announcements are made from.
pub(crate) struct Pool {
    pub(crate) node_name: String,
    /// For addresses that are in no subnet of this node.
    pub(crate) interface: Option<String>,
    pub(crate) services: Arc<ServiceCache>,
    /// The checkpoint, which counts until a master responds.
    pub(crate) saved: Option<ServiceState>,
    pub(crate) node: watch::Receiver<LocalNode>,
    pub(crate) agent: Arc<dyn NodeAgent>,
}

/// The addresses that this node may hold, each with one of its Services.
type Candidates = BTreeMap<IpAddr, Key>;

/// Runs for ever. It has neither sockets nor timers while there is no address to hold.
pub(crate) async fn run(mut pool: Pool) -> Result<(), AnnounceError> {
    let mut progress = pool.services.progress();
    let mut announcer: Option<Announcer> = None;
    loop {
        let candidates = pool.candidates();
        if announcer.is_none() && !candidates.is_empty() {
            announcer = Some(Announcer::open(&pool.node_name)?);
        }
        if let Some(announcer) = announcer.as_mut().filter(|a| a.candidates != candidates) {
            announcer.candidates = candidates;
            announcer.place(&pool)?;
        }
        announcer.take_if(|announcer| announcer.candidates.is_empty());
        loop {
            let event = async {
                match &mut announcer {
                    Some(announcer) => announcer.serve_until_links_change().await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                Ok(()) = progress.changed() => break,
                Ok(()) = pool.node.changed() => break,
                served = event => served?,
            }
            if let Some(announcer) = &mut announcer {
                announcer.place(&pool)?;
            }
        }
    }
}

impl Pool {
    fn candidates(&mut self) -> Candidates {
        self.saved.take_if(|_| self.services.synced());
        let node = self.node.borrow().clone();
        match &self.saved {
            _ if node.excluded || !node.eligible => Candidates::new(),
            Some(saved) => candidates(saved, &self.node_name),
            None => candidates(&self.services.state(), &self.node_name),
        }
    }
}

/// With `externalTrafficPolicy: Local` the node needs a ready endpoint, for every Service that shares the address.
fn candidates(state: &ServiceState, node: &str) -> Candidates {
    let (mut all, mut barred) = (Candidates::new(), BTreeSet::new());
    for service in state.services().filter(|service| service.pool_address) {
        let key = service.key();
        for address in &service.load_balancer_ips {
            let endpoints = state.slices(&key).flat_map(|slice| &slice.endpoints);
            let mut local = endpoints.filter(|e| e.ready && e.node.as_deref() == Some(node));
            if service.external_local && !local.any(|e| e.address.is_ipv4() == address.is_ipv4()) {
                barred.insert(*address);
            }
            all.insert(*address, key.clone());
        }
    }
    all.retain(|address, _| !barred.contains(address));
    all
}

/// The sockets, and an election on each link that has had a candidate.
struct Announcer {
    node: u64,
    candidates: Candidates,
    segments: BTreeMap<u32, Segment>,
    /// Those of which an Event has said that they have no link.
    unplaced: BTreeSet<IpAddr>,
    links: LinkWatch,
    advertisements: PacketSocket,
    arp: PacketSocket,
    /// Only with IPv6 addresses: the kernel shows it every IPv6 packet.
    ndp: Option<PacketSocket>,
}

struct Segment {
    link: Link,
    election: Election,
    /// With the membership in its multicast group for an IPv6 address.
    held: BTreeMap<IpAddr, Option<UdpSocket>>,
}

impl Announcer {
    fn open(node_name: &str) -> Result<Announcer, AnnounceError> {
        let hash = Sha256::digest(node_name);
        Ok(Announcer {
            node: u64::from_be_bytes(std::array::from_fn(|at| hash[at])),
            candidates: Candidates::new(),
            segments: BTreeMap::new(),
            unplaced: BTreeSet::new(),
            links: LinkWatch::new()?,
            advertisements: PacketSocket::open(packets::ELECTION)?,
            arp: PacketSocket::open(packets::ARP)?,
            ndp: None,
        })
    }

    /// Gives each candidate to the election on its link, if that is up.
    fn place(&mut self, pool: &Pool) -> Result<(), AnnounceError> {
        let (links, now) = (links::read(), Instant::now());
        let mut placed: BTreeMap<u32, BTreeSet<IpAddr>> = BTreeMap::new();
        let reported = std::mem::take(&mut self.unplaced);
        for (address, service) in &self.candidates {
            match links::find(&links, *address, pool.interface.as_deref()) {
                Ok(link) if link.check().is_err() => {}
                Ok(link) => {
                    placed.entry(link.index).or_default().insert(*address);
                    let segment = self.segments.entry(link.index).or_insert_with(|| Segment {
                        link: link.clone(),
                        election: Election::new(self.node, now),
                        held: BTreeMap::new(),
                    });
                    segment.link.clone_from(link);
                }
                Err(error) => {
                    self.unplaced.insert(*address);
                    if !reported.contains(address) {
                        let message = format!("Node {} cannot announce: {error}", pool.node_name);
                        let agent = &pool.agent;
                        agent.record_service_warning(service, "AnnounceFailed", message);
                    }
                }
            }
        }
        for (index, segment) in &mut self.segments {
            let addresses = placed.get(index).cloned().unwrap_or_default();
            segment.election.set_candidates(&addresses, now);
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

    /// Cancel safe.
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
        if let Some(segment) = self.segments.get_mut(&packet.link)
            && let Some((sender, claims)) = packets::parse_advertisement(&packet.payload)
            && sender != self.node
        {
            segment.election.receive(sender, &claims, Instant::now());
        }
    }

    fn respond(&self, packet: &Received, parse: fn(&[u8]) -> Option<Request>) {
        if let Some(Segment { link, election, .. }) = self.segments.get(&packet.link)
            && let Some(request) = parse(&packet.payload)
            && election.holds(request.target, Instant::now())
        {
            let response = request.response(link.mac, packet.from);
            self.arp.send(link.index, &response);
        }
    }

    fn step(&mut self) -> Result<(), AnnounceError> {
        for segment in self.segments.values_mut() {
            let outgoing = segment.election.step(Instant::now());
            segment.record_held()?;
            let announcements = outgoing.announce.iter();
            let announcements = announcements.map(|a| packets::announcement(*a, segment.link.mac));
            for packet in packets::advertisements(self.node, &outgoing.claims).chain(announcements)
            {
                self.advertisements.send(segment.link.index, &packet);
            }
        }
        Ok(())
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
