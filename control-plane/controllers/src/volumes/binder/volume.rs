//! Decides the next step for a PersistentVolume, based on its claim. It does no I/O.

use api_client::storage::{self, reclaim_policy};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};

use super::claim::VolumeEvent;
use crate::support::Meta;

pub(super) use api_client::storage::volume_phase as phase;

pub(super) const AVAILABLE: &str = "Available";
pub(super) const BOUND: &str = "Bound";
pub(super) const RELEASED: &str = "Released";
pub(super) const FAILED: &str = "Failed";

/// The finalizer that kube-controller-manager puts on the PersistentVolumes whose storage it deletes itself. Xebec's controllers never
/// delete storage in that way, so they remove the finalizer from volumes that were migrated from a cluster with kube-controller-manager.
const OWN_FINALIZER: &str = "kubernetes.io/pv-controller";

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// The PersistentVolume needs no change. If its claim is not bound yet, the claim's own reconciliation completes the binding.
    Rest,
    Enter(&'static str),
    /// Release the volume, because its claim is gone or is bound to another volume. The reclaim policy then decides what happens to it.
    Release,
    /// The claim is bound to another volume, so this volume becomes available again.
    Unbind,
    /// The volume is reserved for a claim that cannot use it.
    VolumeMismatch,
}

/// Decides what the binder does next with a PersistentVolume, such as changing its phase, releasing it or unbinding it. `claim` is the
/// claim to which the volume is bound, if that claim exists.
pub(super) fn next_step(volume: &PersistentVolume, claim: Option<&PersistentVolumeClaim>) -> Step {
    let reference = storage::claim_ref(volume);
    if reference.is_none_or(|r| r.uid.as_deref().unwrap_or_default().is_empty()) {
        return Step::Enter(AVAILABLE);
    }
    let Some(claim) = claim.filter(|_| !storage::is_leaving(volume)) else {
        return Step::Release;
    };
    match storage::volume_name(claim) {
        None if !storage::is_of_same_mode(volume, claim) => Step::VolumeMismatch,
        None => Step::Rest,
        Some(name) if name == volume.name() => Step::Enter(BOUND),
        Some(_) if is_provisioned(volume) && reclaim_policy(volume) == "Delete" => Step::Release,
        Some(_) => Step::Unbind,
    }
}

fn is_provisioned(volume: &PersistentVolume) -> bool {
    volume.annotation(storage::PROVISIONED_BY).is_some()
}

/// Returns two warning Events for a volume that is reserved for a claim with a different `volumeMode`. The first is for the volume, and the
/// second is for the claim.
pub(super) fn mismatch_events(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> (VolumeEvent, VolumeEvent) {
    let event = |what: String| {
        let message = format!("Cannot bind {what} due to incompatible volumeMode.");
        VolumeEvent::warning("VolumeMismatch", message)
    };
    (
        event(format!("PersistentVolume to requested PersistentVolumeClaim \"{}\"", claim.name())),
        event(format!("PersistentVolume \"{}\" to requested PersistentVolumeClaim", volume.name())),
    )
}

/// The way in which a volume is reclaimed after its claim is gone.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Reclaim {
    /// The volume binder does not reclaim the released volume. An administrator, or the provisioner that created the volume, does.
    LeaveAlone,
    /// The volume's files are deleted, and it becomes available again.
    Recycle,
    Fail(VolumeEvent),
}

pub(super) fn reclaim(volume: &PersistentVolume) -> Reclaim {
    if volume.annotation(storage::MIGRATED_TO).is_some_and(|driver| !driver.is_empty()) {
        return Reclaim::LeaveAlone;
    }
    match reclaim_policy(volume) {
        "Retain" => Reclaim::LeaveAlone,
        "Recycle" => Reclaim::Recycle,
        "Delete" => deletion(volume),
        _ => Reclaim::Fail(VolumeEvent::warning(
            "VolumeUnknownReclaimPolicy",
            "Volume has unrecognized PersistentVolumeReclaimPolicy",
        )),
    }
}

fn deletion(volume: &PersistentVolume) -> Reclaim {
    let provisioner = volume.annotation(storage::PROVISIONED_BY).unwrap_or_default();
    let is_csi = volume.spec.as_ref().is_some_and(|s| s.csi.is_some());
    let message = if provisioner.starts_with("kubernetes.io/") {
        format!("no volume plugin matched name: {provisioner}")
    } else if !provisioner.is_empty() || is_csi {
        return Reclaim::LeaveAlone;
    } else {
        format!(
            "error getting deleter volume plugin for volume \"{}\": no deletable volume plugin matched",
            volume.name()
        )
    };
    Reclaim::Fail(VolumeEvent::warning("VolumeFailedDelete", message))
}

/// Returns a copy of the PersistentVolume that is no longer bound to its claim. If a user reserved the volume for that claim, it stays
/// reserved.
pub(super) fn unbound(volume: &PersistentVolume) -> PersistentVolume {
    let mut free = volume.clone();
    let is_ours = volume.annotation(storage::BOUND_BY_CONTROLLER).is_some();
    if let Some(annotations) = &mut free.metadata.annotations {
        annotations.remove(storage::BOUND_BY_CONTROLLER);
    }
    let spec = free.spec.get_or_insert_default();
    match &mut spec.claim_ref {
        Some(reference) if !is_ours => reference.uid = None,
        reference => *reference = None,
    }
    free
}

/// Returns the volume without [`OWN_FINALIZER`], or `None` if it does not have it.
pub(super) fn without_own_finalizer(volume: &PersistentVolume) -> Option<PersistentVolume> {
    volume.has_finalizer(OWN_FINALIZER).then(|| {
        let mut changed = volume.clone();
        let finalizers = changed.metadata.finalizers.get_or_insert_default();
        finalizers.retain(|finalizer| finalizer != OWN_FINALIZER);
        changed
    })
}

#[cfg(test)]
#[path = "volume_tests.rs"]
mod tests;
