//! Elects the node that holds each address on a link. The protocol resembles VRRP, but one advertisement covers all addresses of a node.
//! This module does no I/O.
//!
//! Only holders send advertisements. A candidate takes an address when nobody has advertised it for a timeout plus a delay; the higher the
//! candidate's priority for that address, the shorter the delay. Before that, it probes whether another host has the address (RFC 5227).
//!
//! Each node also has a penalty, which is higher the less fit it is to serve the address. If two nodes hold the same address, the one with
//! the higher penalty gives it up or, at equal penalties, the one with the lower priority. An address that has a holder moves only if a
//! difference in penalties persists.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use health::invariant;
use tokio::time::Instant;

use super::announcement_interval;
use super::candidates::{Fitness, NOT_FORWARDING, WITHOUT_MASTERS};
use super::packets::{self, Claim, Mac, Packet, Sender, as_ipv6};

const ADVERTISEMENT_INTERVAL: Duration = Duration::from_millis(300);
/// The time without an advertisement after which the node that holds an address counts as gone. It corresponds to three missed
/// advertisements.
const TIMEOUT: Duration = Duration::from_secs(1);
/// How long the node with the lowest election priority waits before it takes a load balancer address that has no holder. Nodes with a
/// higher priority wait less.
const MAX_DELAY: Duration = Duration::from_millis(300);

/// How long to wait for a reply when probing whether another host uses an IP address, in the case that the node that held the address has
/// stopped advertising it. A short wait is enough, because no other host can have used the address while that node held it.
const PROBE_TIMEOUT: Duration = Duration::from_millis(100);
/// The number of address conflict probes that a node sends before it takes a load balancer address that no node has held recently. This
/// number, `PROBE_INTERVAL` and `ANNOUNCE_WAIT` follow `PROBE_NUM`, `PROBE_MIN` and `ANNOUNCE_WAIT` of RFC 5227, because a sleeping host
/// that uses the address responds late.
const PROBE_NUM: u32 = 3;
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const ANNOUNCE_WAIT: Duration = Duration::from_secs(2);
/// The delay before an address is probed again after another host was found to be using it.
const CONFLICT_RETRY: Duration = Duration::from_secs(2);
/// How long an address is left to another cluster after its last advertisement. It outlasts a pulled cable or a reboot there, after which
/// that cluster's clients would otherwise reach this one.
const OTHER_CLUSTER_TIMEOUT: Duration = Duration::from_secs(600);
/// A node that holds a load balancer address announces it again when another host claims it, but only once in this period. At a second
/// conflict within the period, the node gives the address up (RFC 5227, 2.4 b).
const DEFEND_INTERVAL: Duration = Duration::from_secs(12);
/// How long a node must be better suited to serve a load balancer address than its current holder, before it takes the address over. The
/// delay lets all nodes notice that the masters are gone or back, and lets the holder's connections end.
const PREEMPT_DELAY: Duration = Duration::from_secs(20);

#[derive(Debug, Clone, Copy)]
enum State {
    Backup {
        probe_at: Instant,
        better_since: Option<Instant>,
    },
    Probing {
        /// When this node sends its next probe for other users of the load balancer address. After the last probe, it is when this node
        /// takes the address.
        next_at: Instant,
        probes_left: u32,
    },
    Holder {
        since: Instant,
        announce_at: Instant,
        defended: Instant,
    },
}

impl State {
    fn holder(now: Instant) -> State {
        State::Holder { since: now, announce_at: now, defended: now }
    }
}

/// This node's state in the election of the node that announces one load balancer address.
#[derive(Debug)]
struct Candidacy {
    state: State,
    fitness: Fitness,
    priority: u64,
    /// Whether a node of this cluster is known to have held the load balancer address, and no other host has claimed it since. If not, this
    /// node runs the full series of address conflict probes before it takes the address. It is always true for the holder.
    had_holder: bool,
}

impl Candidacy {
    /// Makes this node a backup in the election for a load balancer address. The node will try to take the address shortly after `free_at`,
    /// unless another node takes it first. That delay is shorter for a node that has a higher priority and is fully fit to serve the
    /// address.
    fn wait(&mut self, free_at: Instant, better_since: Option<Instant>) {
        let rank = 1.0 - self.priority as f64 / u64::MAX as f64;
        let rank = rank + f64::from(self.fitness != Fitness::default());
        self.state = State::Backup { probe_at: free_at + MAX_DELAY.mul_f64(rank), better_since };
    }

    /// Returns whether this node may take a load balancer address from the node that holds it. `penalty` is that holder's score of
    /// unsuitability, which must be higher than this node's. A node that reaches no master never takes an address from its holder.
    fn may_preempt(&self, penalty: u8) -> bool {
        self.fitness.penalty < penalty.min(WITHOUT_MASTERS) && !self.fitness.only_keeps
    }

    fn is_held(&self) -> bool {
        matches!(self.state, State::Holder { .. })
    }
}

/// The packets that one step of the election for load balancer addresses has decided to send: claims to other nodes, announcements by ARP
/// or NDP, and probes.
#[derive(Debug, Default)]
pub(super) struct Outgoing {
    pub(super) claims: Vec<Claim>,
    /// The addresses to announce by ARP or NDP.
    pub(super) announce: Vec<IpAddr>,
    pub(super) probe: Vec<IpAddr>,
}

impl Outgoing {
    /// Encodes the packets for the interface with the MAC address `mac`.
    pub(super) fn packets(&self, sender: Sender, mac: Mac) -> impl Iterator<Item = Packet> {
        let announcements = self.announce.iter().map(move |address| packets::announcement(*address, mac));
        let probes = self.probe.iter().map(move |address| packets::probe(*address, mac));
        packets::advertisements(sender, &self.claims).chain(announcements).chain(probes)
    }
}

/// One node's state in the election that decides which node on a network link holds each announced IP address, and so answers for it.
#[derive(Debug)]
pub(super) struct Election {
    node: u64,
    addresses: BTreeMap<IpAddr, Candidacy>,
    released: Vec<IpAddr>,
    advertise_at: Instant,
    last_step: Instant,
}

impl Election {
    pub(super) fn new(node: u64, now: Instant) -> Election {
        Election { node, addresses: BTreeMap::new(), released: Vec::new(), advertise_at: now, last_step: now }
    }

    /// Sets the load balancer addresses for which this node runs in the election. `had_holder` returns whether any node has recently
    /// advertised that it holds an address.
    pub(super) fn set_candidates(
        &mut self,
        wanted: &BTreeMap<IpAddr, Fitness>,
        had_holder: impl Fn(IpAddr) -> bool,
        now: Instant,
    ) {
        let released: Vec<IpAddr> = self.held().filter(|a| !wanted.contains_key(a)).collect();
        self.released.extend(released);
        self.addresses.retain(|address, _| wanted.contains_key(address));
        for (&address, &fitness) in wanted {
            let own = self.addresses.entry(address).or_insert_with(|| {
                let mut new = Candidacy {
                    state: State::holder(now),
                    had_holder: had_holder(address),
                    fitness,
                    priority: priority(self.node, address),
                };
                new.wait(now + TIMEOUT, None);
                new
            });
            own.fitness = fitness;
        }
    }

    /// Processes an advertisement, the message in which the node `sender` announces or gives up its claims to load balancer addresses. For
    /// each address in `claims`, this node decides whether to hold it or to wait.
    pub(super) fn receive(&mut self, sender: u64, claims: &[Claim], now: Instant) {
        let was_frozen = self.is_stale(now);
        for Claim { address, penalty } in claims.iter().copied() {
            let Some(own) = self.addresses.get_mut(&address) else {
                continue;
            };
            own.had_holder = true;
            // What was taken while this node did not run stays with its new holder.
            let wins =
                |theirs| !was_frozen && (theirs, own.priority) >= (own.fitness.penalty, priority(sender, address));
            let better_since = match own.state {
                State::Backup { better_since, .. } => better_since.unwrap_or(now),
                _ => now,
            };
            let is_better = penalty.is_some_and(|theirs| own.may_preempt(theirs));
            // A holder announces again, since neighbours may have believed the other one.
            if own.is_held() && penalty.is_none_or(wins) || is_better && now - better_since >= PREEMPT_DELAY {
                (own.state, self.advertise_at) = (State::holder(now), now);
            } else if penalty.is_some() {
                own.wait(now + TIMEOUT, is_better.then_some(better_since));
            } else {
                own.wait(now, None);
            }
        }
    }

    /// Makes this node the elected holder of an address that it kept through a restart, or that its cluster hands to it.
    pub(super) fn resume(&mut self, address: IpAddr, now: Instant) {
        if let Some(own) = self.addresses.get_mut(&address) {
            (own.state, own.had_holder, self.advertise_at) = (State::holder(now), true, now);
        }
    }

    /// Records that the node that last held a load balancer address still answers probes for that address. This happens when that node's
    /// advertisements, by which it tells other nodes what it holds, are lost, or while its agent is restarting.
    pub(super) fn holder_responded(&mut self, address: IpAddr, now: Instant) {
        if let Some(own) = self.addresses.get_mut(&address)
            && matches!(own.state, State::Probing { .. })
        {
            // Until it advertises again, only probes show that it lives, so one late reply must not move the address.
            own.had_holder = false;
            own.wait(now + TIMEOUT, None);
        }
    }

    /// Records that a host other than the nodes that elect the holder of the load balancer `address` is using it. Returns whether this node
    /// holds the address or is about to take it.
    pub(super) fn conflict(&mut self, address: IpAddr, now: Instant) -> bool {
        let Some(own) = self.addresses.get_mut(&address) else {
            return false;
        };
        match &mut own.state {
            State::Backup { .. } => return false,
            State::Holder { announce_at, defended, .. } if now - *defended >= DEFEND_INTERVAL => {
                (*announce_at, *defended) = (now, now)
            }
            _ => {
                own.had_holder = false;
                own.wait(now + CONFLICT_RETRY, None);
            }
        }
        true
    }

    /// Processes a claim of a node in another cluster. If both hold the address, as after a partition, `keeps` says whether this one keeps
    /// it. Returns whether this node is a candidate for the address, and the other cluster holds it.
    pub(super) fn receive_foreign(&mut self, claim: Claim, keeps: bool, now: Instant) -> bool {
        let Some(own) = self.addresses.get_mut(&claim.address) else {
            return false;
        };
        let is_taken = claim.penalty.is_some();
        if own.is_held() && (keeps || !is_taken) {
            return is_taken;
        }
        own.had_holder = false;
        own.wait(if is_taken { now + OTHER_CLUSTER_TIMEOUT } else { now + TIMEOUT }, None);
        is_taken
    }

    /// Runs the election's due timers and returns the packets to send. All pending advertisements must have been received first.
    pub(super) fn step(&mut self, now: Instant) -> Outgoing {
        let was_frozen = self.is_stale(now);
        self.last_step = now;
        let mut outgoing = Outgoing::default();
        for (address, own) in &mut self.addresses {
            match own.state {
                State::Backup { probe_at, .. } if probe_at <= now => {
                    let (wait, probes_left) = if !own.had_holder {
                        (PROBE_INTERVAL, PROBE_NUM - 1)
                    } else if was_frozen {
                        // The holder may have stood still too, as the guests of one hypervisor do.
                        (TIMEOUT, 0)
                    } else {
                        (PROBE_TIMEOUT, 0)
                    };
                    let next_at = now + wait;
                    own.state = State::Probing { next_at, probes_left };
                    outgoing.probe.push(*address);
                }
                State::Probing { next_at, probes_left: 0 } if next_at <= now => {
                    (own.state, own.had_holder, self.advertise_at) = (State::holder(now), true, now)
                }
                State::Probing { next_at, probes_left } if next_at <= now => {
                    let probes_left = probes_left - 1;
                    let next_at = now + if probes_left == 0 { ANNOUNCE_WAIT } else { PROBE_INTERVAL };
                    own.state = State::Probing { next_at, probes_left };
                    outgoing.probe.push(*address);
                }
                _ => {}
            }
            if let State::Holder { since, announce_at, .. } = &mut own.state
                && *announce_at <= now
            {
                *announce_at = now + announcement_interval(now - *since);
                outgoing.announce.push(*address);
            }
        }
        let claims = &mut outgoing.claims;
        claims.extend(self.released.drain(..).map(|address| Claim { address, penalty: None }));
        if self.advertise_at <= now {
            self.advertise_at = now + ADVERTISEMENT_INTERVAL;
            claims.extend(self.held().filter_map(|address| self.claim(address)));
        } else {
            claims.extend(outgoing.announce.iter().filter_map(|address| self.claim(*address)));
        }
        self.check_invariants(&outgoing, now);
        outgoing
    }

    fn check_invariants(&self, outgoing: &Outgoing, now: Instant) {
        let claimed = || outgoing.claims.iter().filter(|claim| claim.penalty.is_some());
        invariant(claimed().all(|claim| self.holds(claim.address)), "a node claims only addresses that it holds");
        invariant(claimed().count() >= outgoing.announce.len(), "an address is announced only with its claim");
        invariant(
            !outgoing.probe.iter().any(|address| self.holds(*address)),
            "a node probes for no address that it holds",
        );
        let mut holders = self.addresses.values().filter(|own| own.is_held());
        invariant(
            holders.all(|own| own.had_holder),
            "a node does not hold an address that it has lost to another host",
        );
        invariant(self.next_step() > now, "a step of the election leaves nothing due");
    }

    /// Returns this node's claim to `address`, if it holds that address.
    ///
    /// The claim must precede every announcement and every response to a probe. A node that has not heard it, because the link was split
    /// until now, would take this one for a host outside the cluster.
    pub(super) fn claim(&self, address: IpAddr) -> Option<Claim> {
        let own = self.addresses.get(&address).filter(|own| own.is_held())?;
        Some(Claim { address, penalty: Some(own.fitness.penalty) })
    }

    /// Returns the next time at which [`Election::step`] must be called.
    pub(super) fn next_step(&self) -> Instant {
        let due = self.addresses.values().map(|own| match own.state {
            State::Backup { probe_at, .. } => probe_at,
            State::Probing { next_at, .. } => next_at,
            State::Holder { announce_at, .. } => announce_at,
        });
        due.fold(self.advertise_at, Instant::min)
    }

    pub(super) fn held(&self) -> impl Iterator<Item = IpAddr> {
        self.addresses.iter().filter_map(|(address, own)| own.is_held().then_some(*address))
    }

    /// Returns the load balancer addresses that this node currently announces and for which its service proxy rules forward traffic. Those
    /// rules keep working while the agent is not running.
    pub(super) fn forwarded(&self) -> impl Iterator<Item = IpAddr> {
        let is_forwarded = |address: &IpAddr| self.addresses[address].fitness.penalty < NOT_FORWARDING;
        self.held().filter(is_forwarded)
    }

    /// Returns whether this node holds `address`, and therefore answers ARP and NDP requests for it.
    pub(super) fn holds(&self, address: IpAddr) -> bool {
        self.addresses.get(&address).is_some_and(Candidacy::is_held)
    }

    /// Returns whether this process was stalled for so long that other nodes may have taken over its load balancer addresses.
    fn is_stale(&self, now: Instant) -> bool {
        now - self.last_step >= TIMEOUT
    }
}

/// Returns a node's election priority for an address. It spreads the addresses over the nodes, and differs for any two nodes. Every version
/// must compute the same value.
fn priority(node: u64, address: IpAddr) -> u64 {
    let bits = as_ipv6(address).to_bits();
    // The finalizer of SplitMix64.
    let mixed = node ^ bits as u64 ^ (bits >> 64) as u64;
    let mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

#[cfg(test)]
mod tests;
