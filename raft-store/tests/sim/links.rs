//! Scenarios in which only some calls between members fail, so that each member alone would think all is well.

use raft_store::{Error, MemberHealth};

use super::world::World;

/// Ends all faults, and returns the hosts of the leader and of its two followers.
fn roles(world: &mut World) -> [usize; 3] {
    let voters = world.calm();
    let leader = world.leader().unwrap_or(voters[0]);
    [leader, (leader + 1) % 3, (leader + 2) % 3]
}

fn refuse(world: &mut World, links: &[(usize, usize)]) {
    world.net.lock().refused.extend(links);
    world.net.reset(|from, to| links.contains(&(from, to)));
}

fn largest_group(world: &mut World, at: usize) -> usize {
    // The health depends on the host's own clock.
    let health = world.call(at, |store| async move { store.health() });
    let members = world.await_response(&health, 1_000).expect("the host runs").members;
    MemberHealth::largest_group(&Vec::from_iter(members.iter().filter(|member| member.responds)))
}

/// self-repair.md: "Each probe also fetches whom the other member reaches".
pub fn followers_apart(world: &mut World) {
    let [leader, one, other] = roles(world);
    // Until then, the views of members that have just started are unknown.
    world.pass(8_000);
    refuse(world, &[(one, other)]);
    for at in 0..3 {
        world.require("only two members count", |world| largest_group(world, at) == 2);
    }
    // Its first probe hangs, and must not count as a success meanwhile.
    world.switch_off(one);
    world.net.lock().refused.clear();
    world.net.lock().blocked.insert((one, other));
    world.switch_on(one);
    for _ in 0..100 {
        world.pass(100);
        assert!(largest_group(world, leader) < 3, "a restart has hidden the link");
    }
    let id = world.member_id(leader);
    let removal = world.call(leader, |store| async move { store.member_remove(id).await.map(drop) });
    assert_eq!(world.await_response(&removal, 15_000), Some(Err(Error::Unhealthy)));
    world.calm();
}

/// self-repair.md: "Followers also send 10 KiB to every member every 30 s".
pub fn followers_lose_large_packets(world: &mut World) {
    let [leader, one, other] = roles(world);
    world.pass(8_000);
    world.net.lock().loses_large.insert((one, other));
    world.pass(40_000);
    for _ in 0..30 {
        world.pass(1_000);
        assert_eq!([leader, one, other].map(|at| largest_group(world, at)), [2; 3], "the link counts as working");
    }
    world.calm();
    world.require("all three count again", |world| largest_group(world, leader) == 3);
}

/// self-repair.md: "If nobody takes over within about four seconds".
pub fn transfer_without_taker(world: &mut World) {
    let [leader, gone, mute] = roles(world);
    let id = world.member_id(gone);
    world.switch_off(gone);
    refuse(world, &[(mute, leader)]);
    world.call(leader, |store| async move { store.move_leader(id).await });
    world.pass(1_000);
    world.require_progress(leader);
    world.net.lock().refused.clear();
    world.switch_on(gone);
    world.calm();
}

/// Checks that a leader knows that it commits nothing, although a follower answers its heartbeats.
pub fn no_commits(world: &mut World) {
    let [leader, gone, far] = roles(world);
    let commits = move |world: &mut World| world.hosts[leader].store().is_some_and(|store| store.commits());
    world.switch_off(gone);
    world.require("it commits with one follower", commits);
    world.net.lock().loses_large.insert((leader, far));
    assert!(world.put(leader, "large", 4_000).is_err());
    assert!(!commits(world));
    world.switch_on(gone);
    world.calm();
    world.require("it commits again", commits);
}
