//! Tests the election that decides which node announces each IP address, with simulated nodes on one network link.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;

const TICK: Duration = Duration::from_millis(20);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Condition {
    Well,
    Frozen,
    CutOff,
    NotEligible,
    WithoutMasters,
    Draining,
}

fn condition() -> impl Strategy<Value = Condition> {
    use Condition::*;
    prop::sample::select(&[Well, Well, Frozen, CutOff, NotEligible][..])
}

/// Simulated nodes on a link that delivers packets within one tick.
struct Simulation {
    now: Instant,
    nodes: Vec<Election>,
    addresses: BTreeSet<IpAddr>,
}

impl Simulation {
    fn tick(&mut self, conditions: &[Condition]) {
        self.now += TICK;
        let (now, none, mut sent) = (self.now, BTreeMap::new(), Vec::new());
        for (node, condition) in self.nodes.iter_mut().zip(conditions) {
            let fitness = Fitness {
                penalty: WITHOUT_MASTERS * u8::from(*condition == Condition::WithoutMasters),
                only_keeps: *condition == Condition::Draining,
            };
            match condition {
                Condition::Frozen => continue,
                Condition::NotEligible => node.set_candidates(&none, |_| true, now),
                _ => node.set_candidates(&self.addresses.iter().map(|a| (*a, fitness)).collect(), |_| true, now),
            }
            let claims = node.step(now).claims;
            sent.extend((*condition != Condition::CutOff).then_some((node.node, claims)));
        }
        for (node, condition) in self.nodes.iter_mut().zip(conditions) {
            let own = node.node;
            for (sender, claims) in sent.iter().filter(|(sender, _)| *sender != own) {
                if !matches!(condition, Condition::Frozen | Condition::CutOff) {
                    node.receive(*sender, claims, now);
                }
            }
        }
    }

    /// Returns, for each address, the nodes that hold it and that a client can reach.
    fn holders(&self, conditions: &[Condition]) -> Vec<Vec<u64>> {
        let of = |address: &IpAddr| {
            let nodes = self.nodes.iter().zip(conditions);
            let heard = nodes.filter(|(_, c)| !matches!(c, Condition::Frozen | Condition::CutOff));
            let holders = heard.filter(|(node, _)| node.holds(*address));
            holders.map(|(node, _)| node.node).collect()
        };
        self.addresses.iter().map(of).collect()
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn election_soon_gives_each_load_balancer_ip_to_exactly_one_node_which_then_keeps_it(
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

#[test]
fn load_balancer_ip_moves_only_if_its_node_stays_less_healthy_than_another_node() {
    use Condition::*;
    // Seconds with the conditions of the holder and of the other node, and who holds the address after each.
    let table: [&[(u32, [Condition; 2], u64)]; 6] = [
        &[(19, [WithoutMasters, Well], 0), (2, [WithoutMasters, Well], 1), (60, [Well, Well], 1)],
        &[
            (15, [WithoutMasters, Well], 0),
            (60, [WithoutMasters; 2], 0),
            (15, [WithoutMasters, Well], 0),
            (60, [Well, Well], 0),
        ],
        &[(2, [CutOff, WithoutMasters], 1)],
        &[(60, [Draining, Well], 0), (1, [NotEligible, Well], 1)],
        &[(60, [WithoutMasters, Draining], 0)],
        &[(0, [Well, NotEligible], 0)],
    ];
    for phases in table {
        let now = Instant::now();
        let addresses = (1..9).map(|last| IpAddr::from([192, 0, 2, last])).collect();
        let mut link = Simulation { now, nodes: vec![Election::new(0, now), Election::new(1, now)], addresses };
        (0..100).for_each(|_| link.tick(&[Well, NotEligible]));
        // A holder that was starved goes on at once.
        (0..200).for_each(|_| link.tick(&[Frozen, NotEligible]));
        for (seconds, conditions, holder) in phases {
            (0..=seconds * 50).for_each(|_| link.tick(conditions));
            assert_eq!(link.holders(conditions), [[*holder]; 8], "{phases:?}");
        }
    }
}

/// Creates the election state of a node that is the only candidate for announcing one address, and returns it with that address and the
/// current time. `had_holder` says whether any node has recently advertised the address.
fn alone(had_holder: bool) -> (Election, IpAddr, Instant) {
    let (now, address) = (Instant::now(), IpAddr::from([192, 0, 2, 1]));
    let mut node = Election::new(7, now);
    node.set_candidates(&[(address, Fitness::default())].into(), |_| had_holder, now);
    (node, address, now)
}

/// Simulates one minute of the election in which a node decides whether to take a load balancer address, and returns whether the node ever
/// took it. `had_holder` says whether some node has held the address before.
///
/// The node sends probes to learn whether the address is in use. `is_lost` gets each probe's number and says whether the probe is lost. For
/// every other probe, `reply` is called after `delay` to deliver the answer.
fn is_taken(
    had_holder: bool,
    delay: Duration,
    is_lost: fn(u32) -> bool,
    reply: fn(&mut Election, IpAddr, Instant),
) -> bool {
    let (mut node, address, start) = alone(had_holder);
    let (mut replies, mut probes) = (Vec::new(), 0);
    (0..3000).map(|tick| start + TICK * tick).any(|now| {
        for _ in replies.extract_if(.., |at| *at <= now) {
            reply(&mut node, address, now);
        }
        for _ in node.step(now).probe {
            probes += 1;
            replies.extend((!is_lost(probes)).then_some(now + delay));
        }
        node.holds(address)
    })
}

#[test]
fn node_never_claims_a_load_balancer_ip_whose_owner_answers_probes_slowly_on_a_lossy_link() {
    let conflict = |node: &mut Election, address, now| _ = node.conflict(address, now);
    for millis in [0, 250, 1900] {
        let delay = Duration::from_millis(millis);
        assert!(!is_taken(false, delay, |_| false, conflict), "{millis} ms");
        assert!(!is_taken(false, delay, |probe| probe % 3 != 0, conflict), "{millis} ms");
    }
    assert!(is_taken(false, Duration::ZERO, |_| true, conflict));
}

#[test]
fn node_does_not_take_a_load_balancer_ip_whose_holder_stops_advertising_but_answers_probes() {
    assert!(!is_taken(true, TICK, |_| false, Election::holder_responded));
    let is_lost = |probe| probe % 3 == 0;
    assert!(!is_taken(true, TICK, is_lost, Election::holder_responded));
    assert!(is_taken(true, TICK, |probe| probe > 9, Election::holder_responded));
}

#[test]
fn every_announcement_comes_with_a_claim() {
    let (mut node, address, start) = alone(true);
    let mut announcements = 0;
    for now in (0..3000).map(|tick| start + TICK * tick) {
        let outgoing = node.step(now);
        if !outgoing.announce.is_empty() {
            assert_eq!(outgoing.claims, [Claim { address, penalty: Some(0) }], "after {:?}", now - start);
            announcements += 1;
        }
    }
    assert!(announcements > 10);
}
