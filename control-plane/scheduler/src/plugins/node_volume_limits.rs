//! NodeVolumeLimits: a node takes no more volumes of a CSI driver than the driver's limit.
//!
//! Upstream: `pkg/scheduler/framework/plugins/nodevolumelimits`.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use features::Gate;

use crate::framework::{Cycle, PreFilterResult, Rejection};
use crate::node_info::NodeInfo;
use crate::storage::{Attached, Storage, claims_of};

pub fn filter(cycle: Cycle<'_>) -> Result<PreFilterResult<'_>, Rejection> {
    let storage = &cycle.cluster.storage;
    let claims = claims_of(&cycle.pod.pod);
    let new: HashSet<_> = claims.iter().filter_map(|c| storage.attached(c)).collect();
    if new.is_empty() {
        return Ok(PreFilterResult::skip());
    }
    let is_required = |driver: &&str| {
        cycle.cluster.features.enabled(Gate::VolumeLimitScaling) && storage.is_required_on_nodes(driver)
    };
    let required: BTreeSet<&str> = new.iter().map(|volume| volume.driver).filter(is_required).collect();
    Ok(PreFilterResult::each(move |node| {
        if let Some(driver) = required.iter().find(|driver| !storage.is_registered(&node.name, driver)) {
            return Err(Rejection::unschedulable(format!("{driver} CSI driver is not installed on the node")));
        }
        if has_capacity(&new, node, storage) {
            Ok(())
        } else {
            Err(Rejection::unschedulable("node(s) exceed max volume count"))
        }
    }))
}

fn has_capacity(new: &HashSet<Attached<'_>>, node: &NodeInfo, storage: &Storage) -> bool {
    let limits = new.iter().filter_map(|volume| {
        let limit = storage.limit(&node.name, volume.driver)?;
        Some((volume.driver, usize::try_from(limit).unwrap_or_default()))
    });
    let limits: BTreeMap<_, _> = limits.collect();
    if limits.is_empty() {
        return true;
    }
    let there = storage.attached_to(node);
    limits.into_iter().all(|(driver, limit)| {
        let of_driver = |volume: &&Attached<'_>| volume.driver == driver;
        let added = new.difference(&there).filter(of_driver).count();
        added == 0 || there.iter().filter(of_driver).count() + added <= limit
    })
}
