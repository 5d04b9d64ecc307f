//! The handlers of subresources. Each handler has its own submodule, and a row in this module's routing table. Subresources that only
//! return their object and update a part of it are instead listed in `subresources.rs` of the crate `validation`.
//!
//! Upstream: `pkg/registry/core/pod/rest`.

mod binding;
mod connect;
mod eviction;
mod network_proxy;
mod node_connection;
mod part;
mod scale;

use std::pin::Pin;

use api_machinery::Status;
use auth::RequestInfo;

use crate::endpoints::body::RequestBody;
use crate::endpoints::{Context, Response, render};
use crate::handlers::{Core, virtual_resources};
use crate::registry::Resource;

pub(crate) use binding::bind;
pub(crate) use node_connection::agent_page;

type Running<'a> = Pin<Box<dyn Future<Output = Result<Response, Status>> + Send + 'a>>;
type Handler = for<'a> fn(&'a Core, &'a Context, &'a Resource, RequestBody) -> Running<'a>;

macro_rules! handler {
    ($function:path) => {
        |core, cx, resource, body| Box::pin($function(core, cx, resource, body))
    };
}

/// The subresource routes: the plural (`*` for any resource), the subresource and its handler.
const TABLE: &[(&str, &str, Handler)] = &[
    ("*", "scale", handler!(scale::run)),
    ("pods", "binding", handler!(binding::run)),
    ("pods", "eviction", handler!(eviction::run)),
    ("pods", "log", handler!(node_connection::log)),
    ("pods", "exec", handler!(node_connection::stream)),
    ("pods", "attach", handler!(node_connection::stream)),
    ("pods", "portforward", handler!(node_connection::port_forward)),
    ("pods", "proxy", handler!(network_proxy::pod)),
    ("services", "proxy", handler!(network_proxy::service)),
    ("nodes", "proxy", handler!(network_proxy::node)),
];

/// The subresources that respond with a stream instead of an API object.
const STREAMS: [&str; 5] = ["log", "exec", "attach", "portforward", "proxy"];

/// Returns whether the subresource responds with a stream instead of an API object, so that content negotiation does not apply.
pub(crate) fn has_own_form(info: &RequestInfo) -> bool {
    STREAMS.contains(&info.subresource.as_str())
}

/// Handles a request for a subresource.
///
/// # Errors
///
/// Returns 404 if the kind does not have the subresource, and 405 if the subresource does not support the verb.
pub(crate) async fn run(core: &Core, cx: &Context, resource: &Resource, body: RequestBody) -> Result<Response, Status> {
    let info = &cx.info;
    let row = resource.kind.subresource(&info.subresource).ok_or_else(|| {
        if resource.kind.is_custom() { resource.not_found(&info.name) } else { Status::no_such_path() }
    })?;
    // Proxies pass on requests that the API itself knows no verb for.
    let passed_on = info.subresource == "proxy" && cx.method == http::Method::OPTIONS;
    let offered = passed_on || row.verbs.iter().any(|verb| verb.as_str() == info.verb);
    if !offered || info.name.is_empty() || (resource.kind.namespaced && info.namespace.is_empty()) {
        return Err(Status::method_not_allowed());
    }
    if let Some(options) = connect::options(&row.kind, cx) {
        connect::admit(core, cx, resource, options).await?;
    }
    let handler = TABLE
        .iter()
        .find(|(plural, name, _)| *name == info.subresource && (*plural == "*" || *plural == info.resource));
    if let Some((_, _, handler)) = handler {
        return handler(core, cx, resource, body).await;
    }
    if let Some(path) = part::path(resource, &info.subresource) {
        return part::run(core, cx, resource, path, body).await;
    }
    let plural = format!("{}/{}", info.resource, info.subresource);
    virtual_resources::create(core, cx, resource, &plural, body).await
}

#[cfg(test)]
mod tests;

/// Builds the response to a successful binding or eviction. `pod` is the pod's resulting state.
fn created(cx: &Context, pod: &[u8]) -> Result<Response, Status> {
    let status =
        serde_json::json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "code": 201});
    render::value(cx, http::StatusCode::CREATED, &render::with_version_of(pod, status, cx.features))
}
