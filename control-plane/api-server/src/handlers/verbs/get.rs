//! get: one object, from the cache.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/endpoints/handlers/get.go`.

use std::sync::Arc;

use api_machinery::Status;

use crate::endpoints::{Context, Response, render};
use crate::handlers::Core;
use crate::registry::Resource;
use crate::storage::cache::CachedObject;
use crate::storage::scope::ReadRevision;

pub(super) async fn run(
    core: &Core,
    cx: &Context,
    resource: &Resource,
) -> Result<Response, Status> {
    let read_revision = match cx.query.revision()? {
        None => ReadRevision::Newest,
        Some(0) => ReadRevision::Any,
        Some(revision) => ReadRevision::NotOlderThan(revision),
    };
    let object = read(core, cx, resource, read_revision).await?;
    render::cached(cx, resource, &object)
}

/// Returns the object that a request names, at least as new as every write that was acknowledged before.
///
/// # Errors
///
/// Returns 404 if the object does not exist.
pub(crate) async fn latest(
    core: &Core,
    cx: &Context,
    resource: &Resource,
) -> Result<Arc<CachedObject>, Status> {
    read(core, cx, resource, ReadRevision::Newest).await
}

async fn read(
    core: &Core,
    cx: &Context,
    resource: &Resource,
    read_revision: ReadRevision,
) -> Result<Arc<CachedObject>, Status> {
    let key = resource.key(&cx.info.namespace, &cx.info.name);
    let object = resource.read(&core.caches, read_revision, &key).await?;
    object.ok_or_else(|| resource.not_found(&cx.info.name))
}
