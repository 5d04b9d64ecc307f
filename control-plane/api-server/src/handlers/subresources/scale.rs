//! `scale`: how many replicas a workload wants, in the same form for all of them (`kubectl scale`, autoscalers).

use api_machinery::{
    LabelSelector, ObjectExt, ObjectMutExt, Status, apply_merge_patch, parse_merge_patch,
    scale_columns,
};
use http::StatusCode;
use serde_json::{Value, json};

use crate::endpoints::body::RequestBody;
use crate::endpoints::decoding::Expected;
use crate::endpoints::negotiation::media_type;
use crate::endpoints::{Context, Response, render, table};
use crate::handlers::verbs::{Body, UpdatePath};
use crate::handlers::{Core, verbs, virtual_resources};
use crate::registry::{Resource, prepare};

const EXPECTED: Expected<'static> = Expected {
    api_version: "autoscaling/v1",
    kind: "Scale",
};
static BODY: Body = Body {
    of: patched_scale,
    set: changed,
};

pub(super) async fn run(
    core: &Core,
    cx: &Context,
    resource: &Resource,
    body: RequestBody,
) -> Result<Response, Status> {
    if cx.info.verb == "get" {
        let object = verbs::latest(core, cx, resource).await?;
        return response(cx, scale_of(resource, &resource.parse(&object))?);
    }
    let dry_run = cx.query.dry_run("UpdateOptions")?;
    let body = body.read().await?;
    let is_patch = cx.info.verb == "patch";
    let wanted = match is_patch {
        true if media_type(cx.content_type()) == "application/json-patch+json" => {
            ScaleUpdate::JsonPatch(api_machinery::JsonPatch::parse(&body)?)
        }
        true => ScaleUpdate::Patch(parse_merge_patch(&body)?),
        false => ScaleUpdate::Scale(virtual_resources::body_of(cx, &EXPECTED, &body)?),
    };
    let change = |current: &Value| {
        let mut scale = match &wanted {
            ScaleUpdate::Scale(scale) => scale.clone(),
            ScaleUpdate::Patch(patch) => {
                apply_merge_patch(&patched_scale(resource, current)?, patch)
            }
            ScaleUpdate::JsonPatch(patch) => patch.apply(&patched_scale(resource, current)?)?,
        };
        // A patch may have put anything anywhere: a text must not count as no replicas.
        virtual_resources::typed(&EXPECTED, &mut scale)?;
        prepare::ensure_namespace(resource, current.namespace(), &mut scale)?;
        changed(resource, current, &scale)
    };
    let path = UpdatePath::Body(&BODY);
    let json = verbs::update_object(
        core,
        cx,
        resource,
        path,
        verbs::Change::Update(&change),
        dry_run,
    )
    .await?;
    response(cx, scale_of(resource, &render::served(resource, &json)?)?)
}

fn response(cx: &Context, scale: Value) -> Result<Response, Status> {
    let table = table::of_unstored(cx, scale_columns(), std::slice::from_ref(&scale))?;
    render::value(cx, StatusCode::OK, &table.unwrap_or(scale))
}

enum ScaleUpdate {
    Scale(Value),
    Patch(Value),
    JsonPatch(api_machinery::JsonPatch),
}

/// Returns the object with the replica count of `scale`, subject to the preconditions that `scale` names.
fn changed(resource: &Resource, current: &Value, scale: &Value) -> Result<Value, Status> {
    let replicas = scale.number(&["spec", "replicas"]).unwrap_or(0);
    // That of a custom resource is checked with the object.
    if replicas < 0 && resource.types.scale().is_none() {
        let path = api_machinery::FieldPath::root("spec.replicas");
        let why = "must be greater than or equal to 0";
        let error = api_machinery::FieldError::invalid(&path, replicas, why);
        return Err(Status::invalid(
            "autoscaling",
            "Scale",
            current.name(),
            &[error],
        ));
    }
    let name = scale.name();
    if !name.is_empty() && name != current.name() {
        return Err(Status::bad_request(format!(
            "the name of the object ({name}) does not match the name on the URL ({})",
            current.name()
        )));
    }
    let version = scale.resource_version();
    if !version.is_empty() && version != current.resource_version() {
        return Err(resource.modified(current.name()));
    }
    let mut object = current.clone();
    match resource.types.scale() {
        Some(custom) => custom.set(&mut object, scale)?,
        None => object.set(&["spec", "replicas"], replicas),
    }
    if !scale.uid().is_empty() {
        object.set(&["metadata", "uid"], scale.uid());
    }
    Ok(object)
}

/// Returns the Scale to which a patch is applied. A custom resource may have no replica count yet, and get its first one from the patch.
fn patched_scale(resource: &Resource, object: &Value) -> Result<Value, Status> {
    match resource.types.scale() {
        Some(custom) => custom.get_for_update(object),
        None => scale_of(resource, object),
    }
}

fn scale_of(resource: &Resource, object: &Value) -> Result<Value, Status> {
    if let Some(custom) = resource.types.scale() {
        return custom.get(object);
    }
    let mut scale = json!({
        "kind": "Scale",
        "apiVersion": "autoscaling/v1",
        "metadata": {
            "name": object.name(),
            "namespace": object.namespace(),
            "uid": object.uid(),
            "resourceVersion": object.resource_version(),
            "creationTimestamp": object.creation_timestamp(),
        },
        "spec": {},
        "status": {"replicas": object.number(&["status", "replicas"]).unwrap_or(0)},
    });
    if let Some(replicas) = object.number(&["spec", "replicas"]).filter(|r| *r != 0) {
        scale.set(&["spec", "replicas"], replicas);
    }
    let selector = if resource.is("", "replicationcontrollers") {
        LabelSelector::from_map(object.map(&["spec", "selector"]))
    } else {
        LabelSelector::from_object(object.field(&["spec", "selector"]))
    };
    if let Some(selector) = selector.ok().filter(|s| !s.is_everything()) {
        scale.set(&["status", "selector"], selector.to_string());
    }
    Ok(scale)
}
