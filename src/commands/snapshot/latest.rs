//! Decides what `latest` means in a folder of backups. It never chooses between clusters, each of which is known by the UID of its
//! namespace `kube-system`.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use jiff::Timestamp;
use masters::backups::continuous::{Archive, KUBE_SYSTEM, Target, windows};
use masters::backups::{Bucket, Saved};
use raft_store::SnapshotLookup;
use serde_json::Value;

/// The size of the first request for a snapshot, which holds its header.
const FIRST_BYTES: u64 = 64 << 10;
/// The size of each further request.
const PART_BYTES: u64 = 4 << 20;
const UNKNOWN: &str = "unknown";

/// A snapshot, or the end of a period of the continuous backup.
struct Backup {
    /// The UID of `kube-system`, or [`UNKNOWN`].
    cluster: String,
    time: Timestamp,
    /// The arguments that restore it.
    name: String,
}

struct Snapshot {
    backup: Backup,
    /// It is `None` if the snapshot cannot be read.
    position: Option<Position>,
}

#[derive(Clone, Copy)]
struct Position {
    /// The id of the datastore's cluster, which every restore and reset changes.
    store: u64,
    revision: i64,
}

/// Returns the name of the snapshot in `bucket` that the argument `name` means.
pub async fn find(bucket: &Bucket, name: &str) -> Result<String> {
    let missing = || format!("{bucket} has no snapshot {name:?}: see `xebec snapshot list`");
    let listed = bucket.list().await?;
    if name != "latest" {
        ensure!(listed.iter().any(|saved| saved.name == name), missing());
        return Ok(name.to_owned());
    }
    let snapshots = identify_all(bucket, &listed).await;
    check_one_cluster(&bucket.to_string(), &snapshots, &periods(&Archive::Bucket(bucket.clone())).await?)?;
    let newest = snapshots.last().with_context(missing)?;
    check_not_replaced(newest, &snapshots)?;
    Ok(newest.backup.name.clone())
}

/// Fails if a restore of `archive` to `target` would choose between clusters. A time is a choice of the continuous backup's cluster, so
/// only `latest` also looks at the snapshots beside it.
pub async fn check_target(archive: &Archive, target: Target) -> Result<()> {
    let snapshots = match (archive, target) {
        (Archive::Bucket(bucket), Target::Latest) => identify_all(bucket, &bucket.list().await?).await,
        _ => Vec::new(),
    };
    let folder = match archive {
        Archive::Bucket(bucket) => bucket.to_string(),
        Archive::Folder(folder) => folder.display().to_string(),
    };
    check_one_cluster(&folder, &snapshots, &periods(archive).await?)
}

async fn periods(archive: &Archive) -> Result<Vec<Backup>> {
    let ends = windows(archive).await?.into_iter().map(|window| Backup {
        cluster: window.owner,
        time: window.to,
        name: format!("--to-time {:.3}", window.to),
    });
    Ok(ends.collect())
}

/// Identifies the snapshots among `listed`. One that cannot be read may be of any cluster, so it counts as one more.
async fn identify_all(bucket: &Bucket, listed: &[Saved]) -> Vec<Snapshot> {
    let mut snapshots = Vec::new();
    for saved in listed.iter().filter(|saved| saved.is_snapshot()) {
        let (cluster, position) = match identify(bucket, saved, &snapshots).await {
            Ok((cluster, position)) => (cluster, Some(position)),
            Err(error) => {
                eprintln!("warning: cannot tell the cluster of {bucket}/{}: {error:#}", saved.name);
                (UNKNOWN.to_owned(), None)
            }
        };
        snapshots.push(Snapshot { backup: Backup { cluster, time: saved.time, name: saved.name.clone() }, position });
    }
    snapshots
}

/// Reads a snapshot up to its `kube-system`, or only its header if one of the `known` snapshots is of the same datastore.
async fn identify(bucket: &Bucket, saved: &Saved, known: &[Snapshot]) -> Result<(String, Position)> {
    let mut lookup = SnapshotLookup::new(Path::new(&saved.name), KUBE_SYSTEM);
    let mut offset = 0;
    while offset < saved.size {
        let end = saved.size.min(if offset == 0 { FIRST_BYTES } else { offset + PART_BYTES });
        let has_passed = lookup.push(&bucket.read_range(&saved.name, offset..end).await?)?;
        offset = end;
        let Some((store, revision)) = lookup.cluster_and_revision() else {
            continue;
        };
        let sibling = known.iter().find(|other| other.position.is_some_and(|its| its.store == store));
        if let Some(cluster) = sibling.map(|other| other.backup.cluster.clone()).or_else(|| uid(lookup.value()?)) {
            return Ok((cluster, Position { store, revision }));
        }
        ensure!(!has_passed, "it has no namespace kube-system");
    }
    bail!("it ends too early")
}

fn uid(namespace: &[u8]) -> Option<String> {
    let namespace: Value = serde_json::from_slice(namespace).ok()?;
    namespace["metadata"]["uid"].as_str().map(str::to_owned)
}

/// Fails with the newest backups of each cluster if there are several clusters. Both lists begin with the oldest.
fn check_one_cluster(folder: &str, snapshots: &[Snapshot], periods: &[Backup]) -> Result<()> {
    let mut clusters = BTreeMap::<&str, [Option<&Backup>; 2]>::new();
    for Snapshot { backup, .. } in snapshots {
        clusters.entry(&backup.cluster).or_default()[0] = Some(backup);
    }
    for backup in periods {
        clusters.entry(&backup.cluster).or_default()[1] = Some(backup);
    }
    let count = if clusters.contains_key(UNKNOWN) { "unknown".to_owned() } else { clusters.len().to_string() };
    let lines = clusters.values().flatten().flatten().map(|backup| line(backup));
    ensure!(
        clusters.len() <= 1 && !clusters.contains_key(UNKNOWN),
        "{folder} holds backups of {count} clusters, each known by the UID of its namespace kube-system. Name the backup that you mean, and \
         give each cluster a folder of its own. The newest of each are:{}",
        String::from_iter(lines)
    );
    Ok(())
}

/// Fails if `newest` is of a datastore that a restore or reset had replaced before, as their higher revision shows. Either may be the one
/// that the operator has kept.
fn check_not_replaced(newest: &Snapshot, snapshots: &[Snapshot]) -> Result<()> {
    let is_successor = |other: &&Snapshot| {
        other
            .position
            .zip(newest.position)
            .is_some_and(|(its, own)| its.store != own.store && its.revision > own.revision)
    };
    match snapshots.iter().rfind(is_successor) {
        None => Ok(()),
        Some(successor) => bail!(
            "the cluster has gone on in two places: the first of these snapshots is the newest, but the second is from a later restore \
             or reset. Name the one that you mean:{}{}",
            line(&newest.backup),
            line(&successor.backup)
        ),
    }
}

fn line(Backup { cluster, time, name }: &Backup) -> String {
    format!("\n  cluster {cluster} at {time:.0}: {name}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshots_that_cannot_be_read_are_never_taken_for_one_cluster() {
        let unreadable = |name: &str| Snapshot {
            backup: Backup { cluster: UNKNOWN.to_owned(), time: Timestamp::UNIX_EPOCH, name: name.to_owned() },
            position: None,
        };
        let error = check_one_cluster("folder", &[unreadable("old"), unreadable("new")], &[]).unwrap_err();
        assert!(error.to_string().ends_with(": new"), "{error}");
    }
}
