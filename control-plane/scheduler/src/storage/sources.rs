//! Finds the possible sources of a volume for a claim that is bound only once its pod is scheduled.

use std::borrow::Cow;

use api_client::ObjectKey;
use api_client::storage::{
    MatchingVolumes, NO_PROVISIONER, SELECTED_NODE, annotation, claim_class, claim_names, is_made_for, requested,
    suitable, volume_name,
};
use corev1_helpers::Labels;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, TopologySelectorLabelRequirement};
use k8s_openapi::api::storage::v1::StorageClass;

use super::Storage;
use super::volumes::name_of;
use crate::pod_info::PodInfo;

pub const NO_VOLUME: &str = "node(s) didn't find available persistent volumes to bind";
const NOT_ENOUGH_SPACE: &str = "node(s) did not have enough free storage";

/// The way in which an unbound claim that waits for its first consumer can get its volume.
pub enum Source<'a> {
    /// A volume is already being provisioned for the PersistentVolumeClaim. The value is the name of the node that was selected for it.
    Made(&'a str),
    /// This PersistentVolume is reserved for the claim that is being bound, so that claim can use no other volume.
    Kept(&'a PersistentVolume),
    /// The PersistentVolumeClaim can be bound to an available volume, or else get a newly provisioned one. The list holds the available
    /// volumes that need no particular node label, best match first. Volumes that need a node label are looked up separately for each node.
    Free(Vec<&'a PersistentVolume>),
}

impl Source<'_> {
    /// Shortens the list of available volumes for the claim. Of the volumes without node affinity, only the best `enough` are kept, because
    /// the pod has only that many claims to bind. Volumes with node affinity are all kept.
    pub fn leave_out(&mut self, enough: usize) {
        if let Self::Free(anywhere) = self {
            let mut unconditional = 0;
            anywhere.retain(|volume| {
                let spec = volume.spec.as_ref();
                let has_conditions = spec.is_some_and(|s| s.node_affinity.is_some());
                unconditional += usize::from(!has_conditions);
                has_conditions || unconditional <= enough
            });
        }
    }
}

impl Storage {
    /// Returns the pod's claims, without duplicates.
    ///
    /// # Errors
    ///
    /// Returns the first reason why the pod cannot use one of them, in upstream's words.
    pub fn usable_claims(&self, pod: &PodInfo) -> Result<Vec<&PersistentVolumeClaim>, String> {
        let mut claims: Vec<&PersistentVolumeClaim> = Vec::new();
        for (name, is_ephemeral) in claim_names(&pod.pod) {
            let claim = self.usable(pod, name, is_ephemeral)?;
            if !claims.iter().any(|other| std::ptr::eq(*other, claim)) {
                claims.push(claim);
            }
        }
        Ok(claims)
    }

    fn usable(&self, pod: &PodInfo, name: Cow<'_, str>, is_ephemeral: bool) -> Result<&PersistentVolumeClaim, String> {
        let namespace = &pod.key.namespace;
        let Some(claim) = self.claim(&ObjectKey::new(namespace, name.clone())) else {
            return Err(if is_ephemeral {
                format!("waiting for ephemeral volume controller to create the persistentvolumeclaim {name:?}")
            } else {
                not_found(&name)
            });
        };
        if claim.status.as_ref().and_then(|s| s.phase.as_deref()) == Some("Lost") {
            let volume = volume_name(claim).unwrap_or_default();
            return Err(format!("persistentvolumeclaim {name:?} bound to non-existent persistentvolume {volume:?}"));
        }
        if claim.metadata.deletion_timestamp.is_some() {
            return Err(format!("persistentvolumeclaim {name:?} is being deleted"));
        }
        if is_ephemeral && !is_made_for(claim, &pod.pod) {
            return Err(format!("PVC {namespace}/{name} was not created for pod {} (pod is not owner)", pod.key));
        }
        Ok(claim)
    }

    pub(super) fn source<'a>(&'a self, claim: &'a PersistentVolumeClaim) -> Source<'a> {
        if let Some(node) = annotation(&claim.metadata, SELECTED_NODE) {
            return Source::Made(node);
        }
        let key = ObjectKey::of(claim);
        if let Some(assumed) = self.reserved.claim(&key) {
            let volume = assumed.volume.as_deref().and_then(|name| self.volume(name));
            return volume.map_or(Source::Made(&assumed.node), Source::Kept);
        }
        if let MatchingVolumes::Reserved(volume) = suitable(claim, self.volumes.kept(&key)) {
            return Source::Kept(volume);
        }
        let anywhere = self.volumes.free(claim_class(claim).unwrap_or_default());
        let anywhere = anywhere.into_iter().flat_map(|free| free.anywhere());
        let free = anywhere.filter(|volume| self.is_free(volume));
        Source::Free(suitable(claim, free).candidates().to_vec())
    }

    /// Returns the free volumes of the claim's class that have a node affinity which a node with these labels may satisfy.
    pub(super) fn free_near<'a>(
        &'a self,
        claim: &PersistentVolumeClaim,
        labels: &Labels,
    ) -> impl Iterator<Item = &'a PersistentVolume> {
        let of_class = self.volumes.free(claim_class(claim).unwrap_or_default());
        let near = of_class.into_iter().flat_map(move |free| free.anchored(labels));
        near.filter(move |volume| self.is_free(volume))
    }

    fn is_free(&self, volume: &PersistentVolume) -> bool {
        !self.reserved.has_volume(name_of(volume))
    }

    /// Returns the capacity that the class's driver reports for a new volume of `size` bytes on a node with these labels, if it reports any.
    pub(super) fn reported_capacity(&self, class: &str, size: i64, labels: &Labels) -> Option<i64> {
        let driver = self.drivers.get(&self.class(class)?.provisioner)?;
        driver.spec.storage_capacity.filter(|reports| *reports)?;
        self.capacities.largest_pool(class, size, labels)
    }

    /// Checks that a volume can be provisioned for each of the `claims` so that it is accessible from a node with these `labels`. Each
    /// claim is given with its StorageClass.
    pub(super) fn can_make<'a>(
        &self,
        claims: impl Iterator<Item = (&'a PersistentVolumeClaim, &'a StorageClass)>,
        labels: &Labels,
    ) -> Result<(), &'static str> {
        // Bytes that those before take, by class: upstream looks at each alone, and finds out later.
        let mut taken: Vec<(&str, i64)> = Vec::new();
        for (claim, class) in claims {
            if matches!(class.provisioner.as_str(), "" | NO_PROVISIONER) || !allows(class, labels) {
                return Err(NO_VOLUME);
            }
            let driver = self.drivers.get(&class.provisioner);
            if driver.is_none_or(|driver| driver.spec.storage_capacity != Some(true)) {
                continue;
            }
            let name = class.metadata.name.as_deref().unwrap_or_default();
            let size = requested(claim).value();
            let of_class = taken.iter().filter(|(class, _)| *class == name);
            let before = of_class.fold(0, |sum: i64, (_, size)| sum.saturating_add(*size));
            if !self.capacities.has_capacity(name, size, before, labels) {
                return Err(NOT_ENOUGH_SPACE);
            }
            taken.push((name, size));
        }
        Ok(())
    }
}

pub fn not_found(claim: &str) -> String {
    format!("persistentvolumeclaim {claim:?} not found")
}

/// Returns whether the class allows provisioning for nodes with these labels.
fn allows(class: &StorageClass, labels: &Labels) -> bool {
    let holds = |label: &TopologySelectorLabelRequirement| {
        let value = labels.get(&label.key);
        value.is_some_and(|value| label.values.contains(value))
    };
    let terms = class.allowed_topologies.as_deref().unwrap_or_default();
    terms.is_empty()
        || terms.iter().any(|term| {
            let wanted = term.match_label_expressions.as_deref().unwrap_or_default();
            !wanted.is_empty() && wanted.iter().all(holds)
        })
}
