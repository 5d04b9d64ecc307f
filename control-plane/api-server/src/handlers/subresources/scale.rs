//! Handles the `scale` subresource, which exposes a workload's desired replica count in the same form for all kinds (`kubectl scale`,
//! autoscalers).

use api_machinery::{
    BuiltInType, FieldManager, FieldSet, LabelSelector, ObjectExt, ObjectMutExt, ScaleHandler, Schema, Status,
    StrictError, apply, apply_merge_patch, scale_columns, strict_decoding_message, update_managed_fields,
};
use http::StatusCode;
use serde_json::{Value, json};

use crate::endpoints::body::RequestBody;
use crate::endpoints::decoding::Expected;
use crate::endpoints::negotiation::media_type;
use crate::endpoints::options::FieldValidation;
use crate::endpoints::{Context, Response, decoding, render, table};
use crate::handlers::preconditions::{self, Field};
use crate::handlers::verbs::{Body, Patch, UpdatePath};
use crate::handlers::{Core, field_manager, verbs, virtual_resources};
use crate::registry::manager_versions::Conversions;
use crate::registry::{Resource, prepare};

const EXPECTED: Expected<'static> = Expected { api_version: "autoscaling/v1", kind: "Scale" };
const REPLICAS: &[&str] = &["spec", "replicas"];
static BODY: Body = Body { of: patched_scale, set: changed };

pub(super) async fn run(core: &Core, cx: &Context, resource: &Resource, body: RequestBody) -> Result<Response, Status> {
    if cx.info.verb == "get" {
        let object = verbs::latest(core, cx, resource).await?;
        return response(cx, scale_of(resource, &resource.parse(&object))?);
    }
    let options = match cx.info.verb {
        "patch" => "PatchOptions",
        _ => "UpdateOptions",
    };
    let dry_run = cx.query.dry_run(options)?;
    let validation = cx.query.field_validation(options)?;
    let body = body.read().await?;
    let wanted = ScaleUpdate::parse(cx, resource, validation, &body)?;
    // Ownership is tracked on the Scale, so every write brings its own `managedFields`, as an apply does.
    let write = |current: &Value, _: &Conversions| wanted.write(cx, resource, current);
    let change = verbs::Change::Apply(&write);
    let path = UpdatePath::Body(&BODY);
    let json = verbs::update_object(core, cx, resource, path, change, dry_run).await?;
    let object = render::served(resource, &json)?;
    let mut scale = patched_scale(resource, &object)?;
    // The schema of a custom resource may have pruned the replica count.
    if scale_of(resource, &object).is_err() {
        scale.remove_field(REPLICAS);
    }
    response(cx, scale)
}

fn response(cx: &Context, scale: Value) -> Result<Response, Status> {
    let table = table::of_unstored(cx, scale_columns(), std::slice::from_ref(&scale))?;
    render::value(cx, StatusCode::OK, &table.unwrap_or(scale))
}

enum ScaleUpdate {
    Scale(Value),
    Patch(ScalePatch),
    Apply(Value),
}

/// A patch of a Scale, other than a server-side apply.
struct ScalePatch {
    patch: Patch,
    /// The fields that the patch states more than once.
    duplicates: Vec<StrictError>,
    validation: FieldValidation,
}

impl ScalePatch {
    /// Returns the patched Scale, after checking its types and its unknown and duplicate fields.
    fn apply(&self, cx: &Context, live: &Value) -> Result<Value, Status> {
        let patched = match &self.patch {
            Patch::Json(patch) => patch.apply(live)?,
            Patch::Merge(patch) | Patch::Strategic(patch) => apply_merge_patch(live, patch),
        };
        let mut scale = patched.clone();
        // A patch may have put anything anywhere: a text must not count as no replicas.
        let unknown = virtual_resources::typed(&EXPECTED, &mut scale, cx.features)
            .map_err(|status| self.patch.invalid(&patched, &status.message))?;
        let found: Vec<StrictError> = self.duplicates.iter().cloned().chain(unknown).collect();
        if self.validation == FieldValidation::Strict && !found.is_empty() {
            return Err(self.patch.invalid(&patched, &strict_decoding_message(&found)));
        }
        decoding::report(cx, self.validation, &found, &EXPECTED)?;
        Ok(scale)
    }
}

impl ScaleUpdate {
    fn parse(cx: &Context, resource: &Resource, validation: FieldValidation, body: &[u8]) -> Result<Self, Status> {
        if cx.info.verb != "patch" {
            let scale = virtual_resources::body_of(cx, &EXPECTED, body)?;
            return Ok(Self::Scale(scale));
        }
        match media_type(cx.content_type()) {
            "application/strategic-merge-patch+json" if resource.kind.is_custom() => {
                Err(Status::unsupported_media_type(&verbs::WITHOUT_STRATEGIC))
            }
            verbs::APPLY_MEDIA_TYPE => {
                let (config, repeated) = crate::endpoints::yaml::parse(body)
                    .map_err(|e| Status::bad_request(format!("error decoding YAML: {e}")))?;
                decoding::check_repeated_keys(validation, repeated.as_ref())?;
                decoding::report(cx, validation, repeated.as_slice(), &EXPECTED)?;
                Ok(Self::Apply(config))
            }
            other => {
                let (patch, duplicates) = Patch::parse(other, body)?;
                Ok(Self::Patch(ScalePatch { patch, duplicates, validation }))
            }
        }
    }

    /// Returns the object `current` with the replica count that this scale request asks for. Its `managedFields` are updated to show who
    /// now owns the replica count.
    fn write(&self, cx: &Context, resource: &Resource, current: &Value) -> Result<Value, Status> {
        let object_type = BuiltInType::of(Schema::of(cx.features.version()), "autoscaling", "v1", EXPECTED.kind)
            .ok_or_else(|| Status::internal_error("the type Scale is unknown"))?;
        let owners = ScaleHandler {
            api_version: &resource.api_version,
            replicas: &|api_version: &str| replicas_field(resource, api_version),
        };
        let mut live = patched_scale(resource, current)?;
        owners.copy_to_scale(current, &mut live);
        let scale = field_manager::as_author(cx, resource, None, |author| {
            let writer = FieldManager {
                object_type,
                api_version: EXPECTED.api_version,
                manager: author.manager,
                subresource: author.subresource,
                reset: &FieldSet::default(),
                now: author.now,
                versions: None,
            };
            self.scale(cx, resource, &writer, current, live)
        })?;
        let mut object = changed(resource, current, &scale)?;
        owners.copy_to_object(&scale, &mut object);
        Ok(object)
    }

    /// Applies this update or patch to the `live` Scale, and returns the resulting Scale with its `managedFields`.
    fn scale(
        &self,
        cx: &Context,
        resource: &Resource,
        writer: &FieldManager<'_, BuiltInType>,
        current: &Value,
        mut live: Value,
    ) -> Result<Value, Status> {
        let mut scale = match self {
            Self::Scale(scale) => {
                preconditions::check_stored(resource, scale, current, Field::Uid)?;
                scale.clone()
            }
            Self::Patch(patch) => patch.apply(cx, &live)?,
            Self::Apply(config) => {
                // The first replica count of a custom resource does not conflict with the placeholder.
                if config.field(REPLICAS).is_some() && scale_of(resource, current).is_err() {
                    live.remove_field(REPLICAS);
                }
                let force = field_manager::is_forced(cx)?;
                let mut applied = apply(writer, Some(&live), config, force).map_err(field_manager::rejection)?;
                virtual_resources::typed(&EXPECTED, &mut applied, cx.features)?;
                applied
            }
        };
        prepare::ensure_namespace(resource, current.namespace(), &mut scale)?;
        if matches!(self, Self::Apply(_)) {
            return Ok(scale);
        }
        // A Scale omits zero, so an update to zero leaves the count without an owner.
        if scale.number(REPLICAS) == Some(0) {
            scale.remove_field(REPLICAS);
        }
        scale.remove_field(&field_manager::MANAGED_FIELDS);
        Ok(update_managed_fields(writer, Some(&live), scale))
    }
}

/// Returns a field set that holds the resource's replica count field in `api_version`, for [`ScaleHandler::replicas`]. The set is empty if
/// that version has no `scale` subresource. Returns `None` if the version is unknown.
fn replicas_field(resource: &Resource, api_version: &str) -> Option<FieldSet> {
    let Some(own) = resource.types.scale() else {
        return Some(FieldSet::of_fields(&[REPLICAS]));
    };
    if *api_version == *resource.api_version {
        return Some(own.replicas_field());
    }
    let version = resource.versions.as_ref()?.find(api_version)?;
    let field = version.scale.as_ref().map(structural::Scale::replicas_field);
    Some(field.unwrap_or_default())
}

/// Returns a copy of the object `current` with its replica count set to that of the Scale object `scale`. Fails if `scale` has another name
/// or UID than `current`. If `scale` has a resourceVersion, the copy gets it, so that it is a precondition of the write.
fn changed(resource: &Resource, current: &Value, scale: &Value) -> Result<Value, Status> {
    let replicas = scale.number(&["spec", "replicas"]).unwrap_or(0);
    // That of a custom resource is checked with the object.
    if replicas < 0 && resource.types.scale().is_none() {
        let path = api_machinery::FieldPath::root("spec.replicas");
        let why = "must be greater than or equal to 0";
        let error = api_machinery::FieldError::invalid(&path, replicas, why);
        return Err(Status::invalid("autoscaling", "Scale", current.name(), &[error]));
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

/// Returns the object's current Scale, as the base to which a patch is applied. A custom resource need not have a replica count yet,
/// because the patch may set the first one.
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
