//! Serves the discovery documents at `/api` and `/apis`, which list the served resources. There is one document for each group and version,
//! and an aggregated document that contains all of them.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/endpoints/discovery`.

use api_machinery::{
    Status, aggregated_api, aggregated_apis, api_group, api_group_list, api_resource_list, api_versions,
};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::StatusCode;
use http::header::{CONTENT_TYPE, HeaderValue, VARY};
use serde::Serialize;
use serde_json::Value;

use super::etag;
use crate::endpoints::negotiation::{Accepted, Offered, Shape};
use crate::endpoints::{Context, Response, render};
use crate::handlers::Core;

pub(super) fn api(core: &Core, cx: &Context, rest: &str) -> Result<Response, Status> {
    let served = core.registry.snapshot();
    let shape = Accepted::of(&cx.headers, Offered::ALL)?.shape;
    match (rest, shape) {
        ("", Shape::Discovery) => aggregated(core, cx, "/api"),
        ("", _) => document(cx, Some(api_versions(&core.settings.advertise_address.to_string()))),
        (version, _) => document(cx, api_resource_list(&served.table, "", version)),
    }
}

pub(super) fn apis(core: &Core, cx: &Context, rest: &str) -> Result<Response, Status> {
    let served = core.registry.snapshot();
    let shape = Accepted::of(&cx.headers, Offered::ALL)?.shape;
    let table = &served.table;
    match (rest, rest.split_once('/'), shape) {
        ("", _, Shape::Discovery) => aggregated(core, cx, "/apis"),
        ("", ..) => {
            let mut groups = value(api_group_list(table))?;
            core.aggregator.add_groups(&mut groups);
            document(cx, Some(groups))
        }
        (group, None, _) => {
            let own = api_group(table, group).map(value).transpose()?;
            document(cx, core.aggregator.with_versions(group, own))
        }
        (_, Some((group, version)), _) => document(cx, api_resource_list(table, group, version)),
    }
}

fn value(document: impl Serialize) -> Result<Value, Status> {
    serde_json::to_value(document).map_err(Status::internal_error)
}

fn document(cx: &Context, document: Option<impl Serialize>) -> Result<Response, Status> {
    let document = document.ok_or_else(Status::no_such_path)?;
    render::value(cx, StatusCode::OK, &value(document)?)
}

/// Serves the aggregated discovery document, with an ETag so that clients can cache it.
fn aggregated(core: &Core, cx: &Context, path: &str) -> Result<Response, Status> {
    let (state, served) = (core.aggregator.state(), core.registry.snapshot());
    let document = served.document(state, path, |served| {
        let mut document = value(match path {
            "/api" => aggregated_api(&served.table),
            _ => aggregated_apis(&served.table),
        })?;
        if path == "/apis" {
            core.aggregator.add_groups(&mut document);
        }
        serde_json::to_vec(&document).map_err(Status::internal_error)
    })?;
    let tag = format!("\"{}\"", URL_SAFE_NO_PAD.encode(document.hash));
    let mut response = etag::unchanged(cx, &tag).unwrap_or_else(|| Response::json(StatusCode::OK, document.body));
    etag::set(&mut response, &tag);
    let content_type = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";
    response.headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response.headers.insert(VARY, HeaderValue::from_static("Accept"));
    Ok(response)
}
