//! A master's health checks `disk`, for troubles that the other masters do not have, and `store-space`, for a lack of space that stops the
//! writes of all. While the disk is low, the node on this machine gets a share of the store's reserve, so that it can terminate pods.

use std::path::{Path, PathBuf};
use std::time::Duration;

use health::{Check, Health};
use raft_store::{Alarm, AlarmKind, DiskStatus, EventKind, KeyRange, Store, WatchRequest};
use tokio_util::sync::CancellationToken;

const PERIOD: Duration = Duration::from_secs(1);
/// The store's disk is reported as unresponsive once the last measurement of its free space is older than this.
const STALE_AFTER: Duration = Duration::from_secs(8);
/// How long the store makes some of its reserved disk space available to the node on the same machine after a pod begins to terminate. The
/// container runtime needs the space to write a container's exit status before the pod can be removed. This time covers a usual grace
/// period.
const SHARE_RESERVE_FOR: Duration = Duration::from_secs(120);

const FIX_QUOTA: &str = "unless a master's disk is full, the store has reached its quota: delete objects, or raise \
    --quota-backend-bytes on all masters; the alarm clears below 90 % of the quota";
const FIX_DAMAGE: &str = "this master repairs itself once the other voters have a healthy majority, and its disk has space for \
    twice the datastore. With only two masters, remove this one on the other and rejoin it. With one, try \
    `xebec snapshot save` before this master stops, and run `xebec cluster restore --replace` with the newest snapshot";
const FIX_CORRUPT: &str = "run `xebec member remove` for that master, then `xebec cluster rejoin` on it";

/// Reports the state of the disk and the store's alarms to `health` until `stop` is cancelled.
pub async fn monitor(store: Store, server: PathBuf, health: Health, stop: CancellationToken) {
    let check = health.check("disk", "check the disk of the data directory");
    // All masters share this problem, and still serve the deletions that end it. So it must not make them unready (ADR 0064).
    let space = health.check("store-space", FIX_QUOTA);
    let work = || async {
        tokio::join!(
            report(&store, &server, &check, &space),
            crate::alarms::keep_clearing(&store),
            crate::early_compaction::keep_compacting(&store),
            crate::peers::keep_recording(&store, &server),
            crate::unstarted::keep_removing(&store),
            share_reserve(&store)
        );
    };
    let task = health.check("disk-monitor", api_server::TASK_FIX);
    task.keep_running(stop, work).await;
}

async fn report(store: &Store, server: &Path, check: &Check, space: &Check) {
    loop {
        let alarms = store.known_alarms();
        let members = if alarms.is_empty() { Vec::new() } else { store.status().members };
        let name = |id| {
            let member = members.iter().find(|member| member.id == id);
            member.map_or(format!("{id:x}"), |member| member.name.clone())
        };
        let damage =
            store.damage().map(|damage| (format!("the datastore is damaged: {damage}"), FIX_DAMAGE.to_owned()));
        let disk = store.disk_status();
        let problem = disk_problem(&disk, server);
        let (own, shared) = if is_unfit(&disk) { (problem, None) } else { (None, problem) };
        let alarm = |kind| alarm_problem(&alarms, kind, name);
        check.fail_each(damage.or(own).or_else(|| alarm(AlarmKind::Corrupt)));
        space.fail_each(shared.or_else(|| alarm(AlarmKind::NoSpace)));
        health::tick(PERIOD).await;
    }
}

/// Returns whether this master's disk makes it serve worse than the others. A low disk does not once it stops the writes of all.
pub(crate) fn is_unfit(disk: &DiskStatus) -> bool {
    is_unresponsive(disk) || (disk.is_low && !disk.blocks_writes)
}

fn is_unresponsive(disk: &DiskStatus) -> bool {
    disk.age > STALE_AFTER || disk.hung.is_some()
}

/// Returns the cause and the fix of the disk's problem, if it has one.
fn disk_problem(disk: &DiskStatus, server: &Path) -> Option<(String, String)> {
    let path = server.display();
    if is_unresponsive(disk) {
        let cause = format!("the disk of {path} has not responded for several seconds");
        return Some((cause, "check that disk, and the kernel log".to_owned()));
    }
    if !disk.is_low {
        return None;
    }
    let inodes =
        if disk.free_inodes < disk.enough_inodes { format!(", {} inodes", disk.free_inodes) } else { String::new() };
    let effect = match (disk.is_waiting, disk.blocks_writes) {
        (true, _) => "this master cannot write at all",
        (false, true) => "the store is out of space, and accepts only deletions and updates of workloads",
        (false, false) => "this master has stepped down, and the others continue",
    };
    Some((
        format!("the disk of {path} is full ({} MiB{inodes} free): {effect}", disk.free_bytes >> 20),
        format!("delete files on it, or the pods that fill it, until {} are free", enough_space(disk)),
    ))
}

/// Formats the free bytes and inodes that a full disk must have again before the store no longer treats it as full.
pub(crate) fn enough_space(disk: &DiskStatus) -> String {
    let mebibytes = disk.enough_bytes.div_ceil(1 << 20);
    format!("{mebibytes} MiB and {} inodes", disk.enough_inodes)
}

/// Returns the cause and the fix of an alarm of this `kind`, if one is raised.
fn alarm_problem(alarms: &[Alarm], kind: AlarmKind, name: impl Fn(u64) -> String) -> Option<(String, String)> {
    let master = name(alarms.iter().find(|alarm| alarm.kind == kind)?.member_id);
    Some(match kind {
        AlarmKind::NoSpace => (
            format!("the store is out of space: alarm NOSPACE of the master {master}"),
            format!("free space on the disk of {master}; {FIX_QUOTA}"),
        ),
        AlarmKind::Corrupt => {
            (format!("the store refuses all requests: alarm CORRUPT of the master {master}"), FIX_CORRUPT.to_owned())
        }
    })
}

/// Releases parts of the store's reserved disk space to other programs while the disk is low and pods of this node are terminating. Pods
/// are watched only while the disk is low.
async fn share_reserve(store: &Store) {
    loop {
        health::tick(PERIOD).await;
        if store.disk_status().is_low {
            let recovered = async {
                while store.disk_status().is_low {
                    health::tick(PERIOD).await;
                }
            };
            tokio::select! {
                () = recovered => {}
                _ = share_while_pods_terminate(store) => {}
            }
        }
    }
}

/// Watches pods. Whenever a pod of this node is terminating, it lets the store release a small part of its reserved disk space to other
/// programs if the disk is full. Returns when the watch ends.
async fn share_while_pods_terminate(store: &Store) -> Option<()> {
    let status = store.status();
    let own = status.members.iter().find(|m| m.id == status.member_id)?;
    let node = format!(r#""nodeName":"{}""#, own.name);
    let request = WatchRequest { range: KeyRange::prefix("/registry/pods/"), ..WatchRequest::default() };
    let mut pods = store.watch(request).ok()?;
    loop {
        let batch = pods.next().await.ok()?;
        let puts = batch.events.iter().filter(|e| e.kind == EventKind::Put);
        let mut terminating = puts.map(|e| &e.kv.value).filter(|pod| is_terminating(pod));
        if terminating.any(|pod| String::from_utf8_lossy(pod).contains(&node)) {
            store.share_reserve(SHARE_RESERVE_FOR);
        }
    }
}

/// Whether a stored object is being deleted.
pub fn is_terminating(object: &[u8]) -> bool {
    const FIELD: &[u8] = br#""deletionTimestamp":""#;
    object.windows(FIELD.len()).any(|bytes| bytes == FIELD)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn masters_disk_health_check_has_a_distinct_message_for_each_kind_of_disk_problem() {
        let cause = |change: fn(&mut DiskStatus)| {
            let mut disk = DiskStatus::default();
            disk.enough_inodes = 320;
            change(&mut disk);
            disk_problem(&disk, Path::new("/data")).map(|(cause, _)| cause)
        };
        let says = |change, expected: &str| {
            let cause = cause(change).unwrap_or_default();
            assert!(cause.contains(expected), "{cause}");
        };
        assert_eq!(cause(|_| {}), None);
        says(|d| d.age = Duration::from_secs(9), "has not responded");
        says(|d| d.is_low = true, "(0 MiB, 0 inodes free): this master has stepped down");
        says(|d| (d.is_low, d.free_inodes) = (true, 5000), "(0 MiB free)");
        says(|d| (d.is_low, d.blocks_writes) = (true, true), "the store is out of space");
        says(|d| (d.is_low, d.is_waiting) = (true, true), "cannot write at all");
    }

    #[test]
    fn alarm_is_reported_with_the_name_of_its_master() {
        let alarms = [Alarm { member_id: 2, kind: AlarmKind::NoSpace }];
        let cause = |kind| alarm_problem(&alarms, kind, |id| format!("m{id}")).map(|(cause, _)| cause);
        assert_eq!(cause(AlarmKind::Corrupt), None);
        assert!(cause(AlarmKind::NoSpace).unwrap().ends_with("NOSPACE of the master m2"));
    }
}
