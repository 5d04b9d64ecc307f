//! Dynamic resource allocation on the node. A DRA driver prepares a ResourceClaim before the first pod that uses it starts, and unprepares
//! the claim after the last such pod has stopped.
//!
//! A claim is written to the checkpoint before its driver is called. That way, every claim that may have been prepared is eventually
//! unprepared.
//!
//! Upstream: `pkg/kubelet/cm/dra/manager.go`.

mod claims;
mod driver;
mod drivers;
mod references;
mod slices;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use features::{Features, Gate};
use k8s_openapi::api::core::v1::{Container, Pod, ResourceHealth, ResourceStatus};
use k8s_openapi::api::resource::v1::ResourceClaim;
use kube::Api;
use node_core::{api, metrics, spec};
use node_runtime::cri::describe;
use parking_lot::Mutex;
use tokio::sync::watch;
use tonic::Status;

use super::checkpoint::{Checkpoint, CheckpointError};
pub(super) use claims::Claim;
use claims::{Claims, Device};
use drivers::Drivers;
pub use references::is_backed_by_dra;
use references::{Reference, Use};

const CHECKPOINT: &str = "resource-claims.json";

/// The reason why a ResourceClaim could not be prepared or unprepared. The messages use the kubelet's wording if the kubelet has the same
/// error.
#[derive(Debug, thiserror::Error)]
pub enum ClaimError {
    #[error("pod \"{0}\": ResourceClaim not created yet")]
    NotCreated(String),
    #[error("fetch ResourceClaim {claim}: {}", api::message(source))]
    Fetch { claim: String, source: Box<kube::Error> },
    #[error("ResourceClaim {claim} was not created for Pod {pod} (Pod is not owner)")]
    NotOwner { claim: String, pod: String },
    #[error("pod {pod} is not allowed to use ResourceClaim {claim}")]
    NotReserved { pod: String, claim: String },
    #[error("ResourceClaim {0}: not allocated")]
    NotAllocated(String),
    #[error("device {device} is still prepared for ResourceClaim {claim} (previous pod force-deleted?)")]
    InUse { device: String, claim: String },
    #[error("ResourceClaim {0} skips node operations, and the feature gate DRAOptionalNodeOperations is off")]
    SkipsDisabled(String),
    #[error("DRA driver {0} is not registered")]
    NotRegistered(String),
    #[error("{method}: {}", describe(status))]
    Rpc { method: &'static str, status: Box<Status> },
    #[error("{method} failed for ResourceClaim {claim}: {message}")]
    Driver { method: &'static str, claim: String, message: String },
    #[error("{method} skipped ResourceClaim {claim}")]
    Skipped { method: &'static str, claim: String },
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
}

/// The node's DRA drivers, and the claims of its pods.
pub(super) struct Dra {
    client: kube::Client,
    drivers: Arc<Drivers>,
    claims: Mutex<Claims>,
    checkpoint: Checkpoint,
    features: Features,
}

impl Dra {
    pub(super) fn load(
        directory: &Path,
        boot_id: &str,
        client: kube::Client,
        features: Features,
        changes: watch::Sender<()>,
    ) -> Dra {
        let checkpoint = Checkpoint { path: directory.join(CHECKPOINT), boot_id: boot_id.into() };
        Dra {
            client,
            drivers: Arc::new(Drivers::new(changes)),
            claims: Mutex::new(checkpoint.load(Claims::forget_preparation)),
            checkpoint,
            features,
        }
    }

    /// Asks the DRA drivers to prepare all ResourceClaims of the pod. For claims that are already prepared, neither a master nor the driver
    /// needs to be reachable.
    pub(super) async fn prepare(&self, pod: &Pod) -> Result<(), ClaimError> {
        let references = references::of_pod(pod)?;
        if references.is_empty() {
            return Ok(());
        }
        let begun = Instant::now();
        let prepared = async {
            self.add_pod(pod, &references).await?;
            self.prepare_claims(&self.claims_of(spec::uid(pod))).await
        };
        let prepared: Result<(), ClaimError> = prepared.await;
        metrics::devices::dra_operation("PrepareResources", prepared.is_err(), begun.elapsed());
        prepared
    }

    /// Validates the pod's ResourceClaims and records that the pod uses them. Nothing is recorded unless all claims are valid, so that a
    /// pod whose driver was never installed can still be deleted.
    async fn add_pod(&self, pod: &Pod, references: &[Reference<'_>]) -> Result<(), ClaimError> {
        let (uid, mut new) = (spec::uid(pod), Vec::new());
        for reference in references {
            if self.claims.lock().find(uid, reference.name).is_some() {
                continue;
            }
            let api: Api<ResourceClaim> = Api::namespaced(self.client.clone(), spec::namespace(pod));
            let object = api.get(reference.name).await;
            let object =
                object.map_err(|error| ClaimError::Fetch { claim: reference.name.into(), source: Box::new(error) })?;
            reference.check(pod, &object)?;
            let claim = Claim::of(&object)?;
            if claim.skips_any() && !self.features.enabled(Gate::DRAOptionalNodeOperations) {
                return Err(ClaimError::SkipsDisabled(claim.name));
            }
            for driver in claim.preparing_drivers() {
                self.drivers.get(driver)?;
            }
            new.push(claim);
        }
        let mut claims = self.claims.lock();
        for claim in &new {
            claims.check(claim)?;
        }
        for claim in new {
            claims.add(uid, claim);
        }
        Ok(self.checkpoint.save(&*claims)?)
    }

    /// Prepares ResourceClaims by calling each of their DRA drivers once, with all the claims that this driver has not prepared yet.
    async fn prepare_claims(&self, claims: &[Claim]) -> Result<(), ClaimError> {
        let _guards = lock_all(claims).await;
        let unprepared = |claim: &Claim| self.claims.lock().unprepared_drivers(&claim.uid);
        for (name, batch) in by_driver(claims, unprepared) {
            let results = self.drivers.get(&name)?.prepare(&batch).await?;
            let (mut known, mut outcome) = (self.claims.lock(), Ok(()));
            for (claim, result) in batch.iter().zip(results) {
                let result = result.map(|devices| known.set_prepared(&claim.uid, &name, devices));
                outcome = outcome.and(result);
            }
            self.checkpoint.save(&*known)?;
            outcome?;
        }
        Ok(())
    }

    /// Removes the pod from its claims, and has the drivers unprepare the claims that no other pod uses. A claim that fails does not block
    /// the others.
    pub(super) async fn unprepare(&self, uid: &str) -> Result<(), ClaimError> {
        let (claims, begun) = (self.claims_of(uid), Instant::now());
        if claims.is_empty() {
            return Ok(());
        }
        let outcome = self.unprepare_claims(uid, &claims).await;
        metrics::devices::dra_operation("UnprepareResources", outcome.is_err(), begun.elapsed());
        outcome
    }

    /// Unprepares those `claims` that no pod other than the pod `uid` uses, with one call to each DRA driver. The pod stays recorded as a
    /// user of the claims that could not be unprepared.
    async fn unprepare_claims(&self, uid: &str, claims: &[Claim]) -> Result<(), ClaimError> {
        let _guards = lock_all(claims).await;
        let batches = by_driver(claims, |claim| {
            let is_last = self.claims.lock().begin_unprepare(&claim.uid, uid);
            claim.unpreparing_drivers().filter(|_| is_last).cloned().collect()
        });
        self.checkpoint.save_or_warn(&*self.claims.lock());
        let (mut failed, mut outcome) = (BTreeSet::new(), Ok(()));
        for (name, batch) in batches {
            let called = async { self.drivers.get(&name)?.unprepare(&batch).await };
            match called.await {
                Ok(results) => {
                    for (claim, result) in batch.iter().zip(results) {
                        failed.extend(result.is_err().then(|| claim.uid.clone()));
                        outcome = outcome.and(result);
                    }
                }
                Err(error) => {
                    failed.extend(batch.iter().map(|claim| claim.uid.clone()));
                    outcome = outcome.and(Err(error));
                }
            }
        }
        let mut known = self.claims.lock();
        for claim in claims.iter().filter(|claim| !failed.contains(&claim.uid)) {
            known.remove(&claim.uid, uid);
        }
        self.checkpoint.save_or_warn(&*known);
        outcome
    }

    /// Records that an already running pod uses this claim.
    pub(super) fn adopt(&self, uid: &str, claim: Claim) {
        let mut claims = self.claims.lock();
        claims.add(uid, claim);
        self.checkpoint.save_or_warn(&*claims);
    }

    pub(super) fn claims_of(&self, uid: &str) -> Vec<Claim> {
        self.claims.lock().of_pod(uid)
    }

    pub(super) fn owners(&self) -> Vec<String> {
        self.claims.lock().owners()
    }

    /// Returns each of the container's claim references with the devices that are prepared for it. Each device comes with the name of its
    /// driver.
    pub(super) fn devices<'a>(&self, pod: &'a Pod, container: &'a Container) -> Vec<(Use<'a>, Vec<(String, Device)>)> {
        let claims = self.claims.lock();
        let devices = |used: Use<'a>| {
            let devices = claims.find(spec::uid(pod), used.claim)?.devices(used.request);
            Some((used, devices))
        };
        let uses = references::of_container(pod, container);
        uses.into_iter().filter_map(devices).collect()
    }

    pub(super) fn cdi_devices(&self, pod: &Pod, container: &Container) -> Vec<String> {
        let devices = self.devices(pod, container).into_iter();
        let devices = devices.flat_map(|(_, devices)| devices);
        devices.flat_map(|(_, device)| device.cdi_ids).collect()
    }

    pub(super) fn health(&self, pod: &Pod, container: &Container) -> Vec<ResourceStatus> {
        let mut all = Vec::new();
        for (used, devices) in self.devices(pod, container) {
            let mut resources: Vec<ResourceHealth> = Vec::new();
            for (driver, device) in devices {
                let health = self.drivers.health(&driver, &device);
                if resources.iter().all(|r| r.resource_id != health.resource_id) {
                    resources.push(health);
                }
            }
            if let Some(name) = used.status_name.filter(|_| !resources.is_empty()) {
                let resources = Some(resources);
                all.push(ResourceStatus { name, resources });
            }
        }
        all
    }
}

/// Locks the claims of a pod. They are sorted by their uids, so two pods that share claims cannot deadlock.
async fn lock_all(claims: &[Claim]) -> Vec<tokio::sync::MutexGuard<'_, ()>> {
    let mut guards = Vec::new();
    for claim in claims {
        guards.push(claim.lock.lock().await);
    }
    guards
}

/// Groups claims by the drivers that have to be called for them.
fn by_driver(claims: &[Claim], drivers: impl Fn(&Claim) -> Vec<String>) -> BTreeMap<String, Vec<&Claim>> {
    let mut batches = BTreeMap::<_, Vec<_>>::new();
    for claim in claims {
        for driver in drivers(claim) {
            batches.entry(driver).or_default().push(claim);
        }
    }
    batches
}
