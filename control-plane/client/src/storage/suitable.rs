//! Finds the volumes that match a claim, and explains why a volume does not.

use std::borrow::Borrow;

use api_machinery::Quantity;
use corev1_helpers::selector_matches;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, PersistentVolumeSpec};

use super::{capacity, claim_class, claim_ref, is_reserved, requested, volume_class, volume_phase};

const FILESYSTEM: &str = "Filesystem";

/// The reason why a volume does not match a claim, with upstream's message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum VolumeMismatch<'a> {
    #[error("the volume is marked for deletion {0:?}")]
    Deleted(&'a str),
    #[error("requested PV is too small")]
    Size,
    #[error("storageClassName does not match")]
    Class,
    #[error("volumeAttributesClassName does not match")]
    AttributesClass,
    #[error("incompatible volumeMode")]
    Mode,
    #[error("incompatible accessMode")]
    Access,
}

/// The volumes that a claim may be bound to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MatchingVolumes<V> {
    /// This PersistentVolume is reserved for the claim, so the claim may not bind to any other volume.
    Reserved(V),
    /// The unclaimed PersistentVolumes that match the claim, smallest first.
    Free(Vec<V>),
}

impl<V> MatchingVolumes<V> {
    /// Returns the candidate volumes, best first.
    pub fn candidates(&self) -> &[V] {
        match self {
            Self::Reserved(volume) => std::slice::from_ref(volume),
            Self::Free(volumes) => volumes,
        }
    }
}

/// Checks whether the claim could be bound to the volume that it names, assuming that the volume is unclaimed.
///
/// # Errors
///
/// Returns the first mismatch.
pub fn fit<'a>(volume: &'a PersistentVolume, claim: &PersistentVolumeClaim) -> Result<(), VolumeMismatch<'a>> {
    let found = ClaimRequest::of(claim).mismatches(volume).next();
    found.map_or(Ok(()), Err)
}

/// Finds the volumes that match the claim, regardless of their node affinity.
pub fn suitable<V: Borrow<PersistentVolume>>(
    claim: &PersistentVolumeClaim,
    volumes: impl IntoIterator<Item = V>,
) -> MatchingVolumes<V> {
    let request = ClaimRequest::of(claim);
    let mut reserved: Option<V> = None;
    let mut free = Vec::new();
    for candidate in volumes {
        let volume: &PersistentVolume = candidate.borrow();
        if is_reserved(volume, claim) {
            // Who keeps a volume for a claim means it, whatever class it is of.
            let suits = request.mismatches(volume).all(|m| m == VolumeMismatch::Class);
            // A binding that has begun goes before a mere `claimRef`.
            let is_begun = claim_ref(volume).is_some_and(|r| r.uid == claim.metadata.uid);
            if suits && (reserved.is_none() || is_begun) {
                reserved = Some(candidate);
            }
        } else if request.matches_available(volume) {
            free.push((capacity(volume), candidate));
        }
    }
    if let Some(volume) = reserved {
        return MatchingVolumes::Reserved(volume);
    }
    free.sort_by_key(|(capacity, _)| *capacity);
    MatchingVolumes::Free(free.into_iter().map(|(_, volume)| volume).collect())
}

/// A claim's requirements, parsed once for matching against many volumes.
struct ClaimRequest<'a> {
    claim: &'a PersistentVolumeClaim,
    storage: Quantity,
}

impl<'a> ClaimRequest<'a> {
    fn of(claim: &'a PersistentVolumeClaim) -> Self {
        let storage = requested(claim);
        Self { claim, storage }
    }

    /// Returns whether the volume is unclaimed and meets all requirements. Only volumes in the phase `Available` count, because others are
    /// about to change.
    fn matches_available(&self, volume: &PersistentVolume) -> bool {
        let spec = self.claim.spec.as_ref();
        let selector = spec.and_then(|s| s.selector.as_ref());
        let labels = volume.metadata.labels.as_ref();
        claim_ref(volume).is_none()
            && volume_phase(volume) == "Available"
            && selector.is_none_or(|selector| selector_matches(Some(selector), labels.unwrap_or(&Default::default())))
            && self.mismatches(volume).next().is_none()
    }

    fn mismatches<'v>(&self, volume: &'v PersistentVolume) -> impl Iterator<Item = VolumeMismatch<'v>> {
        let asked = self.claim.spec.as_ref();
        let offered = volume.spec.as_ref();
        let attributes_class = (
            asked.and_then(|s| s.volume_attributes_class_name.as_deref()),
            offered.and_then(|s| s.volume_attributes_class_name.as_deref()),
        );
        let access = asked.and_then(|s| s.access_modes.as_deref());
        let name = volume.metadata.name.as_deref().unwrap_or_default();
        let reasons = [
            (volume.metadata.deletion_timestamp.is_some(), VolumeMismatch::Deleted(name)),
            (capacity(volume) < self.storage, VolumeMismatch::Size),
            (claim_class(self.claim).unwrap_or_default() != volume_class(volume), VolumeMismatch::Class),
            (
                attributes_class.0.unwrap_or_default() != attributes_class.1.unwrap_or_default(),
                VolumeMismatch::AttributesClass,
            ),
            (!is_of_same_mode(volume, self.claim), VolumeMismatch::Mode),
            (!offers_all(offered, access.unwrap_or_default()), VolumeMismatch::Access),
        ];
        let found = reasons.into_iter().filter(|(is_wrong, _)| *is_wrong);
        found.map(|(_, misfit)| misfit)
    }
}

/// Returns whether the volume and the claim have the same volume mode: both file systems or both block devices.
pub fn is_of_same_mode(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    let offered = volume.spec.as_ref().and_then(|s| s.volume_mode.as_deref());
    let asked = claim.spec.as_ref().and_then(|s| s.volume_mode.as_deref());
    offered.unwrap_or(FILESYSTEM) == asked.unwrap_or(FILESYSTEM)
}

fn offers_all(volume: Option<&PersistentVolumeSpec>, modes: &[String]) -> bool {
    let offered = volume.and_then(|s| s.access_modes.as_deref());
    modes.iter().all(|mode| offered.unwrap_or_default().contains(mode))
}
