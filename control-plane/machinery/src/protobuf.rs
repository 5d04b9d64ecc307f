//! Objects in Kubernetes' protobuf form, as Go clients send them by default.
//!
//! The bytes are `k8s\0`, then an envelope (`runtime.Unknown`) that names the type and holds the object. Field numbers come
//! from the schema table, so there is no code per kind.
//!
//! Upstream: `staging/src/k8s.io/apimachinery/pkg/runtime/serializer/protobuf`.

mod encode;
mod framing;
mod json;
mod layout;
mod message;
mod reader;
mod scalar;
mod writer;

use serde_json::{Map, Value};

use crate::schema::{Schema, TypeId};
use reader::{Reader, Wire};

pub use framing::{
    PROTOBUF_LIST_TAIL, ProtobufObject, protobuf_event, protobuf_item_head_length, protobuf_list_head,
    put_protobuf_item_head,
};

/// The magic prefix of every protobuf-encoded object.
pub const PROTOBUF_MAGIC: &[u8; 4] = b"k8s\0";
/// The media type of Kubernetes' protobuf encoding.
pub const PROTOBUF_MEDIA_TYPE: &str = "application/vnd.kubernetes.protobuf";

/// The name of upstream's Go type `Verbs`, a list that is wrapped in a message of its own in protobuf. The only other lists that are
/// wrapped in this way are the values of maps.
const VERBS: &str = "v1.Verbs";
/// The Go type of durations, which are strings in JSON and messages with nanoseconds in protobuf.
const DURATION: &str = "v1.Duration";
const DELETE_OPTIONS: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.DeleteOptions";
const OBJECT_META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta";

/// The error for bytes that are not a valid protobuf object, or for an object that has no protobuf form.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProtobufError {
    #[error("provided data does not appear to be a protobuf message, expected prefix [107 56 115 0]")]
    Prefix,
    #[error("proto: unexpected end of message")]
    Truncated,
    #[error("proto: illegal wire type {0}")]
    WireType(u8),
    #[error("proto: illegal tag 0")]
    Tag,
    #[error("proto: a varint has more than 64 bits")]
    Varint,
    #[error("proto: field {field} of {message} has an unexpected wire type")]
    Mismatch { message: &'static str, field: &'static str },
    #[error("proto: field {field} of {message}: {problem}")]
    Value { message: &'static str, field: &'static str, problem: String },
    #[error("proto: messages are nested too deeply")]
    Depth,
    #[error("proto: the message holds too many elements")]
    Values,
    #[error("the object is not valid JSON: {0}")]
    Json(String),
    #[error("no kind \"{kind}\" is registered for version \"{api_version}\"")]
    Kind { api_version: String, kind: String },
}

/// Returns whether the bytes begin with the protobuf magic prefix.
pub fn is_protobuf(bytes: &[u8]) -> bool {
    bytes.starts_with(PROTOBUF_MAGIC)
}

/// Decodes a protobuf object to JSON. `apiVersion` and `kind` come from the envelope, or from `expected` if the envelope has none.
///
/// # Errors
///
/// Fails if the bytes are malformed or name an unknown type.
pub fn decode_protobuf(schema: &Schema, bytes: &[u8], expected: (&str, &str)) -> Result<Value, ProtobufError> {
    let Envelope { mut api_version, mut kind, message } = Envelope::open(bytes)?;
    if api_version.is_empty() {
        api_version = expected.0.to_owned();
    }
    if kind.is_empty() {
        kind = expected.1.to_owned();
    }
    let Some(id) = type_of(schema, &api_version, &kind) else {
        return Err(ProtobufError::Kind { api_version, kind });
    };
    let mut object = Map::new();
    object.insert("apiVersion".into(), api_version.into());
    object.insert("kind".into(), kind.into());
    message::read(schema, id, message, &mut object)?;
    Ok(Value::Object(object))
}

/// Decodes only the metadata of a protobuf object. Returns `None` if the bytes hold no object with metadata.
pub fn protobuf_metadata(schema: &Schema, bytes: &[u8]) -> Option<Value> {
    let message = Envelope::open(bytes).ok()?.message;
    let Ok(Some((1, Wire::Bytes(metadata)))) = Reader::new(message).next() else {
        return None;
    };
    let mut object = Map::new();
    message::read(schema, schema.named(OBJECT_META)?, metadata, &mut object).ok()?;
    Some(Value::Object(object))
}

/// The `runtime.Unknown` envelope that wraps an object's message and names its type.
struct Envelope<'a> {
    api_version: String,
    kind: String,
    message: &'a [u8],
}

impl<'a> Envelope<'a> {
    fn open(bytes: &'a [u8]) -> Result<Self, ProtobufError> {
        let body = bytes.strip_prefix(PROTOBUF_MAGIC).ok_or(ProtobufError::Prefix)?;
        let mut envelope = Self { api_version: String::new(), kind: String::new(), message: &[] };
        let mut reader = Reader::new(body);
        while let Some((number, wire)) = reader.next()? {
            match (number, wire) {
                (1, Wire::Bytes(meta)) => envelope.read_type(meta)?,
                (2, Wire::Bytes(message)) => envelope.message = message,
                _ => {}
            }
        }
        Ok(envelope)
    }

    fn read_type(&mut self, meta: &[u8]) -> Result<(), ProtobufError> {
        let mut reader = Reader::new(meta);
        while let Some((number, wire)) = reader.next()? {
            let Wire::Bytes(text) = wire else { continue };
            match number {
                1 => self.api_version = String::from_utf8_lossy(text).into_owned(),
                2 => self.kind = String::from_utf8_lossy(text).into_owned(),
                _ => {}
            }
        }
        Ok(())
    }
}

/// Returns the schema type with which an object of this `apiVersion` and kind is decoded.
fn type_of(schema: &Schema, api_version: &str, kind: &str) -> Option<TypeId> {
    let name = match kind {
        // Every group has these, and clients name their own.
        "DeleteOptions" => DELETE_OPTIONS,
        // Metadata alone are an object of which all else is absent.
        "PartialObjectMetadata" => "io.k8s.api.core.v1.ConfigMap",
        "PartialObjectMetadataList" => "io.k8s.api.core.v1.ConfigMapList",
        _ => return built_in(schema, api_version, kind),
    };
    schema.named(name)
}

fn built_in(schema: &Schema, api_version: &str, kind: &str) -> Option<TypeId> {
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    schema.kind(group, version, kind)
}

#[cfg(test)]
mod tests;
