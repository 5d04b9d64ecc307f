//! The handler of server-side apply: a patch that states the fields that one manager wants, and that respects the fields that other
//! managers own.

mod unchanged;

use std::sync::LazyLock;

use api_machinery::{ObjectExt, ObjectMutExt, Status, StrictError, same};
use bytes::Bytes;
use http::StatusCode;
use serde_json::Value;

use self::unchanged::RequestHash;
pub(crate) use self::unchanged::UnchangedApplies;
use super::update::{Change, UpdatePath, update_object};
use crate::endpoints::body::RequestBody;
use crate::endpoints::decoding::Expected;
use crate::endpoints::{Context, decoding};
use crate::handlers::{Core, field_manager};
use crate::registry::manager_versions::Conversions;
use crate::registry::{Resource, prepare};

pub(crate) const MEDIA_TYPE: &str = "application/apply-patch+yaml";

/// Applies the body's configuration to the object that the request names. It creates a missing object, except through a subresource.
///
/// # Errors
///
/// Returns 409 if other managers own fields that it would change, and the errors of an update.
pub(super) async fn apply_object(
    core: &Core,
    cx: &Context,
    resource: &Resource,
    path: UpdatePath,
    body: RequestBody,
) -> Result<(StatusCode, Bytes), Status> {
    let dry_run = cx.query.dry_run("PatchOptions")?;
    let validation = cx.query.field_validation("PatchOptions")?;
    let body = body.read().await?;
    let request = RequestHash::new(cx, resource, &body);
    let unchanged_at = request.and_then(|request| core.unchanged_applies.get(request));
    let parsed = LazyLock::new(|| {
        crate::endpoints::yaml::parse(&body).map_err(|e| Status::bad_request(format!("error decoding YAML: {e}")))
    });
    // A body that is remembered is known to parse.
    if unchanged_at.is_none() {
        parsed.as_ref().map_err(Status::clone)?;
    }
    let expected = Expected { api_version: &resource.api_version, kind: &resource.kind.kind };
    let merged = |current: Option<&Value>, conversions: &Conversions| {
        let (config, repeated) = parsed.as_ref().map_err(Status::clone)?;
        let mut object = field_manager::merge(cx, resource, conversions, current, config)?;
        decoding::check_repeated_keys(validation, repeated.as_ref())?;
        let unknown = decoding::complete_applied(resource, &mut object)?;
        let strict: Vec<StrictError> = repeated.iter().cloned().chain(unknown).collect();
        decoding::report(cx, validation, &strict, &expected)?;
        decoding::check_kind(&mut object, &expected, cx.features)?;
        prepare::ensure_namespace(resource, &cx.info.namespace, &mut object)?;
        prepare::check_name(&object, &cx.info.name)?;
        Ok::<_, Status>((object, strict))
    };
    let change = |current: &Value, conversions: &Conversions| {
        if unchanged_at.is_some() && unchanged_at == unchanged::revision(current) {
            return Ok(current.clone());
        }
        let (mut object, strict) = merged(Some(current), conversions)?;
        if object.resource_version().is_empty() {
            object.set(&["metadata", "resourceVersion"], current.resource_version());
        }
        if let Some(request) = request
            && strict.is_empty()
            && same(&object, current)
        {
            core.unchanged_applies.insert(request, current);
        }
        Ok(object)
    };
    let update = || update_object(core, cx, resource, path, Change::Apply(&change), dry_run);
    let create = || async {
        let (mut object, _) = merged(None, &Conversions::default())?;
        check_no_uid(resource, &object)?;
        super::create_on_update::forget_version(&mut object, dry_run);
        super::create::create_applied(core, cx, resource, object, dry_run).await
    };
    if !cx.info.subresource.is_empty() {
        return Ok((StatusCode::OK, update().await?));
    }
    super::create_on_update::run(core, cx, resource, update, create).await
}

/// Rejects the configuration `object` of a server-side apply if it has a uid. It is called when no object exists: such a configuration is
/// meant for a deleted object, and must not recreate it.
fn check_no_uid(resource: &Resource, object: &Value) -> Result<(), Status> {
    let (kind, uid) = (&resource.kind, object.uid());
    if uid.is_empty() {
        return Ok(());
    }
    let why = format!("uid mismatch: the provided object specified uid {uid}, and no existing object was found");
    Err(Status::conflict(&kind.group, &kind.plural, object.name(), why))
}
