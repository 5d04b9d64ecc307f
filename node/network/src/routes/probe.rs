//! Sends and answers probes, which are UDP packets between the gateway addresses of two nodes' pod networks.
//!
//! This module builds the packets itself, so that each takes the network path that it tests, regardless of the routing table. To the
//! network a probe looks like pod traffic: it is either a packet with a pod network address that is sent directly on the link, or a VXLAN
//! packet. This module must not depend on the node's routes.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use ipnet::IpNet;
use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, setsockopt, socket, sockopt};
use tokio::io::ReadBuf;
use tokio::net::UdpSocket;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::plan::{Candidate, Finding, Findings, Path, Peer, State, Trial};
use super::survey::{Survey, TIMEOUT};
use super::{RoutesConfig, vxlan};
use crate::checkpoint::Checkpoint;
use crate::error::NetworkError;
use crate::family::IpFamily;
use crate::probe_directory::ProbeDirectory;

/// The UDP port on which nodes send each other connectivity probes and answer them.
pub(crate) const PORT: u16 = cluster_settings::ports::PROBES;
/// The lowest of the random UDP source ports of the probes between nodes. With random ports each probe is a new flow, as a pod's connection
/// is, so a stateful firewall does not mistake it for a reply to the other node's probe.
const FIRST_SOURCE_PORT: u16 = 0xc000;
/// The interval between two probes of the path to another node in a small cluster.
const MIN_PERIOD: Duration = Duration::from_secs(10);
/// The average time between two path probes that this node sends to other nodes in a large cluster. Each other node is therefore probed
/// once per this interval multiplied by the number of nodes.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of other nodes to which this node sends connectivity probes in one second.
const MAX_PER_SECOND: usize = 64;
/// The size of the probe socket's buffer. Packets to a node that is down wait in it until ARP gives up, and must not block others.
const BUFFER_BYTES: usize = 4 << 20;
const MAGIC: [u8; 4] = *b"xbp1";
const MESSAGE_BYTES: usize = 30;
/// The value of `kind` that marks a connectivity probe message between nodes as an answer. Any other value marks a probe, and identifies
/// the network path over which it was sent.
const ANSWER: u8 = 0;
/// The value of `option` in a probe that tries `vxlan-filter`. A node that has no such filter returns it unchanged.
const TRIAL: u8 = 254;
/// The value of `option` in the answer to such a probe.
const TRIAL_PASSED: u8 = 255;

/// This node's pod CIDRs, and the peers that it probes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Targets {
    /// This node's pod CIDRs. Probes between nodes use the gateway addresses of these CIDRs, so the list is empty until the node has those
    /// addresses.
    pub(super) own: Vec<IpNet>,
    pub(super) peers: Vec<Peer>,
    /// See [`super::plan::Plan::sources`].
    pub(super) sources: Vec<IpAddr>,
}

/// Returns the bridge address of the node that has this pod CIDR.
pub(super) fn address(pod_cidr: IpNet) -> IpAddr {
    match pod_cidr.network() {
        IpAddr::V4(ip) => Ipv4Addr::from(ip.to_bits() | 1).into(),
        IpAddr::V6(ip) => Ipv6Addr::from(ip.to_bits() | 1).into(),
    }
}

#[derive(Debug, Clone, Copy)]
struct Message {
    kind: u8,
    option: u8,
    nonce: u64,
    /// In an answer, the address of the node's probe pod.
    probe_pod: Option<IpAddr>,
}

impl Message {
    fn kind_of(path: Path) -> u8 {
        match path {
            Path::Direct => 1,
            Path::Vxlan(IpAddr::V4(_)) => 2,
            Path::Vxlan(IpAddr::V6(_)) => 3,
            Path::WireGuard => 4,
        }
    }

    fn parse(bytes: &[u8]) -> Option<Message> {
        let ([kind, option], rest) = bytes.strip_prefix(&MAGIC)?.split_first_chunk()?;
        let (nonce, rest) = rest.split_first_chunk()?;
        let probe_pod = Ipv6Addr::from(*rest.first_chunk::<16>()?).to_canonical();
        let probe_pod = (!probe_pod.is_unspecified()).then_some(probe_pod);
        Some(Message { kind: *kind, option: *option, nonce: u64::from_be_bytes(*nonce), probe_pod })
    }

    /// Builds the IP packet of a connectivity probe or its answer. The packet is padded to `size` bytes, and must not be fragmented.
    fn packet(self, from: IpAddr, to: IpAddr, size: u32) -> Vec<u8> {
        const UDP: u8 = 17;
        let octets = |ip| match ip {
            IpAddr::V4(ip) => ip.octets().to_vec(),
            IpAddr::V6(ip) => ip.octets().to_vec(),
        };
        let addresses = [octets(from), octets(to)].concat();
        let header_bytes: u16 = if to.is_ipv4() { 20 } else { 40 };
        let total = u16::try_from(size).unwrap_or(u16::MAX).max(header_bytes + 8 + MESSAGE_BYTES as u16);
        let (length, port) = ((total - header_bytes).to_be_bytes(), PORT.to_be_bytes());
        let source = FIRST_SOURCE_PORT | RandomState::new().hash_one(self.nonce) as u16;
        let probe_pod = match self.probe_pod {
            Some(IpAddr::V4(address)) => address.to_ipv6_mapped(),
            Some(IpAddr::V6(address)) => address,
            None => Ipv6Addr::UNSPECIFIED,
        };
        let mut udp = [
            &source.to_be_bytes()[..],
            &port,
            &length,
            &[0, 0],
            &MAGIC,
            &[self.kind, self.option],
            &self.nonce.to_be_bytes(),
            &probe_pod.octets(),
        ]
        .concat();
        // The padding is zeros, which add nothing to the sum.
        let sum = checksum(&[&addresses[..], &[0, UDP], &length, &udp].concat());
        udp[6..8].copy_from_slice(&if sum == [0, 0] { [0xff, 0xff] } else { sum });
        let mut packet = if to.is_ipv4() {
            let mut header =
                [&[0x45, 0][..], &total.to_be_bytes(), &[0, 0, 0x40, 0, 64, UDP, 0, 0], &addresses].concat();
            let sum = checksum(&header);
            header[10..12].copy_from_slice(&sum);
            header
        } else {
            [&[0x60, 0, 0, 0][..], &length, &[UDP, 64], &addresses].concat()
        };
        packet.extend(udp);
        packet.resize(total.into(), 0);
        packet
    }
}

/// The Internet checksum of an even number of bytes.
fn checksum(bytes: &[u8]) -> [u8; 2] {
    let words = bytes.chunks_exact(2).map(|pair| u16::from_be_bytes([pair[0], pair[1]]));
    let sum = words.fold(0_u16, |sum, word| {
        let (sum, carry) = sum.overflowing_add(word);
        sum + u16::from(carry)
    });
    (!sum).to_be_bytes()
}

/// Where this node's VXLAN packets come from.
#[derive(Default)]
struct Origin {
    config: RoutesConfig,
    sources: Vec<IpAddr>,
}

impl Origin {
    /// Opens a socket that sends as the VXLAN device does, or for a trial as it would with `vxlan-filter`.
    fn open(&self, family: IpFamily, is_trial: bool) -> std::io::Result<std::net::UdpSocket> {
        let sources = if self.config.vxlan_filter || is_trial { &self.sources[..] } else { &[] };
        let socket = std::net::UdpSocket::bind((family.address(sources).unwrap_or(vxlan::any_address(family)), 0))?;
        socket.set_nonblocking(true)?;
        if let Some(name) = self.config.vxlan_interface() {
            setsockopt(&socket, sockopt::BindToDevice, &name.into())?;
        }
        Ok(socket)
    }
}

#[derive(Default)]
struct Sockets {
    own: Vec<IpNet>,
    listeners: Vec<UdpSocket>,
    /// For each IP family, a raw socket that sends complete IP packets via a given address.
    senders: BTreeMap<IpFamily, std::net::UdpSocket>,
}

impl Sockets {
    async fn open(own: &[IpNet]) -> std::io::Result<Sockets> {
        let mut sockets = Sockets { own: own.to_vec(), ..Sockets::default() };
        for cidr in own {
            let listener = UdpSocket::bind((address(*cidr), PORT)).await?;
            let _ = setsockopt(&listener, sockopt::RcvBufForce, &BUFFER_BYTES);
            sockets.listeners.push(listener);
        }
        for (family, domain) in [(IpFamily::V4, AddressFamily::Inet), (IpFamily::V6, AddressFamily::Inet6)] {
            let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
            let raw = match socket(domain, SockType::Raw, flags, SockProtocol::Raw) {
                Err(nix::Error::EAFNOSUPPORT) => continue,
                raw => raw?,
            };
            let _ = setsockopt(&raw, sockopt::SndBufForce, &BUFFER_BYTES);
            // It is never read.
            let _ = setsockopt(&raw, sockopt::RcvBuf, &0);
            sockets.senders.insert(family, raw.into());
        }
        Ok(sockets)
    }

    /// Sends a probe or an answer to a peer over the path `by`, and returns the number of bytes sent. Returns `None` if the packet cannot
    /// be sent, which is treated like a lost packet.
    fn send(&self, origin: &Origin, peer: &Peer, pods: IpNet, by: Candidate, message: Message) -> Option<usize> {
        let own = IpFamily::of(pods.addr()).cidr(&self.own)?;
        let packet = message.packet(address(own), address(pods), by.mtu);
        let via = match by.path {
            Path::Direct => peer.next_hop(pods)?.0,
            Path::WireGuard => address(pods),
            Path::Vxlan(to) => {
                let is_trial = message.option == TRIAL;
                let mac = if is_trial { vxlan::TRIAL_MAC } else { vxlan::mac(&self.own) };
                let socket = origin.open(IpFamily::of(to), is_trial).ok()?;
                return socket.send_to(&vxlan::encapsulate(mac, peer.mac, &packet), (to, vxlan::PORT)).ok();
            }
        };
        self.senders.get(&IpFamily::of(via))?.send_to(&packet, (via, 0)).ok()
    }

    async fn receive(&self) -> Option<(Message, IpAddr)> {
        std::future::poll_fn(|context| {
            for listener in &self.listeners {
                let mut bytes = [0; MESSAGE_BYTES];
                let mut buffer = ReadBuf::new(&mut bytes);
                if let Poll::Ready(from) = listener.poll_recv_from(context, &mut buffer) {
                    return Poll::Ready(Message::parse(buffer.filled()).zip(from.ok().map(|from| from.ip())));
                }
            }
            Poll::Pending
        })
        .await
    }
}

#[derive(Default)]
struct Prober {
    sockets: Sockets,
    origin: Origin,
    surveys: BTreeMap<String, Survey>,
    /// Identifies the sender of a connectivity probe. It maps each source address that other nodes use for probes to the node's name and to
    /// its pod CIDR that contains the address.
    senders: BTreeMap<IpAddr, (String, IpNet)>,
    random: RandomState,
    probe_pods: Arc<ProbeDirectory>,
}

impl Prober {
    fn retarget(&mut self, peers: Vec<Peer>, known: &Findings, now: Instant) {
        let mut old = std::mem::take(&mut self.surveys);
        self.senders.clear();
        for peer in peers {
            let name = peer.name.clone();
            let senders = peer.pod_cidrs.iter().map(|cidr| (address(*cidr), (name.clone(), *cidr)));
            self.senders.extend(senders);
            let kept = old.remove(&name).filter(|survey| survey.peer == peer);
            let mut finding = known.get(&name).copied().unwrap_or_default();
            if !peer.is_ready {
                // Its silence was no fault of the path.
                finding = Finding { state: Default::default(), ..finding };
            }
            self.surveys.insert(name, kept.unwrap_or_else(|| Survey::new(peer, finding, now)));
        }
        let is_ready = |name: &String| self.surveys.get(name).is_some_and(|survey| survey.peer.is_ready);
        self.probe_pods.others.lock().retain(|(name, _), _| is_ready(name));
    }

    /// Sends the probe packets that are due to test the network paths to other nodes. The node whose probes are the most overdue comes
    /// first.
    fn tick(&mut self, now: Instant) {
        let count = u32::try_from(self.surveys.len()).unwrap_or(u32::MAX);
        let period = MIN_PERIOD.max(CHECK_INTERVAL * count);
        let mut due: Vec<_> = self.surveys.values_mut().filter(|s| s.due <= now).collect();
        due.sort_by_key(|survey| survey.due);
        for survey in due.into_iter().take(MAX_PER_SECOND) {
            let nonce = self.random.hash_one((now, &survey.peer.name));
            let probes = survey.advance(now, period, nonce).to_vec();
            if matches!(survey.finding.state, State::Silent | State::Broken) {
                self.probe_pods.others.lock().retain(|(name, _), _| *name != survey.peer.name);
            }
            let mut probes = Vec::from_iter((0..).zip(probes));
            if let Some(path @ Path::Vxlan(_)) = survey.finding.path
                && !self.origin.config.vxlan_filter
                && probes.iter().any(|(_, by)| by.path == path)
            {
                probes.push((TRIAL, Candidate { path, mtu: 0 }));
            }
            for (option, by) in probes {
                let message = Message { kind: Message::kind_of(by.path), option, nonce: survey.nonce, probe_pod: None };
                for pods in &survey.peer.pod_cidrs {
                    self.sockets.send(&self.origin, &survey.peer, *pods, by, message);
                }
            }
        }
    }

    fn handle(&mut self, message: Message, from: IpAddr) -> Option<()> {
        let (name, pods) = self.senders.get(&from)?;
        let survey = self.surveys.get_mut(name)?;
        let family = IpFamily::of(from);
        if message.kind == ANSWER {
            if message.nonce == survey.nonce && survey.peer.is_ready {
                self.probe_pods.record(name, family, message.probe_pod.filter(|address| pods.contains(address)));
            }
            match message.option {
                TRIAL => survey.answer_trial(message.nonce, Trial::Pending),
                TRIAL_PASSED => survey.answer_trial(message.nonce, Trial::Passed),
                option => survey.answer(message.nonce, option.into(), from.is_ipv4()),
            }
            return Some(());
        }
        survey.heard(Instant::now());
        let option = if message.option == TRIAL { TRIAL_PASSED } else { message.option };
        // Behind NAT the probe does not tell which address leads back: each gets the answer.
        for by in &survey.peer.candidates {
            if Message::kind_of(by.path) == message.kind {
                let answer =
                    Message { kind: ANSWER, option, probe_pod: family.address(&self.probe_pods.own.lock()), ..message };
                self.sockets.send(&self.origin, &survey.peer, *pods, Candidate { mtu: 0, ..*by }, answer);
            }
        }
        Some(())
    }
}

/// Probes the network paths to the other nodes in `targets`, publishes the results in `findings`, and also saves them in `checkpoint`. It
/// returns only if the port for probes cannot be opened.
pub(super) async fn run(
    config: &RoutesConfig,
    mut targets: watch::Receiver<Targets>,
    findings: &watch::Sender<Findings>,
    checkpoint: &Checkpoint,
    probe_pods: Arc<ProbeDirectory>,
) -> Result<(), NetworkError> {
    let origin = Origin { config: config.clone(), sources: Vec::new() };
    let mut prober = Prober { origin, probe_pods, ..Prober::default() };
    let mut tick = Instant::now();
    loop {
        tokio::select! {
            Ok(()) = targets.changed() => {
                let Targets { own, peers, sources } = targets.borrow_and_update().clone();
                prober.origin.sources = sources;
                if own != prober.sockets.own {
                    prober.sockets = Sockets::default();
                    let opened = Sockets::open(&own).await;
                    prober.sockets = opened.map_err(|source| NetworkError::ProbePort { port: PORT, source })?;
                }
                prober.retarget(peers, &findings.borrow(), Instant::now());
                if prober.surveys.is_empty() && !own.is_empty() {
                    record(&prober, findings, checkpoint).await;
                }
            }
            received = prober.sockets.receive() => {
                received.and_then(|(message, from)| prober.handle(message, from));
            }
            () = sleep_until(tick), if !prober.surveys.is_empty() => {
                let now = Instant::now();
                tick = now + TIMEOUT;
                prober.tick(now);
                record(&prober, findings, checkpoint).await;
            }
        }
    }
}

async fn record(prober: &Prober, findings: &watch::Sender<Findings>, checkpoint: &Checkpoint) {
    let current = prober.surveys.iter().map(|(name, survey)| (name, &survey.finding));
    if current.eq(findings.borrow().iter()) {
        return;
    }
    let new: Findings = prober.surveys.iter().map(|(name, s)| (name.clone(), s.finding)).collect();
    let old = findings.send_replace(new.clone());
    let mut has_moved = false;
    for (node, Finding { path, mtu, .. }) in &new {
        if let Some(path) = path
            && old.get(node).is_none_or(|old| (old.path, old.mtu) != (Some(*path), *mtu))
        {
            tracing::info!(node, ?path, mtu, "found the path to a node's pods");
            has_moved = true;
        }
    }
    if has_moved {
        let checkpoint = checkpoint.clone();
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || checkpoint.save(&new)).await {
            tracing::warn!(%error, "failed to save the paths to other nodes");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answer_names_the_probe_pod() {
        for pod in ["10.42.1.254", "fd42::3fe"].map(|text| text.parse::<IpAddr>().unwrap()) {
            let packet = Message { kind: ANSWER, option: 1, nonce: 7, probe_pod: Some(pod) }.packet(pod, pod, 0);
            let message = Message::parse(&packet[packet.len() - MESSAGE_BYTES..]).unwrap();
            assert_eq!((message.nonce, message.probe_pod), (7, Some(pod)));
        }
    }

    #[test]
    fn a_node_in_a_large_cluster_sends_about_one_probe_per_second_to_test_paths_to_other_nodes() {
        let peers = (0..2000_u32).map(|n| Peer {
            name: n.to_string(),
            pod_cidrs: vec![IpNet::new(Ipv4Addr::from(0x0a00_0000 + (n << 8)).into(), 24).expect("a network")],
            candidates: vec![Candidate { path: Path::Direct, mtu: 1500 }],
            ..Peer::default()
        });
        let (mut prober, mut now) = (Prober::default(), Instant::now());
        prober.retarget(peers.collect(), &Findings::new(), now);
        let mut counts = Vec::new();
        for _ in 0..2300 {
            let before: Vec<_> = prober.surveys.values().map(|survey| survey.nonce).collect();
            prober.tick(now);
            let all = prober.surveys.values_mut().zip(before);
            let probed = all.filter(|(survey, before)| survey.nonce != *before);
            counts.push(probed.map(|(survey, _)| survey.answer(survey.nonce, 0, true)).count());
            now += TIMEOUT;
        }
        assert!(prober.surveys.values().all(|survey| survey.finding.state == State::Working));
        assert_eq!(counts.iter().max(), Some(&MAX_PER_SECOND));
        assert_eq!(counts[300..].iter().sum::<usize>(), 2000);
    }
}
