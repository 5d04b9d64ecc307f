//! Which node holds which address of a link: like VRRP without preemption, with one advertisement for all addresses of a node. Pure.
//!
//! Only holders speak. A candidate takes an address that nobody has claimed for a timeout plus a delay that is the shorter the higher
//! its priority for that address is. Of two holders the one with the lower priority yields.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use tokio::time::Instant;

use super::announcement_interval;
use super::packets::{Claim, as_ipv6};

const ADVERTISEMENT_INTERVAL: Duration = Duration::from_millis(300);
/// Three advertisements are missing.
const TIMEOUT: Duration = Duration::from_secs(1);
/// The delay of the lowest priority.
const MAX_DELAY: Duration = Duration::from_millis(400);

#[derive(Debug, Clone, Copy)]
enum State {
    Backup {
        take_at: Instant,
    },
    Holder {
        since: Instant,
        announce_at: Instant,
    },
}

/// What a step has decided.
#[derive(Debug, Default)]
pub(super) struct Outgoing {
    pub(super) claims: Vec<Claim>,
    /// By ARP or NDP.
    pub(super) announce: Vec<IpAddr>,
}

/// One node's part in the election on one link.
#[derive(Debug)]
pub(super) struct Election {
    node: u64,
    addresses: BTreeMap<IpAddr, State>,
    released: Vec<IpAddr>,
    advertise_at: Instant,
    last_step: Instant,
}

impl Election {
    pub(super) fn new(node: u64, now: Instant) -> Election {
        Election {
            node,
            addresses: BTreeMap::new(),
            released: Vec::new(),
            advertise_at: now,
            last_step: now,
        }
    }

    /// Sets the addresses that this node may hold.
    pub(super) fn set_candidates(&mut self, wanted: &BTreeSet<IpAddr>, now: Instant) {
        let released: Vec<IpAddr> = self.held().filter(|a| !wanted.contains(a)).collect();
        self.released.extend(released);
        self.addresses.retain(|address, _| wanted.contains(address));
        for address in wanted {
            let backup = backup(self.node, *address, now + TIMEOUT);
            self.addresses.entry(*address).or_insert(backup);
        }
    }

    /// Takes in another node's advertisement.
    pub(super) fn receive(&mut self, sender: u64, claims: &[Claim], now: Instant) {
        for Claim { address, holds } in claims.iter().copied() {
            let is_stronger = priority(self.node, address) >= priority(sender, address);
            match self.addresses.get_mut(&address) {
                None => {}
                // Neighbours may have believed the other one.
                Some(State::Holder { since, announce_at }) if is_stronger || !holds => {
                    (*since, *announce_at, self.advertise_at) = (now, now, now);
                }
                Some(state) if holds => *state = backup(self.node, address, now + TIMEOUT),
                Some(state) => *state = backup(self.node, address, now),
            }
        }
    }

    /// Does what is due.
    pub(super) fn step(&mut self, now: Instant) -> Outgoing {
        let was_frozen = self.is_stale(now);
        self.last_step = now;
        let mut outgoing = Outgoing::default();
        for (address, state) in &mut self.addresses {
            if was_frozen {
                *state = backup(self.node, *address, now + TIMEOUT);
            }
            if matches!(*state, State::Backup { take_at } if take_at <= now) {
                let (since, announce_at) = (now, now);
                (*state, self.advertise_at) = (State::Holder { since, announce_at }, now);
            }
            if let State::Holder { since, announce_at } = state
                && *announce_at <= now
            {
                *announce_at = now + announcement_interval(now - *since);
                outgoing.announce.push(*address);
            }
        }
        let claim = |holds| move |address| Claim { address, holds };
        let claims = &mut outgoing.claims;
        claims.extend(self.released.drain(..).map(claim(false)));
        if self.advertise_at <= now {
            self.advertise_at = now + ADVERTISEMENT_INTERVAL;
            claims.extend(self.held().map(claim(true)));
        }
        outgoing
    }

    /// When [`Election::step`] has something to do.
    pub(super) fn next_step(&self) -> Instant {
        let due = self.addresses.values().map(|state| match state {
            State::Backup { take_at } => *take_at,
            State::Holder { announce_at, .. } => *announce_at,
        });
        due.fold(self.advertise_at, Instant::min)
    }

    pub(super) fn held(&self) -> impl Iterator<Item = IpAddr> {
        let all = self.addresses.iter();
        all.filter_map(|(address, state)| matches!(state, State::Holder { .. }).then_some(*address))
    }

    /// Whether this node responds to a request for the address now.
    pub(super) fn holds(&self, address: IpAddr, now: Instant) -> bool {
        !self.is_stale(now) && matches!(self.addresses.get(&address), Some(State::Holder { .. }))
    }

    /// The process did not run for so long that others may have taken over, and has not read what they sent.
    fn is_stale(&self, now: Instant) -> bool {
        now - self.last_step >= TIMEOUT
    }
}

fn backup(node: u64, address: IpAddr, free_at: Instant) -> State {
    let rank = 1.0 - priority(node, address) as f64 / u64::MAX as f64;
    State::Backup {
        take_at: free_at + MAX_DELAY.mul_f64(rank),
    }
}

/// Spreads the addresses over the nodes, and differs for any two nodes. Every version must compute the same.
fn priority(node: u64, address: IpAddr) -> u64 {
    let bits = as_ipv6(address).to_bits();
    // The finalizer of SplitMix64.
    let mixed = node ^ bits as u64 ^ (bits >> 64) as u64;
    let mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const TICK: Duration = Duration::from_millis(20);

    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    enum Condition {
        Well,
        Frozen,
        CutOff,
        NotEligible,
    }

    fn condition() -> impl Strategy<Value = Condition> {
        use Condition::*;
        prop::sample::select(&[Well, Well, Frozen, CutOff, NotEligible][..])
    }

    /// Nodes on a link that delivers within a tick.
    struct Simulation {
        now: Instant,
        nodes: Vec<Election>,
        addresses: BTreeSet<IpAddr>,
    }

    impl Simulation {
        fn tick(&mut self, conditions: &[Condition]) {
            self.now += TICK;
            let (now, none, mut sent) = (self.now, BTreeSet::new(), Vec::new());
            for (node, condition) in self.nodes.iter_mut().zip(conditions) {
                match condition {
                    Condition::Frozen => continue,
                    Condition::NotEligible => node.set_candidates(&none, now),
                    _ => node.set_candidates(&self.addresses, now),
                }
                let claims = node.step(now).claims;
                sent.extend((*condition != Condition::CutOff).then_some((node.node, claims)));
            }
            for (node, condition) in self.nodes.iter_mut().zip(conditions) {
                let own = node.node;
                for (sender, claims) in sent.iter().filter(|(sender, _)| *sender != own) {
                    if *condition == Condition::Well {
                        node.receive(*sender, claims, now);
                    }
                }
            }
        }

        /// For each address the nodes that a client hears.
        fn holders(&self, conditions: &[Condition]) -> Vec<Vec<u64>> {
            let of = |address: &IpAddr| {
                let nodes = self.nodes.iter().zip(conditions);
                let heard =
                    nodes.filter(|(_, c)| !matches!(c, Condition::Frozen | Condition::CutOff));
                let holders = heard.filter(|(node, _)| node.holds(*address, self.now));
                holders.map(|(node, _)| node.node).collect()
            };
            self.addresses.iter().map(of).collect()
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]

        #[test]
        fn each_address_soon_has_one_holder_and_keeps_it(
            ids in prop::collection::btree_set(any::<u64>(), 4),
            phases in prop::collection::vec((prop::array::uniform4(condition()), 1..150u32), 1..10),
        ) {
            let now = Instant::now();
            let mut link = Simulation {
                now,
                nodes: ids.iter().map(|id| Election::new(*id, now)).collect(),
                addresses: (1..4).map(|last| IpAddr::from([192, 0, 2, last])).collect(),
            };
            for (conditions, ticks) in phases {
                let (expected, mut settled) = (usize::from(conditions.contains(&Condition::Well)), None);
                for tick in 1..=ticks {
                    link.tick(&conditions);
                    let holders = link.holders(&conditions);
                    if TICK * tick > ADVERTISEMENT_INTERVAL + TICK {
                        prop_assert!(holders.iter().all(|nodes| nodes.len() <= 1), "{holders:?}");
                    }
                    if TICK * tick >= Duration::from_millis(1800) {
                        prop_assert!(holders.iter().all(|nodes| nodes.len() == expected), "{holders:?}");
                        prop_assert_eq!(&*settled.get_or_insert(holders.clone()), &holders);
                    }
                }
            }
        }
    }
}
