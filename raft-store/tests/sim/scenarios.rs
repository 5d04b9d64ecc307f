//! Simulation scenarios that inject faults in a fixed order and check the result, such as how soon another member becomes the leader, or
//! that no member becomes the leader when none should. All times are virtual.

use raft_store::{Bootstrap, Error, PutRequest};

use super::network::MILLI;
use super::world::{World, name, url};
use super::{bad_blocks, disks, links, outages, places, timing};

/// A scenario: its name, the cluster sizes that it supports, and the function that runs it.
type Scenario = (&'static str, &'static [usize], fn(&mut World));

/// The host of the witness, which each cluster of two gets.
pub const WITNESS: usize = 2;

const ALL: [Scenario; 30] = [
    ("killed", &[3], killed),
    ("killed-of-five", &[5], killed),
    ("vanished", &[3], vanished),
    ("resets", &[3], resets),
    ("refused", &[3], refused),
    ("removal-after-election", &[3], removal_after_election),
    ("removed-learner", &[3], removed_learner),
    ("witness", &[2], witness),
    ("far-witness", &[2], far_witness),
    ("no-vote-during-repair", &[3], disks::no_vote_during_repair),
    ("bad-block", &[3], disks::bad_block),
    ("repair-called-off", &[3], disks::repair_called_off),
    ("dispute", &[3], disks::dispute),
    ("bad-block-is-compacted", &[3], bad_blocks::compacted),
    ("bad-block-is-changed", &[3], bad_blocks::changed),
    ("stalled-beside-witness", &[2], bad_blocks::stalled_beside_witness),
    ("stalled-for-long", &[3], bad_blocks::stalled_for_long),
    ("damaged-elsewhere", &[3], places::damaged_elsewhere),
    ("dead-address-of-two", &[3], places::dead_address_of_two),
    ("dead-address", &[3], places::dead_address),
    ("move-during-repair", &[3], places::move_during_repair),
    ("hung-follower", &[3], disks::hung_follower),
    ("removal-beside-full-disk", &[5], disks::removal_beside_full_disk),
    ("followers-apart", &[3], links::followers_apart),
    ("followers-lose-large-packets", &[3], links::followers_lose_large_packets),
    ("transfer-without-taker", &[3], links::transfer_without_taker),
    ("no-commits", &[3], links::no_commits),
    ("latency", &[2], timing::latency),
    ("slow-disks", &[3], timing::slow_disks),
    ("transfer-backoff", &[3], timing::transfer_backoff),
];

/// A simulated fault that lasts until the cluster has recovered from it: its name, and the function that applies it to a healthy cluster of
/// three or more voters.
type Lasting = (&'static str, fn(&mut World));

/// The simulated faults that last until the cluster has recovered from them, each with its name. Random runs choose among them, and each
/// can also be run as a scenario of its own.
pub const LASTING: [Lasting; 13] = [
    ("revert", disks::revert),
    ("restore-all", disks::restore_all),
    ("remove-log", disks::remove_log),
    ("damage", disks::damage),
    ("alter", disks::alter),
    ("unlink", disks::unlink),
    ("hang", disks::hang),
    ("no-space", disks::no_space),
    ("failed-writes", disks::failed_writes),
    ("clone", places::clone),
    ("move", places::relocate),
    ("distance", places::distance),
    ("slow-link", places::slow_link),
];

/// The lasting faults with so many variants that random runs choose them more often.
pub const OUTAGES: [Lasting; 3] = [
    ("work-on-bad-blocks", outages::work_on_bad_blocks),
    ("membership-beside-behind", outages::membership_beside_behind),
    ("large-packets-lost", outages::large_packets_lost),
];

pub fn all() -> impl Iterator<Item = Scenario> {
    let lasting = LASTING.map(|(name, play)| (name, &[3][..], play));
    // Seed 1 draws the last size.
    ALL.into_iter().chain(lasting).chain(OUTAGES.map(|(name, play)| (name, &[2, 4, 5, 3][..], play)))
}

impl World {
    /// Starts the simulated hosts that are down, waits until the cluster accepts a write, and returns the index of the leader's host.
    fn recover(&mut self) -> usize {
        self.hosts.iter_mut().for_each(|host| host.starts_at = 0);
        self.pass(2_000);
        self.write(0);
        self.leader().expect("a write was accepted")
    }

    pub fn term(&self) -> Option<u64> {
        let stores = self.hosts.iter().filter_map(|host| host.store());
        stores.map(|store| store.leader().term).max()
    }

    /// Does a linearizable read and then a write at host `at`, and returns the milliseconds that they took.
    fn write(&mut self, at: usize) -> u64 {
        let (begun, value) = (self.net.now(), self.net.now().to_string());
        let pending = self.call(at, |store| async move {
            store.read_index().await?;
            let put = PutRequest { key: "probe".into(), value: value.into(), ..Default::default() };
            store.put(put).await
        });
        self.await_response(&pending, 20_000).expect("a response").expect("a write");
        (self.net.now() - begun) / MILLI
    }

    /// Stops the current leader five times, each time by calling `end` with the index of its host. Returns the median time for which writes
    /// were unavailable, in milliseconds.
    fn median_pause(&mut self, end: fn(&mut World, usize)) -> u64 {
        let mut pauses = [0; 5].map(|_| {
            let leader = self.recover();
            self.hosts[leader].starts_at = u64::MAX;
            end(self, leader);
            self.write((leader + 1) % self.hosts.len())
        });
        self.trace(&format!("pauses: {pauses:?}"));
        pauses.sort_unstable();
        pauses[2]
    }
}

/// self-repair.md: "When the leader is killed, writes pause for about five disk syncs".
fn killed(world: &mut World) {
    let pause = world.median_pause(|world, at| world.hosts[at].kill(&world.net));
    assert!(pause <= 200, "{pause} ms");
}

/// Checks that failover stays fast when the leader loses power: the other members must not wait for their unanswered calls to it.
///
/// self-repair.md: "if the leader's whole machine is lost, they also wait for the election timeout".
fn vanished(world: &mut World) {
    let pause = world.median_pause(|world, at| world.hosts[at].lose_power(&world.net));
    assert!((550..=1_100).contains(&pause), "{pause} ms");
}

/// Repeatedly resets the connections between two members or between all of them, and checks that no election follows. It also does so with
/// slow disks, and while the leader gets no processor time.
fn resets(world: &mut World) {
    let (leader, term) = (world.recover(), world.term());
    for round in 0..12 {
        let slowness = if round < 6 { 1 } else { 10 };
        world.hosts.iter_mut().for_each(|host| host.slowness = slowness);
        if round % 3 == 2 {
            world.hosts[leader].stands_until = world.net.now() + 250 * MILLI;
        }
        let spared = (round % 2 == 0).then_some((leader + 1) % 3);
        world.net.reset(|from, to| Some(from) != spared && Some(to) != spared);
        world.pass(800);
        assert_eq!(world.term(), term, "round {round}");
    }
}

/// Checks that a newly elected leader rejects the removal of a running member while only two of the three members are up.
fn removal_after_election(world: &mut World) {
    let former = world.recover();
    let (successor, third) = ((former + 1) % 3, (former + 2) % 3);
    let [former_id, successor_id] = [former, successor].map(|at| world.member_id(at));
    world.switch_off(third);
    world.pass(3_000);
    let removal = world.call(former, |store| async move {
        store.move_leader(successor_id).await?;
        store.member_remove(former_id).await
    });
    let response = world.await_response(&removal, 15_000);
    assert!(matches!(response, Some(Err(Error::Unhealthy))), "{response:?}");
    world.require_progress(successor);
}

/// Makes the leader's port refuse connections from each follower in turn, so that the follower assumes that the leader is dead. Asserts
/// that this starts no new term, neither at once nor after the connection is restored.
fn refused(world: &mut World) {
    let (leader, term) = (world.recover(), world.term());
    for follower in [1, 2, 1].map(|next| (leader + next) % 3) {
        let between = [(follower, leader), (leader, follower)];
        world.net.lock().refused.extend(between);
        world.net.reset(|from, to| between.contains(&(from, to)));
        world.pass(1_500);
        world.net.lock().refused.clear();
        world.pass(500);
        assert_eq!(world.term(), term);
    }
}

pub fn add_witness(world: &mut World) {
    let leader = world.recover();
    let added = world.call(leader, |store| async move { store.member_add_witness(vec![url(WITNESS, 0)]).await });
    world.await_response(&added, 10_000).expect("a response").expect("a witness");
    let members = (0..3).map(|at| (name(at), url(at, 0))).collect();
    world.add_host(Bootstrap::Existing { members });
}

/// Checks that a learner stops after it is removed from the cluster. Its removal is hard for it to notice: a learner sends no vote
/// requests, and the leader sends it nothing once the removal is in the log.
fn removed_learner(world: &mut World) {
    let leader = world.recover();
    let added = world.call(leader, |store| async move { store.member_add(vec![url(3, 0)], true).await });
    let added = world.await_response(&added, 10_000);
    added.expect("a response").expect("a learner");
    let members = (0..4).map(|at| (name(at), url(at, 0))).collect();
    let learner = world.add_host(Bootstrap::Existing { members });
    world.calm();
    world.pass(3_000);
    let id = world.member_id(learner);
    world.call(leader, |store| async move { store.member_remove(id).await });
    world.require("the learner ends", |world| world.hosts[learner].retired);
}

/// Checks that the cluster survives the failure of either master while the witness is far away.
fn far_witness(world: &mut World) {
    for (lost, round_trip) in [(0, 130), (1, 600), (0, 600)] {
        world.calm();
        world.net.lock().distant.insert(WITNESS, round_trip * MILLI);
        world.pass(4_000);
        world.switch_off(lost);
        world.require_steady_progress(1 - lost);
    }
}

/// Checks the failover in which the witness is the only surviving member that has the newest writes.
fn witness(world: &mut World) {
    for slowness in [1, 30] {
        let leader = world.recover();
        assert_ne!(leader, WITNESS);
        let behind = 1 - leader;
        world.net.lock().blocked.insert((leader, behind));
        world.write(leader);
        let term = world.term().expect("members run");
        world.hosts.iter_mut().for_each(|host| host.slowness = slowness);
        world.hosts[leader].starts_at = u64::MAX;
        world.hosts[leader].kill(&world.net);
        world.net.heal(false);
        let leads = (0..20_000).any(|_| {
            world.step();
            world.leader() == Some(behind)
        });
        assert!(leads, "the witness kept leadership");
        assert!(world.term() >= Some(term + 2), "the witness has led");
        world.write(behind);
    }
}
