//! The framing around protobuf messages: the envelope of an object, the head of a list, and the frame of a watch event.

use bytes::{BufMut, Bytes};

use super::encode::message;
use super::json::Json;
use super::writer::{Writer, varint};
use super::{OBJECT_META, PROTOBUF_MAGIC, ProtobufError, built_in};
use crate::schema::{Schema, TypeId};
use crate::table::{ListMeta, META_V1};

const LIST_META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.ListMeta";
/// The last bytes of every `runtime.Unknown` envelope around a protobuf object. They encode its content encoding and content type, which
/// are always empty.
const TAIL: [u8; 4] = [0x1a, 0, 0x22, 0];
/// The protobuf tag of a length-delimited field with the number 2. That field holds the items in a list message, and the object in a
/// `runtime.Unknown` envelope.
const SECOND: u8 = 0x12;

/// An object in protobuf form as clients get it, with the locations of its parts.
#[derive(Clone, Debug, Default)]
pub struct ProtobufObject {
    bytes: Bytes,
    /// The offset at which the object's protobuf message begins within `bytes`, which also holds the envelope around that message.
    message: usize,
    /// The length in bytes of the first field of the object's protobuf message. That field is the object's metadata, which is all that a
    /// `PartialObjectMetadata` response needs.
    metadata: usize,
}

impl ProtobufObject {
    /// Encodes a JSON object that has `apiVersion` and `kind`. If its type is not built in, only the metadata is encoded.
    ///
    /// # Errors
    ///
    /// Fails if the bytes are not JSON.
    pub fn encode(schema: &Schema, json: &[u8]) -> Result<Self, ProtobufError> {
        let object = Json::parse(json).map_err(|error| ProtobufError::Json(error.to_string()))?;
        let text = |name| object.get(name).and_then(Json::as_str).unwrap_or_default();
        let (api_version, kind) = (text("apiVersion"), text("kind"));
        let mut out = Writer::with_capacity(json.len() + 64);
        out.put(&TAIL);
        // The list of the versions of the core group names none itself.
        let version = if api_version.is_empty() { "v1" } else { api_version };

        match built_in(schema, version, kind) {
            Some(id) => message(schema, id, &object, &mut out),
            None => {
                let metadata = object.get("metadata").unwrap_or(&Json::Null);
                message(schema, named(OBJECT_META), metadata, &mut out);
                out.close(1, TAIL.len());
            }
        }
        let metadata = first_field(out.bytes());
        let behind = out.len();
        close(&mut out, behind - TAIL.len(), api_version, kind);
        Ok(Self { message: out.len() - behind, metadata, bytes: Bytes::copy_from_slice(out.bytes()) })
    }

    /// Returns the whole encoded object with its envelope, as a response body.
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// Returns the object's protobuf message without the envelope, which is the form that an item of a list has. Like the object's encoded
    /// metadata, the message is a slice of [`ProtobufObject::bytes`].
    pub fn message(&self) -> &[u8] {
        let end = self.bytes.len().saturating_sub(TAIL.len());
        &self.bytes[self.message..end]
    }

    /// Returns the object's metadata encoded as a `PartialObjectMetadata` message without an envelope, for use as a list item.
    pub fn metadata(&self) -> &[u8] {
        &self.bytes[self.message..self.message + self.metadata]
    }

    /// Returns the object's metadata as a protobuf-encoded `PartialObjectMetadata` of the given `version` of `meta.k8s.io`. The result is a
    /// complete response body.
    pub fn partial(&self, version: &str) -> Bytes {
        let api_version = META_V1.replace("v1", version);
        let metadata = self.metadata();
        let mut out = Writer::with_capacity(metadata.len() + 64);
        out.put(&TAIL);
        out.put(metadata);
        close(&mut out, metadata.len(), &api_version, "PartialObjectMetadata");
        Bytes::copy_from_slice(out.bytes())
    }
}

fn named(name: &str) -> TypeId {
    let found = Schema::newest().named(name);
    found.expect("the schema table has the types of metadata")
}

/// Returns the length of a message's first field including its tag and length prefix, or 0 if that field is not a nested message with
/// number 1.
fn first_field(message: &[u8]) -> usize {
    let mut length = 0;
    for (at, byte) in message.iter().enumerate().skip(1).take(5) {
        length |= usize::from(byte & 0x7f) << (7 * (at - 1));
        if byte & 0x80 == 0 {
            let is_message = message[0] == 0x0a;
            return usize::from(is_message) * (at + 1 + length);
        }
    }
    0
}

/// Prepends the header of a Kubernetes protobuf envelope to the `length` bytes of content that are already in `out`. The header holds the
/// magic bytes, `api_version` and `kind`.
fn close(out: &mut Writer, length: usize, api_version: &str, kind: &str) {
    out.varint(length as u64);
    out.put(&[SECOND]);
    let end = out.len();
    out.field(2, kind.as_bytes());
    out.field(1, api_version.as_bytes());
    out.close(1, end);
    out.put(PROTOBUF_MAGIC);
}

/// Returns the bytes that precede the items of a protobuf list. `items` is the total size of the encoded items in bytes, including the tag
/// and length prefix of each.
pub fn protobuf_list_head(api_version: &str, kind: &str, meta: &ListMeta, items: usize) -> Bytes {
    let meta = serde_json::to_vec(meta).unwrap_or_default();
    let meta = Json::parse(&meta).unwrap_or(Json::Null);
    let mut out = Writer::with_capacity(256);
    message(Schema::newest(), named(LIST_META), &meta, &mut out);
    out.close(1, 0);
    let length = out.len() + items;
    close(&mut out, length, api_version, kind);
    Bytes::copy_from_slice(out.bytes())
}

/// The bytes that follow the last item of a protobuf list.
pub const PROTOBUF_LIST_TAIL: &[u8] = &TAIL;

/// Returns the size of the tag and length prefix of a list item of `length` bytes.
pub fn protobuf_item_head_length(length: usize) -> usize {
    1 + varint(length as u64).1
}

/// Writes the tag and length prefix of a list item of `length` bytes.
pub fn put_protobuf_item_head(length: usize, out: &mut impl BufMut) {
    let (bytes, len) = varint(length as u64);
    out.put_u8(SECOND);
    out.put_slice(&bytes[..len]);
}

/// Encodes a watch event: its length in four bytes, then a `WatchEvent` that holds the object with its envelope.
pub fn protobuf_event(event_type: &str, object: &[u8]) -> Bytes {
    let mut out = Writer::with_capacity(object.len() + 32);
    out.field(1, object);
    out.close(2, 0);
    out.field(1, event_type.as_bytes());
    let length = u32::try_from(out.len()).unwrap_or(u32::MAX);
    out.put(&length.to_be_bytes());
    Bytes::copy_from_slice(out.bytes())
}
