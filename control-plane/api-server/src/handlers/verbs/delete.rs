//! Handles the `delete` verb, which deletes one object if the request's preconditions hold.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/endpoints/handlers/delete.go`.

use std::sync::Arc;

use admission::{DeleteOptions, Operation, OperationOptions};
use api_machinery::{ObjectExt, Status, Timestamp};
use bytes::Bytes;
use http::StatusCode;
use serde_json::Value;

use super::delete_steps::{Step, carry_out, decide, gone, is_pending};
use super::update::served;
use crate::endpoints::body::RequestBody;
use crate::endpoints::decoding::Expected;
use crate::endpoints::{Context, Response, decoding, render};
use crate::handlers::unparsed::Unparsed;
use crate::handlers::write::Outcome;
use crate::handlers::{Core, admission_chain, preconditions};
use crate::registry::Resource;
use crate::storage::cache::CachedObject;
use crate::storage::scope::ReadRevision;

/// The maximum number of attempts of a delete when the object changes concurrently.
const ATTEMPTS_LIMIT: usize = 64;

const OPTIONS: Expected<'static> = Expected { api_version: "v1", kind: "DeleteOptions" };

/// The result of a delete.
pub(crate) struct Deleted {
    /// The object's last state if it was removed, and otherwise its state as marked for deletion.
    pub json: Bytes,
    /// Whether the object was removed, and not just marked for deletion.
    pub removed: bool,
    pub uid: String,
}

pub(super) async fn run(core: &Core, cx: &Context, resource: &Resource, body: RequestBody) -> Result<Response, Status> {
    let options = options(cx, body).await?;
    if options.ignores_read_errors {
        return Box::pin(super::delete_unreadable::run(core, cx, resource, &options)).await;
    }
    let deleted = delete_object(core, cx, resource, &cx.info.name, &options, &|_| Ok(())).await?;
    if deleted.removed && !resource.strategy_options.returns_deleted {
        let status = gone(resource, &cx.info.name, &deleted.uid);
        let status = render::with_version_of(&deleted.json, status, cx.features);
        return render::value(cx, StatusCode::OK, &status);
    }
    let accepted = !deleted.removed && options.orphan_dependents == Some(false);
    let status = if accepted { StatusCode::ACCEPTED } else { StatusCode::OK };
    render::object(cx, resource, status, deleted.json)
}

/// The options of a delete, from its body or its query.
pub(super) async fn options(cx: &Context, body: RequestBody) -> Result<DeleteOptions, Status> {
    let body = body.read().await?;
    if body.is_empty() {
        let mut options = crate::endpoints::options::delete_options(None, &cx.query, cx.features)?;
        let given = |text: &str| (!text.is_empty()).then(|| text.to_owned());
        options.uid = given(&cx.query.uid);
        // For a collection, the parameter is the version of the list.
        options.resource_version = given(&cx.query.resource_version).filter(|_| cx.info.is_named);
        return Ok(options);
    }
    let (value, _) = decoding::parse(cx.content_type(), &body, &OPTIONS, cx.features)?;
    if let Some(kind) = value["kind"].as_str().filter(|kind| !kind.is_empty() && *kind != OPTIONS.kind) {
        return Err(Status::bad_request(format!("the body of a delete must be of kind DeleteOptions, not {kind}")));
    }
    crate::endpoints::options::delete_options(Some(&value), &cx.query, cx.features)
}

/// A check of an object before it is deleted. An error prevents the deletion.
pub(crate) type Check<'a> = &'a (dyn Fn(&Value) -> Result<(), Status> + Send + Sync);

/// Deletes the object `name` in the request's namespace.
///
/// # Errors
///
/// Returns 404 if it does not exist, 409 if a precondition fails, and the rejections of admission and `check`.
pub(crate) async fn delete_object(
    core: &Core,
    cx: &Context,
    resource: &Resource,
    name: &str,
    options: &DeleteOptions,
    check: Check<'_>,
) -> Result<Deleted, Status> {
    delete_listed(core, cx, resource, name, None, options, check).await
}

/// Deletes the object `name`. If the caller has already read the object in a list, it passes that copy as `listed`, which is used if the
/// cache lacks the object.
pub(super) async fn delete_listed(
    core: &Core,
    cx: &Context,
    resource: &Resource,
    name: &str,
    listed: Option<Arc<CachedObject>>,
    options: &DeleteOptions,
    check: Check<'_>,
) -> Result<Deleted, Status> {
    let key = resource.key(&cx.info.namespace, name);
    let mut current = resource.stored("delete")?.get(&key).or(listed);
    let mut newest = current.is_none();
    for _ in 0..ATTEMPTS_LIMIT {
        if newest && current.is_none() {
            current = resource.read(&core.caches, ReadRevision::Newest, &key).await?;
        }
        let Some(found) = &current else {
            return Err(resource.not_found(name));
        };
        let outcome = attempt(core, cx, resource, found, options, check).await;
        match outcome {
            Ok((Outcome::Done(json), removed, uid)) => {
                let warnings = core.extensions.iter().filter_map(|one| one.deletion_warning(&resource.kind, name));
                warnings.for_each(|warning| cx.warn(warning));
                return Ok(Deleted { json, removed, uid });
            }
            Ok((Outcome::Changed(None), ..)) => return Err(resource.not_found(name)),
            Ok((Outcome::Changed(Some(changed)), ..)) => {
                current = Some(resource.present_one(changed).await?);
                newest = true;
            }
            Ok((Outcome::ExtraCompareFailed, ..)) => {}
            other => {
                if !newest {
                    newest = true;
                    let again = resource.read(&core.caches, ReadRevision::Newest, &key).await?;
                    if again.as_ref().map(|o| o.revision) != Some(found.revision) {
                        current = again;
                        continue;
                    }
                }
                let json = found.json().into_owned();
                return other.map(|(_, _, uid)| Deleted { json, removed: false, uid });
            }
        }
    }
    Err(Status::server_timeout(&resource.kind.group, &resource.kind.plural, "delete", 1))
}

async fn attempt(
    core: &Core,
    cx: &Context,
    resource: &Resource,
    current: &Arc<CachedObject>,
    options: &DeleteOptions,
    check: Check<'_>,
) -> Result<(Outcome, bool, String), Status> {
    let mut attributes = admission_chain::attributes(cx, resource, Operation::Delete, None, None, options.dry_run);
    let json = current.json();
    let split = if core.reads_whole_object(&attributes) {
        None
    } else {
        // A deletion changes only metadata, and applies no schema.
        Unparsed::split(cx, resource, &json, Some(&Value::Null))
    };
    let (object, unparsed) = split.unwrap_or_else(|| (resource.parse(current), Unparsed::default()));
    let object = Arc::new(object);
    preconditions::check_delete(resource, &object, options)?;
    check(&object)?;
    let uid = object.uid().to_owned();
    // As upstream does, this returns before admission.
    if is_pending(resource, &object, options) {
        return Ok((Outcome::Unchanged, false, uid));
    }
    // A delete through a subresource is an eviction, which was admitted as such.
    if !core.plugins.is_empty() && cx.info.subresource.is_empty() {
        attributes.old = Some(served(resource, &object));
        attributes.name = object.name().to_owned();
        attributes.options = OperationOptions::Delete(options.clone().into());
        core.admit_and_validate(&mut attributes).await?;
    }
    let step = decide(resource, &object, options, Timestamp::now());
    let removes = matches!(step, Step::Remove | Step::Force(_));
    let outcome = carry_out(core, cx, resource, current, &object, &unparsed, step, options.dry_run).await?;
    Ok((outcome, removes, uid))
}
