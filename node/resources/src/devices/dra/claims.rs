//! Tracks the ResourceClaims that pods of this node use, and the devices that their DRA drivers have prepared. It does no I/O.
//!
//! Upstream: `pkg/kubelet/cm/dra/claiminfo.go`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::resource::v1::ResourceClaim;
use serde::{Deserialize, Serialize};

use super::ClaimError;

/// A device that a DRA driver has prepared for a ResourceClaim.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(in crate::devices) struct Device {
    pub(in crate::devices) pool: String,
    pub(in crate::devices) name: String,
    pub(in crate::devices) share_id: Option<String>,
    /// The names of the requests in the ResourceClaim that this device serves. An empty list means all requests.
    pub(super) requests: Vec<String>,
    pub(in crate::devices) cdi_ids: Vec<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(in crate::devices) struct Claim {
    pub(super) namespace: String,
    pub(super) name: String,
    pub(super) uid: String,
    /// The allocated devices as `DRIVER/POOL/DEVICE`, each with whether it is exclusive to this claim.
    allocated: BTreeMap<String, bool>,
    /// The claim's prepared devices, keyed by DRA driver. A value is `None` until the driver has prepared its devices, and again once the
    /// driver may have begun to unprepare them.
    pub(super) drivers: BTreeMap<String, Option<Vec<Device>>>,
    /// The drivers that are not asked to prepare the claim, because all their devices in it say so in `skipNodeOperations`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    skip_prepare: BTreeSet<String>,
    /// Likewise, the drivers that are not asked to unprepare it.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    skip_unprepare: BTreeSet<String>,
    /// The lock that is held while DRA drivers prepare or unprepare this ResourceClaim. It is needed because one pod that uses the claim
    /// may start while another ends.
    #[serde(skip)]
    pub(super) lock: Arc<tokio::sync::Mutex<()>>,
}

impl Claim {
    pub(super) fn of(object: &ResourceClaim) -> Result<Claim, ClaimError> {
        let name = object.metadata.name.clone().unwrap_or_default();
        let Some(allocation) = object.status.as_ref().and_then(|s| s.allocation.as_ref()) else {
            return Err(ClaimError::NotAllocated(name));
        };
        let results = || allocation.devices.iter().flat_map(|d| &d.results).flatten();
        let skipping = |operation: &str| {
            let mut drivers: BTreeSet<String> = results().map(|result| result.driver.clone()).collect();
            for result in results() {
                if !result.skip_node_operations.iter().flatten().any(|one| one == operation || one == "*") {
                    drivers.remove(&result.driver);
                }
            }
            drivers
        };
        let mut claim = Claim {
            namespace: object.metadata.namespace.clone().unwrap_or_default(),
            name,
            uid: object.metadata.uid.clone().unwrap_or_default(),
            allocated: BTreeMap::new(),
            drivers: BTreeMap::new(),
            skip_prepare: skipping("NodePrepareResources"),
            skip_unprepare: skipping("NodeUnprepareResources"),
            lock: Arc::default(),
        };
        for result in results() {
            let id = format!("{}/{}/{}", result.driver, result.pool, result.device);
            let is_exclusive = result.share_id.is_none() && result.admin_access != Some(true);
            claim.allocated.insert(id, is_exclusive);
            claim.drivers.insert(result.driver.clone(), None);
        }
        Ok(claim)
    }

    pub(super) fn skips_any(&self) -> bool {
        !self.skip_prepare.is_empty() || !self.skip_unprepare.is_empty()
    }

    pub(super) fn preparing_drivers(&self) -> impl Iterator<Item = &String> {
        self.drivers.keys().filter(|name| !self.skip_prepare.contains(*name))
    }

    pub(super) fn unpreparing_drivers(&self) -> impl Iterator<Item = &String> {
        self.drivers.keys().filter(|name| !self.skip_unprepare.contains(*name))
    }

    /// Returns the claim's prepared devices, each with the name of its driver. If `request` names one of the claim's device requests, only
    /// the devices for that request are returned.
    pub(super) fn devices(&self, request: Option<&str>) -> Vec<(String, Device)> {
        // A subrequest is `REQUEST/SUBREQUEST`.
        let is_asked = |name: &String| name.split('/').next() == request || request.is_none();
        let mut found = Vec::new();
        for (driver, devices) in &self.drivers {
            for device in devices.iter().flatten() {
                if device.requests.is_empty() || device.requests.iter().any(is_asked) {
                    found.push((driver.clone(), device.clone()));
                }
            }
        }
        found
    }

    fn forget_preparation(&mut self) {
        self.drivers.values_mut().for_each(|devices| *devices = None);
    }
}

#[derive(Debug, Serialize, Deserialize)]
struct Entry {
    claim: Claim,
    /// The UIDs of the pods that use the claim.
    pods: BTreeSet<String>,
}

/// The claims that this node's pods use, keyed by the claim's UID.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Claims(BTreeMap<String, Entry>);

impl Claims {
    /// Marks all ResourceClaims as unprepared, since what DRA drivers have set up does not survive a reboot.
    pub(super) fn forget_preparation(&mut self) {
        for entry in self.0.values_mut() {
            entry.claim.forget_preparation();
        }
    }

    pub(super) fn owners(&self) -> Vec<String> {
        let pods = self.0.values().flat_map(|entry| &entry.pods);
        pods.cloned().collect()
    }

    pub(super) fn of_pod(&self, pod: &str) -> Vec<Claim> {
        let used = self.0.values().filter(|entry| entry.pods.contains(pod));
        used.map(|entry| entry.claim.clone()).collect()
    }

    pub(super) fn find(&self, pod: &str, name: &str) -> Option<&Claim> {
        let is_it = |entry: &&Entry| entry.claim.name == name && entry.pods.contains(pod);
        self.0.values().find(is_it).map(|entry| &entry.claim)
    }

    /// Returns an error if a device of the claim `new` is still in use by a known claim. This can happen because the cluster deallocates
    /// the claim of a force-deleted pod while that pod still runs on this node.
    pub(super) fn check(&self, new: &Claim) -> Result<(), ClaimError> {
        for Entry { claim: old, .. } in self.0.values() {
            let conflicts = |(id, is_exclusive): &(&String, &bool)| {
                if old.uid == new.uid {
                    old.allocated != new.allocated
                } else {
                    **is_exclusive && new.allocated.get(*id) == Some(&true)
                }
            };
            if let Some((device, _)) = old.allocated.iter().find(conflicts) {
                return Err(ClaimError::InUse {
                    device: device.clone(),
                    claim: format!("{}/{}", old.namespace, old.name),
                });
            }
        }
        Ok(())
    }

    /// Records that a pod uses a claim. If the claim is already known, its stored data is kept.
    pub(super) fn add(&mut self, pod: &str, claim: Claim) {
        let pods = BTreeSet::new();
        let entry = self.0.entry(claim.uid.clone());
        entry.or_insert(Entry { claim, pods }).pods.insert(pod.into());
    }

    pub(super) fn unprepared_drivers(&self, claim: &str) -> Vec<String> {
        let Some(Entry { claim, .. }) = self.0.get(claim) else {
            return Vec::new();
        };
        claim.preparing_drivers().filter(|name| claim.drivers[*name].is_none()).cloned().collect()
    }

    pub(super) fn set_prepared(&mut self, claim: &str, driver: &str, devices: Vec<Device>) {
        if let Some(entry) = self.0.get_mut(claim) {
            entry.claim.drivers.insert(driver.into(), Some(devices));
        }
    }

    /// Returns whether `pod` is the last pod that uses this ResourceClaim. If so, the claim is marked as unprepared, so that it is prepared
    /// again for a later pod.
    pub(super) fn begin_unprepare(&mut self, claim: &str, pod: &str) -> bool {
        let is_last = |entry: &&mut Entry| entry.pods.iter().all(|other| other == pod);
        let entry = self.0.get_mut(claim).filter(is_last);
        entry.map(|entry| entry.claim.forget_preparation()).is_some()
    }

    pub(super) fn remove(&mut self, claim: &str, pod: &str) {
        if let Some(entry) = self.0.get_mut(claim) {
            entry.pods.remove(pod);
        }
        self.0.retain(|_, entry| !entry.pods.is_empty());
    }
}
