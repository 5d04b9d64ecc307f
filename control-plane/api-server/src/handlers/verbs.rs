//! The handlers of the API verbs, such as create, list and watch. Each verb has its own submodule, and the same handler serves every kind.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/endpoints/handlers`.

mod apply;
mod create;
mod create_on_update;
mod custom;
mod delete;
mod delete_collection;
mod delete_steps;
mod delete_unreadable;
mod get;
mod list;
mod list_token;
mod patch;
mod update;
mod watch;
mod watch_body;

use std::sync::Arc;

use api_machinery::{Kind, Reason, Status, Verb, Verbs};
use auth::RequestInfo;
use http::Method;

use crate::aggregator;
use crate::endpoints::body::RequestBody;
use crate::endpoints::negotiation::{Accepted, Offered};
use crate::endpoints::{Context, Response, render, warnings};
use crate::handlers::{Core, nonresource, subresources, virtual_resources};
use crate::registry::Resource;

pub(crate) use apply::{MEDIA_TYPE as APPLY_MEDIA_TYPE, UnchangedApplies};
pub(crate) use delete::delete_object;
pub(crate) use get::latest;
pub(crate) use patch::{Patch, WITHOUT_STRATEGIC, patch_object};
pub(crate) use update::{Body, Change, UpdatePath, replace_object, update_object};

/// Handles a request for a resource, by running the handler of its verb.
///
/// # Errors
///
/// Returns the `Status` that is sent to the client.
pub(crate) async fn run(core: &Core, cx: Context, body: RequestBody) -> Result<Response, Status> {
    require_names(&cx.info)?;
    if let Some((extension, rest)) = nonresource::extension(core, &cx.info.path) {
        return Box::pin(nonresource::call_extension(core, &cx, extension.as_ref(), rest, body)).await;
    }
    if let Some(remote) = core.aggregator.remote_for(&cx.info) {
        return Box::pin(aggregator::proxy(&cx, &remote, body)).await;
    }
    let resource = find(core, &cx.info).await?;
    let accepted = Accepted::of(&cx.headers, offered(&resource, &cx.info));
    let cx = Context { accepted: accepted.clone().unwrap_or_default(), ..cx };
    if has_route(&resource.kind, &cx.info) && !subresources::has_own_form(&cx.info) {
        accepted?;
    }
    let mut response = match &resource.crd_state {
        None => run_on(core, &cx, &resource, body).await?,
        Some(_) => Box::pin(custom::run(core, &cx, resource, body)).await?,
    };
    warnings::add_warnings(&mut response, &cx.recorder.warnings());
    Ok(response)
}

/// Rejects a path with an empty name or namespace. Only a list or a watch may leave the namespace empty, and then covers all namespaces.
fn require_names(info: &RequestInfo) -> Result<(), Status> {
    if info.in_namespace && info.namespace.is_empty() && (info.is_named || !info.is_read_only()) {
        return Err(Status::bad_request("Namespace parameter required."));
    }
    if info.is_named && info.name.is_empty() {
        return Err(Status::bad_request("name must be provided"));
    }
    Ok(())
}

/// Returns the response forms that a request supports. A resource that can only be created, such as a review or a binding, has no Table.
fn offered(resource: &Resource, info: &RequestInfo) -> Offered {
    let verbs = match resource.kind.subresource(&info.subresource) {
        Some(part) => part.verbs,
        None => resource.kind.verbs,
    };
    Offered { protobuf: resource.types.has_protobuf(), table: verbs != Verbs::CREATE }
}

/// The resource that a request is about.
async fn find(core: &Core, info: &RequestInfo) -> Result<Arc<Resource>, Status> {
    let find = || core.registry.resource(&info.group, &info.version, &info.resource);
    if let Some(resource) = find() {
        return Ok(resource);
    }
    // Groups with a dot may be those of custom resources, and another server may have taken the CRD just now.
    if info.group.contains('.') {
        Box::pin(core.registry.catch_up(&core.caches)).await?;
    }
    find().ok_or_else(|| {
        let is_built_in = core.registry.snapshot().has_built_in(&info.group, &info.version);
        if is_built_in { Status::no_such_path() } else { Status::new(404, Reason::NotFound, render::PAGE_NOT_FOUND) }
    })
}

async fn run_on(core: &Core, cx: &Context, resource: &Resource, body: RequestBody) -> Result<Response, Status> {
    if let Some(warning) = resource.types.deprecation() {
        cx.warn(warning);
    }
    if !has_route(&resource.kind, &cx.info) {
        return Err(Status::no_such_path());
    }
    if cx.info.subresource.is_empty() {
        run_verb(core, cx, resource, body).await
    } else {
        Box::pin(subresources::run(core, cx, resource, body)).await
    }
}

/// Returns whether the form of the request's path is valid for the kind. For example, a cluster-scoped kind has no path below a namespace.
/// This matters for security: a request for a namespaced path is authorized by permissions in that namespace alone, so it must not reach
/// anything outside the namespace.
fn has_route(kind: &Kind, info: &RequestInfo) -> bool {
    let scope_matches = if kind.namespaced { info.in_namespace || !info.is_named } else { !info.in_namespace };
    let watches_part = info.verb == "watch" && !info.subresource.is_empty();
    scope_matches && !watches_part && (info.rest.is_empty() || info.subresource == "proxy")
}

/// Dispatches a request to its verb's handler. The futures of all but the smallest handlers are boxed. Otherwise this function's future,
/// which is moved in memory before it starts, would be as large as that of the largest handler.
async fn run_verb(core: &Core, cx: &Context, resource: &Resource, body: RequestBody) -> Result<Response, Status> {
    check_verb(resource, cx)?;
    if resource.cache.is_none() {
        return Box::pin(virtual_resources::run(core, cx, resource, body)).await;
    }
    match cx.info.verb {
        "get" => get::run(core, cx, resource).await,
        "list" => Box::pin(list::run(core, cx, resource)).await,
        "watch" => Box::pin(watch::run(core, cx, resource)).await,
        "create" => Box::pin(create::run(core, cx, resource, body)).await,
        "update" => Box::pin(update::run(core, cx, resource, body)).await,
        "patch" => Box::pin(patch::run(core, cx, resource, body)).await,
        "delete" => Box::pin(delete::run(core, cx, resource, body)).await,
        "deletecollection" => Box::pin(delete_collection::run(core, cx, resource, body)).await,
        _ => Err(Status::method_not_allowed()),
    }
}

/// Rejects verbs that the kind does not support, and verbs that need a namespace or name that the request lacks.
fn check_verb(resource: &Resource, cx: &Context) -> Result<(), Status> {
    let info = &cx.info;
    let verb = match info.verb {
        "get" => Verb::Get,
        "list" => Verb::List,
        "watch" => Verb::Watch,
        "create" => Verb::Create,
        "update" => Verb::Update,
        "patch" => Verb::Patch,
        "delete" => Verb::Delete,
        "deletecollection" => Verb::DeleteCollection,
        _ => return Err(Status::method_not_allowed()),
    };
    let everywhere = resource.kind.namespaced && info.namespace.is_empty();
    let misplaced = match verb {
        Verb::List => false,
        Verb::Watch => cx.method != Method::GET,
        Verb::Create | Verb::DeleteCollection => everywhere || info.is_named,
        _ => !info.is_named,
    };
    // What a CRD being deleted no longer offers is refused with the reason.
    let offered = resource.kind.verbs.contains(verb) || resource.kind.is_custom();
    if !offered || misplaced {
        return Err(Status::method_not_allowed());
    }
    Ok(())
}

#[cfg(test)]
mod tests;
