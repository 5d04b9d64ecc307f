//! Announces the pool addresses of LoadBalancer Services.
//!
//! No interface gets them: the agent responds to ARP and NDP, and the proxy's rules take the packets that then come. So an address goes
//! with the process, is never a source address, and leads to no port of the node.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use sha2::{Digest, Sha256};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::AnnounceError;
use super::candidates::{Candidates, Fitness, OwnState, candidates};
use super::election::Election;
use super::links::{self, Link};
use super::packets::{self, Mac, Request};
use super::socket::{PacketSocket, Received, join_solicited_node_group};
use crate::agent::NodeAgent;
use crate::kernel::notifications::LinkWatch;
use crate::local_node::LocalNode;
use crate::routes::{Balancing, Published};
use crate::services::{ServiceCache, ServiceState};

/// For so long after its last advertisement, a host's ARP and NDP packets are no conflict: the election decides.
const PEER_TIMEOUT: Duration = Duration::from_secs(5);
/// Advertisements are not authenticated, so their senders need a limit.
const MAX_PEERS: usize = 4096;
/// The time between two Events about one conflict.
const REPORT_INTERVAL: Duration = Duration::from_secs(600);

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
    pub(crate) health: health::Health,
    /// Says which nodes this one does not reach.
    pub(crate) routes: watch::Receiver<Option<Published>>,
    /// Gets the addresses that this node holds.
    pub(crate) balancing: watch::Sender<Balancing>,
}

/// Runs for ever. It has neither sockets nor timers while there is no address to hold.
pub(crate) async fn run(mut pool: Pool) -> Result<(), AnnounceError> {
    let mut progress = pool.services.progress();
    let mut announcer: Option<Announcer> = None;
    loop {
        let problems = pool.health.problems();
        let candidates = pool.candidates(&problems);
        if announcer.is_none() && !candidates.is_empty() {
            announcer = Some(Announcer::open(&pool)?);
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
                Ok(()) = pool.routes.changed() => break,
                _ = pool.health.changed_from(&problems) => break,
                served = event => served?,
            }
            if let Some(announcer) = &mut announcer {
                announcer.place(&pool)?;
            }
        }
    }
}

impl Pool {
    fn candidates(&mut self, problems: &[health::Problem]) -> Candidates {
        self.saved.take_if(|_| self.services.synced());
        let node = self.node.borrow().clone();
        let routes = self.routes.borrow().clone().unwrap_or_default();
        let own = OwnState {
            name: &self.node_name,
            problems,
            is_synced: self.services.synced(),
            silent_nodes: &routes.silent_nodes,
        };
        match &self.saved {
            _ if node.excluded || !node.eligible => Candidates::new(),
            Some(saved) => candidates(saved, &own),
            None => candidates(&self.services.state(), &own),
        }
    }
}

/// The sockets, and an election on each link that has had a candidate.
struct Announcer {
    node: u64,
    candidates: Candidates,
    segments: BTreeMap<u32, Segment>,
    /// Those of which an Event has said that they have no link.
    unplaced: BTreeSet<IpAddr>,
    /// When each other node last advertised.
    peers: BTreeMap<Mac, Instant>,
    /// When an Event last said that another host has the address.
    conflicts: BTreeMap<IpAddr, Instant>,
    agent: Arc<dyn NodeAgent>,
    balancing: watch::Sender<Balancing>,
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
    fn open(pool: &Pool) -> Result<Announcer, AnnounceError> {
        let hash = Sha256::digest(&pool.node_name);
        Ok(Announcer {
            node: u64::from_be_bytes(std::array::from_fn(|at| hash[at])),
            candidates: Candidates::new(),
            segments: BTreeMap::new(),
            unplaced: BTreeSet::new(),
            peers: BTreeMap::new(),
            conflicts: BTreeMap::new(),
            agent: pool.agent.clone(),
            balancing: pool.balancing.clone(),
            links: LinkWatch::new()?,
            advertisements: PacketSocket::open(packets::ELECTION)?,
            arp: PacketSocket::open(packets::ARP)?,
            ndp: None,
        })
    }

    /// Gives each candidate to the election on its link, if that is up.
    fn place(&mut self, pool: &Pool) -> Result<(), AnnounceError> {
        let (links, now) = (links::read(), Instant::now());
        let mut placed: BTreeMap<u32, BTreeMap<IpAddr, Fitness>> = BTreeMap::new();
        let reported = std::mem::take(&mut self.unplaced);
        for (address, (service, fitness)) in &self.candidates {
            match links::find(&links, *address, pool.interface.as_deref()) {
                Ok(link) if link.check().is_err() => {}
                Ok(link) => {
                    placed
                        .entry(link.index)
                        .or_default()
                        .insert(*address, *fitness);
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
                        agent.record_warning(service.reference(), "AnnounceFailed", message);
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
            if self.peers.len() < MAX_PEERS {
                self.peers.insert(packet.from, Instant::now());
            }
        }
    }

    /// Before any decision: this process may not have run for a while.
    fn receive_waiting(&mut self) {
        for packet in self.advertisements.waiting() {
            self.receive(&packet);
        }
    }

    fn notice_conflict(&mut self, packet: &Received) -> Option<()> {
        let (address, now) = (packets::asserted_address(&packet.payload)?, Instant::now());
        let (service, _) = self.candidates.get(&address)?;
        let Segment { link, election, .. } = self.segments.get_mut(&packet.link)?;
        let is_known = packet.from == link.mac || self.peers.contains_key(&packet.from);
        if !is_known && election.conflict(address, now) && !self.conflicts.contains_key(&address) {
            self.conflicts.insert(address, now);
            let message = format!(
                "{}. Take the address out of --load-balancer-pool. If that host is a node, let the link of {} pass the Ethernet type {:#x}, \
                 by which nodes elect a holder",
                AnnounceError::InUse(address, packet.from),
                link.name,
                packets::ELECTION
            );
            tracing::warn!("{message}");
            self.agent
                .record_warning(service.reference(), "AddressConflict", message);
        }
        Some(())
    }

    fn respond(&mut self, packet: &Received, parse: fn(&[u8]) -> Option<Request>) {
        self.receive_waiting();
        self.notice_conflict(packet);
        if let Some(Segment { link, election, .. }) = self.segments.get(&packet.link)
            && let Some(request) = parse(&packet.payload)
            && election.holds(request.target)
        {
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
        for packet in self
            .ndp
            .as_ref()
            .map(PacketSocket::waiting)
            .unwrap_or_default()
        {
            self.respond(&packet, Request::from_ipv6);
        }
        self.peers.retain(|_, heard| heard.elapsed() < PEER_TIMEOUT);
        self.conflicts
            .retain(|_, reported| reported.elapsed() < REPORT_INTERVAL);
        for segment in self.segments.values_mut() {
            let outgoing = segment.election.step(Instant::now());
            segment.record_held()?;
            let announcements = outgoing.announce.iter();
            let announcements = announcements.map(|a| packets::announcement(*a, segment.link.mac));
            let probes = outgoing
                .probe
                .iter()
                .map(|a| packets::probe(*a, segment.link.mac));
            for packet in packets::advertisements(self.node, &outgoing.claims)
                .chain(announcements)
                .chain(probes)
            {
                self.advertisements.send(segment.link.index, &packet);
            }
        }
        let held = self
            .segments
            .values()
            .flat_map(|segment| segment.election.held())
            .collect();
        self.balancing
            .send_if_modified(|own| std::mem::replace(&mut own.announced, held) != own.announced);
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
