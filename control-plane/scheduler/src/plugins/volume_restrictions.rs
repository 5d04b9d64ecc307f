//! VolumeRestrictions: only one pod in the cluster may use a claim with the access mode ReadWriteOncePod, and only one pod per node may use
//! a legacy in-tree disk that its spec names directly.
//!
//! Upstream: `pkg/scheduler/framework/plugins/volumerestrictions`.

use api_client::ObjectKey;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Volume};

use crate::framework::{Cycle, PreFilterResult, Rejection};
use crate::node_info::NodeInfo;
use crate::pod_info::is_disk;
use crate::storage::{claims_of, not_found};

const CLAIM_IN_USE: &str =
    "node(s) unavailable due to PersistentVolumeClaim with ReadWriteOncePod access mode already in-use by another pod";
const DISK_IN_USE: &str = "node(s) had no available disk";

pub fn filter(cycle: Cycle<'_>) -> Result<PreFilterResult<'_>, Rejection> {
    let storage = &cycle.cluster.storage;
    let mut in_use = Vec::new();
    for volume in cycle.pod.volumes() {
        let Some(source) = &volume.persistent_volume_claim else {
            continue;
        };
        let key = ObjectKey::new(&cycle.pod.key.namespace, &source.claim_name);
        let Some(claim) = storage.claim(&key) else {
            return Err(Rejection::unresolvable(not_found(&source.claim_name)));
        };
        let users = storage.users(&key);
        if users > 0 && is_for_one_pod(claim) {
            in_use.push((key, users as i64));
        }
    }
    let disks: Vec<_> = cycle.pod.volumes().iter().filter(|v| is_disk(v)).collect();
    if in_use.is_empty() && disks.is_empty() {
        return Ok(PreFilterResult::skip());
    }
    Ok(PreFilterResult::each(move |node| {
        let mut others = node.pods.values().flat_map(|pod| pod.volumes());
        if !disks.is_empty() && others.any(|other| disks.iter().any(|disk| conflict(disk, other))) {
            return Err(Rejection::unschedulable(DISK_IN_USE));
        }
        if in_use.iter().any(|(claim, users)| users + change(claim, node) > 0) {
            Err(Rejection::unschedulable(CLAIM_IN_USE))
        } else {
            Ok(())
        }
    }))
}

fn is_for_one_pod(claim: &PersistentVolumeClaim) -> bool {
    let modes = claim.spec.as_ref().and_then(|s| s.access_modes.as_ref());
    modes.is_some_and(|modes| modes.iter().any(|mode| mode == "ReadWriteOncePod"))
}

/// Returns the net change in the number of pods that use the claim, from the pods that were tentatively added to or removed from this copy
/// of the node. It is zero for an unmodified node.
fn change(claim: &ObjectKey, node: &NodeInfo) -> i64 {
    let changes = node.changes().iter();
    let concerned = changes.filter(|(_, pod)| claims_of(&pod.pod).contains(claim));
    concerned.map(|(change, _)| change).sum()
}

/// Returns whether two volumes are the same disk and at least one of them is writable.
fn conflict(one: &Volume, other: &Volume) -> bool {
    let write = |one: Option<bool>, other: Option<bool>| one != Some(true) || other != Some(true);
    if let (Some(a), Some(b)) = (&one.gce_persistent_disk, &other.gce_persistent_disk) {
        return a.pd_name == b.pd_name && write(a.read_only, b.read_only);
    }
    if let (Some(a), Some(b)) = (&one.aws_elastic_block_store, &other.aws_elastic_block_store) {
        return a.volume_id == b.volume_id;
    }
    if let (Some(a), Some(b)) = (&one.iscsi, &other.iscsi) {
        return a.iqn == b.iqn && write(a.read_only, b.read_only);
    }
    if let (Some(a), Some(b)) = (&one.rbd, &other.rbd) {
        return a.monitors.iter().any(|monitor| b.monitors.contains(monitor))
            && a.pool == b.pool
            && a.image == b.image
            && write(a.read_only, b.read_only);
    }
    false
}
