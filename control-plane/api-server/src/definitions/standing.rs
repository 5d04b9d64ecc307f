//! How the definition of a custom resource stands: whether what was made of it still counts.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use api_machinery::Status;
use bytes::Bytes;

use super::PREFIX;
use crate::core::Core;
use crate::resource::Resource;
use crate::store::{Compare, Revision};

/// See the module's documentation.
#[derive(Debug)]
pub(crate) struct Standing {
    /// The definition's key in the store.
    key: Bytes,
    /// The newest revision of the definition at which all that its resources depend on is the same.
    revision: AtomicU64,
    /// Other resources have taken the place of these.
    is_outdated: AtomicBool,
    /// The definition is being deleted.
    is_terminating: bool,
}

impl Standing {
    pub fn new(name: &str, revision: Revision, is_terminating: bool) -> Self {
        Self {
            key: format!("{PREFIX}{name}").into(),
            revision: AtomicU64::new(revision),
            is_outdated: AtomicBool::new(false),
            is_terminating,
        }
    }

    /// The definition was written, and nothing changed that matters here.
    pub fn goes_on(&self, revision: Revision) {
        self.revision.store(revision, Ordering::Release);
    }

    pub fn end(&self) {
        self.is_outdated.store(true, Ordering::Release);
    }

    pub fn is_outdated(&self) -> bool {
        self.is_outdated.load(Ordering::Acquire)
    }

    /// The newest revision of the CRD that is known to define the same resources.
    pub fn revision(&self) -> Revision {
        self.revision.load(Ordering::Acquire)
    }

    /// What must hold for a write.
    pub fn unchanged(&self) -> Compare {
        Compare::ModRevision {
            key: self.key.clone(),
            revision: self.revision(),
        }
    }

    /// Waits until the newest state of this CRD in the cache is served. Changes of other CRDs cost no time.
    ///
    /// # Errors
    /// 504 where this takes too long.
    pub async fn settle(&self, core: &Core) -> Result<(), Status> {
        let name = String::from_utf8_lossy(&self.key[PREFIX.len()..]);
        let cached = core.caches.at_prefix(PREFIX).get(&name);
        match cached.is_some_and(|cached| cached.revision == self.revision()) {
            true => Ok(()),
            false => core.serving.settle(&core.caches).await,
        }
    }

    /// After a write that failed because the definition was another one: learns the newest.
    ///
    /// # Errors
    /// Where the resource is no longer what the request was prepared for.
    pub async fn follow(&self, core: &Core, resource: &Resource) -> Result<(), Status> {
        core.serving.catch_up(&core.caches).await?;
        if !self.is_outdated() {
            return Ok(());
        }
        let kind = &resource.kind;
        Err(Status::server_timeout(
            &kind.group,
            &kind.plural,
            "write",
            1,
        ))
    }

    /// # Errors
    /// 403 for a new object of a kind that is on its way out.
    pub fn require_lasting(&self, resource: &Resource, name: &str) -> Result<(), Status> {
        if !self.is_terminating {
            return Ok(());
        }
        let why = "create not allowed while custom resource definition is terminating";
        let kind = &resource.kind;
        Err(Status::forbidden(&kind.group, &kind.plural, name, why))
    }
}
