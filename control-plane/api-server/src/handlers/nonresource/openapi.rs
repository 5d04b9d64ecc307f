//! `/openapi/v2` and `/openapi/v3`: the schemas of all served APIs, generated on demand and cached by clients.

use std::io;
use std::sync::Arc;

use api_machinery::{
    OpenApiParts, Status, openapi_v2, openapi_v2_protobuf, openapi_v3_hash, openapi_v3_index, write_openapi_v3,
};
use auth::query_pairs;
use http::StatusCode;
use http::header::{ACCEPT, CACHE_CONTROL, EXPIRES, HeaderValue};
use serde_json::Value;
use structural::Crd;

use super::etag;
use crate::endpoints::body::ResponseBody;
use crate::endpoints::{Context, JSON, Response, compression};
use crate::handlers::Core;
use crate::registry::crd::CrdInfo;
use crate::registry::snapshot::RegistrySnapshot;

/// The media type with which clients request OpenAPI v2 in protobuf. The response uses another spelling, because `@` is invalid in a media
/// type and Go's parser rejects it.
const V2_PROTOBUF_ACCEPT: &str = "application/com.github.proto-openapi.spec.v2@v1.0+protobuf";
const V2_PROTOBUF: &str = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf";
const V3_PROTOBUF: &str = "application/com.github.proto-openapi.spec.v3@v1.0+protobuf";
const FOREVER: HeaderValue = HeaderValue::from_static("public, immutable");
/// An expiry date far in the future, as clients expect for a document that never changes under its URL.
const FAR_FUTURE: HeaderValue = HeaderValue::from_static("Fri, 31 Dec 2099 23:59:59 GMT");

pub(super) fn v2(core: &Core, cx: &Context, _rest: &str) -> Result<Response, Status> {
    let served = core.registry.snapshot();
    let accept = cx.headers.get(ACCEPT).and_then(|v| v.to_str().ok()).unwrap_or_default();
    let as_protobuf = accept.contains(V2_PROTOBUF_ACCEPT) || accept.contains(V2_PROTOBUF);
    let (name, content_type) = if as_protobuf {
        ("/openapi/v2 protobuf", HeaderValue::from_static(V2_PROTOBUF))
    } else {
        ("/openapi/v2", JSON)
    };
    let (mut response, hash) = cached(cx, &served, core.aggregator.state(), name, content_type, |served| {
        let mut more = custom_parts(served);
        core.aggregator.add_v2(&mut more);
        if as_protobuf {
            return Ok(openapi_v2_protobuf(&served.table, &more));
        }
        let mut document = Vec::new();
        openapi_v2(&served.table, &more, &mut document).map_err(Status::internal_error)?;
        Ok(document)
    })?;
    let tag = format!("\"{}\"", hex::encode_upper(hash));
    if let Some(unchanged) = etag::unchanged(cx, &tag) {
        return Ok(unchanged);
    }
    etag::set(&mut response, &tag);
    Ok(response)
}

pub(super) fn v3(core: &Core, cx: &Context, rest: &str) -> Result<Response, Status> {
    let served = core.registry.snapshot();
    let table = &served.table;
    if rest.is_empty() {
        let index = served.document(core.aggregator.state(), "/openapi/v3", |served| {
            let mut index = openapi_v3_index(&served.table);
            core.aggregator.add_v3_paths(&mut index);
            Ok::<_, Status>(index.to_string().into_bytes())
        })?;
        return Ok(Response::json(StatusCode::OK, index.body));
    }
    let accept = cx.headers.get(ACCEPT).and_then(|v| v.to_str().ok()).unwrap_or_default();
    if accept.split(',').all(|clause| clause.trim().starts_with(V3_PROTOBUF)) && !accept.is_empty() {
        return Err(Status::not_acceptable(&["application/json"]));
    }
    let Some(hash) = openapi_v3_hash(table, rest) else {
        return Ok(Response::text(StatusCode::NOT_FOUND, ""));
    };
    let tag = format!("\"{hash}\"");
    if let Some(unchanged) = etag::unchanged(cx, &tag) {
        return Ok(unchanged);
    }
    let (mut response, _) = cached(cx, &served, 0, &format!("/openapi/v3/{rest}"), JSON, |served| {
        let mut document = Vec::new();
        let written = match custom_version(served, rest, &mut document) {
            Some(written) => written.map(|()| true),
            None => write_openapi_v3(&served.table, rest, &mut document),
        };
        if written.map_err(Status::internal_error)? { Ok(document) } else { Err(Status::no_such_path()) }
    })?;
    etag::set(&mut response, &tag);
    if query_pairs(&cx.raw_query).any(|(key, value)| key == "hash" && value == hash) {
        response.headers.insert(CACHE_CONTROL, FOREVER);
        response.headers.insert(EXPIRES, FAR_FUTURE);
    }
    Ok(response)
}

/// Returns a response with the cached document `name`, and the hash of its body. For clients that accept gzip, as kubectl and client-go
/// do, only the compressed document is kept: compressing it again for each request would cost more than all the rest.
fn cached(
    cx: &Context,
    served: &RegistrySnapshot,
    state: u64,
    name: &str,
    content_type: HeaderValue,
    make: impl FnOnce(&RegistrySnapshot) -> Result<Vec<u8>, Status>,
) -> Result<(Response, [u8; 32]), Status> {
    let is_gzip = compression::is_accepted(&cx.headers, cx.features);
    let document = if is_gzip {
        let compressed = |served: &_| compression::compress_whole(make(served)?).map_err(Status::internal_error);
        served.document(state, &format!("{name} gzip"), compressed)?
    } else {
        served.document(state, name, make)?
    };
    let mut response = Response::new(StatusCode::OK, content_type, ResponseBody::Bytes(document.body));
    if is_gzip {
        compression::mark_as_gzip(&mut response);
    }
    Ok((response, document.hash))
}

/// Writes the OpenAPI v3 document for the custom resources of the group and version that `path` names. Returns `None` if `path` is not that
/// of such a group and version.
fn custom_version(served: &RegistrySnapshot, path: &str, out: &mut Vec<u8>) -> Option<io::Result<()>> {
    let (group, version) = path.strip_prefix("apis/")?.split_once('/')?;
    let kinds = served.table.in_version(group, version);
    if !kinds.iter().all(|kind| kind.is_custom()) {
        return None;
    }
    let shows = |crd: &&Arc<CrdInfo>| {
        let mut versions = crd.served.iter();
        &*crd.spec.group == group && versions.any(|resource| resource.version == version)
    };
    let shown: Vec<&Arc<CrdInfo>> = served.crds.values().filter(shows).collect();
    let objects: Vec<Value> = shown.iter().map(|crd| crd.object.parse()).collect();
    let definitions: Vec<(&Crd, &Value)> = shown.iter().map(|crd| &*crd.spec).zip(&objects).collect();
    Some(structural::write_openapi_v3(&definitions, version, served.table.features(), out))
}

/// Returns the paths and definitions that custom resources add to the OpenAPI v2 document, which covers all APIs.
fn custom_parts(served: &RegistrySnapshot) -> OpenApiParts {
    let mut parts = OpenApiParts::default();
    let shown = served.crds.values().filter(|d| !d.served.is_empty());
    for crd in shown {
        let (paths, definitions) = structural::openapi_v2(&crd.spec, &crd.object.parse(), served.table.features());
        parts.paths.extend(paths);
        parts.definitions.extend(definitions);
    }
    parts
}
