//! Subresources whose body is the object itself, of which they change a part: `status`, `approval`, `resize`...

use api_machinery::Status;
use http::StatusCode;
use serde_json::Value;
use validation::subresource_update_for;

use crate::endpoints::body::RequestBody;
use crate::endpoints::{Context, Response, decoding, render};
use crate::handlers::verbs::UpdatePath;
use crate::handlers::{Core, field_manager, verbs};
use crate::registry::manager_versions::Conversions;
use crate::registry::{Resource, prepare};

/// What a subresource changes; none if it does not show its object.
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
        _ => {
            let dry_run = cx.query.dry_run("UpdateOptions")?;
            let validation = cx.query.field_validation("UpdateOptions")?;
            let body = body.read().await?;
            let mut object = decoding::object(cx, resource, validation, &body)?;
            prepare::ensure_namespace(resource, &cx.info.namespace, &mut object)?;
            prepare::check_name(&object, &cx.info.name)?;
            let change = |current: &Value, conversions: &Conversions| {
                let object = path.narrowed(object.clone(), current);
                Ok(field_manager::track(
                    cx,
                    resource,
                    conversions,
                    current,
                    object,
                ))
            };
            verbs::update_object(core, cx, resource, path, &change, dry_run).await?
        }
    };
    render::object(cx, resource, StatusCode::OK, json)
}
