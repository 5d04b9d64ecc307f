//! Scenarios that check the manual's times for distant members and slow disks. All times are virtual.

use raft_store::{Error, PutRequest, Store};

use super::network::MILLI;
use super::scenarios::WITNESS;
use super::world::World;

const ROUND_TRIP: u64 = 300;

/// Returns the milliseconds that a call at host `at` takes, and its result.
fn timed<F>(world: &mut World, at: usize, call: fn(Store) -> F) -> (u64, Result<(), Error>)
where
    F: Future<Output = Result<(), Error>> + Send + 'static,
{
    let begun = world.net.now();
    let pending = world.call(at, call);
    let result = world.await_response(&pending, 30_000).expect("a response");
    ((world.net.now() - begun) / MILLI, result)
}

async fn write(store: Store) -> Result<(), Error> {
    let value = rand::random::<u64>().to_string().into();
    store.put(PutRequest { key: "probe".into(), value, ..Default::default() }).await.map(drop)
}

async fn read(store: Store) -> Result<(), Error> {
    store.read_index().await.map(drop)
}

/// Returns the whole round trips that the fastest of five calls takes.
fn round_trips<F>(world: &mut World, at: usize, call: fn(Store) -> F) -> u64
where
    F: Future<Output = Result<(), Error>> + Send + 'static,
{
    let calls = (0..5).map(|_| timed(world, at, call));
    calls.filter_map(|(millis, result)| result.ok().map(|()| millis / ROUND_TRIP)).min().expect("one succeeds")
}

/// Counts the round trips of calls, first with a distant witness, and then with all members distant.
///
/// self-repair.md: "A write takes one round trip … A distant witness adds no latency while both masters run".
pub fn latency(world: &mut World) {
    world.calm();
    world.history.lock().stop = true;
    world.net.lock().distant.insert(WITNESS, ROUND_TRIP * MILLI);
    world.pass(3_000);
    assert_eq!(round_trips(world, 0, write), 0);
    world.net.lock().distant.insert(0, ROUND_TRIP * MILLI);
    world.pass(3_000);
    let leader = world.leader().expect("there is one");
    assert_eq!(round_trips(world, leader, write), 1);
    assert!(round_trips(world, leader, read) <= 2);
    assert_eq!(round_trips(world, 1 - leader, write), 2);
    assert!(round_trips(world, 1 - leader, read) <= 3);
    world.calm();
}

/// Keeps all disks slow for longer than a leader waits for a commit, and then stops one follower's disk.
///
/// self-repair.md: "A slow disk does not cause elections, rejected or lost writes".
/// self-repair.md: "A linearizable read that waits for a write to be applied fails after 5 s plus two election timeouts".
pub fn slow_disks(world: &mut World) {
    world.calm();
    let term = world.term();
    let follower = (world.leader().expect("there is one") + 1) % 3;
    world.hosts.iter_mut().for_each(|host| host.slowness = 15);
    let end = world.net.now() + 35_000 * MILLI;
    while world.net.now() < end {
        assert_eq!(timed(world, follower, write).1, Ok(()));
    }
    assert_eq!(world.term(), term);

    world.hosts[follower].writes_fail = true;
    world.require_steady_progress((follower + 1) % 3);
    let (millis, result) = timed(world, follower, read);
    assert!(result.is_err() && millis < 7_500, "{result:?} after {millis} ms");
    world.hosts[follower].writes_fail = false;
    world.calm();
}

/// Lets the links of the same leader lose large packets twice, and measures for how long it stays the leader.
///
/// self-repair.md: "After 30 s without a commit, the leader … transfers leadership … It doubles that time after each such transfer".
pub fn transfer_backoff(world: &mut World) {
    let at = world.calm()[0];
    let id = world.member_id(at);
    for seconds in [30, 60] {
        world.require("it leads", |world| {
            let leader = world.leader().unwrap_or(at);
            world.call(leader, |store| async move { store.move_leader(id).await });
            world.pass(1_000);
            world.leader() == Some(at)
        });
        let term = world.term();
        let begun = world.net.now();
        world.net.lock().loses_large.extend((0..3).map(|to| (at, to)));
        assert!(world.put(at, "large", 4_000).is_err());
        world.pass((seconds - 3) * 1_000 - (world.net.now() - begun) / MILLI);
        assert_eq!(world.term(), term);
        world.pass(10_000);
        assert!(world.term() > term);
        world.calm();
    }
}
