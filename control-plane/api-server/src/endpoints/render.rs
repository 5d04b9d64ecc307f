//! Renders cached objects in the form that a client accepts.
//!
//! JSON in the storage version is passed on unchanged. Every other form (another version, protobuf, YAML, Table, only metadata) is built
//! here, on demand.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/endpoints/handlers/response.go`.

mod list;
mod protobuf;
mod serializer;

use std::sync::Arc;

use api_machinery::{ListMeta, ObjectExt, ProtobufObject, Status};
use bytes::Bytes;
use features::{Features, KubernetesVersion};
use http::StatusCode;
use serde_json::{Value, json};

use crate::endpoints::body::{Items, ListBody, ResponseBody};
use crate::endpoints::heavy::HeavyWork;
use crate::endpoints::negotiation::{Accepted, Format, Shape};
use crate::endpoints::table::Row;
use crate::endpoints::{Context, JSON, Response, table};
use crate::registry::Resource;
use crate::registry::conversion::served_text;
use crate::storage::cache::{CachedObject, recent_protobuf};
use crate::storage::codec;
use list::ListPieces;
use serializer::Serializer;

/// The message for a resource outside the built-in APIs that does not exist. Before Kubernetes 1.38, it is sent as plain text.
pub(crate) const PAGE_NOT_FOUND: &str = "404 page not found";

/// The total size in bytes below which all objects of a list are rendered in the requested format at once. A larger list is rendered chunk
/// by chunk as the client reads.
const SMALL_BYTES: usize = 64 << 10;

/// Decodes a stored object into the input for one Table row, which holds the object both in its stored version and in the served version.
fn row(resource: &Resource, stored: &[u8]) -> Result<Row, Status> {
    let stored = codec::decode(stored)?;
    let mut served = stored.clone();
    if let Some(conversion) = &resource.conversion {
        conversion.to_served(&mut served);
    }
    Ok(Row { stored, served })
}

fn version_of(object: &Value) -> ListMeta {
    ListMeta { resource_version: object.resource_version().to_owned(), ..ListMeta::default() }
}

/// Renders a cached object as a response.
pub(crate) fn cached(cx: &Context, resource: &Resource, stored: &CachedObject) -> Result<Response, Status> {
    if cx.accepted.format == Format::Protobuf && resource.conversion.is_none() {
        return protobuf::object(StatusCode::OK, cx.accepted.shape, &stored.protobuf(cx.features));
    }
    object(cx, resource, StatusCode::OK, stored.json().into_owned())
}

/// Renders an object in its storage version as a response.
pub(crate) fn object(cx: &Context, resource: &Resource, status: StatusCode, stored: Bytes) -> Result<Response, Status> {
    if cx.accepted.is_plain()
        && !cx.query.pretty
        && let Some(served) = served_text(resource.conversion.as_ref(), &stored)
    {
        return Ok(Response::json(status, [&served[..], b"\n"].concat()));
    }
    if cx.accepted.format == Format::Protobuf && resource.conversion.is_none() {
        return protobuf::object(status, cx.accepted.shape, &recent_protobuf(&stored, cx.features));
    }
    let shaped = event_object(resource, cx.accepted, &cx.query.include_object, true, &stored)?;
    value(cx, status, &shaped)
}

/// Renders any JSON value as a response, in the format that the client accepts.
pub(crate) fn value(cx: &Context, status: StatusCode, value: &Value) -> Result<Response, Status> {
    written(status, cx.accepted.format, cx.query.pretty, value, cx.features)
}

fn written(
    status: StatusCode,
    format: Format,
    is_pretty: bool,
    value: &Value,
    features: Features,
) -> Result<Response, Status> {
    let Some(serializer) = Serializer::of(format, is_pretty) else {
        return protobuf::value(status, value, features);
    };
    let body = ResponseBody::Bytes(serializer.document(value)?.into());
    Ok(Response::new(status, serializer.content_type(), body))
}

/// Renders a `Status` as a response, with the status's HTTP code and `Retry-After` header.
pub(crate) fn status(status: &Status, format: Format, is_pretty: bool, features: Features) -> Response {
    if status.code == 404 && status.message == PAGE_NOT_FOUND && !features.since(KubernetesVersion::V1_38) {
        let text = ResponseBody::Bytes(format!("{PAGE_NOT_FOUND}\n").into());
        return Response::new(StatusCode::NOT_FOUND, http::HeaderValue::from_static("text/plain; charset=utf-8"), text);
    }
    let code = StatusCode::from_u16(status.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let mut response = rejection(code, format, is_pretty, status.to_json());
    if let Some(seconds) = status.retry_after_seconds() {
        response.headers.insert(http::header::RETRY_AFTER, seconds.into());
    }
    response
}

/// Renders a `Status`, given as JSON, as a response in `format`.
fn rejection(status: StatusCode, format: Format, is_pretty: bool, mut json: Vec<u8>) -> Response {
    // A Status is the same in all versions.
    if (format != Format::Json || is_pretty)
        && let Ok(value) = codec::decode(&json)
        && let Ok(response) = written(status, format, is_pretty, &value, Features::NEWEST)
    {
        return response;
    }
    json.push(b'\n');
    Response::json(status, json)
}

/// Removes `kind` and `apiVersion` from an item of a built-in kind's list, which states the type for all items.
pub(crate) fn untyped(mut object: Value) -> Value {
    if let Some(members) = object.as_object_mut() {
        members.retain(|name, _| name != "kind" && name != "apiVersion");
    }
    object
}

/// Encodes the object of a watch event as protobuf.
pub(crate) fn encoded(value: &Value, features: Features) -> Result<ProtobufObject, Status> {
    protobuf::encode(value, features)
}

/// Renders objects as a list response.
pub(crate) async fn list(
    heavy: &HeavyWork,
    cx: &Context,
    resource: &Resource,
    meta: &ListMeta,
    objects: Vec<Arc<CachedObject>>,
) -> Result<Response, Status> {
    if cx.accepted.is_plain() && resource.conversion.is_none() && !cx.query.pretty {
        let head = format!(
            "{{\"kind\":\"{}\",\"apiVersion\":\"{}\",\"metadata\":{},\"items\":[",
            resource.kind.list_kind,
            resource.api_version,
            serde_json::to_string(meta).map_err(Status::internal_error)?
        );
        let items = if resource.kind.is_custom() { Items::Json } else { Items::UntypedJson };
        let body = ListBody::new(head.into(), objects, b"]}\n", items);
        return Ok(Response::new(StatusCode::OK, JSON, ResponseBody::List(Box::new(body))));
    }
    let Some(serializer) = Serializer::of(cx.accepted.format, cx.query.pretty) else {
        return protobuf::list(heavy, cx, resource, meta, objects).await;
    };
    let bytes: usize = objects.iter().map(|o| o.json_len()).sum();
    let mut pieces = ListPieces::new(cx, serializer, resource, meta, objects)?;
    let body = if bytes < SMALL_BYTES {
        ResponseBody::Bytes(pieces.try_fold(Vec::new(), joined)?.into())
    } else {
        ResponseBody::Pieces(Box::new(pieces.map(|p| p.map_err(std::io::Error::other))))
    };
    Ok(Response::new(StatusCode::OK, serializer.content_type(), body))
}

fn joined(mut all: Vec<u8>, piece: Result<Bytes, Status>) -> Result<Vec<u8>, Status> {
    all.extend_from_slice(&piece?);
    Ok(all)
}

/// Converts the object of a watch event to the form that the client accepts. A Table has its column definitions only in the first event.
pub(crate) fn event_object(
    resource: &Resource,
    accepted: Accepted,
    include_object: &str,
    with_columns: bool,
    stored: &[u8],
) -> Result<Value, Status> {
    Ok(match accepted.shape {
        Shape::Object | Shape::Discovery => served(resource, stored)?,
        Shape::Metadata(version) => metadata_only(served(resource, stored)?, version),
        Shape::Table(version) => {
            let row = row(resource, stored)?;
            let meta = version_of(&row.stored);
            let mut rendered = table::render(resource, &[row], meta, version, include_object)?;
            if !with_columns {
                rendered["columnDefinitions"] = Value::Null;
            }
            rendered
        }
    })
}

/// Decodes a stored object and converts it to the API version that `resource` serves.
pub(crate) fn served(resource: &Resource, stored: &[u8]) -> Result<Value, Status> {
    let mut object = codec::decode(stored)?;
    if let Some(conversion) = &resource.conversion {
        conversion.to_served(&mut object);
    }
    Ok(object)
}

fn metadata_only(mut object: Value, version: &str) -> Value {
    let mut partial = json!({
        "kind": "PartialObjectMetadata",
        "apiVersion": format!("meta.k8s.io/{version}"),
    });
    // `json!` would copy it.
    partial["metadata"] = object["metadata"].take();
    partial
}

/// Adds the resourceVersion of `written`, the object that was written or deleted, to the success `status`. A client can then wait until its
/// own cache has reached that version. Before Kubernetes 1.38, the status is returned unchanged.
pub(crate) fn with_version_of(written: &[u8], mut status: Value, features: Features) -> Value {
    if features.since(KubernetesVersion::V1_38)
        && let Some(version) = api_machinery::scan::metadata_text(written, "resourceVersion")
    {
        status["metadata"]["resourceVersion"] = version.into_owned().into();
    }
    status
}
