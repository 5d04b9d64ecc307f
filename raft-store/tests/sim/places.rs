//! Simulation scenarios with members that are far away, behind a slow link, at a new address, or at two addresses at once.

use std::time::Duration;

use raft_store::Bootstrap;
use rand::Rng;
use rand::seq::IndexedRandom;

use super::host::Backup;
use super::network::MILLI;
use super::world::{World, url};

impl World {
    /// Adds a host with a new name and address, whose disk is a copy of that of the host `at`. Returns the index of the new host.
    fn copy_host(&mut self, at: usize) -> usize {
        let copy = self.add_host(Bootstrap::Alone);
        Backup::of(&self.data(at)).restore(&self.data(copy));
        self.hosts[copy].tampered = true;
        copy
    }

    fn change_address(&mut self, at: usize) {
        let urls = vec![url(at, self.random.random_range(1..10_000))];
        let config = &mut self.hosts[at].config;
        (config.peer_urls, config.listen_peer_urls) = (urls.clone(), urls);
    }

    /// Cuts these hosts off from all others.
    fn isolate(&mut self, room: &[usize]) {
        for other in (0..self.hosts.len()).filter(|at| !room.contains(at)) {
            self.net.lock().blocked.extend(room.iter().flat_map(|at| [(*at, other), (other, *at)]));
        }
    }
}

/// Starts a duplicate of a member while the original keeps running, and asserts that one of the two stops. It does so twice: first while
/// all hosts can communicate, and then in a network partition in which the duplicate would complete a second majority.
pub fn clone(world: &mut World) {
    let voters = world.calm();
    let copy = world.copy_host(voters[0]);
    world.require("the copy ends", |world| world.hosts[copy].retired);
    world.require_progress(voters[0]);
    // With etcd's flags a process does not know its address, and notices only an original that it can reach.
    if !world.may_move {
        return;
    }
    let copy = world.copy_host(voters[0]);
    let mut room = voters[voters.len() / 2 + 1..].to_vec();
    room.push(copy);
    world.isolate(&room);
    world.require_progress(voters[0]);
    assert!(world.put(room[0], "probe", 0).is_err(), "both rooms accept writes");
    world.net.heal(false);
    world.require("one of the two ends", |world| world.hosts[copy].retired || world.hosts[voters[0]].retired);
}

/// Restarts a member at another address. It then starts a copy of the member on another machine while the original is cut off from the
/// network. Checks that the original process exits once the network heals.
pub fn relocate(world: &mut World) {
    if !world.may_move {
        return;
    }
    let at = world.calm()[0];
    world.switch_off(at);
    world.change_address(at);
    world.calm();
    let copy = world.copy_host(at);
    world.isolate(&[at]);
    world.require_progress(copy);
    let keep = world.random.random();
    world.net.heal(keep);
    world.require("the former process ends", |world| world.hosts[at].retired);
}

/// Restarts a member with an address at which nothing listens. Back at its old address, it must complete a majority.
pub fn dead_address(world: &mut World) {
    if !world.may_move {
        return;
    }
    let voters = world.calm();
    let at = voters[0];
    world.switch_off(at);
    world.change_address(at);
    world.hosts[at].config.listen_peer_urls = vec![url(at, 10_000)];
    world.switch_on(at);
    world.pass(8_000);
    if let Some(spare) = voters.get(2) {
        world.switch_off(*spare);
    }
    return_to_first_address(world, at);
}

/// Runs [`dead_address`] with two voters and no witness.
pub fn dead_address_of_two(world: &mut World) {
    let (at, observer) = world.victim_and_observer();
    world.require_steady_progress(observer);
    let id = world.member_id(at);
    let removed = world.call(observer, |store| async move { store.member_remove(id).await });
    world.await_response(&removed, 15_000).expect("a response").expect("it is removed");
    world.require("the removed member ends", |world| world.hosts[at].retired);
    dead_address(world);
}

/// Moves one member while another has lost its log. At the latest when the move is reverted, both must serve again.
pub fn move_during_repair(world: &mut World) {
    if !world.may_move {
        return;
    }
    let voters = world.settled_voters();
    let (moved, damaged) = (voters[0], voters[1]);
    world.switch_off(moved);
    world.switch_off(damaged);
    world.change_address(moved);
    world.hosts[damaged].tampered = true;
    world.delete_segments(damaged);
    world.switch_on(moved);
    world.switch_on(damaged);
    let millis = world.random.random_range(500..8_000);
    world.pass(millis);
    return_to_first_address(world, moved);
    world.require_progress(damaged);
}

fn return_to_first_address(world: &mut World, at: usize) {
    world.switch_off(at);
    let config = &mut world.hosts[at].config;
    (config.peer_urls, config.listen_peer_urls) = (vec![url(at, 0)], vec![url(at, 0)]);
    world.switch_on(at);
    world.require_progress(at);
    world.calm();
}

/// Checks that a process with damaged data does not wait forever for a repair when no leader will contact it: because it is a copy of a
/// member, has moved to another address, or was removed from the cluster.
///
/// self-repair.md: "A damaged master is repaired even if it restarts with a new address".
pub fn damaged_elsewhere(world: &mut World) {
    let (at, observer) = world.victim_and_observer();
    let id = world.hosts[at].store().expect("it serves").status().member_id;
    if world.may_move {
        let copy = world.copy_host(at);
        world.delete_segments(copy);
        world.require("the copy ends", |world| world.hosts[copy].retired);
        world.switch_off(at);
        world.delete_segments(at);
        world.change_address(at);
        world.calm();
        world.pass(1_500);
    }
    world.switch_off(at);
    world.delete_segments(at);
    world.require_steady_progress(observer);
    let removed = world.call(observer, |store| async move { store.member_remove(id).await });
    world.await_response(&removed, 15_000).expect("a response").expect("it is removed");
    world.switch_on(at);
    world.require("the removed member ends", |world| world.hosts[at].retired);
}

/// Runs a scenario with long round-trip times between all members. The cluster must make progress after it loses its leader, and after all
/// members restart and no longer know their round-trip times.
///
/// self-repair.md: "Members measure the round trip to each other every second".
/// self-repair.md: "600 ms, the most that is supported".
pub fn distance(world: &mut World) {
    let mut voters = world.calm();
    let round_trip = *[120, 300, 600].choose(&mut world.random).expect("it is not empty");
    world.trace(&format!("the round trip is {round_trip} ms"));
    world.net.lock().distant.extend((0..world.hosts.len()).map(|at| (at, round_trip * MILLI)));
    let least = Duration::from_millis(round_trip * 9 / 10);
    world.require_health(voters[0], voters[1], "is distant", |health| health.round_trip > Some(least));
    world.require_steady_progress(voters[0]);
    voters.sort_by_key(|at| Some(*at) != world.leader());
    world.switch_off(voters[0]);
    world.require_progress(voters[1]);
    for at in &voters {
        world.switch_off(*at);
        world.switch_on(*at);
    }
    world.require_progress(voters[0]);
}

/// Checks that a member catches up, from the log or by a snapshot, over a link so slow that sending one entry takes longer than any
/// timeout.
///
/// self-repair.md: "A lagging member can catch up even over a 1 Mbit/s link with 2 % packet loss".
pub fn slow_link(world: &mut World) {
    let voters = world.calm();
    let (at, other) = (voters[0], voters[1]);
    world.switch_off(at);
    let small = *[0, 6].choose(&mut world.random).expect("it is not empty");
    for bytes in std::iter::repeat_n(60_000, small).chain([600_000]) {
        world.require("a large value is written", |world| world.put(other, "probe", bytes).is_ok());
    }
    world.net.lock().throttled = Some(at);
    world.net.lock().distant.insert(at, 50 * MILLI);
    world.switch_on(at);
    world.require_progress(at);
    world.require_steady_progress(other);
}
