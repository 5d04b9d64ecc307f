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
