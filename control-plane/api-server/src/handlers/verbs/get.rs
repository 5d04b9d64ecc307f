//! The handler of the verb `get`, which serves one object from the watch cache.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/endpoints/handlers/get.go`.

use std::sync::Arc;

use api_machinery::{Status, go_quote};
use features::KubernetesVersion;

use crate::endpoints::{Context, Response, render};
use crate::handlers::Core;
use crate::registry::Resource;
use crate::storage::cache::CachedObject;
use crate::storage::scope::ReadRevision;

pub(super) async fn run(core: &Core, cx: &Context, resource: &Resource) -> Result<Response, Status> {
    let stated = cx.query.revision().map_err(|invalid| {
        if !cx.features.since(KubernetesVersion::V1_37) {
            return invalid;
        }
        Status::bad_request(format!("invalid resource version: {}", go_quote(&cx.query.resource_version)))
    });
    let read_revision = match stated? {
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
pub(crate) async fn latest(core: &Core, cx: &Context, resource: &Resource) -> Result<Arc<CachedObject>, Status> {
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
