//! Simulates two or three simultaneous faults on different members of a three-member cluster, and checks the rules of ADR 0095:
//!
//! 1. No acknowledged write that a disk still holds is dropped without a lasting alarm, and a member that has lost its data does not vote.
//!
//! 2. The store's safeguards never stop a cluster that plain Raft keeps running without data loss.
//!
//! 3. A member that cannot start leaves its files as they are.
//!
//! The baseline for rule 2 is a run with the same seed and without the safeguards. Such faults can lose writes, so no clients run and no
//! history is checked.

use std::fs;
use std::path::Path;

use raft_store::{KeyRange, RangeRequest};
use rand::Rng;
use rand::seq::{IndexedRandom, SliceRandom};
use serde::{Deserialize, Serialize};

use super::host::{Backup, files_in};
use super::network::MILLI;
use super::world::World;
use Fault::{BadBlock, Behind, Emptied, LostCurrent, LostLog, Off, Reverted, Spared};

/// The number of writes that the simulation makes before it injects faults, and that it later looks for to detect data loss.
const KEPT: usize = 4;
/// The time, in milliseconds, within which the cluster must begin to accept writes without interruption.
const LIMIT: u64 = 45_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Spared,
    /// The member is powered off while the test makes its writes, so that it falls behind.
    Behind,
    /// The member is powered off after the test has made its writes, and is started again after all other members.
    Off,
    Reverted,
    /// The member's data is deleted, except for `store.json`.
    Emptied,
    LostLog,
    /// The member's RocksDB state directory loses its file `CURRENT`.
    LostCurrent,
    /// The member keeps running, but reads of its blob files fail with EIO.
    BadBlock,
}

const FAULTS: [Fault; 7] = [Behind, Off, Reverted, Emptied, LostLog, LostCurrent, BadBlock];

impl Fault {
    fn keeps_the_writes(self) -> bool {
        matches!(self, Spared | Off | LostCurrent | BadBlock)
    }

    fn may_vote_first(self) -> bool {
        matches!(self, Spared | Behind | Reverted | BadBlock)
    }
}

/// The names of the simulation scenarios whose faults are chosen at random, each with its number of faults.
pub const DRAWN: [(&str, usize); 2] = [("pairs", 2), ("triples", 3)];

const RETURNS_AFTER_PURGE: &str = "only-copy-returns-after-purge";

/// Named combinations of faults that are known to have lost writes or stopped a cluster.
const FIXED: [(&str, [Fault; 3]); 7] = [
    ("emptied-beside-behind", [Emptied, Behind, Off]),
    ("two-reverted", [Reverted, Reverted, Spared]),
    ("bad-block-beside-off", [BadBlock, Off, Spared]),
    ("lost-current-beside-off", [LostCurrent, Off, Spared]),
    ("only-copy-returns-last", [Reverted, Behind, Off]),
    (RETURNS_AFTER_PURGE, [Reverted, Behind, Off]),
    ("only-copy-is-damaged", [Reverted, Behind, LostCurrent]),
];

pub fn names() -> impl Iterator<Item = &'static str> {
    let drawn = DRAWN.into_iter().map(|(name, _)| name);
    FIXED.into_iter().map(|(name, _)| name).chain(drawn)
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Outcome {
    /// Whether the cluster steadily accepted writes in each of two phases: before and after the switched-off members returned.
    progress: [bool; 2],
    lost_writes: bool,
}

impl Outcome {
    /// Returns whether this run made no progress in a phase in which the `baseline` run made progress without losing writes. The baseline
    /// is plain Raft, without the store's defences against faults. Those defences must never stop a cluster that plain Raft keeps running
    /// without a loss.
    pub fn is_worse_than(&self, baseline: &Outcome) -> bool {
        let mut phases = self.progress.into_iter().zip(baseline.progress);
        !baseline.lost_writes && phases.any(|(own, plain)| plain && !own)
    }
}

fn draw(world: &mut World, scenario: &str) -> [Fault; 3] {
    let fixed = FIXED.into_iter().find(|(name, _)| *name == scenario);
    let count = DRAWN.into_iter().find(|(name, _)| *name == scenario).map_or(0, |(_, count)| count);
    loop {
        let mut faults = fixed.map_or([Spared; 3], |(_, faults)| faults);
        faults[..count].fill_with(|| *FAULTS.choose(&mut world.random).expect("it is not empty"));
        faults.shuffle(&mut world.random);
        // The writes need a majority.
        if faults.iter().filter(|fault| **fault == Behind).count() < 2 {
            return faults;
        }
    }
}

/// Runs a scenario of combined faults. Panics if an acknowledged write that a disk still holds is dropped without an alarm, if a member
/// that has lost its data votes, or if a member that cannot start changes its files.
///
/// self-repair.md: "Acknowledged writes are kept, with one exception".
/// self-repair.md: "a member that has a copy of them reports `diverged`".
pub fn play(world: &mut World, scenario: &str) -> Outcome {
    world.history.lock().stop = true;
    world.history.lock().watches.clear();
    let faults = draw(world, scenario);
    println!("seed {}: {faults:?}", world.seed);
    let backups = write(world, faults);
    let states = [0, 1, 2].map(|at| {
        strike(world, at, faults[at], &backups[at]);
        (faults[at] == LostCurrent).then(|| contents(&world.state(at)))
    });
    let mut order = [0, 1, 2];
    order.shuffle(&mut world.random);
    for at in order.into_iter().filter(|at| faults[*at] != Off) {
        world.switch_on(at);
        let pause = world.random.random_range(0..8_000);
        world.pass(pause);
    }
    let first = makes_progress(world);
    let voters = faults.iter().filter(|fault| fault.may_vote_first()).count();
    assert!(!first || voters >= 2, "a member that has lost its data has voted");
    if first
        && let Some(leader) = world.leader()
        && faults.contains(&Spared)
    {
        assert!(
            world.hosts[leader].store().is_some_and(|store| store.damage().is_none()),
            "a damaged member still leads"
        );
    }
    if first && (scenario == RETURNS_AFTER_PURGE || world.random.random_bool(0.3)) {
        world.purge_log();
    }
    (0..3).for_each(|at| world.switch_on(at));
    let second = makes_progress(world);
    let lost_writes = second && kept(world) < KEPT;
    if lost_writes && faults.iter().any(|fault| fault.keeps_the_writes()) {
        world.require("the lost writes raise an alarm", |world| has_alarm(world));
        for at in 0..3 {
            world.switch_off(at);
            let _ = fs::remove_file(world.data(at).join("lost+found/repairs.json"));
            world.switch_on(at);
        }
        world.require("the alarm outlasts the list of repairs", |world| has_alarm(world));
    }
    assert!(lost_writes || !has_alarm(world) || !second, "an alarm without a loss");
    for at in (0..3).filter(|at| faults[*at] == LostCurrent) {
        let aside = world.data(at).join("lost+found/repair-1/state");
        let state = if aside.exists() { aside } else { world.state(at) };
        assert!(Some(contents(&state)) == states[at], "a start has written to a state that it could not read");
    }
    Outcome { progress: [first, second], lost_writes }
}

/// Makes the writes that must survive the faults, and waits until they are acknowledged. Returns a backup of each member's data that was
/// taken before these writes.
fn write(world: &mut World, faults: [Fault; 3]) -> [Backup; 3] {
    world.calm();
    world.hosts.iter_mut().for_each(|host| host.tampered = true);
    for at in (0..3).filter(|at| faults[*at] == BadBlock) {
        world.flush_blob(at);
    }
    world.pass(1_500);
    let backups = [0, 1, 2].map(|at| Backup::of(&world.data(at)));
    for at in (0..3).filter(|at| faults[*at] == Behind) {
        world.switch_off(at);
    }
    let writer = world.serving()[0];
    for key in (0..KEPT).map(|number| format!("kept-{number}")) {
        world.require("a write is acknowledged", |world| world.put(writer, &key, 0).is_ok());
    }
    // A log shows that an entry is committed only with a later write.
    world.require_steady_progress(writer);
    world.pass(2_500);
    backups
}

fn contents(directory: &Path) -> Vec<Vec<u8>> {
    let read = |file| fs::read(file).expect("it is there");
    files_in(directory).into_iter().map(read).collect()
}

fn strike(world: &mut World, at: usize, fault: Fault, backup: &Backup) {
    if !matches!(fault, Spared | Behind | BadBlock) {
        world.switch_off(at);
    }
    let state = world.state(at);
    match fault {
        Spared | Behind | Off => {}
        Reverted => backup.restore(&world.data(at)),
        Emptied => [world.data(at).join("log"), state].iter().try_for_each(fs::remove_dir_all).expect("they are there"),
        LostLog => world.delete_segments(at),
        BadBlock => world.break_blobs(at),
        LostCurrent => fs::remove_file(state.join("CURRENT")).expect("it is there"),
    }
}

/// Returns whether the cluster accepts a write every second for 15 consecutive seconds. That is longer than the interval at which members
/// hash their data to compare it, so every bad disk block is read within that time.
fn makes_progress(world: &mut World) -> bool {
    const SECONDS: u32 = 15;
    let (end, mut streak) = (world.net.now() + LIMIT * MILLI, 0);
    while streak < SECONDS && (streak > 0 || world.net.now() < end) {
        let begun = world.net.now();
        let is_written = world.leader().is_some_and(|at| world.put(at, "probe", 0).is_ok());
        streak = if is_written && world.net.now() - begun < 2_000 * MILLI { streak + 1 } else { 0 };
        world.pass(1_000);
    }
    streak == SECONDS
}

/// Returns how many of the acknowledged writes the cluster still has.
fn kept(world: &mut World) -> usize {
    let mut found = None;
    world.require("the writes are read", |world| {
        let request = RangeRequest { range: KeyRange::prefix("kept-"), ..RangeRequest::default() };
        let pending = world.leader().map(|at| world.call(at, |store| async move { store.range(request).await }));
        found = pending.and_then(|pending| world.await_response(&pending, 10_000)?.ok());
        found.is_some()
    });
    found.map_or(0, |response| response.kvs.len())
}

/// Returns whether the leader's health report warns of diverged data. The warning must name a directory into which a repair has moved a
/// member's old data, and that directory must still contain the old log.
fn has_alarm(world: &World) -> bool {
    let store = world.leader().and_then(|at| world.hosts[at].store());
    let members = store.map(|store| store.health().members).unwrap_or_default();
    members.iter().flat_map(|member| member.diverged_data()).any(|path| path.join("log").exists())
}
