//! Decides the next step for a PersistentVolumeClaim. It does no I/O.

use std::sync::Arc;

use api_client::storage::{self, MatchingVolumes};
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::StorageClass;

use crate::support::{Meta, node_name};
use crate::volumes::provision;

/// The content of an Event about a claim or a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct VolumeEvent {
    pub(super) is_warning: bool,
    pub(super) reason: &'static str,
    pub(super) message: String,
}

impl VolumeEvent {
    pub(super) fn normal(reason: &'static str, message: impl Into<String>) -> Self {
        Self { is_warning: false, reason, message: message.into() }
    }

    pub(super) fn warning(reason: &'static str, message: impl Into<String>) -> Self {
        Self { is_warning: true, ..Self::normal(reason, message) }
    }
}

/// The objects, besides the claim itself, on which the decision about a claim depends.
#[derive(Default)]
pub(super) struct View {
    /// The PersistentVolume that the claim's `spec.volumeName` names, if it exists.
    pub(super) named: Option<Arc<PersistentVolume>>,
    /// The free volumes of the claim's class, and the volumes that are reserved for the claim.
    pub(super) volumes: Vec<Arc<PersistentVolume>>,
    pub(super) class: Option<Arc<StorageClass>>,
    pub(super) default_class: Option<String>,
    /// Pods that use the claim and are not finished.
    pub(super) pods: Vec<Arc<Pod>>,
    /// The node of a pod that uses the claim and was scheduled although the claim has no volume yet. Either a user placed the pod on that
    /// node, or an older version of Xebec did, whose scheduler ignored claims.
    pub(super) node: Option<Arc<Node>>,
}

#[derive(Debug, PartialEq)]
pub(super) enum Step {
    /// Bind the claim to this volume.
    Bind(Arc<PersistentVolume>),
    /// The claim cannot be bound until something in the cluster changes. The variant holds the Event to record on the claim, if there is
    /// one.
    Wait(Option<VolumeEvent>),
    /// Update the claim to this state. The next step is decided after that write.
    Change(Box<PersistentVolumeClaim>),
    /// Update the claim to this state, which names its pod's node.
    SelectNode(Box<PersistentVolumeClaim>),
    /// Wait for the named provisioner to create a volume.
    Provision(String),
    /// Mark the claim as lost: it was bound, but its volume no longer belongs to it.
    Lose(VolumeEvent),
}

pub(super) fn next_step(claim: &PersistentVolumeClaim, view: &View) -> Step {
    if let Some(volume) = former_volume(claim, view) {
        let message = format!("waiting for the claim's former volume {} to be deleted", volume.name());
        return Step::Wait(Some(VolumeEvent::normal("WaitForVolumeDeletion", message)));
    }
    let was_bound = claim.annotation(storage::BIND_COMPLETED).is_some();
    match (storage::volume_name(claim), was_bound) {
        (None, true) => {
            lose("ClaimLost", "Bound claim has lost reference to PersistentVolume. Data on the volume is lost!")
        }
        (Some(_), true) => keep(claim, view.named.as_ref()),
        (Some(name), false) => take_named(claim, name, view.named.as_ref()),
        (None, false) => find(claim, view),
    }
}

/// Returns the volume that the claim was bound to before the claim was deleted, if that volume is still being deleted. This case occurs
/// when an undo has restored the claim with its old UID.
fn former_volume<'a>(claim: &PersistentVolumeClaim, view: &'a View) -> Option<&'a Arc<PersistentVolume>> {
    let mut named = view.named.iter();
    let named = named.find(|volume| storage::is_leaving(volume) && storage::is_reserved(volume, claim));
    // A claim that names no volume wants a new one, which will have the name of the old one.
    named.or_else(|| {
        view.volumes.iter().find(|volume| {
            storage::volume_phase(volume) == "Released"
                && provision::is_held(volume)
                && volume.name() == provision::volume_name(claim)
        })
    })
}

fn lose(reason: &'static str, message: &str) -> Step {
    Step::Lose(VolumeEvent::warning(reason, message))
}

/// Decides what to do with a claim that is already bound. The claim stays bound, unless its volume is gone or is bound to another claim, in
/// which case it becomes Lost.
fn keep(claim: &PersistentVolumeClaim, volume: Option<&Arc<PersistentVolume>>) -> Step {
    let Some(volume) = volume else {
        return lose("ClaimLost", "Bound claim has lost its PersistentVolume. Data on the volume is lost!");
    };
    match storage::claim_ref(volume) {
        Some(other) if other.uid != claim.metadata.uid => {
            lose("ClaimMisbound", "Two claims are bound to the same volume, this one is bound incorrectly")
        }
        _ => Step::Bind(volume.clone()),
    }
}

/// Decides what the binder does next for a claim that requests a specific volume by name: bind the claim to that volume, or wait.
fn take_named(claim: &PersistentVolumeClaim, name: &str, volume: Option<&Arc<PersistentVolume>>) -> Step {
    let Some(volume) = volume else {
        return Step::Wait(None);
    };
    if storage::is_reserved(volume, claim) {
        return Step::Bind(volume.clone());
    }
    if storage::claim_ref(volume).is_some() {
        let message = format!("volume \"{name}\" already bound to a different claim.");
        return Step::Wait(Some(VolumeEvent::warning("FailedBinding", message)));
    }
    match storage::fit(volume, claim) {
        Ok(()) => Step::Bind(volume.clone()),
        Err(misfit) => {
            let message = format!("Cannot bind to requested volume \"{name}\": {misfit}");
            Step::Wait(Some(VolumeEvent::warning("VolumeMismatch", message)))
        }
    }
}

/// Decides what the binder does next for a claim that names no volume and so accepts any that matches.
fn find(claim: &PersistentVolumeClaim, view: &View) -> Step {
    let waits = view.class.as_deref().is_some_and(storage::waits_for_consumer);
    match storage::suitable(claim, view.volumes.iter().cloned()) {
        MatchingVolumes::Reserved(volume) => return Step::Bind(volume),
        MatchingVolumes::Free(volumes) => {
            // The scheduler chooses for a pod that it places. Of the others, the volume that can least besides is taken.
            let here = |volume: &Arc<PersistentVolume>| {
                let node = view.node.as_ref();
                !waits || node.is_some_and(|node| storage::is_reachable(volume, node.name(), node.labels()))
            };
            let modes = |volume: &Arc<PersistentVolume>| {
                let modes = volume.spec.as_ref().and_then(|s| s.access_modes.as_ref());
                modes.map_or(0, Vec::len)
            };
            if let Some(volume) = volumes.into_iter().filter(here).min_by_key(modes) {
                return Step::Bind(volume);
            }
        }
    }
    match (storage::claim_class(claim), &view.default_class) {
        (None, Some(default)) => {
            let mut changed = Box::new(claim.clone());
            changed.spec.get_or_insert_default().storage_class_name = Some(default.clone());
            Step::Change(changed)
        }
        (None | Some(""), _) => Step::Wait(Some(VolumeEvent::normal(
            "FailedBinding",
            "no persistent volumes available for this claim and no storage class is set",
        ))),
        (Some(class), _) => provision(claim, class, waits, view),
    }
}

/// Decides the next action for a claim that has no matching volume. `name` is the claim's StorageClass, which determines the provisioner.
/// `waits` says whether provisioning must wait for the first consumer.
fn provision(claim: &PersistentVolumeClaim, name: &str, waits: bool, view: &View) -> Step {
    let failed = |message: String| Step::Wait(Some(VolumeEvent::warning("ProvisioningFailed", message)));
    let Some(class) = &view.class else {
        return failed(format!("storageclass.storage.k8s.io \"{name}\" not found"));
    };
    // Provisioners of this domain were parts of Kubernetes. None is left.
    let is_manual = class.provisioner.starts_with("kubernetes.io/");
    if waits && claim.annotation(storage::SELECTED_NODE).is_none() {
        return match &view.node {
            Some(node) if !is_manual => {
                Step::SelectNode(Box::new(annotated(claim, &[(storage::SELECTED_NODE, node.name())])))
            }
            _ => Step::Wait(Some(waiting(&view.pods))),
        };
    }
    if is_manual {
        failed(format!("no volume plugin matched name: {}", class.provisioner))
    } else {
        Step::Provision(class.provisioner.clone())
    }
}

fn waiting(pods: &[Arc<Pod>]) -> VolumeEvent {
    let unplaced = pods.iter().filter(|pod| node_name(pod).is_empty());
    let names: Vec<&str> = unplaced.map(|pod| pod.name()).collect();
    let message = match names.as_slice() {
        [] => {
            return VolumeEvent::normal(
                "WaitForFirstConsumer",
                "waiting for first consumer to be created before binding",
            );
        }
        [name] => format!("waiting for pod {name} to be scheduled"),
        names => format!("waiting for pods {} to be scheduled", names.join(",")),
    };
    VolumeEvent::normal("WaitForPodScheduled", message)
}

pub(super) fn provisioned_elsewhere(provisioner: &str) -> VolumeEvent {
    let message = format!(
        "Waiting for a volume to be created either by the external provisioner '{provisioner}' or manually by the \
         system administrator. If volume creation is delayed, please verify that the provisioner is running and \
         correctly registered."
    );
    VolumeEvent::normal("ExternalProvisioning", message)
}

/// Returns the claim with the annotations by which its provisioner finds it, or `None` if it already has them.
pub(super) fn with_provisioner(claim: &PersistentVolumeClaim, provisioner: &str) -> Option<PersistentVolumeClaim> {
    let known = claim.annotation(storage::STORAGE_PROVISIONER);
    let names = [storage::BETA_STORAGE_PROVISIONER, storage::STORAGE_PROVISIONER];
    (known != Some(provisioner)).then(|| annotated(claim, &names.map(|name| (name, provisioner))))
}

/// Returns a copy of `claim` that is marked as bound to `volume`, or `None` if the claim is already bound to it.
pub(super) fn with_volume(claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> Option<PersistentVolumeClaim> {
    let is_named = storage::volume_name(claim) == Some(volume.name());
    if is_named && claim.annotation(storage::BIND_COMPLETED).is_some() {
        return None;
    }
    let mut changed = annotated(claim, &[(storage::BIND_COMPLETED, "yes")]);
    if !is_named {
        changed = annotated(&changed, &[(storage::BOUND_BY_CONTROLLER, "yes")]);
        changed.spec.get_or_insert_default().volume_name = Some(volume.name().to_owned());
    }
    Some(changed)
}

fn annotated(claim: &PersistentVolumeClaim, marks: &[(&str, &str)]) -> PersistentVolumeClaim {
    let mut changed = claim.clone();
    let annotations = changed.metadata.annotations.get_or_insert_default();
    for (name, value) in marks {
        annotations.insert((*name).to_owned(), (*value).to_owned());
    }
    changed
}

/// Returns the name of the default StorageClass.
pub(super) fn default_class(classes: &[Arc<StorageClass>]) -> Option<String> {
    let defaults = classes.iter().filter(|class| storage::is_default_class(class));
    api_machinery::choose_default_class(defaults.map(|class| (class.created(), class.name()))).map(str::to_owned)
}

#[cfg(test)]
#[path = "claim_tests.rs"]
mod tests;
