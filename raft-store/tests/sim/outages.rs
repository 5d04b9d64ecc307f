//! Faults beside which the manual guarantees that writes continue. The seed draws their details, for any cluster of three or more voters.

use std::path::PathBuf;

use raft_store::Error;
use rand::Rng;
use rand::seq::{IndexedRandom, SliceRandom};

use super::routine::{Block, PURGE, WORK};
use super::world::{World, name};

/// Damages one or two voters while the cluster needs their votes, and lets routine work reach the damage. Writes must continue unless all
/// running voters have stalled, also when only damaged voters have the newest entries.
///
/// self-repair.md: "Writes continue if two voters can open their state databases, and their Raft logs are intact and agree".
/// self-repair.md: "A stalled leader hands over to the witness if no master can take over".
pub fn work_on_bad_blocks(world: &mut World) {
    let voters = world.settled_voters();
    let damaged = &voters[..*[1, 1, 2].choose(&mut world.random).expect("it is not empty")];
    for at in damaged {
        world.hosts[*at].tampered = true;
        world.flush_blob(*at);
    }
    if world.random.random() {
        world.require("the blob is replaced", |world| world.put(damaged[0], "blob", 0).is_ok());
    }
    world.pass(1_500);
    let spare = world.random.random_range(0..damaged.len());
    let (running, off) = voters.split_at(voters.len() / 2 + 1 + spare);
    let mut running = running.to_vec();
    let ends = Vec::from_iter(damaged.iter().map(|at| LogEnd::of(world, *at)));
    off.iter().for_each(|at| world.require_progress(*at));
    off.iter().for_each(|at| world.switch_off(*at));

    let block = *Block::ALL.choose(&mut world.random).expect("it is not empty");
    let flipped = world.break_block(damaged[0], block);
    // Two of three voters are never repaired, so the second one's damage must end by itself.
    if let Some(second) = damaged.get(1) {
        world.break_block(*second, Block::UnreadableBlob);
    }
    require_writes(world, &running, damaged);
    world.clear_caches(damaged[0]);
    let mut work = WORK;
    work.shuffle(&mut world.random);
    let work = &work[..world.random.random_range(1..=WORK.len())];
    for (what, run) in work {
        let at = *damaged.choose(&mut world.random).expect("it is not empty");
        world.trace(&format!("{what} at {}", name(at)));
        run(world, at);
        require_writes(world, &running, damaged);
    }

    // A voter that returns cannot catch up from a damaged one that has purged its log.
    if work.iter().all(|(what, _)| *what != PURGE) && ends.iter().all(|end| end.is_kept(world)) {
        world.trace("healthy voters make way for those that are behind");
        for (healthy, behind) in running[damaged.len()..].iter_mut().zip(off) {
            world.switch_off(std::mem::replace(healthy, *behind));
            world.switch_on(*behind);
        }
        require_writes(world, &running, damaged);
    }

    damaged[usize::from(block != Block::UnreadableBlob)..].iter().for_each(|at| world.switch_off(*at));
    voters.iter().for_each(|at| world.switch_on(*at));
    world.require_whole(damaged[0], &flipped);
}

/// Where the log on host `at` once ended.
struct LogEnd {
    at: usize,
    segment: PathBuf,
    index: u64,
}

impl LogEnd {
    fn of(world: &World, at: usize) -> Self {
        let segment = world.segments(at).pop().expect("it has a log");
        Self { at, segment, index: world.hosts[at].store().expect("it serves").status().raft_index }
    }

    /// Returns whether the log is sure to have all later entries, if they are small. It keeps three segments, and no more uncompressed
    /// bytes than they hold.
    fn is_kept(&self, world: &World) -> bool {
        const FEW_ENTRIES: u64 = 200;
        let index = world.hosts[self.at].store().map(|store| store.status().raft_index);
        index.is_some_and(|index| index < self.index + FEW_ENTRIES)
            && world.segments(self.at).iter().rev().take(2).any(|segment| *segment == self.segment)
    }
}

fn require_writes(world: &mut World, running: &[usize], damaged: &[usize]) {
    match running.iter().find(|at| !damaged.contains(at)) {
        Some(healthy) => world.require_steady_progress(*healthy),
        None => world.require("a damaged voter accepts a write, or all have stalled", |world| {
            let applies = running.iter().find(|at| !world.is_stalled(**at));
            applies.is_none_or(|at| world.put(*at, "probe", 0).is_ok())
        }),
    }
}

/// Changes the membership while as many voters as the cluster can spare respond, but take no entries. Writes must continue, so the removal
/// of a voter that they need must be rejected.
///
/// self-repair.md: "The removal of a voter is rejected if the remaining voters that respond and have the leader's whole log are no majority".
pub fn membership_beside_behind(world: &mut World) {
    let voters = leader_first(world);
    let (healthy, behind) = voters.split_at(voters.len() / 2 + 1);
    let mut healthy = healthy.to_vec();
    healthy.shuffle(&mut world.random);
    let observer = healthy[0];
    for at in behind {
        match world.random.random_range(0..4) {
            0 => world.hosts[*at].disk_hung = true,
            1 => world.hosts[*at].writes_fail = true,
            _ => world.net.lock().loses_large.extend((0..world.hosts.len()).map(|from| (from, *at))),
        }
    }
    // A write that a disk has begun may still end.
    for _ in 0..2 {
        world.require("a large value is written", |world| world.put(observer, "large", 4_000).is_ok());
    }
    let pause = *[0, 0, 3_000, 12_000].choose(&mut world.random).expect("it is not empty");
    world.pass(pause);

    let response = remove(world, observer, healthy[1]);
    let is_needed = voters.len() % 2 == 1;
    let is_rejected = matches!(response, Some(Err(Error::Unhealthy | Error::NotEnoughStarted)));
    assert!(is_rejected || !is_needed, "{response:?}");
    if world.random.random() {
        remove(world, observer, behind[0]);
    }
    world.add_member();
    world.pass(2_000);
    world.require_steady_progress(observer);
    for at in behind {
        world.hosts[*at].disk_hung = false;
        world.hosts[*at].writes_fail = false;
    }
    world.calm();
}

/// Asks `observer` to remove the member on host `at`, and checks that writes continue, whatever the response is.
fn remove(world: &mut World, observer: usize, at: usize) -> Option<Result<(), Error>> {
    let id = world.member_id(at);
    let removal = world.call(observer, |store| async move { store.member_remove(id).await.map(drop) });
    let response = world.await_response(&removal, 15_000);
    world.trace(&format!("the removal of {}: {response:?}", name(at)));
    world.require_steady_progress(observer);
    response
}

/// Makes the leader's links lose large packets, one link after another. No voter may count as useful while the leader's entries reach
/// nobody, and the followers must then take over.
///
/// self-repair.md: "If a leader's heartbeats arrive but its entries do not, … all members show as behind".
pub fn large_packets_lost(world: &mut World) {
    let voters = leader_first(world);
    let leader = voters[0];
    let term = world.term();
    world.net.lock().loses_large.insert((leader, voters[1]));
    if world.random.random() {
        world.put(leader, "large", 4_000).expect("the other voters commit it");
    }
    world.net.lock().loses_large.extend((0..world.hosts.len()).map(|to| (leader, to)));
    assert!(world.put(leader, "large", 4_000).is_err());
    // With the write's two seconds, this exceeds `MAX_LAG` also on the slowest clock.
    world.pass(9_000);
    assert_eq!(world.term(), term, "an election came too early");
    // On the host, because the lag is measured by its clock.
    let health = world.call(voters[1], |store| async move { store.health() });
    let health = world.await_response(&health, 100).expect("a response");
    assert!(!health.members.iter().any(|member| member.is_useful()), "{health:?}");
    world.require_steady_progress(voters[1]);
    // The same process would wait twice as long the next time.
    world.switch_off(leader);
    world.calm();
}

fn leader_first(world: &mut World) -> Vec<usize> {
    let mut voters = world.settled_voters();
    voters.sort_by_key(|at| Some(*at) != world.leader());
    voters
}
