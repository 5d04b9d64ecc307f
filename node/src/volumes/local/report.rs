//! Tells the cluster how much room the node has for volumes: as an annotation of its own Node object, from which the leader makes
//! CSIStorageCapacity objects. Thus nodes need no rights that a kubelet has not.

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::api::core::v1::Node as NodeObject;
use kube::api::{Api, Patch, PatchParams};
use serde_json::json;
use tokio_util::sync::CancellationToken;

use super::{LocalVolumes, Node};
use crate::api::message;
use crate::shared::Shared;

/// Bytes that new volumes may take.
const ROOM: &str = "local.xebec.io/room";
/// Volumes that no pod ever had, joined by commas. Nobody may know of them any more: a leader went down before it could write down
/// what it had asked for.
const UNUSED: &str = "local.xebec.io/unused-volumes";
/// The other volumes as `HANDLE=NAMESPACE/CLAIM`, joined by commas. The leader warns of those without a PersistentVolume.
const USED: &str = "local.xebec.io/used-volumes";
/// A Node's annotations hold 256 KiB in all.
const MAX_USED: usize = 400;
/// How often the disk is looked at: images, logs and pods fill it as well.
const LOOK_PERIOD: Duration = Duration::from_secs(60);
/// Volumes come in groups, and are used at once: all that happens within this time is told together.
const GATHER: Duration = Duration::from_secs(1);
/// A change of less than this share of the room is not told, nor one of less than so many bytes.
const LEAST_SHARE: u64 = 16;
const LEAST_BYTES: u64 = 256 << 20;

/// What is told.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Report {
    room: u64,
    unused: String,
    used: String,
}

/// Keeps the annotations true until `stop`.
pub(crate) async fn keep_told(shared: std::sync::Arc<Shared>, stop: CancellationToken) {
    let volumes = shared.local_volumes.clone();
    let nodes: Api<NodeObject> = Api::all(shared.client.clone());
    let mut own = shared.node.subscribe();
    let work = async {
        loop {
            let told = Report::read(shared.node.borrow().metadata.annotations.as_ref());
            let now = volumes.report().await;
            if now.is_news(told.as_ref()) {
                let unused = Some(&now.unused).filter(|names| !names.is_empty());
                let used = Some(&now.used).filter(|names| !names.is_empty());
                let annotations = json!({ROOM: now.room.to_string(), UNUSED: unused, USED: used});
                let patch = Patch::Merge(json!({"metadata": {"annotations": annotations}}));
                let name = &shared.config.node_name;
                match nodes.patch(name, &PatchParams::default(), &patch).await {
                    Ok(node) => drop(shared.node.send_replace(std::sync::Arc::new(node))),
                    Err(error) => tracing::warn!(
                        error = message(&error),
                        "cannot tell how much room there is for volumes"
                    ),
                }
            }
            tokio::select! {
                () = tokio::time::sleep(LOOK_PERIOD) => {}
                // A restore takes the annotations back, or the whole Node.
                Ok(()) = own.changed() => tokio::time::sleep(GATHER).await,
                () = volumes.0.changed.notified() => tokio::time::sleep(GATHER).await,
            }
        }
    };
    tokio::select! { () = work => {}, () = stop.cancelled() => {} }
}

impl LocalVolumes {
    async fn report(&self) -> Report {
        let node = self.0.clone();
        let report = tokio::task::spawn_blocking(move || node.report());
        report.await.unwrap_or_default()
    }
}

impl Node {
    fn report(&self) -> Report {
        let mut all = self.folders.all();
        all.sort_by(|a, b| a.0.cmp(&b.0));
        let (used, unused): (Vec<_>, Vec<_>) = all.into_iter().partition(|(_, volume)| volume.used);
        let unused: Vec<_> = unused.into_iter().map(|(handle, _)| handle).collect();
        let used = used.iter().take(MAX_USED);
        let used: Vec<_> = used
            .map(|(handle, volume)| format!("{handle}={}", volume.claim))
            .collect();
        Report {
            room: self.disk().map_or(0, |disk| self.keep.room(disk)),
            unused: unused.join(","),
            used: used.join(","),
        }
    }
}

impl Report {
    fn read(annotations: Option<&BTreeMap<String, String>>) -> Option<Report> {
        let annotations = annotations?;
        Some(Report {
            room: annotations.get(ROOM)?.parse().ok()?,
            unused: annotations.get(UNUSED).cloned().unwrap_or_default(),
            used: annotations.get(USED).cloned().unwrap_or_default(),
        })
    }

    /// Whether this is worth a write.
    fn is_news(&self, told: Option<&Report>) -> bool {
        told.is_none_or(|told| {
            let change = self.room.abs_diff(told.room);
            let runs_out = (self.room == 0) != (told.room == 0);
            self.unused != told.unused
                || self.used != told.used
                || runs_out
                || change >= LEAST_BYTES.max(told.room / LEAST_SHARE)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    #[test]
    fn small_changes_are_not_written() {
        let report = |room, unused: &str| Report {
            room,
            unused: unused.into(),
            used: String::new(),
        };
        let check = |now: Report, told: Option<Report>, expect| {
            assert_eq!(now.is_news(told.as_ref()), expect, "{now:?} {told:?}");
        };
        check(report(0, ""), None, true);
        check(report(100 * GIB, ""), Some(report(101 * GIB, "")), false);
        check(report(100 * GIB, ""), Some(report(110 * GIB, "")), true);
        check(report(GIB, ""), Some(report(GIB + 1, "")), false);
        check(report(0, ""), Some(report(1 << 20, "")), true);
        check(report(GIB, "pvc-1"), Some(report(GIB, "")), true);
    }
}
