//! Computes `metadata.managedFields` after a create or an update, directly as JSON text.
//!
//! `managedFields` makes up about half of an object's JSON values. Most writes change only one of its entries, or only that entry's time,
//! so the other entries are copied unparsed. Rare cases (managers of other versions, too many managers, no manager) are left to the general
//! implementation in `track`, whose result this module must match.

use std::borrow::Cow;

use serde_json::Value;

use super::field_set::FieldSet;
use super::managed::{APPLY, UPDATE};
use super::track::{MAX_UPDATE_MANAGERS, changed_fields};
use super::{FieldManager, ObjectType};
use crate::scan;

/// Returns the `managedFields` JSON of a new object, or `None` if the caller must fall back to
/// [`update_managed_fields`](super::update_managed_fields).
pub fn managed_fields_after_create(writer: &FieldManager<'_, impl ObjectType>, new: &Value) -> Option<Vec<u8>> {
    let changed = changed_fields(writer, &writer.object_type.empty(), new)?;
    edited(writer, b"[]", changed.modified.union(changed.added), &changed.removed)
}

/// Returns the stored `managedFields` JSON `list` as it is after an update from `live` to `new`. The `managedFields` inside `live` and
/// `new` are ignored. Returns `None` if the caller must fall back to [`update_managed_fields`](super::update_managed_fields).
pub fn managed_fields_after_update<'l>(
    writer: &FieldManager<'_, impl ObjectType>,
    list: &'l [u8],
    live: &Value,
    new: &Value,
) -> Option<Cow<'l, [u8]>> {
    let changed = changed_fields(writer, live, new)?;
    let set = changed.modified.union(changed.added);
    if set.is_empty() && changed.removed.is_empty() {
        return Some(Cow::Borrowed(list));
    }
    edited(writer, list, set, &changed.removed).map(Cow::Owned)
}

/// Returns a copy of the `managedFields` JSON `list` in which only `writer` owns the fields in `set`, and no manager owns those in
/// `removed`. Returns `None` if the list cannot be edited as text.
fn edited(
    writer: &FieldManager<'_, impl ObjectType>,
    list: &[u8],
    set: FieldSet,
    removed: &FieldSet,
) -> Option<Vec<u8>> {
    let entries = scan::items(list).map(|entry| Entry::read(entry, writer.api_version));
    let mut entries: Vec<Entry<'_>> = entries.collect::<Option<_>>()?;
    if entries.len() >= MAX_UPDATE_MANAGERS || writer.manager.is_empty() {
        return None;
    }
    let own = entries
        .iter()
        .position(|entry| entry.updates && entry.manager == writer.manager && entry.subresource == writer.subresource);
    let mut own = own.map(|index| entries.remove(index)).unwrap_or_default();
    for other in &mut entries {
        other.remove(&set)?;
        other.remove(removed)?;
    }
    own.remove(removed)?;
    if !set.is_empty() {
        own.add(set)?;
        own.updates = true;
        own.time = Some(writer.now.into());
        own.manager = writer.manager.into();
        own.subresource = writer.subresource.into();
    }
    entries.push(own);
    entries.retain(|entry| entry.fields.len() > "{}".len());
    entries.sort();
    let mut out = Vec::with_capacity(entries.iter().map(|entry| entry.fields.len() + 192).sum());
    for entry in &entries {
        out.push(if out.is_empty() { b'[' } else { b',' });
        entry.write(writer.api_version, &mut out);
    }
    out.push(b']');
    (!entries.is_empty()).then_some(out)
}

/// A `managedFields` entry in the request's API version. The derived ordering is the order of the entries in `managedFields`.
#[derive(Default, PartialEq, Eq, PartialOrd, Ord)]
struct Entry<'a> {
    updates: bool,
    time: Option<Cow<'a, str>>,
    manager: Cow<'a, str>,
    subresource: Cow<'a, str>,
    /// The entry's `fieldsV1` as JSON text.
    fields: Cow<'a, [u8]>,
}

impl<'a> Entry<'a> {
    /// Parses a `managedFields` entry. Returns `None` if it is invalid or of another API version.
    fn read(json: &'a [u8], api_version: &str) -> Option<Self> {
        let mut entry = Self::default();
        let (mut operation, mut version, mut fields_type) = (None, None, None);
        for (name, value) in scan::members(json) {
            match name {
                b"manager" => entry.manager = scan::text(value)?,
                b"operation" => operation = scan::text(value),
                b"apiVersion" => version = scan::text(value),
                b"time" => entry.time = scan::text(value),
                b"fieldsType" => fields_type = scan::text(value),
                b"fieldsV1" if value.starts_with(b"{\"") => entry.fields = value.into(),
                b"subresource" => entry.subresource = scan::text(value)?,
                _ => return None,
            }
        }
        entry.updates = operation.filter(|name| name == UPDATE || name == APPLY)? == UPDATE;
        (version? == api_version && fields_type? == "FieldsV1").then_some(entry)
    }

    fn add(&mut self, fields: FieldSet) -> Option<()> {
        if fields.count_in(&self.fields) < fields.count() {
            self.set(&FieldSet::from_text(&self.fields)?.union(fields));
        }
        Some(())
    }

    fn remove(&mut self, fields: &FieldSet) -> Option<()> {
        if fields.count_in(&self.fields) > 0 {
            self.set(&FieldSet::from_text(&self.fields)?.difference(fields));
        }
        Some(())
    }

    fn set(&mut self, fields: &FieldSet) {
        let mut text = Vec::with_capacity(1024);
        fields.write(false, &mut text);
        self.fields = text.into();
    }

    fn write(&self, api_version: &str, out: &mut Vec<u8>) {
        let put = |before: &str, text: &str, out: &mut Vec<u8>| {
            out.extend_from_slice(before.as_bytes());
            put_string(text, out);
        };
        put(r#"{"manager":"#, &self.manager, out);
        put(r#","operation":"#, if self.updates { UPDATE } else { APPLY }, out);
        put(r#","apiVersion":"#, api_version, out);
        if let Some(time) = &self.time {
            put(r#","time":"#, time, out);
        }
        out.extend_from_slice(br#","fieldsType":"FieldsV1","fieldsV1":"#);
        out.extend_from_slice(&self.fields);
        if !self.subresource.is_empty() {
            put(r#","subresource":"#, &self.subresource, out);
        }
        out.push(b'}');
    }
}

pub(super) fn put_string(text: &str, out: &mut Vec<u8>) {
    serde_json::to_writer(out, text).expect("a string can be written to memory");
}

#[cfg(test)]
mod tests {
    use proptest::collection::{btree_map, btree_set, vec};
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;
    use crate::{ObjectExt, Schema, apply, update_managed_fields};

    /// Generates Services that have a map, an atomic map, a set and lists with keys.
    fn service() -> impl Strategy<Value = Value> {
        let words = || btree_map("[a.\"]", "[xy]", 0..3);
        let parts = (words(), words(), words(), btree_set("[a\\\\]", 0..2), btree_map(9..12, "[xy]", 0..3));
        parts.prop_map(|(labels, selector, conditions, finalizers, ports)| {
            let ports = ports.iter().map(|(port, name)| json!({"name": name, "port": port, "protocol": "TCP"}));
            let conditions = conditions.iter().map(|(name, status)| json!({"type": name, "status": status}));
            json!({"apiVersion": "v1", "kind": "Service",
                "metadata": {"name": "a", "labels": labels, "finalizers": finalizers},
                "spec": {"selector": selector, "ports": Vec::from_iter(ports)},
                "status": {"conditions": Vec::from_iter(conditions)}})
        })
    }

    fn list(object: &Value) -> Option<String> {
        object.field(&["metadata", "managedFields"]).map(Value::to_string)
    }

    proptest! {
        #[test]
        fn managed_fields_edited_as_text_equal_those_computed_from_parsed_values(writes in vec(("[a\"]", 0..5, 0..3, service()), 2..8)) {
            let object_type = crate::BuiltInType::of(Schema::newest(), "", "v1", "Service").expect("a known kind");
            let mut live: Option<Value> = None;
            for (manager, how, second, mut new) in writes {
                let (subresource, reset) = if how < 2 { ("status", "spec") } else { ("", "status") };
                let writer = FieldManager {
                    object_type,
                    api_version: "v1",
                    manager: &manager,
                    subresource,
                    reset: &FieldSet::of_fields(&[&[reset]]),
                    now: &format!("2026-01-01T00:00:0{second}Z"),
                    versions: None,
                };
                if how == 4 {
                    live = apply(&writer, live.as_ref(), &new, true).ok();
                    continue;
                }
                prop_assert!(object_type.complete(&mut new));
                let text = match &live {
                    None => managed_fields_after_create(&writer, &new),
                    Some(live) => list(live).and_then(|list| {
                        managed_fields_after_update(&writer, list.as_bytes(), live, &new).map(Cow::into_owned)
                    }),
                };
                let parsed = update_managed_fields(&writer, live.as_ref(), new);
                prop_assert_eq!(text.map(|text| String::from_utf8(text).expect("UTF-8")), list(&parsed));
                live = Some(parsed);
            }
        }
    }
}
