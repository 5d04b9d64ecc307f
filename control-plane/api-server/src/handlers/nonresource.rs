//! The handlers of non-resource paths: health, version, metrics, discovery and OpenAPI. This module's routing table maps each path to its
//! handler.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/server/routes`.

mod discovery;
mod encryption;
mod etag;
mod health;
mod metrics;
mod openapi;
mod tunnel;

use std::sync::Arc;
use std::time::Duration;

use api_machinery::Status;
use bytes::Bytes;
use futures::StreamExt;
use http::StatusCode;
use serde_json::json;

use crate::aggregator;
use crate::endpoints::body::{RequestBody, ResponseBody};
use crate::endpoints::negotiation::{Accepted, Offered};
use crate::endpoints::{Context, JSON, Response};
use crate::handlers::Core;
use crate::handlers::extension::{Extension, ExtensionRequest};

/// How long a discovery request waits for this server's caches to show the CRDs that other API servers have stored.
const DISCOVERY_SYNC_TIMEOUT: Duration = Duration::from_secs(1);

type Handler = fn(&Core, &Context, &str) -> Result<Response, Status>;

/// The routes of non-resource paths: each path prefix with the handler for everything below it. The handler receives the rest of the path
/// without a leading slash.
const TABLE: &[(&str, Handler)] = &[
    ("/healthz", health::run),
    ("/livez", health::run),
    ("/readyz", health::run),
    ("/version", version),
    ("/metrics", metrics::run),
    ("/api", discovery::api),
    ("/apis", discovery::apis),
    ("/openapi/v2", openapi::v2),
    ("/openapi/v3", openapi::v3),
];

/// Handles a request for a non-resource path.
///
/// # Errors
///
/// Returns 404 for a path without a handler, and 405 for a method that the path does not support.
pub(crate) async fn run(core: &Core, cx: Context, body: RequestBody) -> Result<Response, Status> {
    if let Some((extension, rest)) = extension(core, &cx.info.path) {
        return call_extension(core, &cx, extension.as_ref(), rest, body).await;
    }
    let path = cx.info.path.clone();
    let path = path.trim_end_matches('/');
    if path == encryption::PATH {
        return encryption::run(core, &cx).await;
    }
    if let Some(remote) = core.aggregator.remote_for(&cx.info) {
        return aggregator::proxy(&cx, &remote, body).await;
    }
    if path == tunnel::PATH {
        return tunnel::accept(core, &cx);
    }
    if !matches!(cx.info.verb, "get" | "head") {
        return Err(Status::method_not_allowed());
    }
    if path.is_empty() {
        return Ok(index(core));
    }
    let cx = Context { accepted: Accepted::of(&cx.headers, Offered::ALL).unwrap_or_default(), ..cx };
    if path.starts_with("/api") || path.starts_with("/openapi") {
        // Who has seen a CRD on any server finds what it defines. Without a quorum, discovery shows what is known.
        let _ = tokio::time::timeout(DISCOVERY_SYNC_TIMEOUT, core.caches.catch_up()).await;
        let settled = core.registry.settle(&core.caches).await;
        // It does so too while the objects of a changed CRD are processed, but not to controllers, which must not overlook a kind.
        if cx.origin.remote.is_none() {
            settled?;
        }
    }
    for (prefix, handler) in TABLE {
        let Some(rest) = path.strip_prefix(prefix) else {
            continue;
        };
        if rest.is_empty() || rest.starts_with('/') {
            return handler(core, &cx, rest.trim_start_matches('/'));
        }
    }
    if let Some(table) = path.strip_prefix("/debug/api_priority_and_fairness/") {
        return flow_control_table(core, &cx, table);
    }
    let document = core.documents.iter().find(|(own, _)| *own == path);
    let (_, document) = document.ok_or_else(Status::no_such_path)?;
    Ok(Response::json(StatusCode::OK, document().to_string()))
}

/// Returns the extension that serves a path, and the rest of the path.
pub(super) fn extension<'a>(core: &'a Core, path: &'a str) -> Option<(&'a Arc<dyn Extension>, &'a str)> {
    core.extensions.iter().find_map(|extension| {
        let rest = path.strip_prefix(extension.path())?;
        let below = rest.is_empty() || rest.starts_with('/');
        below.then(|| (extension, rest.trim_matches('/')))
    })
}

pub(super) async fn call_extension(
    core: &Core,
    cx: &Context,
    extension: &dyn Extension,
    rest: &str,
    body: RequestBody,
) -> Result<Response, Status> {
    if cx.query.watch && cx.info.verb == "get" && rest.is_empty() {
        return watch(core, cx, extension).await;
    }
    let call = extension.call(ExtensionRequest {
        user: &cx.user,
        origin: &cx.origin,
        info: &cx.info,
        method: &cx.method,
        query: &cx.raw_query,
        rest,
        headers: &cx.headers,
        body: body.read().await?,
        features: cx.features,
    });
    if !cx.info.is_resource {
        let response = flow_control::release_while(call).await?;
        return Ok(Response::json(StatusCode::OK, response.to_string()));
    }
    // A stream stays out of the audit log. This response may quote Secrets, of which a policy could not know.
    let json = Bytes::from(call.await?.to_string());
    let body = ResponseBody::Stream(Box::pin(futures::stream::iter([Ok(json)])));
    Ok(Response::new(StatusCode::OK, JSON, body))
}

/// Serves a watch of an extension's path. It counts towards the user's limit of watches.
async fn watch(core: &Core, cx: &Context, extension: &dyn Extension) -> Result<Response, Status> {
    let seat = core.flow.stream(&cx.user.name, true)?;
    let lines = flow_control::release_while(extension.watch()).await?.map(move |lines| {
        let _ends_with_the_stream = &seat;
        Ok(lines)
    });
    let lines = lines.take_until(core.stop.clone().cancelled_owned());
    let body = ResponseBody::Stream(Box::pin(lines));
    Ok(Response::new(StatusCode::OK, JSON, body))
}

fn flow_control_table(core: &Core, cx: &Context, table: &str) -> Result<Response, Status> {
    let with_details =
        auth::query_pairs(&cx.raw_query).any(|(key, value)| key == "includeRequestDetails" && !value.is_empty());
    let text = core.flow.dump(table, with_details).ok_or_else(Status::no_such_path)?;
    Ok(Response::text(StatusCode::OK, text))
}

fn index(core: &Core) -> Response {
    let mut paths: Vec<String> = TABLE.iter().map(|(path, _)| (*path).to_owned()).collect();
    paths.push("/api/v1".into());
    let served = core.registry.snapshot();
    let groups = served.table.groups().into_iter();
    for group in groups.filter(|g| !g.is_empty()) {
        paths.push(format!("/apis/{group}"));
        let versions = served.table.versions(group).into_iter();
        paths.extend(versions.map(|version| format!("/apis/{group}/{version}")));
    }
    paths.extend(core.aggregator.paths());
    paths.sort();
    paths.dedup();
    Response::json(StatusCode::OK, json!({"paths": paths}).to_string())
}

/// Serves `/version` with the fields of KEP-4330. Unlike upstream, it always reports the cluster's Kubernetes version, even if the binary
/// supports a newer one. Clients such as Helm choose APIs by `minor` and `gitVersion`, so an upgrade of Xebec must not change them.
fn version(core: &Core, _cx: &Context, _rest: &str) -> Result<Response, Status> {
    let minor = core.settings.features.version().minor();
    let body = json!({
        "major": "1",
        "minor": minor.to_string(),
        "emulationMajor": "1",
        "emulationMinor": minor.to_string(),
        "minCompatibilityMajor": "1",
        "minCompatibilityMinor": (minor - 1).to_string(),
        "gitVersion": core.settings.features.version().git_version(),
        "gitCommit": core.settings.commit,
        "gitTreeState": "clean",
        "buildDate": "1970-01-01T00:00:00Z",
        "goVersion": "none",
        "compiler": "rustc",
        "platform": format!("{}/{}", std::env::consts::OS, platform()),
    });
    let body = serde_json::to_vec_pretty(&body).map_err(Status::internal_error)?;
    Ok(Response::json(StatusCode::OK, body))
}

/// Returns the machine's CPU architecture under the name that Kubernetes uses, such as `amd64` or `arm64`.
fn platform() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}
