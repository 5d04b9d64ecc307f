//! Handles resources that are not stored: ComponentStatus, the review kinds such as TokenReview, and subresources that respond to a create
//! with an object, such as `serviceaccounts/token`.
//!
//! Upstream: `pkg/registry/core/componentstatus`.

use admission::Operation;
use api_machinery::{Form, ObjectMutExt, Schema, Status, StrictError, apply_defaults, columns_of, decode};
use features::Features;
use http::StatusCode;
use serde_json::{Value, json};

use crate::endpoints::body::RequestBody;
use crate::endpoints::decoding::Expected;
use crate::endpoints::{Context, Response, decoding, render, table};
use crate::handlers::extension::VirtualRequest;
use crate::handlers::{Core, admission_chain, resource_metrics, subresources};
use crate::registry::Resource;
use crate::storage::readiness::ETCD;

pub(crate) async fn run(core: &Core, cx: &Context, resource: &Resource, body: RequestBody) -> Result<Response, Status> {
    match resource.kind.plural.as_ref() {
        "componentstatuses" => component_statuses(core, cx, resource),
        "bindings" => subresources::bind(core, cx, body).await,
        "nodes" | "pods" => resource_metrics::run(core, cx, resource).await,
        plural => create(core, cx, resource, plural, body).await,
    }
}

/// Passes a create request to the handler of the virtual resource `plural`. For a subresource, `plural` has the form
/// `resource/subresource`.
pub(crate) async fn create(
    core: &Core,
    cx: &Context,
    resource: &Resource,
    plural: &str,
    body: RequestBody,
) -> Result<Response, Status> {
    let Some(handler) = core.virtual_resources.iter().find(|v| v.resource() == (resource.kind.group.as_ref(), plural))
    else {
        return Err(Status::not_implemented(plural));
    };
    let dry_run = cx.query.dry_run("CreateOptions")?;
    let mut attributes = admission_chain::attributes(cx, resource, Operation::Create, None, None, dry_run);
    let api_version = attributes.kind.api_version();
    let expected = Expected { api_version: &api_version, kind: &attributes.kind.kind };
    attributes.object = Some(body_of(cx, &expected, &body.read().await?)?);
    core.admit_and_validate(&mut attributes).await?;
    let request = VirtualRequest {
        user: &cx.user,
        namespace: &cx.info.namespace,
        name: &cx.info.name,
        object: attributes.object.take().unwrap_or_default(),
        dry_run,
        features: cx.features,
    };
    let mut response: Value = handler.create(request).await?;
    response.set(&["apiVersion"], api_version);
    response.set(&["kind"], &*attributes.kind.kind);
    render::value(cx, StatusCode::CREATED, &response)
}

/// Decodes a request body that is not a stored object, checks it against its type and sets its defaults.
///
/// # Errors
///
/// Returns 400 or 415 if the body is not such an object, and with `fieldValidation=Strict` also if it has unknown fields.
pub(crate) fn body_of(cx: &Context, expected: &Expected<'_>, body: &[u8]) -> Result<Value, Status> {
    let validation = cx.query.field_validation("CreateOptions")?;
    let (mut object, mut found) = decoding::parse(cx.content_type(), body, expected, cx.features)?;
    decoding::check_kind(&mut object, expected, cx.features)?;
    found.extend(typed(expected, &mut object, cx.features)?);
    decoding::report(cx, validation, &found, expected)?;
    Ok(object)
}

/// Checks an object against the schema of the expected kind, and applies the kind's defaults. Returns an error entry for each field that
/// the schema does not have.
///
/// # Errors
///
/// Returns 400 for a value that does not fit its type.
pub(crate) fn typed(
    expected: &Expected<'_>,
    object: &mut Value,
    features: Features,
) -> Result<Vec<StrictError>, Status> {
    let (group, version) = expected.api_version.rsplit_once('/').unwrap_or(("", expected.api_version));
    let schema = Schema::of(features.version());
    let Some(id) = schema.kind(group, version, expected.kind) else {
        return Ok(Vec::new());
    };
    let found = decode(schema, id, object, Form::Complete).map_err(|e| Status::bad_request(e.to_string()))?;
    apply_defaults(schema, id, object);
    Ok(found)
}

/// Serves the deprecated ComponentStatus API from this master's health checks. Without a quorum there is no leader, so etcd, the scheduler
/// and the controller manager are then all reported as unhealthy.
fn component_statuses(core: &Core, cx: &Context, resource: &Resource) -> Result<Response, Status> {
    cx.warn("v1 ComponentStatus is deprecated in v1.19+");
    let problems = core.health.problems();
    let item = |name: &str| {
        let own: &[&str] = match name {
            "etcd-0" => &["disk", "store-space"],
            "controller-manager" => &["controllers", "controller-backoff", "leader-start"],
            _ => &["controller-backoff", "leader-start"],
        };
        let counts = |check: &str| check == ETCD || check == name || own.contains(&check);
        let problem = problems.iter().find(|problem| counts(&problem.check));
        let condition = match problem {
            None => json!({"type": "Healthy", "status": "True", "message": "ok"}),
            Some(problem) => {
                json!({"type": "Healthy", "status": "False", "error": problem.to_string()})
            }
        };
        json!({
            "kind": "ComponentStatus", "apiVersion": "v1", "metadata": {"name": name, "creationTimestamp": null},
            "conditions": [condition],
        })
    };
    let columns = columns_of(&resource.kind, cx.features);
    const NAMES: [&str; 3] = ["controller-manager", "etcd-0", "scheduler"];
    if cx.info.name.is_empty() {
        let items: Vec<Value> = NAMES.iter().map(|n| item(n)).collect();
        if let Some(table) = table::of_unstored(cx, columns, &items)? {
            return render::value(cx, StatusCode::OK, &table);
        }
        let items: Vec<Value> = items.into_iter().map(render::untyped).collect();
        let list = json!({"kind": "ComponentStatusList", "apiVersion": "v1", "metadata": {}, "items": items});
        return render::value(cx, StatusCode::OK, &list);
    }
    if !NAMES.contains(&cx.info.name.as_str()) {
        return Err(resource.not_found(&cx.info.name));
    }
    let item = item(&cx.info.name);
    let table = table::of_unstored(cx, columns, std::slice::from_ref(&item))?;
    render::value(cx, StatusCode::OK, &table.unwrap_or(item))
}
