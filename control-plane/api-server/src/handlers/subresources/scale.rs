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
use crate::handlers::preconditions::{self, Field};
use crate::handlers::verbs::{Body, UpdatePath};
use crate::handlers::{Core, field_manager, verbs, virtual_resources};
use crate::registry::manager_versions::Conversions;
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
    let wanted = ScaleUpdate::parse(cx, resource, &body)?;
    let update = |current: &Value| changed(resource, current, &wanted.scale(resource, current)?);
    let apply = |current: &Value, conversions: &Conversions| {
        let scale = wanted.scale(resource, current)?;
        // The manager owns the field in the object itself, and conflicts with its other owners there.
        let mut config = json!({
            "apiVersion": &*resource.api_version,
            "kind": &*resource.kind.kind,
            "metadata": {"name": current.name()},
        });
        if wanted.applies_replicas() {
            set_replicas(resource, &mut config, &scale)?;
        }
        let merged = field_manager::merge(cx, resource, conversions, Some(current), &config)?;
        changed(resource, &merged, &scale)
    };
    let change = match wanted {
        ScaleUpdate::Apply(_) => verbs::Change::Apply(&apply),
        _ => verbs::Change::Update(&update),
    };
    let path = UpdatePath::Body(&BODY);
    let json = verbs::update_object(core, cx, resource, path, change, dry_run).await?;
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
    Apply(Value),
}

impl ScaleUpdate {
    fn parse(cx: &Context, resource: &Resource, body: &[u8]) -> Result<Self, Status> {
        if cx.info.verb != "patch" {
            let scale = virtual_resources::body_of(cx, &EXPECTED, body)?;
            return Ok(Self::Scale(scale));
        }
        match media_type(cx.content_type()) {
            "application/json-patch+json" => {
                Ok(Self::JsonPatch(api_machinery::JsonPatch::parse(body)?))
            }
            "application/strategic-merge-patch+json" if resource.kind.is_custom() => {
                Err(Status::unsupported_media_type(&verbs::WITHOUT_STRATEGIC))
            }
            verbs::APPLY_MEDIA_TYPE => match crate::endpoints::yaml::parse(body) {
                Ok((config, _)) => Ok(Self::Apply(config)),
                Err(error) => Err(Status::bad_request(format!("error decoding YAML: {error}"))),
            },
            _ => Ok(Self::Patch(parse_merge_patch(body)?)),
        }
    }

    fn applies_replicas(&self) -> bool {
        matches!(self, Self::Apply(config) if config.field(&["spec", "replicas"]).is_some())
    }

    /// Returns the Scale that the request wants for the object.
    fn scale(&self, resource: &Resource, current: &Value) -> Result<Value, Status> {
        let mut scale = match self {
            Self::Scale(scale) => {
                preconditions::check_stored(resource, scale, current, Field::Uid)?;
                scale.clone()
            }
            Self::Patch(patch) | Self::Apply(patch) => {
                apply_merge_patch(&patched_scale(resource, current)?, patch)
            }
            Self::JsonPatch(patch) => patch.apply(&patched_scale(resource, current)?)?,
        };
        // A patch may have put anything anywhere: a text must not count as no replicas.
        virtual_resources::typed(&EXPECTED, &mut scale)?;
        prepare::ensure_namespace(resource, current.namespace(), &mut scale)?;
        Ok(scale)
    }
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
    let subresource = format!("{}/scale", resource.kind.plural);
    preconditions::check_uid(resource, &subresource, scale, current)?;
    let mut object = current.clone();
    set_replicas(resource, &mut object, scale)?;
    if !scale.resource_version().is_empty() {
        object.set(&["metadata", "resourceVersion"], scale.resource_version());
    }
    Ok(object)
}

fn set_replicas(resource: &Resource, object: &mut Value, scale: &Value) -> Result<(), Status> {
    if let Some(custom) = resource.types.scale() {
        return custom.set(object, scale);
    }
    let replicas = scale.number(&["spec", "replicas"]).unwrap_or(0);
    object.set(&["spec", "replicas"], replicas);
    Ok(())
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
