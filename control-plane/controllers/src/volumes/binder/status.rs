//! Computes the status of a PersistentVolumeClaim for each phase. It does no I/O.

use api_client::storage::FORMER_CAPACITY;
use api_machinery::Quantity;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimStatus};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as ApiQuantity;

use crate::support::Meta;

pub(super) const PENDING: &str = "Pending";
pub(super) const BOUND: &str = "Bound";
pub(super) const LOST: &str = "Lost";

pub(super) fn phase(claim: &PersistentVolumeClaim) -> &str {
    let status = claim.status.as_ref();
    status.and_then(|s| s.phase.as_deref()).unwrap_or_default()
}

/// Returns the claim's status for `new_phase`, or `None` if it already has that status.
///
/// The capacity and the volume attributes class in the status are copied from `volume` at the moment of binding. Afterwards they are left
/// as they are, because a resizer updates them.
pub(super) fn changed(
    claim: &PersistentVolumeClaim,
    new_phase: &str,
    volume: Option<&PersistentVolume>,
) -> Option<PersistentVolumeClaimStatus> {
    let old = claim.status.clone().unwrap_or_default();
    let mut new = old.clone();
    new.phase = Some(new_phase.into());
    match volume {
        None => {
            new.access_modes = None;
            new.capacity = None;
            new.current_volume_attributes_class_name = None;
        }
        Some(volume) => {
            let spec = volume.spec.as_ref();
            new.access_modes = spec.and_then(|s| s.access_modes.clone());
            if phase(claim) != new_phase {
                new.capacity = spec.and_then(|s| s.capacity.clone());
                let former = volume.annotation(FORMER_CAPACITY);
                if let Some(former) = former.filter(|size| Quantity::parse(size).is_ok()) {
                    let capacity = new.capacity.get_or_insert_default();
                    capacity.insert("storage".into(), ApiQuantity(former.into()));
                }
            }
            if phase(claim) == PENDING && new_phase == BOUND {
                new.current_volume_attributes_class_name = spec.and_then(|s| s.volume_attributes_class_name.clone());
            }
        }
    }
    (new != old).then_some(new)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn a_bound_claims_status_shows_the_properties_of_its_volume() {
        let check = |old: Value, phase: &str, volume: Option<Value>, expect: Option<Value>| {
            let claim = serde_json::from_value(json!({"status": old.clone()})).expect("a claim");
            let volume = volume.map(|v| serde_json::from_value(v).expect("a volume"));
            let new = changed(&claim, phase, volume.as_ref());
            let new = new.map(|status| serde_json::to_value(status).expect("JSON"));
            assert_eq!(new, expect, "{old}");
        };
        let spec = || json!({"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "2Gi"}, "volumeAttributesClassName": "gold"});
        let volume = || Some(json!({"spec": spec()}));
        let bound = |size: &str| json!({"phase": "Bound", "accessModes": ["ReadWriteOnce"], "capacity": {"storage": size}, "currentVolumeAttributesClassName": "gold"});
        let pending = || json!({"phase": "Pending"});
        check(pending(), PENDING, None, None);
        check(pending(), BOUND, volume(), Some(bound("2Gi")));
        // The file system has not grown yet.
        check(bound("1Gi"), BOUND, volume(), None);
        let growing = json!({"metadata": {"annotations": {FORMER_CAPACITY: "1Gi"}}, "spec": spec()});
        check(pending(), BOUND, Some(growing), Some(bound("1Gi")));
        check(bound("2Gi"), LOST, None, Some(json!({"phase": "Lost"})));
    }
}
