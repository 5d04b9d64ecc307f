//! A PUT or an apply that creates the object if there is none.
//!
//! Upstream: `Store.Update` in `staging/src/k8s.io/apiserver/pkg/registry/generic/registry/store.go`.

use api_machinery::{ObjectMutExt, Status};
use auth::RequestInfo;
use bytes::Bytes;
use http::StatusCode;
use serde_json::Value;

use super::update::ATTEMPTS_LIMIT;
use crate::endpoints::Context;
use crate::handlers::Core;
use crate::registry::Resource;

/// Runs `update`, or `create` if the object is missing. If another client creates the object meanwhile, it is updated instead.
///
/// # Errors
///
/// Returns the errors of `update` or `create`, and 403 if the caller lacks the permission `create`.
pub(super) async fn run<U, C>(
    core: &Core,
    cx: &Context,
    resource: &Resource,
    update: impl Fn() -> U,
    create: impl Fn() -> C,
) -> Result<(StatusCode, Bytes), Status>
where
    U: Future<Output = Result<Bytes, Status>>,
    C: Future<Output = Result<Bytes, Status>>,
{
    let (group, plural, name) = (&resource.kind.group, &resource.kind.plural, &cx.info.name);
    let is_taken = |status: &Status| {
        let taken = Status::already_exists(group, plural, name);
        status.message.ends_with(&taken.message)
    };
    for _ in 0..ATTEMPTS_LIMIT {
        // Admission has the same reasons for other objects, such as the namespace.
        match update().await {
            Err(status) if status == resource.not_found(name) => {}
            updated => return Ok((StatusCode::OK, updated?)),
        }
        let info = RequestInfo { verb: "create", ..cx.info.clone() };
        core.authorize(&cx.user, &info)?;
        match Box::pin(create()).await {
            Err(status) if is_taken(&status) => {}
            created => return Ok((StatusCode::CREATED, created?)),
        }
    }
    Err(Status::server_timeout(group, plural, "update", 1))
}

/// Removes the resourceVersion from an object that an update is about to create, because it is no precondition when no object exists. In a
/// dry run the resourceVersion is kept, so that the response has it as it was sent.
pub(super) fn forget_version(object: &mut Value, dry_run: bool) {
    if !dry_run {
        object.remove_field(&["metadata", "resourceVersion"]);
    }
}
