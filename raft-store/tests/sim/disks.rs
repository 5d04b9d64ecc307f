//! Simulated disk faults that lose or corrupt data. Most of these functions return as soon as the member needs a repair, without waiting
//! for it, so that the next faults hit a repair in progress.

use std::fs::{self, File};
use std::path::PathBuf;

use raft_store::{Bootstrap, Error, MemberHealth};
use rand::Rng;

use super::host::{Backup, files_in};
use super::network::MILLI;
use super::world::{World, name, url};

impl World {
    pub fn data(&self, at: usize) -> PathBuf {
        self.hosts[at].config.data_dir.clone()
    }

    pub fn segments(&self, at: usize) -> Vec<PathBuf> {
        let mut files = files_in(&self.data(at).join("log"));
        files.retain(|file| file.extension().is_some_and(|extension| extension == "log"));
        files
    }

    pub fn state(&self, at: usize) -> PathBuf {
        let identity = fs::read(self.data(at).join("store.json")).expect("it has an identity");
        let identity: serde_json::Value = serde_json::from_slice(&identity).expect("it is JSON");
        self.data(at)
            .join(identity["state_generation"].as_u64().map_or("state".to_owned(), |number| format!("state.{number}")))
    }

    pub fn delete_segments(&self, at: usize) {
        self.segments(at).iter().try_for_each(fs::remove_file).expect("they are there");
    }

    /// Picks a voter whose data will be tampered with, and another voter to observe it, and returns their host indexes.
    pub fn victim_and_observer(&mut self) -> (usize, usize) {
        let voters = self.settled_voters();
        self.hosts[voters[0]].tampered = true;
        (voters[0], voters[1])
    }

    /// Ends all faults, and returns the voters in random order once all members have flushed their data and have been probed.
    pub fn settled_voters(&mut self) -> Vec<usize> {
        let mut voters = self.calm();
        // A leader's own sync may last for seconds while its followers commit.
        while self.hosts.iter().any(|host| host.slow_until > self.net.now()) {
            self.pass(1_000);
            voters = self.calm();
        }
        self.pass(1_500);
        voters
    }

    /// Flushes the state of the member on host `at` and shuts the member down. It stays down until [`Self::switch_on`] is called.
    fn shut_down(&mut self, at: usize) {
        self.stop(at);
        self.hosts[at].starts_at = u64::MAX;
        self.require("it has stopped", |world| !world.hosts[at].is_up());
    }

    /// Writes a value that is large enough for a blob file through the member at host `at`, and then restarts that member so that the value
    /// is in none of its caches.
    pub fn flush_blob(&mut self, at: usize) {
        const BLOB_BYTES: usize = 32 * 1024;
        self.require("the blob is written", |world| world.put(at, "blob", BLOB_BYTES).is_ok());
        self.shut_down(at);
        self.calm();
    }

    /// Makes reads of the RocksDB blob files of the running member `at` fail, as they would on bad disk blocks. The member encounters the
    /// failures at its next comparison of hashes.
    pub fn break_blobs(&self, at: usize) {
        let mut files = files_in(&self.state(at));
        files.retain(|file| file.extension().is_some_and(|extension| extension == "blob"));
        assert!(!files.is_empty(), "it has no blob file");
        files.iter().for_each(|file| libc_seam::make_unreadable(file));
    }

    /// Shuts the member `at` down and removes a key from its state database, so that all checksums remain valid. The member is not started
    /// again.
    fn remove_key(&mut self, at: usize) {
        let key = format!("altered-{}", self.net.now());
        self.require("the key is written", |world| world.put(at, &key, 0).is_ok());
        self.shut_down(at);
        let (options, path) = (rocksdb::Options::default(), self.state(at));
        let families = rocksdb::DB::list_cf(&options, &path).expect("it is a database");
        let state = rocksdb::DB::open_cf(&options, &path, families).expect("it opens");
        let current = state.cf_handle("current").expect("it has the family");
        state.delete_cf(current, key).and_then(|()| state.flush_cf(current)).expect("it is written");
    }

    pub fn member_id(&self, at: usize) -> u64 {
        self.hosts[at].store().expect("it serves").status().member_id
    }

    pub fn require_repair(&mut self, observer: usize, at: usize, cause: &str) {
        self.switch_on(at);
        let has_cause =
            |health: &MemberHealth| health.repairs.last().is_some_and(|repair| repair.cause.contains(cause));
        self.require_health(observer, at, &format!("needs a repair ({cause})"), |health| {
            health.is_repairing() && has_cause(health)
        });
        self.require_progress(observer);
    }
}

/// Reverts one machine to a snapshot of its disk. The member must catch up and keep its data.
///
/// self-repair.md: "The member catches up from the leader".
pub fn revert(world: &mut World) {
    let (at, observer) = world.victim_and_observer();
    let backup = Backup::of(&world.data(at));
    (0..8).for_each(|_| world.require_progress(at));
    world.pass(2_500);
    world.switch_off(at);
    world.require_progress(observer);
    backup.restore(&world.data(at));
    world.switch_on(at);
    world.require_health(observer, at, "reports that it went back in time", |health| {
        let last = health.repairs.last();
        last.is_some_and(|repair| repair.cause.contains("went back in time") && repair.old_data.is_none())
    });
    world.require_progress(at);
}

/// Simulates a restore of the whole cluster. All machines but one are restored from older backups and started first, and the one with the
/// newest data is started last. Writes that only this last machine holds are lost, which is accepted because the operator chose to restore.
///
/// self-repair.md: "The member holds committed writes that the cluster lacks … The member is repaired".
pub fn restore_all(world: &mut World) {
    let (newest, observer) = world.victim_and_observer();
    let others = world.serving().into_iter().filter(|at| *at != newest);
    let backups: Vec<_> = others.map(|at| (at, Backup::of(&world.data(at)))).collect();
    let mut history = world.history.lock().clone();
    // The restored cluster will use these terms again.
    for _ in 0..world.random.random_range(0..3) {
        world.switch_off(world.leader().unwrap_or(observer));
        world.calm();
    }
    (0..8).for_each(|_| world.require_progress(newest));
    world.serving().into_iter().for_each(|at| world.switch_off(at));
    history.watches.iter_mut().for_each(|watch| watch.attached = false);
    history.violations = world.history.lock().violations.clone();
    *world.history.lock() = history;
    for (at, backup) in backups {
        backup.restore(&world.data(at));
        world.switch_on(at);
    }
    (0..world.random.random_range(1..30)).for_each(|_| world.require_progress(observer));
    world.hosts[newest].awaits_leader = true;
    world.require_repair(observer, newest, "has diverged");
}

/// Deletes all or part of a member's Raft log, and checks that the member is repaired. The member must detect the loss by itself, because
/// in a single-member cluster no other member could report it.
pub fn remove_log(world: &mut World) {
    let (at, observer) = world.victim_and_observer();
    world.switch_off(at);
    match world.random.random_range(0..3) {
        0 => world.delete_segments(at),
        1 => fs::remove_file(world.segments(at).pop().expect("it has one")).expect("it is there"),
        _ => fs::remove_dir_all(world.data(at).join("log")).expect("it is there"),
    }
    world.require_repair(observer, at, "missing");
}

/// self-repair.md: "Files of the Raft log … are missing, cut short or damaged, or the state database does not open".
/// self-repair.md: "If one of three voters has wrong data, writes continue, and acknowledged writes are kept".
pub fn damage(world: &mut World) {
    let (at, observer) = world.victim_and_observer();
    let kind = world.random.random_range(0..4);
    // A log is also cut short under a running member.
    if kind > 0 {
        world.switch_off(at);
    }
    let segments = world.segments(at);
    let cause = match kind {
        0 | 1 => {
            let newest = File::options().write(true).open(&segments[segments.len() - 1]);
            newest.and_then(|file| file.set_len(world.random.random_range(0..4_000))).expect("it is cut");
            "the log is damaged"
        }
        2 => {
            let mut bytes = fs::read(&segments[0]).expect("it is there");
            bytes[world.random.random_range(0..24)] ^= 1 << world.random.random_range(0..8);
            fs::write(&segments[0], bytes).expect("it is written");
            "the log is damaged"
        }
        _ => {
            fs::write(world.state(at).join("CURRENT"), "noise").expect("it is written");
            "Corruption"
        }
    };
    world.require_repair(observer, at, cause);
}

/// Removes a key from one member's state while keeping all checksums valid, so that only the comparison of hashes reveals it.
///
/// self-repair.md: "A member's data differs from the other members' for any other reason … The member is repaired".
/// self-repair.md: "At startup, a master waits … for the members to compare hashes".
pub fn alter(world: &mut World) {
    let (at, observer) = world.victim_and_observer();
    world.remove_key(at);
    world.hosts[at].awaits_leader = true;
    world.require_repair(observer, at, "another hash");
}

/// Deletes the Raft log's files of all members while they are running. Later it crashes all members, and checks that nothing is lost.
///
/// self-repair.md: "The member writes them back, without a restart or another member".
pub fn unlink(world: &mut World) {
    let voters = world.calm();
    for at in &voters {
        world.hosts[*at].tampered = true;
        world.delete_segments(*at);
    }
    world.pass(1_500);
    world.require_progress(voters[0]);
    voters.into_iter().for_each(|at| world.switch_off(at));
    world.calm();
}

/// self-repair.md: "A member with a hung disk accepts no entries, does not vote, and transfers leadership".
pub fn hang(world: &mut World) {
    for takes_leader in [true, false] {
        let mut voters = world.calm();
        voters.sort_by_key(|at| (Some(*at) == world.leader()) != takes_leader);
        let (at, observer) = (voters[0], voters[1]);
        world.hosts[at].disk_hung = true;
        world.require_health(observer, at, "has a hung disk", |health| health.disk_hung.is_some());
        world.require("another member leads", |world| world.leader().is_some_and(|leader| leader != at));
        world.require_steady_progress(observer);
        world.require_health(observer, at, "lags", |health| health.lag_entries > 0 && !health.lag.is_zero());
        world.hosts[at].disk_hung = false;
    }
}

/// self-repair.md: "The leader goes on purging its log".
pub fn hung_follower(world: &mut World) {
    let voters = world.calm();
    let leader = world.leader().unwrap_or(voters[0]);
    let at = voters.into_iter().find(|at| *at != leader).expect("a follower");
    world.hosts[at].disk_hung = true;
    world.require_health(leader, at, "has a hung disk", |health| health.disk_hung.is_some());
    world.pass(2_000);
    for _ in 0..3 {
        world.purge_log();
    }
    // The writes have filled over 40 segments.
    let segments = world.segments(leader).len();
    assert!(segments < 20, "the leader has kept {segments} segments");
    world.hosts[at].disk_hung = false;
}

/// Checks that the cluster keeps working when one member's disk is full. It also checks that writes are rejected while all members' disks
/// are full or the quota is exceeded, and are accepted again afterwards.
pub fn no_space(world: &mut World) {
    let voters = world.calm();
    let at = world.leader().unwrap_or(voters[0]);
    let is_refused = |world: &mut World| world.put(at, "probe", 0) == Err(Error::NoSpace);
    world.hosts[at].disk_full = true;
    world.require("another member leads", |world| world.leader().is_some_and(|leader| leader != at));
    world.require_progress(at);
    world.hosts.iter_mut().for_each(|host| host.disk_full = true);
    world.require("full disks refuse writes", is_refused);
    world.hosts.iter_mut().for_each(|host| host.disk_full = false);
    world.calm();
    for quota in [1, 0] {
        world.hosts[at].config.quota_backend_bytes = quota;
        world.switch_off(at);
        world.switch_on(at);
        world.require("the quota's alarm refuses writes", is_refused);
    }
    world.require("the alarm is disarmed", |world| {
        let pending = world.call(at, |store| async move {
            for alarm in store.alarms().await?.alarms {
                store.alarm_deactivate(alarm.member_id, alarm.kind).await?;
            }
            Ok::<_, Error>(())
        });
        world.await_response(&pending, 15_000) == Some(Ok(()))
    });
    world.require_progress(at);
}

/// Makes writes fail with ENOSPC on the leader and then on all members, and crashes some members meanwhile. Checks that nothing is lost and
/// no member is repaired.
pub fn failed_writes(world: &mut World) {
    let mut voters = world.calm();
    voters.sort_by_key(|at| Some(*at) != world.leader());
    let (at, observer) = (voters[0], voters[1]);
    world.hosts[at].writes_fail = true;
    world.require("a write waits for space", |world| {
        world.hosts[at].store().is_some_and(|store| store.disk_status().is_waiting)
    });
    world.require("another member leads", |world| world.leader().is_some_and(|leader| leader != at));
    world.require_steady_progress(observer);
    for at in &voters {
        world.hosts[*at].writes_fail = true;
    }
    assert!(world.put(observer, "probe", 0).is_err(), "a write that no disk has is acknowledged");
    for at in voters {
        if world.random.random() {
            world.switch_off(at);
        }
        world.hosts[at].writes_fail = false;
    }
    world.calm();
}

/// Removes two of five voters while a third can write nothing, and so never learns of it. Checks that the other two go on writing.
pub fn removal_beside_full_disk(world: &mut World) {
    let mut voters = world.calm();
    voters.sort_by_key(|at| Some(*at) != world.leader());
    let (leader, full) = (voters[0], voters[1]);
    world.hosts[full].writes_fail = true;
    world.require("a write waits for space", |world| {
        world.hosts[full].store().is_some_and(|store| store.disk_status().is_waiting)
    });
    for at in &voters[2..4] {
        let id = world.member_id(*at);
        world.require("a voter is removed", |world| {
            let pending = world.call(leader, move |store| async move { store.member_remove(id).await });
            matches!(world.await_response(&pending, 15_000), Some(Ok(_)))
        });
    }
    // The full member gives up on a silent voter after five seconds.
    world.pass(10_000);
    assert!(world.put(leader, "probe", 0).is_ok(), "a majority has space, and writes are refused");
    world.hosts[full].writes_fail = false;
}

/// Checks that a damaged member is not repaired while there is no healthy majority, and that it does not vote in elections during its
/// repair.
///
/// self-repair.md: "The member does not vote until it is repaired".
/// self-repair.md: "Once a leader backed by a healthy majority contacts the damaged member".
pub fn no_vote_during_repair(world: &mut World) {
    let (at, other) = world.victim_and_observer();
    let third = 3 - at - other;
    world.switch_off(at);
    world.delete_segments(at);
    world.switch_off(third);
    world.switch_on(at);
    world.pass(8_000);
    let aside = world.data(at).join("lost+found/repair-1/state");
    assert!(world.hosts[at].store().is_none() && !aside.exists(), "it was repaired without a majority");
    world.net.lock().distant.insert(at, 200 * MILLI);
    world.switch_on(third);
    world.require("its data is moved aside", |_| aside.exists());
    let leader = world.leader().expect("it has ordered the repair");
    world.switch_off(leader);
    world.pass(8_000);
    assert_eq!(world.leader(), None, "it has voted during its repair");
}

/// Tests a member that gets read errors (EIO) and has too little disk space for a repair. The member must keep running and report the
/// missing space, and must be repaired once it has the space.
///
/// self-repair.md: "The member keeps running until it can be repaired".
/// self-repair.md: "masters and the witness read all blocks every hour".
/// self-repair.md: "If a member lacks disk space for its repair, … say how much".
pub fn bad_block(world: &mut World) {
    let (at, observer) = world.victim_and_observer();
    world.flush_blob(at);
    world.hosts[at].disk_full = true;
    world.break_blobs(at);
    world.require_health(observer, at, "lacks space for its repair", |health| {
        health.missing_bytes > 0 && !health.is_repairing()
    });
    world.hosts[at].disk_full = false;
    world.require_repair(observer, at, "Input/output error");
}

/// Switches off a second member just after one member has stopped to be repaired, so that the cluster loses its majority. The stopped
/// member must call off its repair and vote again, and must be repaired later.
pub fn repair_called_off(world: &mut World) {
    let (at, observer) = world.victim_and_observer();
    let third = 3 - at - observer;
    world.flush_blob(at);
    world.break_blobs(at);
    let marker = world.data(at).join("repair.json");
    world.require("it has ended", |_| marker.exists());
    world.switch_off(third);
    world.require_steady_progress(observer);
    assert!(!marker.exists());
    world.switch_on(third);
    world.require_repair(observer, at, "Input/output error");
}

/// Simulates a three-member cluster in which two members have different state hashes and the third needs a repair. Checks that the third
/// gets no copy of the data until an operator has removed one of the other two.
pub fn dispute(world: &mut World) {
    let (wrong, right) = world.victim_and_observer();
    let third = 3 - wrong - right;
    let distrusted = [third, wrong].map(|at| world.member_id(at));
    world.hosts[third].tampered = true;
    world.remove_key(wrong);
    world.switch_off(third);
    world.delete_segments(third);
    world.switch_on(wrong);
    world.require_health(right, wrong, "disputes the hash", |health| health.hash_mismatch);
    for at in [wrong, right] {
        let record = world.data(at).join("state/dispute.json");
        world.require("the dispute is recorded", |_| record.exists());
    }
    // After a restart, the third member asks for its copy before any hashes are compared.
    world.switch_off(wrong);
    world.switch_off(right);
    for at in [third, wrong, right] {
        world.switch_on(at);
    }
    world.pass(15_000);
    assert!(!world.data(third).join("lost+found").exists(), "it got a copy of disputed data");
    for id in distrusted {
        world.require("a member is removed", |world| {
            let removed = world.call(right, |store| async move { store.member_remove(id).await });
            matches!(world.await_response(&removed, 15_000), Some(Ok(_) | Err(Error::MemberNotFound)))
        });
    }
    let added = world.call(right, |store| async move { store.member_add(vec![url(3, 0)], false).await });
    world.await_response(&added, 10_000).expect("a response").expect("a member");
    let members = [right, 3].map(|at| (name(at), url(at, 0))).into();
    let new = world.add_host(Bootstrap::Existing { members });
    world.require_progress(new);
}
