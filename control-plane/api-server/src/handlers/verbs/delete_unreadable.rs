//! Handles a delete request with `ignoreStoreReadErrorWithClusterBreakingPotential`, which removes a stored value that cannot be decoded or
//! decrypted. Clients cannot see such a value, but it keeps its name from being used. Finalizers and admission are skipped, because they
//! need the object.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/registry/generic/registry/corrupt_obj_deleter.go`.

use admission::{AuditLevel, DeleteOptions};
use api_machinery::{FieldError, FieldPath, ObjectMutExt, Status};
use auth::RequestInfo;
use bytes::Bytes;
use http::StatusCode;

use super::delete_steps::gone;
use crate::endpoints::options::IGNORE_READ_ERRORS;
use crate::endpoints::{Context, Response, render};
use crate::handlers::Core;
use crate::registry::Resource;
use crate::storage::errors::from_store;
use crate::storage::store::{Compare, Op, Txn};

/// The verb that a user must be authorized for, in addition to `delete`, to delete an object that cannot be read.
const PERMISSION: &str = "unsafe-delete-ignore-read-errors";

pub(super) async fn run(
    core: &Core,
    cx: &Context,
    resource: &Resource,
    options: &DeleteOptions,
) -> Result<Response, Status> {
    check_options(options)?;
    let annotation = "apiserver.k8s.io/unsafe-delete-ignore-read-error";
    cx.recorder.annotate(AuditLevel::Metadata, annotation, String::new);
    let permission = RequestInfo { verb: PERMISSION, ..cx.info.clone() };
    core.authorize(&cx.user, &permission)?;
    let (kind, name) = (&resource.kind, &cx.info.name);
    let cache = resource.source().ok_or_else(|| resource.not_found(name))?;
    let relative = resource.key(&cx.info.namespace, name);
    let key = Bytes::from([&cache.prefix, &*relative].concat());
    let (entry, _) = core.store.get(&key).await.map_err(from_store)?;
    let revision = entry.ok_or_else(|| resource.not_found(name))?.mod_revision;
    let readable = core.caches.get_stored(cache, &relative).await;
    if readable.map_err(from_store)?.is_some() {
        let why = "unsafe deletion is not allowed because the object is decodable from storage";
        return Err(Status::conflict(&kind.group, &kind.plural, name, why));
    }
    if !options.dry_run {
        let delete = Txn {
            compares: vec![Compare::ModRevision { key: key.clone(), revision }],
            then: vec![Op::Delete { key }],
            otherwise: Vec::new(),
            fence: cx.fence.clone(),
        };
        if !core.store.txn(delete).await.map_err(from_store)?.succeeded {
            return Err(resource.modified(name));
        }
        cx.recorder.written();
        tracing::warn!(resource = %kind.plural, key = %relative, user = %cx.user.name, "deleted an object that could not be read");
    }
    let mut status = gone(resource, name, "");
    status.remove_field(&["details", "uid"]);
    render::value(cx, StatusCode::OK, &status)
}

/// Rejects the delete options that cannot be honoured when the stored object is unreadable: a propagation policy, orphaning, a grace period
/// and preconditions.
fn check_options(options: &DeleteOptions) -> Result<(), Status> {
    let has_preconditions = options.uid.is_some() || options.resource_version.is_some();
    let others = [
        ("propagationPolicy", options.propagation_policy.is_some()),
        ("orphanDependents", options.orphan_dependents.is_some()),
        ("gracePeriodSeconds", options.grace_period_seconds.is_some()),
        ("preconditions", has_preconditions),
    ];
    match others.iter().find(|(_, is_set)| *is_set) {
        Some((other, _)) => Err(invalid_option(&format!("cannot be set together with .{other}"))),
        None => Ok(()),
    }
}

pub(super) fn invalid_option(why: &str) -> Status {
    let error = FieldError::invalid(&FieldPath::root(IGNORE_READ_ERRORS), true, why);
    Status::invalid("meta.k8s.io", "DeleteOptions", "", &[error])
}
