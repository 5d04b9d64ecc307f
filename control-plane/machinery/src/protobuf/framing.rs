//! What stands around messages: the envelope of an object, the head of a list, the frame of a watch event.

use bytes::{BufMut, Bytes};

use super::encode::message;
use super::json::Json;
use super::writer::{Writer, varint};
use super::{OBJECT_META, PROTOBUF_MAGIC, ProtobufError, built_in};
use crate::schema::{Schema, TypeId};
use crate::table::{ListMeta, META_V1};

const LIST_META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.ListMeta";
/// What ends every envelope: the content's encoding and type, which are never said.
const TAIL: [u8; 4] = [0x1a, 0, 0x22, 0];
/// Tag of a list's items, and of what an envelope holds.
const SECOND: u8 = 0x12;

/// An object in protobuf form as clients get it, with the locations of its parts.
#[derive(Clone, Debug, Default)]
pub struct ProtobufObject {
    bytes: Bytes,
    /// Where the object's message begins within its envelope,
    message: usize,
    /// and how long its first field is: the metadata, and with it all that `PartialObjectMetadata` shows.
    metadata: usize,
}

impl ProtobufObject {
    /// Encodes an object that names its type. Of one whose type is not built in there is only the metadata.
    ///
    /// # Errors
    /// Where the bytes are no JSON.
    pub fn encode(json: &[u8]) -> Result<Self, ProtobufError> {
        let object = Json::parse(json).map_err(|error| ProtobufError::Json(error.to_string()))?;
        let text = |name| object.get(name).and_then(Json::as_str).unwrap_or_default();
        let (api_version, kind) = (text("apiVersion"), text("kind"));
        let mut out = Writer::with_capacity(json.len() + 64);
        out.put(&TAIL);
        // The list of the versions of the core group names none itself.
        let version = if api_version.is_empty() {
            "v1"
        } else {
            api_version
        };
        match built_in(Schema::global(), version, kind) {
            Some(id) => message(id, &object, &mut out),
            None => {
                let metadata = object.get("metadata").unwrap_or(&Json::Null);
                message(named(OBJECT_META), metadata, &mut out);
                out.close(1, TAIL.len());
            }
        }
        let metadata = first_field(out.bytes());
        let behind = out.len();
        close(&mut out, behind - TAIL.len(), api_version, kind);
        Ok(Self {
            message: out.len() - behind,
            metadata,
            bytes: Bytes::copy_from_slice(out.bytes()),
        })
    }

    /// All of it: a response's body.
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// The object as an item of a list: a part of [`ProtobufObject::bytes`], as the metadata are.
    pub fn message(&self) -> &[u8] {
        let end = self.bytes.len().saturating_sub(TAIL.len());
        &self.bytes[self.message..end]
    }

    /// The object's `PartialObjectMetadata` as an item of a list.
    pub fn metadata(&self) -> &[u8] {
        &self.bytes[self.message..self.message + self.metadata]
    }

    /// The object's `PartialObjectMetadata` in a version of `meta.k8s.io`: a response's body.
    pub fn partial(&self, version: &str) -> Bytes {
        let api_version = META_V1.replace("v1", version);
        let metadata = self.metadata();
        let mut out = Writer::with_capacity(metadata.len() + 64);
        out.put(&TAIL);
        out.put(metadata);
        close(
            &mut out,
            metadata.len(),
            &api_version,
            "PartialObjectMetadata",
        );
        Bytes::copy_from_slice(out.bytes())
    }
}

fn named(name: &str) -> TypeId {
    let found = Schema::global().named(name);
    found.expect("the schema table has the types of metadata")
}

/// How many bytes the first field of a message has, with its head, if it is a message too.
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

/// Puts an envelope's head before the `length` bytes that it holds.
fn close(out: &mut Writer, length: usize, api_version: &str, kind: &str) {
    out.varint(length as u64);
    out.put(&[SECOND]);
    let end = out.len();
    out.field(2, kind.as_bytes());
    out.field(1, api_version.as_bytes());
    out.close(1, end);
    out.put(PROTOBUF_MAGIC);
}

/// What a list begins with whose items, with their heads, have `items` bytes.
pub fn protobuf_list_head(api_version: &str, kind: &str, meta: &ListMeta, items: usize) -> Bytes {
    let meta = serde_json::to_vec(meta).unwrap_or_default();
    let meta = Json::parse(&meta).unwrap_or(Json::Null);
    let mut out = Writer::with_capacity(256);
    message(named(LIST_META), &meta, &mut out);
    out.close(1, 0);
    let length = out.len() + items;
    close(&mut out, length, api_version, kind);
    Bytes::copy_from_slice(out.bytes())
}

/// What a list ends with.
pub const PROTOBUF_LIST_TAIL: &[u8] = &TAIL;

/// How many bytes stand before an item of `length` bytes.
pub fn protobuf_item_head_length(length: usize) -> usize {
    1 + varint(length as u64).1
}

/// Writes what stands before an item of `length` bytes.
pub fn put_protobuf_item_head(length: usize, out: &mut impl BufMut) {
    let (bytes, len) = varint(length as u64);
    out.put_u8(SECOND);
    out.put_slice(&bytes[..len]);
}

/// An event of a watch: its length in four bytes, then a `WatchEvent` around an object's whole form.
pub fn protobuf_event(event_type: &str, object: &[u8]) -> Bytes {
    let mut out = Writer::with_capacity(object.len() + 32);
    out.field(1, object);
    out.close(2, 0);
    out.field(1, event_type.as_bytes());
    let length = u32::try_from(out.len()).unwrap_or(u32::MAX);
    out.put(&length.to_be_bytes());
    Bytes::copy_from_slice(out.bytes())
}
