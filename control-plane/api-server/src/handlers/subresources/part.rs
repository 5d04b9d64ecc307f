//! Handles the subresources whose request body is the whole object, but that change only one part of it, such as `status`, `approval` and
//! `resize`.

use api_machinery::Status;
use http::StatusCode;
use validation::subresource_update_for;

use crate::endpoints::body::RequestBody;
use crate::endpoints::{Context, Response, render};
use crate::handlers::verbs::UpdatePath;
use crate::handlers::{Core, verbs};
use crate::registry::Resource;

/// Returns which part of the object a write to `subresource` updates, such as the status. Returns `None` if the body of such a write is not
/// the object itself.
pub(super) fn path(resource: &Resource, subresource: &str) -> Option<UpdatePath> {
    if subresource == "status" {
        return Some(UpdatePath::Status);
    }
    let kind = &resource.kind;
    subresource_update_for(&kind.group, &kind.plural, subresource).map(UpdatePath::Part)
}

pub(super) async fn run(
    core: &Core,
    cx: &Context,
    resource: &Resource,
    path: UpdatePath,
    body: RequestBody,
) -> Result<Response, Status> {
    let json = match cx.info.verb {
        "get" => {
            let object = verbs::latest(core, cx, resource).await?;
            return render::cached(cx, resource, &object);
        }
        "patch" => verbs::patch_object(core, cx, resource, path, body).await?,
        _ => verbs::replace_object(core, cx, resource, path, body).await?.1,
    };
    render::object(cx, resource, StatusCode::OK, json)
}
