//! A PUT or an apply that creates the object if there is none.
//!
//! Upstream: `Store.Update` in `staging/src/k8s.io/apiserver/pkg/registry/generic/registry/store.go`.

use api_machinery::Status;
use auth::RequestInfo;
use bytes::Bytes;
use http::StatusCode;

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
    for _ in 0..ATTEMPTS_LIMIT {
        // Admission has the same reasons for other objects, such as the namespace.
        match update().await {
            Err(status) if status == resource.not_found(name) => {}
            updated => return Ok((StatusCode::OK, updated?)),
        }
        let info = RequestInfo {
            verb: "create",
            ..cx.info.clone()
        };
        core.authorize(&cx.user, &info)?;
        match Box::pin(create()).await {
            Err(status) if status == Status::already_exists(group, plural, name) => {}
            created => return Ok((StatusCode::CREATED, created?)),
        }
    }
    Err(Status::server_timeout(group, plural, "update", 1))
}
