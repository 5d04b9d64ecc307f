//! Keeps the fields that the Rust types do not know when a typed object replaces a stored one.
//!
//! The types are older than the newest Kubernetes. An object can have a newer field although its feature is off, for example after an
//! import.

use bytes::Bytes;
use serde_json::{Value, from_slice};

/// The kinds that have such fields outside their status.
const IN_OBJECT: [&str; 13] = [
    "CSINode",
    "CronJob",
    "DaemonSet",
    "Deployment",
    "DeviceClass",
    "DeviceTaintRule",
    "Job",
    "Pod",
    "PodTemplate",
    "ReplicaSet",
    "ReplicationController",
    "ResourceSlice",
    "StatefulSet",
];
/// The kinds that have such fields in their status.
const IN_STATUS: [&str; 3] = ["Node", "Pod", "ResourceClaim"];

/// Returns whether an update of this kind, or of this subresource of it, could drop a field.
pub(crate) fn are_possible(kind: &str, subresource: &str) -> bool {
    if subresource == "status" { IN_STATUS.contains(&kind) } else { IN_OBJECT.contains(&kind) }
}

/// Returns `new` with the fields that `stored` has and `known` lacks. `known` is `stored` as the types see it. What the writer has removed
/// stays away, with all that was in it.
pub(crate) fn restored(new: &[u8], known: &[u8], stored: &[u8]) -> serde_json::Result<Bytes> {
    let mut new = from_slice(new)?;
    restore(&mut new, &from_slice(known)?, &from_slice(stored)?);
    Ok(new.to_string().into())
}

fn restore(new: &mut Value, known: &Value, stored: &Value) {
    match (new, known, stored) {
        (Value::Object(new), Value::Object(known), Value::Object(stored)) => {
            // The metadata has no unknown fields, and `managedFields` are left out on purpose.
            for (name, stored) in stored.iter().filter(|(name, value)| *name != "metadata" && !value.is_null()) {
                match (new.get_mut(name), known.get(name)) {
                    (Some(new), Some(known)) => restore(new, known, stored),
                    (None, None) => drop(new.insert(name.clone(), stored.clone())),
                    _ => {}
                }
            }
        }
        (Value::Array(new), Value::Array(known), Value::Array(stored)) => {
            let mut left: Vec<_> = known.iter().zip(stored).collect();
            for new in new {
                let is_named_alike = |known: &Value| new.get("name").is_some() && known.get("name") == new.get("name");
                let equal = left.iter().position(|(known, _)| *known == new);
                if let Some(at) = equal.or_else(|| left.iter().position(|(known, _)| is_named_alike(known))) {
                    let (known, stored) = left.remove(at);
                    restore(new, known, stored);
                }
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use api_machinery::{KindTable, Schema, TypeId};
    use serde_json::json;

    use super::*;

    /// Returns whether the field, or one inside it, is missing from `types`. `open` has the enclosing definitions.
    fn is_newer(types: &Schema, holder: TypeId, field: &str, open: &mut Vec<TypeId>) -> bool {
        let schema = Schema::newest();
        let definition = schema.definition(holder);
        // A definition that was only renamed is reached through a known field.
        let known = types.named(definition.name).map(|id| types.definition(id));
        if known.is_some_and(|known| known.field(field).is_none()) {
            return true;
        }
        let inner = definition.field(field).and_then(|field| schema.element_definition(field.ty));
        let Some(inner) = inner.filter(|inner| !open.contains(inner)) else {
            return false;
        };
        open.push(inner);
        let found = schema.definition(inner).fields.iter().any(|field| is_newer(types, inner, field.name, open));
        open.pop();
        found
    }

    #[test]
    fn the_listed_kinds_are_those_with_fields_that_are_newer_than_the_types() {
        let (schema, types) = (Schema::newest(), Schema::of(features::KubernetesVersion::V1_37));
        for kind in KindTable::all().iter().filter(|kind| kind.is_stored()) {
            let Some(id) = schema.kind(&kind.group, "v1", &kind.kind) else {
                continue;
            };
            for subresource in ["", "status"] {
                let fields = schema.definition(id).fields.iter();
                let mut written = fields.filter(|field| (field.name == "status") == (subresource == "status"));
                let expected = written.any(|field| is_newer(types, id, field.name, &mut Vec::new()));
                assert_eq!(are_possible(&kind.kind, subresource), expected, "{} {subresource}", kind.kind);
            }
        }
    }

    #[test]
    fn unknown_fields_follow_their_list_element_and_go_with_it() {
        let stored = json!({"x": 1, "gone": {"x": 2}, "list": [{"name": "a", "x": 3}, {"name": "b", "x": 4}, {"x": 5}, {"x": 6}]});
        let known = json!({"gone": {}, "list": [{"name": "a"}, {"name": "b"}, {}, {}]});
        let mut new = json!({"list": [{"name": "b", "set": true}, {"name": "c"}, {}, {}]});
        restore(&mut new, &known, &stored);
        assert_eq!(
            new,
            json!({"x": 1, "list": [{"name": "b", "set": true, "x": 4}, {"name": "c"}, {"x": 5}, {"x": 6}]})
        );
    }
}
