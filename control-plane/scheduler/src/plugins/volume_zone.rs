//! VolumeZone: a volume that is labelled with zones or regions can be used only on nodes in them.
//!
//! Upstream: `pkg/scheduler/framework/plugins/volumezone`.

use std::collections::BTreeSet;

use api_client::ObjectKey;
use api_client::storage::{claim_class, volume_name, waits_for_consumer};
use k8s_openapi::api::core::v1::PersistentVolume;

use crate::framework::{Cycle, PreFilterResult, Rejection};
use crate::node_info::NodeInfo;
use crate::pod_info::PodInfo;
use crate::storage::{Storage, not_found};

/// The zone and region labels, each paired with its current equivalent. A deprecated beta label is paired with its replacement, and a
/// current label with itself.
const TOPOLOGY_LABELS: [(&str, &str); 4] = [
    ("failure-domain.beta.kubernetes.io/zone", "topology.kubernetes.io/zone"),
    ("failure-domain.beta.kubernetes.io/region", "topology.kubernetes.io/region"),
    ("topology.kubernetes.io/zone", "topology.kubernetes.io/zone"),
    ("topology.kubernetes.io/region", "topology.kubernetes.io/region"),
];

/// A zone or region label of a volume, with its values.
struct VolumeTopology<'a> {
    label: &'static str,
    successor: &'static str,
    values: BTreeSet<&'a str>,
}

impl VolumeTopology<'_> {
    fn holds(&self, node: &NodeInfo) -> bool {
        let labels = node.labels();
        let value = labels.get(self.label).or_else(|| labels.get(self.successor));
        value.is_some_and(|value| self.values.contains(value.as_str()))
    }
}

pub fn filter(cycle: Cycle<'_>) -> Result<PreFilterResult<'_>, Rejection> {
    let topologies = topologies(cycle.pod, &cycle.cluster.storage).map_err(Rejection::unresolvable)?;
    if topologies.is_empty() {
        return Ok(PreFilterResult::skip());
    }
    Ok(PreFilterResult::each(move |node| {
        // A cluster of one zone need not say so.
        let has_topology = TOPOLOGY_LABELS.iter().any(|(label, _)| node.labels().contains_key(*label));
        if has_topology && !topologies.iter().all(|topology| topology.holds(node)) {
            Err(Rejection::unresolvable("node(s) had no available volume zone"))
        } else {
            Ok(())
        }
    }))
}

/// Returns the zone and region labels of all PersistentVolumes that are bound to the pod's claims.
fn topologies<'a>(pod: &'a PodInfo, storage: &'a Storage) -> Result<Vec<VolumeTopology<'a>>, String> {
    let mut topologies = Vec::new();
    let volumes = pod.volumes().iter();
    for source in volumes.filter_map(|volume| volume.persistent_volume_claim.as_ref()) {
        if let Some(volume) = volume_of(&source.claim_name, pod, storage)? {
            topologies.extend(TOPOLOGY_LABELS.iter().filter_map(|topology| topology_of(volume, topology)));
        }
    }
    Ok(topologies)
}

/// Returns the volume bound to the pod's claim, or `None` if the claim waits for the pod to be scheduled.
fn volume_of<'a>(claim: &str, pod: &PodInfo, storage: &'a Storage) -> Result<Option<&'a PersistentVolume>, String> {
    let key = ObjectKey::new(&pod.key.namespace, claim);
    let claim = storage.claim(&key).ok_or_else(|| not_found(claim))?;
    if let Some(name) = volume_name(claim) {
        let volume = storage.volume(name);
        let missing = || format!("persistentvolume {name:?} not found");
        return volume.ok_or_else(missing).map(Some);
    }
    let class = claim_class(claim).filter(|class| !class.is_empty());
    let name = class.ok_or("PersistentVolumeClaim had no pv name and storageClass name")?;
    let class = storage.class(name);
    let missing = || format!("storageclass.storage.k8s.io {name:?} not found");
    if waits_for_consumer(class.ok_or_else(missing)?) { Ok(None) } else { Err("PersistentVolume had no name".into()) }
}

/// Parses the volume's zone or region label `label`, in which several values are separated by two underscores. `successor` is the current
/// name of that label. Returns `None` if the label is missing or has an empty value.
fn topology_of<'a>(
    volume: &'a PersistentVolume,
    &(label, successor): &(&'static str, &'static str),
) -> Option<VolumeTopology<'a>> {
    let value = volume.metadata.labels.as_ref()?.get(label)?;
    let values: BTreeSet<_> = value.split("__").map(str::trim).collect();
    // A list with a gap cannot be understood: upstream ignores it.
    (!values.contains("")).then_some(VolumeTopology { label, successor, values })
}
