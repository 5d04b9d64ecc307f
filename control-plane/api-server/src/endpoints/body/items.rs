//! Encodes cached objects as list items: as JSON separated by commas, or as length-prefixed protobuf.

use std::borrow::Cow;
use std::sync::Arc;

use api_machinery::{ProtobufObject, protobuf_item_head_length, put_protobuf_item_head};
use bytes::{BufMut, Bytes, BytesMut};
use features::Features;

use crate::storage::cache::CachedObject;

/// The encoding of the items in a list response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Items {
    Json,
    /// The list items are JSON without `kind` and `apiVersion`, as in the lists of built-in kinds.
    UntypedJson,
    Protobuf(Features),
    /// The list items are encoded as protobuf, and contain only the objects' metadata.
    ProtobufMetadata(Features),
}

/// One encoded item of a list.
pub(super) enum Item<'o> {
    /// A list item that is already encoded in the watch cache. The first field is the item's bytes, and the second is the shared buffer
    /// that contains them.
    Kept(&'o [u8], &'o Bytes),
    /// The bytes of a list item that was encoded for this response only.
    New(Bytes),
}

impl<'o> Item<'o> {
    fn json(object: &'o CachedObject, from: usize) -> Self {
        match object.json() {
            Cow::Borrowed(json) => Self::Kept(&json[from..], json),
            Cow::Owned(json) => Self::New(json.slice(from..)),
        }
    }

    fn of(object: Cow<'o, ProtobufObject>, part: fn(&ProtobufObject) -> &[u8]) -> Self {
        match object {
            Cow::Borrowed(object) => Self::Kept(part(object), object.bytes()),
            Cow::Owned(object) => Self::New(object.bytes().slice_ref(part(&object))),
        }
    }

    pub fn bytes(&self) -> &[u8] {
        match self {
            Self::Kept(part, _) => part,
            Self::New(bytes) => bytes,
        }
    }

    /// Converts the item to `Bytes` without copying.
    pub fn into_bytes(self) -> Bytes {
        match self {
            Self::Kept(part, whole) => whole.slice_ref(part),
            Self::New(bytes) => bytes,
        }
    }
}

impl Items {
    /// Encodes an object as a list item, in the format that `self` selects. If the object cannot be encoded in that format, the item is
    /// empty and is left out of the list.
    pub(super) fn of(self, object: &CachedObject) -> Item<'_> {
        match self {
            Self::Json => Item::json(object, 0),
            Self::UntypedJson => Item::json(object, object.untyped_at()),
            Self::Protobuf(features) => Item::of(object.protobuf(features), ProtobufObject::message),
            Self::ProtobufMetadata(features) => Item::of(object.protobuf(features), ProtobufObject::metadata),
        }
    }

    fn length_of(self, object: &CachedObject) -> usize {
        match self {
            Self::Json => object.json_len(),
            Self::UntypedJson => 1 + object.json_len() - object.untyped_at(),
            Self::Protobuf(features) => object.protobuf_lengths(features).whole,
            Self::ProtobufMetadata(features) => object.protobuf_lengths(features).metadata,
        }
    }

    /// Writes the separator or length prefix that precedes an item of `length` bytes.
    pub(super) fn put_head(self, length: usize, is_first: bool, out: &mut BytesMut) {
        match self {
            Self::Json if is_first => {}
            Self::Json => out.put_u8(b','),
            Self::UntypedJson if is_first => out.put_u8(b'{'),
            Self::UntypedJson => out.put_slice(b",{"),
            _ if length == 0 => {}
            _ => put_protobuf_item_head(length, out),
        }
    }

    /// Returns the total size of a list's items, including their separators or length prefixes.
    pub(crate) fn length(self, objects: &[Arc<CachedObject>]) -> usize {
        let lengths = objects.iter().map(|object| self.length_of(object));
        match self {
            Self::Json | Self::UntypedJson => lengths.sum::<usize>() + objects.len().saturating_sub(1),
            _ => lengths.filter(|length| *length > 0).map(|length| protobuf_item_head_length(length) + length).sum(),
        }
    }
}
