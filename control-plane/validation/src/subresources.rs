//! The subresources through which clients change a part of an object. Each has one table entry and one small file of rules.
//!
//! An entry lists the fields that the client may change. Everything else keeps its old value, whatever the client sends, so that permission
//! for a subresource is permission for exactly those fields. `status` has no entry: every kind has it, its rules are the kind's own, and
//! the strategy options say which metadata it may change.

use api_machinery::{FieldError, FieldPath, ObjectExt, ObjectMutExt, Timestamp, member_mut};
use features::Features;
use serde_json::{Map, Value};

use super::checks::Errors;
use super::values::get_mut;
use super::{certificate_signing_request, ephemeral_containers, namespace, resize};

/// The names of all metadata fields that clients can change in an update.
pub(crate) const METADATA: &[&str] = &["annotations", "finalizers", "labels", "ownerReferences"];

/// The wildcard in a field path that stands for every element of a list.
const EACH: &str = "*";

/// The preparation and validation that are specific to one subresource.
pub trait SubresourceStrategy: Send + Sync {
    /// Sets the server-owned fields of an object that is updated through this subresource. All fields that the subresource may not change
    /// have already been reset to their values in the old object.
    fn prepare(&self, _object: &mut Value, _old: &Value, _now: Timestamp, _features: Features) {}

    fn validate(&self, object: &Value, old: &Value, features: Features, errors: &mut Errors);
}

/// The fields that clients may change through one subresource.
pub struct SubresourceUpdate {
    group: &'static str,
    plural: &'static str,
    subresource: &'static str,
    fields: &'static [&'static [&'static str]],
    /// The metadata fields that an update through this subresource cannot change, so that they keep their old values.
    keeps: &'static [&'static str],
    pub strategy: &'static dyn SubresourceStrategy,
}

const TABLE: &[SubresourceUpdate] = &[
    SubresourceUpdate {
        group: "",
        plural: "namespaces",
        subresource: "finalize",
        fields: &[&["spec", "finalizers"]],
        keeps: &[],
        strategy: &namespace::Finalize,
    },
    SubresourceUpdate {
        group: "",
        plural: "pods",
        subresource: "ephemeralcontainers",
        fields: &[&["spec", "ephemeralContainers"]],
        keeps: METADATA,
        strategy: &ephemeral_containers::EphemeralContainers,
    },
    SubresourceUpdate {
        group: "",
        plural: "pods",
        subresource: "resize",
        fields: &[
            &["spec", "containers", EACH, "resources"],
            &["spec", "containers", EACH, "resizePolicy"],
            &["spec", "initContainers", EACH, "resources"],
            &["spec", "initContainers", EACH, "resizePolicy"],
            &["spec", "resources"],
            &["spec", "volumes"],
        ],
        keeps: METADATA,
        strategy: &resize::Resize,
    },
    SubresourceUpdate {
        group: "certificates.k8s.io",
        plural: "certificatesigningrequests",
        subresource: "approval",
        fields: &[&["status", "conditions"]],
        keeps: &[],
        strategy: &certificate_signing_request::Approval,
    },
];

/// Looks up the fields that a subresource may change.
pub fn subresource_update_for(group: &str, plural: &str, subresource: &str) -> Option<&'static SubresourceUpdate> {
    let named =
        |part: &&SubresourceUpdate| part.group == group && part.plural == plural && part.subresource == subresource;
    TABLE.iter().find(named)
}

impl SubresourceUpdate {
    /// Returns the old object with the fields that this subresource may change taken from `requested`.
    pub fn of(&self, requested: &Value, old: &Value, errors: &mut Errors) -> Value {
        let mut object = with_members(requested.clone(), old, &[], self.keeps);
        let mut lists: Vec<(&[&str], bool)> = Vec::new();
        for path in self.fields {
            let Some(at) = path.iter().position(|step| *step == EACH) else {
                copy_field(&mut object, requested, path);
                continue;
            };
            let (list, field) = (&path[..at], &path[at + 1..]);
            let known = lists.iter().find(|(known, _)| *known == list);
            let alike = known.map(|(_, alike)| *alike).unwrap_or_else(|| {
                let alike = self.same_elements(list, requested, old, errors);
                lists.push((list, alike));
                alike
            });
            let elements = get_mut(&mut object, list).and_then(Value::as_array_mut);
            if alike && let Some(elements) = elements {
                for (element, requested) in elements.iter_mut().zip(requested.list(list)) {
                    copy_field(element, requested, field);
                }
            }
        }
        object
    }

    /// Checks that an update through a subresource does not add, remove, rename or reorder the elements of the list at the path `list`.
    /// Returns whether the check passed, because only then can the old and new elements be paired.
    fn same_elements(&self, list: &[&str], requested: &Value, old: &Value, errors: &mut Errors) -> bool {
        let (new, old) = (requested.list(list), old.list(list));
        let (name, path) = (list.last().copied().unwrap_or_default(), list.join("."));
        let path = FieldPath::root(&path);
        let reject = |path: &FieldPath<'_>, what: &str| {
            let detail = format!("{name} may not be {what} on {}", self.subresource);
            FieldError::forbidden(path, detail)
        };
        if new.len() != old.len() {
            errors.push(reject(&path, "added or removed"));
            return false;
        }
        let before = errors.len();
        for (i, (new, old)) in new.iter().zip(old).enumerate() {
            if new.text(&["name"]) != old.text(&["name"]) {
                errors.push(reject(&path.index(i).child("name"), "renamed or reordered"));
            }
        }
        errors.len() == before
    }
}

/// Returns a copy of `old` in which `metadata` and the top-level fields `names` are taken from `requested`. The metadata fields listed in
/// `keeps` keep their old values.
pub fn with_members(mut requested: Value, old: &Value, names: &[&str], keeps: &[&str]) -> Value {
    let members = requested.map_mut(&[]);
    let mut object = Map::with_capacity(members.len());
    for (name, before) in old.as_object().into_iter().flatten() {
        let value = match member_mut(members, name) {
            _ if name == "metadata" || names.contains(&name.as_str()) => Value::Null,
            // To compare costs less than to clone.
            Some(after) if is_identical(after, before) => after.take(),
            _ => before.clone(),
        };
        object.insert(name.clone(), value);
    }
    let mut object = Value::Object(object);
    for &name in ["metadata"].iter().chain(names) {
        match member_mut(members, name).filter(|value| !value.is_null()) {
            Some(value) => object.set(&[name], value.take()),
            None => drop(object.remove_field(&[name])),
        }
    }
    for field in keeps {
        copy_field(&mut object, old, &["metadata", field]);
    }
    object
}

/// Returns whether two values are equal and have all their members in the same order.
fn is_identical(one: &Value, other: &Value) -> bool {
    match (one, other) {
        (Value::Object(one), Value::Object(other)) => {
            one.len() == other.len() && one.iter().zip(other).all(|(a, b)| a.0 == b.0 && is_identical(a.1, b.1))
        }
        (Value::Array(one), Value::Array(other)) => {
            one.len() == other.len() && one.iter().zip(other).all(|(a, b)| is_identical(a, b))
        }
        _ => one == other,
    }
}

/// Copies the field at `path` from another object, or removes it if that object lacks it.
pub fn copy_field(object: &mut Value, from: &Value, path: &[&str]) {
    match from.field(path) {
        Some(value) if object.field(path).is_some_and(|own| is_identical(own, value)) => {}
        Some(value) => object.set(path, value.clone()),
        None => drop(object.remove_field(path)),
    }
}

#[cfg(test)]
mod tests {
    use api_machinery::KindTable;
    use serde_json::json;

    use super::*;

    #[test]
    fn subresources_that_update_part_of_an_object_exist_and_have_that_objects_kind() {
        let kinds = KindTable::of(Features::NEWEST);
        for part in TABLE {
            let kind = kinds.group_resource(part.group, part.plural).expect(part.plural);
            let row = kind.subresource(part.subresource).expect(part.subresource);
            assert_eq!(row.kind, kind.kind, "{}", part.subresource);
        }
    }

    #[test]
    fn subresource_update_changes_only_the_fields_that_belong_to_the_subresource() {
        let pod = |image: &str, cpu: &str, label: &str| {
            json!({"metadata": {"name": "p", "labels": {"a": label}}, "status": {"phase": label},
                "spec": {"nodeName": label, "containers": [{"name": "c", "image": image, "resources": {"limits": {"cpu": cpu}}}]}})
        };
        let resize = subresource_update_for("", "pods", "resize").expect("a row");
        let mut errors = Errors::new();
        let changed = resize.of(&pod("new", "2", "new"), &pod("old", "1", "old"), &mut errors);
        assert_eq!((changed, errors.len()), (pod("old", "2", "old"), 0));
    }

    #[test]
    fn pod_resize_rejects_added_removed_or_reordered_containers() {
        let pod = |names: &[&str]| {
            let containers: Vec<Value> =
                names.iter().map(|name| json!({"name": name, "resources": {"a": names.len()}})).collect();
            json!({"spec": {"containers": containers}})
        };
        let resize = subresource_update_for("", "pods", "resize").expect("a row");
        for (requested, expect) in [
            (
                pod(&["b", "a"]),
                vec![
                    "spec.containers[0].name: Forbidden: containers may not be renamed or reordered on resize",
                    "spec.containers[1].name: Forbidden: containers may not be renamed or reordered on resize",
                ],
            ),
            (pod(&["a"]), vec!["spec.containers: Forbidden: containers may not be added or removed on resize"]),
        ] {
            let (old, mut errors) = (pod(&["a", "b"]), Errors::new());
            assert_eq!(resize.of(&requested, &old, &mut errors), old);
            let texts: Vec<String> = errors.iter().map(ToString::to_string).collect();
            assert_eq!(texts, expect);
        }
    }
}
