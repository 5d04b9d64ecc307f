//! Reading and writing the metadata of an object that is a JSON value.

use serde_json::{Map, Value};

use super::{PartialMeta, Str};
use crate::lookup::{member, member_mut, slot};

/// Read accessors for the fields and metadata of a JSON object. They return empty values for fields that are not set.
pub trait ObjectExt {
    /// Returns the value at a path of field names.
    fn field(&self, path: &[&str]) -> Option<&Value>;

    /// Returns the string at `path`, or an empty string if there is none.
    fn text(&self, path: &[&str]) -> &str {
        self.field(path).and_then(Value::as_str).unwrap_or_default()
    }

    /// Returns the integer at `path`, if there is one.
    fn number(&self, path: &[&str]) -> Option<i64> {
        self.field(path).and_then(Value::as_i64)
    }

    /// Returns the boolean at `path`, or `false` if it is not set.
    fn flag(&self, path: &[&str]) -> bool {
        self.field(path).and_then(Value::as_bool).unwrap_or_default()
    }

    /// Returns the elements of the list at `path`, or an empty slice if there is no list.
    fn list(&self, path: &[&str]) -> &[Value] {
        self.field(path).and_then(Value::as_array).map_or(&[], Vec::as_slice)
    }

    /// Returns the map at `path`, if there is one.
    fn map(&self, path: &[&str]) -> Option<&Map<String, Value>> {
        self.field(path).and_then(Value::as_object)
    }

    fn api_version(&self) -> &str {
        self.text(&["apiVersion"])
    }

    fn kind(&self) -> &str {
        self.text(&["kind"])
    }

    fn name(&self) -> &str {
        self.text(&["metadata", "name"])
    }

    fn namespace(&self) -> &str {
        self.text(&["metadata", "namespace"])
    }

    fn uid(&self) -> &str {
        self.text(&["metadata", "uid"])
    }

    fn resource_version(&self) -> &str {
        self.text(&["metadata", "resourceVersion"])
    }

    fn generation(&self) -> i64 {
        self.number(&["metadata", "generation"]).unwrap_or_default()
    }

    fn labels(&self) -> Option<&Map<String, Value>> {
        self.map(&["metadata", "labels"])
    }

    fn label(&self, key: &str) -> Option<&str> {
        self.labels()?.get(key)?.as_str()
    }

    fn annotations(&self) -> Option<&Map<String, Value>> {
        self.map(&["metadata", "annotations"])
    }

    fn annotation(&self, key: &str) -> Option<&str> {
        self.annotations()?.get(key)?.as_str()
    }

    fn finalizers(&self) -> impl Iterator<Item = &str> {
        self.list(&["metadata", "finalizers"]).iter().filter_map(Value::as_str)
    }

    fn owner_references(&self) -> &[Value] {
        self.list(&["metadata", "ownerReferences"])
    }

    fn creation_timestamp(&self) -> &str {
        self.text(&["metadata", "creationTimestamp"])
    }

    fn deletion_timestamp(&self) -> Option<&str> {
        Some(self.text(&["metadata", "deletionTimestamp"])).filter(|t| !t.is_empty())
    }

    fn is_being_deleted(&self) -> bool {
        self.deletion_timestamp().is_some()
    }
}

impl ObjectExt for Value {
    fn field(&self, path: &[&str]) -> Option<&Value> {
        path.iter().try_fold(self, |value, step| member(value.as_object()?, step)).filter(|value| !value.is_null())
    }
}

/// Methods that change the fields of a JSON object.
pub trait ObjectMutExt {
    /// Returns the map at `path`, creating it if it is missing. A value that is not a map is replaced.
    fn map_mut(&mut self, path: &[&str]) -> &mut Map<String, Value>;

    /// Sets the field at `path` to `value`.
    fn set(&mut self, path: &[&str], value: impl Into<Value>) {
        if let Some((last, parents)) = path.split_last() {
            *slot(self.map_mut(parents), last) = value.into();
        }
    }

    /// Sets the field at `path` unless it has a value. Does nothing if a parent is missing.
    fn set_default(&mut self, path: &[&str], value: impl Into<Value>);

    /// Removes the field at `path` and returns its value.
    fn remove_field(&mut self, path: &[&str]) -> Option<Value>;
}

impl ObjectMutExt for Value {
    fn map_mut(&mut self, path: &[&str]) -> &mut Map<String, Value> {
        if !self.is_object() {
            *self = Value::Object(Map::new());
        }
        let map = self.as_object_mut().expect("made an object above");
        match path.split_first() {
            None => map,
            Some((first, rest)) => slot(map, first).map_mut(rest),
        }
    }

    fn set_default(&mut self, path: &[&str], value: impl Into<Value>) {
        let Some((last, parents)) = path.split_last() else {
            return;
        };
        if let Some(map) = existing(self, parents) {
            let slot = slot(map, last);
            if slot.is_null() {
                *slot = value.into();
            }
        }
    }

    fn remove_field(&mut self, path: &[&str]) -> Option<Value> {
        let (last, parents) = path.split_last()?;
        let map = existing(self, parents)?;
        member(map, last)?;
        map.shift_remove(*last)
    }
}

/// Returns the map at `path` if it exists, without creating it.
fn existing<'v>(value: &'v mut Value, path: &[&str]) -> Option<&'v mut Map<String, Value>> {
    path.iter().try_fold(value.as_object_mut()?, |map, step| member_mut(map, step)?.as_object_mut())
}

/// Returns the object's owner reference that has `controller: true`, if there is one.
pub fn controller_of(object: &Value) -> Option<&Value> {
    object.owner_references().iter().find(|owner| owner.flag(&["controller"]))
}

impl<'a> PartialMeta<'a> {
    /// Borrows the metadata of an object that is already parsed.
    pub fn of(object: &'a Value) -> PartialMeta<'a> {
        let metadata = object.field(&["metadata"]).unwrap_or(&Value::Null);
        let text = |field: &str| Str::from(metadata.text(&[field]));
        let pairs = |map: Option<&'a Map<String, Value>>| {
            let entries = map.into_iter().flatten();
            entries.map(|(k, v)| (Str::from(k.as_str()), Str::from(v.as_str().unwrap_or_default()))).collect()
        };
        PartialMeta {
            name: text("name"),
            generate_name: text("generateName"),
            namespace: text("namespace"),
            uid: text("uid"),
            resource_version: text("resourceVersion"),
            generation: metadata.number(&["generation"]).unwrap_or_default(),
            creation_timestamp: text("creationTimestamp"),
            deletion_timestamp: object.deletion_timestamp().map(Str::from),
            deletion_grace_period_seconds: metadata.number(&["deletionGracePeriodSeconds"]),
            labels: pairs(metadata.map(&["labels"])),
            annotations: pairs(metadata.map(&["annotations"])),
            finalizers: object.finalizers().map(Str::from).collect(),
            owner_references: object.owner_references().iter().map(super::OwnerReference::of).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn fields_of_a_json_object_can_be_set_defaulted_and_removed_by_path() {
        let mut object = json!({"spec": {"type": null}});
        object.set(&["metadata", "labels", "app"], "web");
        object.set_default(&["spec", "type"], "ClusterIP");
        object.set_default(&["spec", "type"], "NodePort");
        object.set_default(&["status", "phase"], "Pending");
        assert_eq!(object, json!({"spec": {"type": "ClusterIP"}, "metadata": {"labels": {"app": "web"}}}));
        assert_eq!(object.remove_field(&["spec", "type"]), Some(json!("ClusterIP")));
        assert_eq!(object.remove_field(&["spec", "type"]), None);
        assert_eq!(object.label("app"), Some("web"));
    }
}
