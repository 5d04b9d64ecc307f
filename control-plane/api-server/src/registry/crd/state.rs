//! The state of a CRD: whether the resources that were built from it are still current.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use api_machinery::Status;
use bytes::Bytes;

use super::PREFIX;
use crate::registry::Resource;
use crate::registry::snapshot::Registry;
use crate::storage::cache::Caches;
use crate::storage::store::{Compare, Revision};

/// Tracks whether the API resources that the server built from a CRD still match that CRD, or have been replaced by resources built from a
/// newer state of it.
#[derive(Debug)]
pub(crate) struct CrdState {
    /// The CRD's key in the store.
    key: Bytes,
    /// The latest store revision at which the CRD was written without a change to the API resources that it defines.
    revision: AtomicU64,
    /// Whether the CRD has changed since this state was created, so that the server has replaced the API resources that it built from it.
    is_outdated: AtomicBool,
    /// The CRD is being deleted.
    is_terminating: bool,
}

impl CrdState {
    pub fn new(name: &str, revision: Revision, is_terminating: bool) -> Self {
        Self {
            key: format!("{PREFIX}{name}").into(),
            revision: AtomicU64::new(revision),
            is_outdated: AtomicBool::new(false),
            is_terminating,
        }
    }

    /// Records that the CRD was written at `revision` without a change that affects its resources.
    pub fn goes_on(&self, revision: Revision) {
        self.revision.store(revision, Ordering::Release);
    }

    pub fn end(&self) {
        self.is_outdated.store(true, Ordering::Release);
    }

    pub fn is_outdated(&self) -> bool {
        self.is_outdated.load(Ordering::Acquire)
    }

    /// Returns the newest store revision at which the CRD is known to still define the same resources as in this state.
    pub fn revision(&self) -> Revision {
        self.revision.load(Ordering::Acquire)
    }

    /// Returns the transaction condition that the CRD is unchanged, which guards writes of its objects.
    pub fn unchanged(&self) -> Compare {
        Compare::ModRevision { key: self.key.clone(), revision: self.revision() }
    }

    /// Waits until the served API of this CRD reflects the newest revision of the CRD object in the watch cache. It does not wait if only
    /// other CRDs have changed.
    ///
    /// # Errors
    ///
    /// Returns 504 if the wait takes too long.
    pub async fn settle(&self, registry: &Registry, caches: &Caches) -> Result<(), Status> {
        let name = String::from_utf8_lossy(&self.key[PREFIX.len()..]);
        let cached = caches.at_prefix(PREFIX).get(&name);
        if cached.is_some_and(|cached| cached.revision == self.revision()) {
            Ok(())
        } else {
            registry.settle(caches).await
        }
    }

    /// Waits until the registry reflects the latest CRDs. It is called after the write of a custom resource has failed because its CRD had
    /// changed.
    ///
    /// # Errors
    ///
    /// Returns a server timeout if the request was prepared for a definition of `resource` that is now outdated.
    pub async fn refresh(&self, registry: &Registry, caches: &Caches, resource: &Resource) -> Result<(), Status> {
        registry.catch_up(caches).await?;
        if !self.is_outdated() {
            return Ok(());
        }
        let kind = &resource.kind;
        Err(Status::server_timeout(&kind.group, &kind.plural, "write", 1))
    }

    /// Checks that the CRD is not being deleted.
    ///
    /// # Errors
    ///
    /// Returns 403 for a new object of a kind that is being deleted.
    pub fn require_not_terminating(&self, resource: &Resource, name: &str) -> Result<(), Status> {
        if !self.is_terminating {
            return Ok(());
        }
        let why = "create not allowed while custom resource definition is terminating";
        let kind = &resource.kind;
        Err(Status::forbidden(&kind.group, &kind.plural, name, why))
    }
}
