//! Reports the node's capacity for local volumes in an annotation on its own Node object. The leading master creates CSIStorageCapacity
//! objects from that annotation, so nodes need no permissions beyond a kubelet's. A disk that has turned read-only has no capacity, and
//! fails the check `volume-disk`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Node as NodeObject;
use kube::api::{Api, Patch, PatchParams};
use node_core::api::message;
use node_core::config::AgentConfig;
use node_core::mounts;
use serde_json::json;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::{LocalVolumes, Node};

/// The Node annotation with the bytes that are available for new volumes.
const CAPACITY_ANNOTATION: &str = "local.xebec.io/room";
/// The Node annotation that lists the local volumes that no pod has ever used, separated by commas. Such a volume may be orphaned: the
/// leading master may have requested it, and then gone down before it could record that request.
const UNUSED: &str = "local.xebec.io/unused-volumes";
/// The Node annotation that lists the node's local volumes that pods have used, as `HANDLE=NAMESPACE/CLAIM` entries separated by commas.
/// The leading master warns about each listed volume that has no PersistentVolume.
const USED: &str = "local.xebec.io/used-volumes";
/// The Node annotation that lists the deleted volumes whose data is kept, as `NAMESPACE/CLAIM/UID=UNTIL` separated by commas. An undo finds
/// the volumes through it.
const KEPT: &str = "local.xebec.io/kept-volumes";
/// The maximum number of volumes that are listed in the Node annotation `local.xebec.io/used-volumes`. The limit is needed because a Node's
/// annotations hold only 256 KiB in total.
const MAX_USED: usize = 400;
/// How often the disk's free space is checked, since images, logs and pods fill it as well.
const LOOK_PERIOD: Duration = Duration::from_secs(60);
/// How long changes of the node's capacity for local volumes are collected before they are reported together. Volumes are often created in
/// groups and used right away.
const BATCH_WINDOW: Duration = Duration::from_secs(1);
/// A change of the node's capacity for local volumes is reported only if it is at least the capacity divided by this number, and at least
/// `MIN_CHANGE_BYTES`.
const MIN_CHANGE_DIVISOR: u64 = 16;
const MIN_CHANGE_BYTES: u64 = 256 << 20;

/// The parts of the agent that the capacity report depends on.
pub struct Dependencies {
    pub config: Arc<AgentConfig>,
    pub client: kube::Client,
    pub local_volumes: LocalVolumes,
    pub node: watch::Sender<Arc<NodeObject>>,
}

/// The capacity and the lists of volumes that the node reports in its annotations.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct CapacityReport {
    pub(super) capacity: u64,
    unused: String,
    used: String,
    kept: String,
}

/// Keeps the Node's annotations about local volumes up to date until `stop` is cancelled. It also sends to the channel `reserved` the
/// number of bytes that local volumes take away from the pods' ephemeral storage.
pub async fn publish_capacity(
    deps: std::sync::Arc<Dependencies>,
    reserved: watch::Sender<u64>,
    stop: CancellationToken,
) {
    let volumes = deps.local_volumes.clone();
    let nodes: Api<NodeObject> = Api::all(deps.client.clone());
    let mut own = deps.node.subscribe();
    let check =
        deps.config.health.check("volume-disk", "see `dmesg` for errors of that disk, and repair or replace it");
    let work = async {
        loop {
            let reported = CapacityReport::read(deps.node.borrow().metadata.annotations.as_ref());
            let (now, bytes, problems) = volumes.report().await;
            check.record_causes(problems);
            reserved.send_if_modified(|known| std::mem::replace(known, bytes) != bytes);
            if now.is_significant(reported.as_ref()) {
                let unused = Some(&now.unused).filter(|names| !names.is_empty());
                let used = Some(&now.used).filter(|names| !names.is_empty());
                let kept = Some(&now.kept).filter(|names| !names.is_empty());
                let annotations =
                    json!({CAPACITY_ANNOTATION: now.capacity.to_string(), UNUSED: unused, USED: used, KEPT: kept});
                let patch = Patch::Merge(json!({"metadata": {"annotations": annotations}}));
                let name = &deps.config.node_name;
                match nodes.patch(name, &PatchParams::default(), &patch).await {
                    Ok(node) => drop(deps.node.send_replace(std::sync::Arc::new(node))),
                    Err(error) => {
                        tracing::warn!(error = message(&error), "failed to report the capacity for local volumes")
                    }
                }
            }
            tokio::select! {
                () = tokio::time::sleep(LOOK_PERIOD) => {}
                // A restore takes the annotations back, or the whole Node.
                Ok(()) = own.changed() => tokio::time::sleep(BATCH_WINDOW).await,
                () = volumes.current.changed.notified() => tokio::time::sleep(BATCH_WINDOW).await,
            }
        }
    };
    tokio::select! { () = work => {}, () = stop.cancelled() => {} }
}

impl LocalVolumes {
    /// Returns the report, the bytes that volumes take from the pods' ephemeral storage, and what is wrong with their disks.
    pub(super) async fn report(&self) -> (CapacityReport, u64, Vec<String>) {
        let all = self.clone();
        let report = tokio::task::spawn_blocking(move || {
            let reserved = all.nodes().map(Node::reserved_on_node_fs).sum();
            let roots = all.nodes().filter(|node| node.is_read_only()).map(|node| node.folders.root().display());
            let problems = roots.map(|root| format!("the disk of the local volumes in {root} is read-only")).collect();
            (all.current.report(&all.earlier), reserved, problems)
        });
        report.await.unwrap_or_default()
    }
}

impl Node {
    /// `statvfs` does not show that ext4 has stopped writing after an error.
    fn is_read_only(&self) -> bool {
        let mount = self.folders.root().canonicalize().ok().and_then(|root| mounts::around(&root).ok()?);
        mount.is_some_and(|mount| mount.read_only)
    }

    fn report(&self, earlier: &[std::sync::Arc<Node>]) -> CapacityReport {
        let mut all = self.folders.all();
        all.extend(earlier.iter().flat_map(|node| node.folders.all()));
        all.sort_by(|a, b| a.0.cmp(&b.0));
        let (used, unused): (Vec<_>, Vec<_>) = all.into_iter().partition(|(_, volume)| volume.used);
        let unused: Vec<_> = unused.into_iter().map(|(handle, _)| handle).collect();
        let used = used.iter().take(MAX_USED);
        let used: Vec<_> = used.map(|(handle, volume)| format!("{handle}={}", volume.claim)).collect();
        let kept = self.kept.all().into_iter().map(|volume| {
            let deletion = volume.deletion;
            format!("{}/{}={}", volume.claim, deletion.claim_uid, deletion.until)
        });
        CapacityReport {
            kept: kept.collect::<Vec<_>>().join(","),
            capacity: self.disk().ok().filter(|_| !self.is_read_only()).map_or(0, |disk| self.keep.capacity(disk)),
            unused: unused.join(","),
            used: used.join(","),
        }
    }
}

impl CapacityReport {
    fn read(annotations: Option<&BTreeMap<String, String>>) -> Option<CapacityReport> {
        let annotations = annotations?;
        Some(CapacityReport {
            capacity: annotations.get(CAPACITY_ANNOTATION)?.parse().ok()?,
            unused: annotations.get(UNUSED).cloned().unwrap_or_default(),
            kept: annotations.get(KEPT).cloned().unwrap_or_default(),
            used: annotations.get(USED).cloned().unwrap_or_default(),
        })
    }

    /// Returns whether this capacity report differs so much from the last published one, `reported`, that it must be written to the Node's
    /// annotations.
    fn is_significant(&self, reported: Option<&CapacityReport>) -> bool {
        reported.is_none_or(|reported| {
            let change = self.capacity.abs_diff(reported.capacity);
            let runs_out = (self.capacity == 0) != (reported.capacity == 0);
            self.unused != reported.unused
                || self.used != reported.used
                || self.kept != reported.kept
                || runs_out
                || change >= MIN_CHANGE_BYTES.max(reported.capacity / MIN_CHANGE_DIVISOR)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    #[test]
    fn small_changes_of_the_storage_capacity_cause_no_new_report() {
        let report =
            |capacity, unused: &str| CapacityReport { capacity, unused: unused.into(), ..CapacityReport::default() };
        let check = |now: CapacityReport, reported: Option<CapacityReport>, expect| {
            assert_eq!(now.is_significant(reported.as_ref()), expect, "{now:?} {reported:?}");
        };
        check(report(0, ""), None, true);
        check(report(100 * GIB, ""), Some(report(101 * GIB, "")), false);
        check(report(100 * GIB, ""), Some(report(110 * GIB, "")), true);
        check(report(GIB, ""), Some(report(GIB + 1, "")), false);
        check(report(0, ""), Some(report(1 << 20, "")), true);
        check(report(GIB, "pvc-1"), Some(report(GIB, "")), true);
    }
}
