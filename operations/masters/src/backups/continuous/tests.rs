//! Tests of the continuous backup: a restore equals the state at its target time, or reports which time can be restored. `BACKUP_SEEDS=N`
//! runs more seeds.

mod cluster;

use std::time::Duration;

use raft_store::{DeleteRangeRequest, KeyRange, LeaseGrantRequest, RequestOp};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};

use super::changes::{IDLE_KEY, Position};
use super::names::SegmentName;
use super::segment::Segment;
use super::{Error, Moment, Target, windows};
use crate::json_key;
use cluster::{Cluster, HOUR, OBJECTS, put, until};

async fn segments(cluster: &Cluster) -> Vec<SegmentName> {
    let timeline = cluster.archive.snapshots().await.unwrap()[0].timeline;
    cluster.archive.segments(timeline, 0).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn point_in_time_restore_to_a_random_moment_equals_the_stores_state_at_that_moment() {
    for seed in 0..std::env::var("BACKUP_SEEDS").map_or(2, |count| count.parse().unwrap()) {
        println!("seed {seed}");
        let (mut random, mut cluster) = (StdRng::seed_from_u64(seed), Cluster::start(3).await);
        let (mut states, mut deposed, first_term) = (Vec::new(), None, cluster.store().leader().term);
        for step in 0..120 {
            let namespace = format!("{OBJECTS}{}/", random.random_range(0..3));
            let key = format!("{namespace}{}", random.random_range(0..6));
            let delete = |range| RequestOp::DeleteRange(DeleteRangeRequest { range, prev_kv: false });
            let (value, member) = (step.to_string(), cluster.backups.choose(&mut random).unwrap().clone());
            let operations = match random.random_range(0..10) {
                0 => vec![delete(KeyRange::prefix(namespace))],
                1 => vec![delete(KeyRange::single(key))],
                2 => vec![put("/registry/leases/a/b", &value, 0)],
                3 => vec![put(&key, &value, 0), put(&namespace, &value, 0)],
                _ => vec![put(&key, &value, 0)],
            };
            states.push(cluster.write(operations).await);
            match random.random_range(0..30) {
                0..4 => {
                    for leader in cluster.backups.iter().filter(|one| one.store.leader().is_leader) {
                        let _ = leader.store.move_leader(member.store.status().member_id).await;
                    }
                }
                4 => cluster.restart_backup(),
                // A member that goes on uploading beside the leader.
                5 => {
                    deposed =
                        Some(tokio_util::task::AbortOnDropHandle::new(tokio::spawn(async move { member.lead().await })))
                }
                6 => deposed = None,
                _ if step % 40 == 20 => cluster.set_clock_forward(7 * HOUR),
                _ => {}
            }
        }
        let (_, last) = cluster.upload("last").await;
        drop(deposed);
        assert!(cluster.store().leader().term > first_term);
        assert_eq!(cluster.restore(Target::Latest).await.unwrap(), last);
        for (time, objects) in states.choose_multiple(&mut random, 10) {
            let time = *time + Duration::from_millis(random.random_range(0..999));
            cluster.assert_restores(&(time, objects.clone())).await;
        }
        cluster.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_from_a_damaged_continuous_backup_reports_the_last_moment_that_can_be_restored() {
    let mut cluster = Cluster::start(1).await;
    let [good, _, last] = [cluster.upload("a").await, cluster.upload("b").await, cluster.upload("c").await];
    cluster.tasks.clear();
    let day = Duration::from_secs(86_400);
    assert!(matches!(cluster.restore(Target::Time(good.0 - day)).await, Err(Error::TooEarly(_))));
    assert!(matches!(cluster.restore(Target::Time(last.0 + day)).await, Err(Error::TooLate(end)) if end == last.0));
    let names = segments(&cluster).await;
    let [other, whole] = [0, 1].map(|at| std::fs::read(cluster.file(&names[at].path())).unwrap());
    let content = |packed: &[u8]| {
        let segment = Segment::unpack(&names[1], packed).ok()?;
        Some(prost::Message::encode_to_vec(&segment))
    };
    let original = content(&whole).unwrap();
    // The first ten bytes are gzip's header, in which some mean nothing.
    for at in 10..whole.len() {
        let mut flipped = whole.clone();
        flipped[at] ^= 0xff;
        // A flip can turn a reference into one to an equal run of bytes, which changes nothing.
        assert!(content(&flipped).is_none_or(|found| found == original));
        assert!(content(&whole[..at]).is_none());
    }
    let file = cluster.file(&names[1].path());
    for (content, expect) in [(Some(&[][..]), "is damaged"), (Some(&other[..]), "its name"), (None, "has a gap")] {
        content.map_or_else(|| std::fs::remove_file(&file), |content| std::fs::write(&file, content)).unwrap();
        for target in [Target::Latest, Target::Time(last.0)] {
            let error = cluster.restore(target).await.unwrap_err().to_string();
            assert!(error.contains(expect) && error.ends_with(&good.0.to_string()), "{error}");
        }
        cluster.assert_restores(&good).await;
    }
    assert!(windows(&cluster.archive).await.unwrap()[0].ends_at_gap);

    // The leader notices the gap.
    cluster.restart_backup();
    cluster.await_snapshots(2).await;
    cluster.assert_restores(&last).await;
    std::fs::write(&file, whole).unwrap();
    let last = cluster.upload("d").await;
    let snapshots = cluster.archive.snapshots().await.unwrap();
    std::fs::write(cluster.file(&snapshots[1].path()), "damaged").unwrap();
    cluster.assert_restores(&last).await;
    std::fs::write(cluster.file(&snapshots[0].path()), "damaged").unwrap();
    assert!(matches!(cluster.restore(Target::Latest).await, Err(Error::Gap { last: None, .. })));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn compaction_causes_a_backup_gap_only_if_keys_other_than_leases_changed() {
    let mut cluster = Cluster::start(1).await;
    let (store, first) = (cluster.store().clone(), cluster.upload("a").await);
    let floor = store.revision() + 3;
    until("the leader records that it is idle", async || {
        let keys = ["/registry/leases/a/b", "/xebec/masters/a", "/xebec/versions/a"];
        cluster.write(keys.map(|key| put(key, "", 0)).into()).await;
        json_key::get::<Position>(&store, IDLE_KEY).await.unwrap().is_some_and(|(_, idle)| idle.seen >= floor)
    })
    .await;
    assert_eq!(segments(&cluster).await.len(), 1);
    store.compact(floor, true).await.unwrap();
    cluster.restart_backup();
    let before = cluster.upload("b").await;
    assert_eq!(cluster.archive.snapshots().await.unwrap().len(), 1);
    cluster.assert_restores(&(first.0 + Duration::from_secs(2), first.1)).await;

    cluster.tasks.clear();
    let (lost, _) = cluster.write(vec![put(OBJECTS, "1", 0)]).await;
    let after = cluster.write(vec![put(OBJECTS, "2", 0)]).await;
    store.compact(store.revision(), true).await.unwrap();
    cluster.restart_backup();
    cluster.await_snapshots(2).await;
    let error = cluster.restore(Target::Time(lost)).await.unwrap_err();
    assert!(
        matches!(error, Error::Gap { last, next, .. } if (last, next) == (Some(before.0), Some(after.0))),
        "{error}"
    );
    cluster.assert_restores(&before).await;
    cluster.assert_restores(&after).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn clock_jump_deletes_no_continuous_backups_and_old_ones_are_still_pruned_later() {
    let cluster = Cluster::start(1).await;
    let before = cluster.upload("before").await;
    cluster.set_clock_forward(9000 * HOUR);
    cluster.upload("later").await;
    cluster.await_snapshots(2).await;
    cluster.upload("during").await;
    cluster.set_clock_forward(-9000 * HOUR);
    cluster.await_snapshots(3).await;
    let mut states = vec![cluster.upload("after").await];
    cluster.assert_restores(&before).await;
    cluster.assert_restores(&states[0]).await;
    for step in 0..6 {
        cluster.set_clock_forward(7 * HOUR);
        states.push(cluster.upload(&step.to_string()).await);
        let taken = async || cluster.archive.snapshots().await.unwrap().pop().unwrap().time > states[step].0;
        until("a snapshot is due", taken).await;
    }
    let pruned = async || cluster.archive.snapshots().await.unwrap().len() == 6 && segments(&cluster).await.len() == 5;
    until("the old files are deleted", pruned).await;
    assert!(matches!(cluster.restore(Target::Time(before.0)).await, Err(Error::TooEarly(_))));
    cluster.assert_restores(&states[1]).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn continuous_backup_recovers_after_its_archive_is_unwritable_diverges_or_is_emptied() {
    let mut cluster = Cluster::start(1).await;
    let backup = cluster.backups[0].clone();
    let folder = cluster.file(&cluster.archive.snapshots().await.unwrap()[0].timeline.to_string());
    std::fs::write(&folder, "a file is in the way").unwrap();
    let waiting = cluster.write(vec![put(OBJECTS, "", 0)]).await;
    until("it shows", async || !backup.check.passes() && backup.progress.status().lag_seconds > Some(0.2)).await;
    std::fs::remove_file(&folder).unwrap();
    cluster.upload("a").await;
    cluster.assert_restores(&waiting).await;
    until("it has caught up", async || backup.check.passes() && backup.progress.status().lag_seconds == Some(0.0))
        .await;

    // What a machine finds that was reverted to an image.
    let name = segments(&cluster).await.pop().unwrap();
    let mut segment = Segment::unpack(&name, &cluster.archive.read(&name.path()).await.unwrap()).unwrap();
    segment.changes.last_mut().unwrap().key = format!("{OBJECTS}other").into();
    cluster.archive.write(&name.path(), segment.pack(&name)).await.unwrap();
    cluster.restart_backup();
    cluster.await_snapshots(2).await;
    cluster.assert_restores(&cluster.upload("b").await).await;

    // What a restore leaves that was then abandoned.
    let mut other = cluster.archive.snapshots().await.unwrap().pop().unwrap();
    (other.timeline.number, other.timeline.cluster_id) = (3, 1);
    std::fs::write(cluster.file(&other.path()), "").unwrap();
    until("it shows", async || !backup.snapshot_check.passes()).await;
    cluster.restart_backup();
    cluster.await_snapshots(4).await;

    std::fs::rename(cluster.file(""), cluster.directory.path().join("gone")).unwrap();
    cluster.await_snapshots(1).await;
    let last = cluster.upload("c").await;

    cluster.tasks.clear();
    cluster.set_owner("b-2").await;
    cluster.write(vec![put(OBJECTS, "of another cluster", 0)]).await;
    cluster.restart_backup();
    until("another cluster is rejected", async || !backup.check.passes()).await;
    assert_eq!(cluster.restore(Target::Latest).await.unwrap(), last.1);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn key_restored_from_a_continuous_backup_keeps_the_ttl_of_its_lease() {
    let cluster = Cluster::start(1).await;
    cluster.store().lease_grant(LeaseGrantRequest { id: 7, ttl: HOUR }).await.unwrap();
    cluster.write(vec![put(OBJECTS, "", 7)]).await;
    cluster.upload("a").await;
    let path = cluster.directory.path().join("restored");
    let moment = Moment::fetch(&cluster.archive, Target::Latest, &path).await.unwrap();
    moment.restore(&crate::reset::only_member(&path)).unwrap();
    let restored = raft_store::Store::open(raft_store::Config::new(path)).await.unwrap();
    let lease = restored.lease_time_to_live(7, true).await.unwrap();
    assert_eq!((lease.granted_ttl, lease.keys), (HOUR, vec![OBJECTS.into()]));
    assert_eq!(restored.compacted_revision(), restored.revision());
    restored.shutdown().await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn continuous_backup_uploads_the_remaining_changes_when_its_master_stops() {
    let mut cluster = Cluster::start(1).await;
    cluster.upload("a").await;
    cluster.tasks.clear();
    let (_, last) = cluster.write(vec![put(OBJECTS, "last", 0)]).await;
    cluster.write(vec![put("/xebec/masters/a", "", 0)]).await;
    cluster.backups[0].flush().await;
    assert_eq!(cluster.restore(Target::Latest).await.unwrap(), last);

    cluster.restart_backup();
    cluster.assert_restores(&cluster.upload("b").await).await;
    assert_eq!(cluster.archive.snapshots().await.unwrap().len(), 1);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn complete_backup_is_one_window_without_a_gap() {
    let cluster = Cluster::start(1).await;
    cluster.upload("a").await;
    cluster.upload("b").await;
    let found = windows(&cluster.archive).await.unwrap();
    assert_eq!(Vec::from_iter(found.iter().map(|window| window.ends_at_gap)), [false]);
    cluster.stop().await;
}
