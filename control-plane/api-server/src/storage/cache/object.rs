//! One object at one revision, as the bytes that a client gets.

use std::borrow::Cow;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use api_machinery::{ObjectMutExt, ProtobufObject, Schema, parse_stored, scan};
use bytes::{BufMut, Bytes, BytesMut};
use features::Features;
use parking_lot::Mutex;
use serde_json::Value;

use super::encoded::{Encoded, Lengths};
use super::packed::Packed;
use super::type_meta;
use crate::storage::store::{Entry, Revision};

/// The JSON text that precedes the value of the resourceVersion.
const MEMBER: &[u8] = b"\"resourceVersion\":\"";

/// The field by which cached objects and their watchers are indexed. The index exists because every node lists and watches its own pods.
pub(super) const NODE_FIELD: &str = "spec.nodeName";

/// The key and value of a label.
type Label = (Box<str>, Box<str>);

/// The cached value of an object's field that a field selector has used. It is a node of a linked list that is read without a lock. The
/// list is short, because a kind has only a few selectable fields.
#[derive(Debug)]
struct ExtractedField {
    path: Box<str>,
    value: Option<Box<str>>,
    next: OnceLock<Box<ExtractedField>>,
}

/// A cached object. Everything except its bytes is computed lazily.
#[derive(Debug)]
pub(crate) struct CachedObject {
    /// The key below the kind's prefix: `NAMESPACE/NAME`, or `NAME` for cluster-scoped kinds.
    pub key: Arc<str>,
    /// The object's JSON. For a Secret, the long values are left out and stored in `packed` without their base64 encoding.
    text: Bytes,
    packed: Option<Box<Packed>>,
    /// The offset and the length of the resourceVersion's digits in the cached object's JSON.
    version_at: (u32, u8),
    /// The offset in the object's JSON at which the remaining fields start, after the leading fields `kind` and `apiVersion`.
    untyped_at: u32,
    pub revision: Revision,
    /// The JSON of the patch that leads back to the stored object, if a CRD's newer schema has changed this copy.
    pub reverse_patch: Option<Box<[u8]>>,
    labels: OnceLock<Box<[Label]>>,
    /// The byte range in the object's JSON, `text`, that holds the raw value of `spec.nodeName` ([`NODE_FIELD`]). It is empty if the object
    /// lacks that field.
    node_at: OnceLock<Range<u32>>,
    fields: OnceLock<Box<ExtractedField>>,
    /// The parsed object, while [`Parsed`](super::parsed::Parsed) keeps it cached.
    pub(super) parsed: Mutex<Option<Arc<Value>>>,
    protobuf: OnceLock<Box<Encoded>>,
}

impl CachedObject {
    /// Creates a cached object from a store entry. Returns `None` if the value is not a JSON object with metadata.
    pub fn new(key: Arc<str>, entry: &Entry) -> Option<Self> {
        let (json, version_at) = splice(&entry.value, entry.mod_revision)?;
        Some(Self {
            key,
            untyped_at: u32::try_from(type_meta::end(&json)?).ok()?,
            text: json,
            packed: None,
            version_at,
            revision: entry.mod_revision,
            reverse_patch: None,
            labels: OnceLock::new(),
            node_at: OnceLock::new(),
            fields: OnceLock::new(),
            parsed: Mutex::default(),
            protobuf: OnceLock::new(),
        })
    }

    /// Returns the object's namespace, which is empty for cluster-scoped kinds.
    pub fn namespace(&self) -> &str {
        self.key.split_once('/').map_or("", |(namespace, _)| namespace)
    }

    pub fn name(&self) -> &str {
        self.key.split_once('/').map_or(&self.key, |(_, name)| name)
    }

    /// Reduces the memory of a cached Secret by holding the long values of its `data` base64-decoded, apart from the rest of its JSON.
    /// Afterwards [`Self::field`] does not see those values.
    pub(super) fn pack(mut self) -> Self {
        if let Some((packed, rest)) = Packed::split(&self.text) {
            (self.packed, self.text) = (Some(Box::new(packed)), rest);
        }
        self
    }

    /// The object in its storage version, resourceVersion included.
    pub fn json(&self) -> Cow<'_, Bytes> {
        match &self.packed {
            None => Cow::Borrowed(&self.text),
            Some(packed) => Cow::Owned(packed.join(&self.text)),
        }
    }

    pub fn json_len(&self) -> usize {
        self.packed.as_ref().map_or(self.text.len(), |packed| packed.json_len)
    }

    /// Returns the offset in the object's JSON at which the remaining fields start, after the opening brace and the fields `kind` and
    /// `apiVersion`.
    pub fn untyped_at(&self) -> usize {
        self.untyped_at as usize
    }

    /// Returns the object's JSON with `revision` as its resourceVersion, as a delete event shows its last state.
    pub fn json_at(&self, revision: Revision) -> Bytes {
        let json = self.json();
        if revision == self.revision {
            return json.into_owned();
        }
        let (start, len) = (self.version_at.0 as usize, self.version_at.1 as usize);
        let mut digits = itoa::Buffer::new();
        let digits = digits.format(revision).as_bytes();
        let mut out = BytesMut::with_capacity(json.len() + 8);
        out.put_slice(&json[..start]);
        out.put_slice(digits);
        out.put_slice(&json[start + len..]);
        out.freeze()
    }

    /// Returns the object's labels, sorted by key.
    pub fn labels(&self) -> &[Label] {
        self.labels.get_or_init(|| {
            let raw = scan::find(&self.text, &["metadata", "labels"]).unwrap_or_default();
            let mut labels: Vec<Label> = scan::members(raw)
                .filter_map(|(key, value)| Some((std::str::from_utf8(key).ok()?.into(), scan::text(value)?.into())))
                .collect();
            labels.sort();
            labels.into()
        })
    }

    /// Returns the value of the object's label `key`.
    pub fn label(&self, key: &str) -> Option<&str> {
        let labels = self.labels();
        let at = labels.binary_search_by(|(k, _)| k.as_ref().cmp(key)).ok()?;
        Some(&labels[at].1)
    }

    /// Returns the name and the raw JSON of each field of the object's `metadata` that is listed in `members`.
    pub(super) fn metadata(&self, members: &[&str]) -> impl Iterator<Item = (&[u8], &[u8])> {
        let all = scan::members(scan::from(&self.text, &["metadata"]).unwrap_or_default());
        all.filter(move |(name, _)| members.iter().any(|member| member.as_bytes() == *name))
    }

    /// Returns the text of the scalar field at the dot-separated `path`. The value is extracted once and then cached, because it is
    /// requested once for each watcher when a change is dispatched.
    pub fn field(&self, path: &str) -> Option<Cow<'_, str>> {
        if path == NODE_FIELD {
            return self.node();
        }
        let extract = || {
            let steps: Vec<&str> = path.split('.').collect();
            let value = scan::find(&self.text, &steps).and_then(scan::text);
            Box::new(ExtractedField {
                path: path.into(),
                value: value.map(|value| value.into_owned().into_boxed_str()),
                next: OnceLock::new(),
            })
        };
        let mut field = self.fields.get_or_init(extract);
        while *field.path != *path {
            field = field.next.get_or_init(extract);
        }
        field.value.as_deref().map(Cow::Borrowed)
    }

    /// Returns the value of the object's [`NODE_FIELD`], `spec.nodeName`, if it has one.
    pub fn node(&self) -> Option<Cow<'_, str>> {
        let find = || {
            let raw = scan::find(&self.text, &["spec", "nodeName"])?;
            let start = raw.as_ptr().addr() - self.text.as_ptr().addr();
            Some(u32::try_from(start).ok()?..u32::try_from(start + raw.len()).ok()?)
        };
        let at = self.node_at.get_or_init(|| find().unwrap_or_default());
        scan::text(&self.text[at.start as usize..at.end as usize])
    }

    /// Returns the object's protobuf encoding. The encoding is cached and shared by all readers, unless the memory limit for cached
    /// encodings is reached. It is empty if the object's bytes are not JSON.
    pub fn protobuf(&self, features: Features) -> Cow<'_, ProtobufObject> {
        self.protobuf_or(|| self.encode(features))
    }

    /// Like [`Self::protobuf`], but for an object that was just written. It reuses the protobuf encoding that was made for the writer, if
    /// there is one.
    pub fn recent_protobuf(&self, features: Features) -> Cow<'_, ProtobufObject> {
        self.protobuf_or(|| super::recent_protobuf(&self.json(), features))
    }

    fn protobuf_or(&self, encode: impl FnOnce() -> ProtobufObject) -> Cow<'_, ProtobufObject> {
        let known = self.protobuf.get();
        if let Some(kept) = known.and_then(|encoded| encoded.kept.as_ref()) {
            return Cow::Borrowed(kept);
        }
        let object = encode();
        self.protobuf.get_or_init(|| Box::new(Encoded::new(&object)));
        Cow::Owned(object)
    }

    fn encode(&self, features: Features) -> ProtobufObject {
        ProtobufObject::encode(Schema::of(features.version()), &self.json()).unwrap_or_default()
    }

    /// Returns the lengths of the protobuf encoding. The object is encoded at most once for this purpose.
    pub fn protobuf_lengths(&self, features: Features) -> Lengths {
        let make = || Box::new(Encoded::new(&self.encode(features)));
        self.protobuf.get_or_init(make).lengths
    }

    /// Returns the lengths of the protobuf encoding, if the object has been encoded before.
    pub fn known_protobuf_lengths(&self) -> Option<Lengths> {
        self.protobuf.get().map(|encoded| encoded.lengths)
    }

    /// Returns whether the protobuf encoding is cached.
    pub fn keeps_protobuf(&self) -> bool {
        let known = self.protobuf.get();
        known.is_some_and(|encoded| encoded.kept.is_some())
    }

    /// Builds a store entry that holds `value`, a modified copy of this cached object, and that has this object's revision.
    pub fn rewritten(&self, mut value: Value) -> Entry {
        value.remove_field(&["metadata", "resourceVersion"]);
        Entry {
            key: Bytes::new(),
            value: value.to_string().into(),
            create_revision: self.revision,
            mod_revision: self.revision,
            lease: 0,
        }
    }

    /// Parses the object without caching the result.
    pub fn parse(&self) -> Value {
        parse_stored(&self.json()).unwrap_or_default()
    }

    /// Parses the object with `managedFields` set to `null`.
    pub fn parse_without_managed_fields(&self) -> Value {
        match scan::take_managed_fields(&self.json()) {
            Some((_, rest)) => parse_stored(&rest).unwrap_or_default(),
            None => self.parse(),
        }
    }
}

/// Returns a stored value with `revision` inserted as its resourceVersion.
pub(crate) fn with_resource_version(stored: &[u8], revision: Revision) -> Option<Bytes> {
    splice(stored, revision).map(|(json, _)| json)
}

fn splice(stored: &[u8], revision: Revision) -> Option<(Bytes, (u32, u8))> {
    match type_meta::end(stored) {
        Some(_) => with_version(stored, revision),
        None => with_version(&type_meta::moved_to_front(stored), revision),
    }
}

fn with_version(stored: &[u8], revision: Revision) -> Option<(Bytes, (u32, u8))> {
    let (at, has_version) = scan::metadata_start(stored)?;
    if has_version {
        return with_version(&without_version(stored)?, revision);
    }
    let mut digits = itoa::Buffer::new();
    let digits = digits.format(revision).as_bytes();
    let mut out = BytesMut::with_capacity(stored.len() + MEMBER.len() + digits.len() + 2);
    out.put_slice(&stored[..at]);
    out.put_slice(MEMBER);
    let version_at = (u32::try_from(out.len()).ok()?, digits.len() as u8);
    out.put_slice(digits);
    out.put_u8(b'"');
    if stored.get(at) != Some(&b'}') {
        out.put_u8(b',');
    }
    out.put_slice(&stored[at..]);
    Some((out.freeze(), version_at))
}

/// Removes the resourceVersion from a stored value. Other writers may have stored one, but it has no meaning there.
fn without_version(stored: &[u8]) -> Option<Vec<u8>> {
    let mut value = parse_stored(stored)?;
    value.get_mut("metadata")?.as_object_mut()?.shift_remove("resourceVersion")?;
    serde_json::to_vec(&value).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn object(value: &'static str, revision: Revision) -> CachedObject {
        let entry = Entry {
            key: "/registry/pods/a/b".into(),
            value: value.into(),
            create_revision: 1,
            mod_revision: revision,
            lease: 0,
        };
        CachedObject::new("a/b".into(), &entry).expect("object")
    }

    #[test]
    fn cached_object_json_has_the_resource_version_of_the_requested_revision() {
        let stored = r#"{"kind":"Pod","metadata":{"name":"b","labels":{"x":"1"}},"spec":{"n":2}}"#;
        let pod = object(stored, 99);
        assert_eq!(
            *pod.json(),
            r#"{"kind":"Pod","metadata":{"resourceVersion":"99","name":"b","labels":{"x":"1"}},"spec":{"n":2}}"#
        );
        assert_eq!(pod.json_at(100), std::str::from_utf8(&pod.json()).expect("utf-8").replace("99", "100"));
        assert_eq!((pod.label("x"), pod.label("y")), (Some("1"), None));
        assert_eq!(pod.field("spec.n").as_deref(), Some("2"));
    }

    #[test]
    fn field_value_of_a_cached_object_is_read_from_its_json_only_once() {
        let mut pod = object(r#"{"metadata":{},"spec":{"a":"x\ny","b":2}}"#, 7);
        for _ in 0..2 {
            assert_eq!(pod.field("spec.a").as_deref(), Some("x\ny"));
            assert_eq!(pod.field("spec.absent"), None);
            assert_eq!(pod.field("spec.b").as_deref(), Some("2"));
            // A second scan would find other values.
            pod.text = Bytes::from_static(br#"{"spec":{"a":1,"absent":1,"b":1}}"#);
        }
    }

    #[test]
    fn cached_json_starts_with_kind_and_api_version_wherever_the_stored_value_has_them() {
        for stored in [
            r#"{"kind":"A","apiVersion":"v1","data":{"kind":"x"},"metadata":{}}"#,
            r#"{"apiVersion":"v1","data":{"kind":"x"},"kind":"A","metadata":{}}"#,
            r#"{ "data":{"kind":"x"}, "metadata":{}, "apiVersion": "v1", "kind": "A" }"#,
        ] {
            let object = object(stored, 7);
            let untyped = r#""data":{"kind":"x"},"metadata":{"resourceVersion":"7"}}"#;
            assert_eq!(&object.json()[object.untyped_at()..], untyped.as_bytes(), "{stored}");
            assert_eq!(object.parse()["kind"], "A");
            assert_eq!(object.parse()["apiVersion"], "v1");
        }
    }

    #[test]
    fn small_protobuf_encodings_are_cached() {
        for (length, is_kept) in [(10, true), (100_000, false)] {
            let text = "x".repeat(length);
            let stored = format!(
                r#"{{"kind":"ConfigMap","apiVersion":"v1","metadata":{{"name":"b"}},"data":{{"k":"{text}"}}}}"#
            );
            let map = object(stored.leak(), 7);
            assert_eq!(map.known_protobuf_lengths(), None);
            let lengths = map.protobuf_lengths(Features::NEWEST);
            assert_eq!(map.keeps_protobuf(), is_kept);
            let form = map.protobuf(Features::NEWEST);
            assert_eq!(matches!(form, Cow::Borrowed(_)), is_kept);
            assert_eq!((form.message().len(), form.metadata().len()), (lengths.whole, lengths.metadata));
            assert!(lengths.whole > length);
        }
    }

    #[test]
    fn cached_object_ignores_a_resource_version_inside_the_stored_value() {
        let pod = object(r#"{"metadata":{"name":"b","resourceVersion":"1"}}"#, 7);
        assert_eq!(*pod.json(), r#"{"metadata":{"resourceVersion":"7","name":"b"}}"#);
    }

    #[test]
    fn watch_cache_rejects_a_stored_value_that_is_not_a_json_object_with_metadata() {
        for value in ["", "null", "{}", r#"{"metadata":1}"#, "k8s\0abc"] {
            assert!(with_resource_version(value.as_bytes(), 1).is_none(), "{value}");
        }
    }
}
