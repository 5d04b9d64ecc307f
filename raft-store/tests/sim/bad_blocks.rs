//! Scenarios in which routine work reaches a bad block while the cluster needs the damaged member's vote.

use raft_store::Error;

use super::world::World;

/// Checks that a compaction which meets a bad block in a replaced value stops nothing but its own cleanup, and reports that.
pub fn compacted(world: &mut World) {
    let (at, observer) = world.victim_and_observer();
    let third = 3 - at - observer;
    world.flush_blob(at);
    world.require("the blob is replaced", |world| world.put(at, "blob", 0).is_ok());
    world.pass(1_500);
    world.switch_off(third);
    world.break_blobs(at);
    world.require_steady_progress(at);
    let revision = world.history.lock().watches[0].next - 1;
    let compaction = world.call(at, |store| async move { store.compact(revision, true).await });
    let response = world.await_response(&compaction, 15_000);
    assert!(matches!(response, Some(Err(Error::Storage(_)))), "{response:?}");
    world.require_steady_progress(at);
    world.switch_on(third);
    world.require_repair(observer, at, "Input/output error");
}

/// Checks that a member which cannot apply the change of a damaged value serves nothing, but votes, also after a restart. When its log is
/// the longest, it leads until another voter has that log.
///
/// self-repair.md: "The member stalls until it can be repaired: it votes and keeps its log, but serves nothing".
pub fn changed(world: &mut World) {
    let (at, observer) = world.victim_and_observer();
    let third = 3 - at - observer;
    world.flush_blob(at);
    world.switch_off(third);
    world.break_blobs(at);
    world.require("the blob is replaced", |world| world.put(observer, "blob", 0).is_ok());
    world.require_steady_progress(observer);
    require_stall(world, at);

    world.switch_off(at);
    world.break_blobs(at);
    world.switch_on(at);
    world.require_steady_progress(observer);
    require_stall(world, at);

    world.switch_off(observer);
    world.switch_on(third);
    world.require_steady_progress(third);
    world.switch_on(observer);
    world.require_repair(third, at, "Input/output error");
}

/// Checks that a master which needs a copy of the state gets it from the witness if the other master has stalled while it led.
pub fn stalled_beside_witness(world: &mut World) {
    world.settled_voters();
    world.hosts[0].tampered = true;
    world.flush_blob(0);
    world.switch_off(1);
    world.purge_log();
    world.break_blobs(0);
    world.clear_caches(0);
    let _ = world.put(0, "blob", 0);
    require_stall(world, 0);
    world.switch_on(1);
    world.require_steady_progress(1);
    world.require_whole(0, &[]);
}

fn require_stall(world: &mut World, at: usize) {
    world.require("it has stalled", |world| world.is_stalled(at));
    assert!(world.put(at, "probe", 0).is_err(), "a stalled member has acknowledged a write");
}

/// Checks that a stalled member keeps all entries that it has not applied, however many they are, and appends none on a low disk.
///
/// self-repair.md: "a stalled member cannot purge its log".
pub fn stalled_for_long(world: &mut World) {
    let (at, observer) = world.victim_and_observer();
    let third = 3 - at - observer;
    world.flush_blob(at);
    world.switch_off(third);
    world.break_blobs(at);
    world.require("the blob is replaced", |world| world.put(observer, "blob", 0).is_ok());
    require_stall(world, at);
    world.purge_log();

    world.hosts[at].disk_full = true;
    world.pass(2_000);
    let appended = |world: &World| world.hosts[at].store().expect("it runs").status().raft_index;
    let before = appended(world);
    world.call(observer, |store| async move { store.lease_revoke(1).await });
    world.pass(2_000);
    assert_eq!(appended(world), before, "it appends on a low disk");
    world.hosts[at].disk_full = false;

    // The files that a crash leaves are readable again, so the member replays its log.
    world.switch_off(at);
    world.switch_on(at);
    world.require_steady_progress(at);
}
