//! Renders responses as protobuf.
//!
//! In protobuf, a list's total length precedes its items, so every item must be encoded before the first byte is sent. Small cached objects
//! keep that encoding. For all other objects only the length is kept, and they are encoded again as the client reads.

use std::sync::Arc;

use api_machinery::{
    ListMeta, PROTOBUF_LIST_TAIL, ProtobufObject, Schema, Status, protobuf_item_head_length, protobuf_list_head,
    put_protobuf_item_head,
};
use bytes::{Bytes, BytesMut};
use features::Features;
use http::StatusCode;
use serde_json::Value;

use crate::endpoints::body::{Items, ListBody, ResponseBody};
use crate::endpoints::heavy::HeavyWork;
use crate::endpoints::negotiation::Shape;
use crate::endpoints::{Context, PROTOBUF, Response};
use crate::registry::Resource;
use crate::registry::conversion::Conversion;
use crate::storage::cache::CachedObject;

/// The size of JSON, in bytes, that takes a few milliseconds to encode as protobuf. Encoding anything larger runs on the heavy work pool.
const HEAVY_BYTES: usize = 256 << 10;
/// The number of objects that are encoded before the task yields to other tasks.
const OBJECTS_PER_YIELD: usize = 64;
/// The minimum size of each chunk of a protobuf list but the last.
const PIECE_BYTES: usize = 64 << 10;

/// Builds a response from an object that is already encoded as protobuf.
pub(super) fn object(status: StatusCode, shape: Shape, object: &ProtobufObject) -> Result<Response, Status> {
    if object.bytes().is_empty() {
        return Err(Status::internal_error("a stored value is not valid JSON"));
    }
    let body = match shape {
        Shape::Metadata(version) => object.partial(version),
        _ => object.bytes().clone(),
    };
    Ok(Response::new(status, PROTOBUF, ResponseBody::Bytes(body)))
}

/// Renders any value that has an `apiVersion` and a `kind` as a protobuf response.
pub(super) fn value(status: StatusCode, value: &Value, features: Features) -> Result<Response, Status> {
    object(status, Shape::Object, &encode(value, features)?)
}

pub(super) fn encode(value: &Value, features: Features) -> Result<ProtobufObject, Status> {
    ProtobufObject::encode(Schema::of(features.version()), value.to_string().as_bytes()).map_err(Status::internal_error)
}

/// Renders objects as a protobuf list response, or as a list of only their metadata.
pub(super) async fn list(
    heavy: &HeavyWork,
    cx: &Context,
    resource: &Resource,
    meta: &ListMeta,
    objects: Vec<Arc<CachedObject>>,
) -> Result<Response, Status> {
    let (items, api_version, kind) = match cx.accepted.shape {
        Shape::Metadata(version) => {
            (Items::ProtobufMetadata(cx.features), format!("meta.k8s.io/{version}"), "PartialObjectMetadataList")
        }
        _ => (Items::Protobuf(cx.features), resource.api_version.clone(), &*resource.kind.list_kind),
    };
    let body = match &resource.conversion {
        None => {
            let objects = measured(heavy, objects, cx.features).await?;
            let length = items.length(&objects);
            let head = protobuf_list_head(&api_version, kind, meta, length);
            let is_light = length < PIECE_BYTES || objects.iter().all(|o| o.keeps_protobuf());
            let mut list = ListBody::new(head, objects, PROTOBUF_LIST_TAIL, items);
            if is_light {
                ResponseBody::List(Box::new(list))
            } else {
                ResponseBody::Pieces(Box::new(std::iter::from_fn(move || list.next_chunk())))
            }
        }
        Some(conversion) => {
            let converted = Converted { conversion: conversion.clone(), items, features: cx.features };
            let (length, objects) = converted.clone().measured(heavy, objects).await?;
            let head = protobuf_list_head(&api_version, kind, meta, length);
            let pieces = Box::new(converted.pieces(head, objects));
            ResponseBody::Pieces(pieces).gathered(PIECE_BYTES)
        }
    };
    Ok(Response::new(StatusCode::OK, PROTOBUF, body))
}

/// Computes and caches the size that each object has in protobuf, on the thread pool for CPU-heavy work, and returns the same objects. If
/// the objects whose size is still unknown are small in total, it returns at once without computing anything.
async fn measured(
    heavy: &HeavyWork,
    objects: Vec<Arc<CachedObject>>,
    features: Features,
) -> Result<Vec<Arc<CachedObject>>, Status> {
    let is_new = |object: &&Arc<CachedObject>| object.known_protobuf_lengths().is_none();
    let new = objects.iter().filter(is_new);
    if new.map(|o| o.json_len()).sum::<usize>() < HEAVY_BYTES {
        return Ok(objects);
    }
    let work = async move {
        for some in objects.chunks(OBJECTS_PER_YIELD) {
            for object in some {
                object.protobuf_lengths(features);
            }
            tokio::task::yield_now().await;
        }
        Ok(objects)
    };
    heavy.run(work).await
}

/// An encoder of protobuf list items, for objects that must first be converted from their storage version to the served version.
#[derive(Clone)]
struct Converted {
    conversion: Conversion,
    items: Items,
    features: Features,
}

impl Converted {
    /// Converts a stored object to the served version, and writes it to `out` as a protobuf list item, preceded by its field tag and
    /// length.
    fn put(&self, stored: &CachedObject, out: &mut BytesMut) -> Result<(), Status> {
        let mut served = stored.parse();
        self.conversion.to_served(&mut served);
        let encoded = encode(&served, self.features)?;
        let item = match self.items {
            Items::ProtobufMetadata(_) => encoded.metadata(),
            _ => encoded.message(),
        };
        out.reserve(protobuf_item_head_length(item.len()) + item.len());
        put_protobuf_item_head(item.len(), out);
        out.extend_from_slice(item);
        Ok(())
    }

    /// Returns the total size in bytes of `objects` when they are encoded as list items. It also hands `objects` back to the caller.
    async fn measured(
        self,
        heavy: &HeavyWork,
        objects: Vec<Arc<CachedObject>>,
    ) -> Result<(usize, Vec<Arc<CachedObject>>), Status> {
        let bytes: usize = objects.iter().map(|o| o.json_len()).sum();
        let work = async move {
            let (mut length, mut item) = (0, BytesMut::new());
            for some in objects.chunks(OBJECTS_PER_YIELD) {
                for object in some {
                    item.clear();
                    self.put(object, &mut item)?;
                    length += item.len();
                }
                tokio::task::yield_now().await;
            }
            Ok((length, objects))
        };
        if bytes < HEAVY_BYTES { work.await } else { heavy.run(work).await }
    }

    fn pieces(
        self,
        head: Bytes,
        objects: Vec<Arc<CachedObject>>,
    ) -> impl Iterator<Item = std::io::Result<Bytes>> + Send {
        let mut objects = objects.into_iter();
        let mut next = Some(BytesMut::from(head));
        std::iter::from_fn(move || {
            let mut piece = next.take()?;
            while piece.len() < PIECE_BYTES {
                let Some(object) = objects.next() else {
                    piece.extend_from_slice(PROTOBUF_LIST_TAIL);
                    return Some(Ok(piece.freeze()));
                };
                if let Err(status) = self.put(&object, &mut piece) {
                    return Some(Err(std::io::Error::other(status)));
                }
            }
            next = Some(BytesMut::new());
            Some(Ok(piece.freeze()))
        })
    }
}
