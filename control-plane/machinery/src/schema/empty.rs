//! Records the empty lists and maps that a client sent, which stored objects never have.
//!
//! Upstream's Go types distinguish `[]` from nil until an object is stored, and so do its validation rules and messages (`Invalid value:
//! []`). Xebec removes empty lists and maps during decoding, so that equal objects have equal values. This module records what was removed,
//! so that it can be put back while the object is validated.

use std::sync::Arc;

use serde_json::{Map, Value};

/// The maximum number of empty lists and maps whose removal during decoding is recorded for one object. The record is used to validate the
/// object as it was sent, and a validation error shows only a few of them.
pub(super) const MAX_EMPTY_FIELDS: usize = 100;

/// The location of an empty list or map that decoding removed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EmptyField {
    /// The path to the empty field, with the innermost step first. It is in that order because the recursive decoder adds each parent as it
    /// returns.
    path: Vec<Step>,
    is_list: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// A path step that is a field name or a map key. All paths that pass through the step share this string, because a map key may be
    /// long.
    Name(Arc<str>),
    Index(usize),
}

impl EmptyField {
    pub(super) fn new(name: &str, is_list: bool) -> Self {
        let path = vec![Step::Name(name.into())];
        EmptyField { path, is_list }
    }

    pub(super) fn within(&mut self, step: Step) {
        self.path.push(step);
    }

    fn holder<'v>(&self, object: &'v mut Value) -> Option<(&'v mut Map<String, Value>, &str)> {
        let (Step::Name(last), parents) = self.path.split_first()? else {
            return None;
        };
        let mut steps = parents.iter().rev();
        let holder = steps.try_fold(object, |value, step| match step {
            Step::Name(name) => value.get_mut(&**name),
            Step::Index(index) => value.get_mut(index),
        });
        Some((holder?.as_object_mut()?, &**last))
    }

    /// Restores this field in `object` as an empty list or map, after decoding has dropped it for being empty. A field that has been set
    /// since then is left alone. In an update, the field is restored only if it had a value in `old`, because otherwise the update has not
    /// changed it.
    pub fn put_back(&self, object: &mut Value, old: Option<&Value>) {
        if old.is_some_and(|old| !self.is_filled(old)) {
            return;
        }
        if let Some((map, name)) = self.holder(object)
            && map.get(name).is_none_or(Value::is_null)
        {
            let empty = if self.is_list { Value::Array(Vec::new()) } else { Value::Object(Map::new()) };
            map.insert(name.to_owned(), empty);
        }
    }

    /// Removes this empty list or map from `object`. Decoding drops empty fields, and they are put back only while the object is validated;
    /// this method drops the field again afterwards. It does nothing if the field is no longer empty.
    pub fn take_out(&self, object: &mut Value) {
        if let Some((map, name)) = self.holder(object)
            && map.get(name).is_some_and(is_empty)
        {
            map.shift_remove(name);
        }
    }

    fn is_filled(&self, old: &Value) -> bool {
        let mut steps = self.path.iter().rev();
        let found = steps.try_fold(old, |value, step| match step {
            Step::Name(name) => value.get(&**name),
            Step::Index(index) => value.get(index),
        });
        found.is_some_and(|value| !value.is_null() && !is_empty(value))
    }
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Array(list) => list.is_empty(),
        Value::Object(map) => map.is_empty(),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::schema::{Form, Schema, decode_reporting_empty};

    #[test]
    fn empty_lists_and_maps_that_decoding_dropped_can_be_put_back_for_validation() {
        let schema = Schema::newest();
        let id = schema.kind("", "v1", "Pod").expect("a kind");
        let mut object = json!({"metadata": {"labels": {}}, "spec": {"volumes": [], "containers": [
            {"name": "a", "args": [], "resources": {"limits": {}}}]}});
        let mut empty = Vec::new();
        decode_reporting_empty(schema, id, &mut object, Form::Complete, &mut empty).expect("fits");
        let places =
            ["/metadata/labels", "/spec/volumes", "/spec/containers/0/args", "/spec/containers/0/resources/limits"];
        let found = |object: &Value| places.map(|place| object.pointer(place).is_some());
        assert_eq!(found(&object), [false; 4]);
        let bare = object.clone();
        empty.iter().for_each(|field| field.put_back(&mut object, None));
        assert_eq!(found(&object), [true; 4]);
        assert_eq!(object["spec"]["volumes"], json!([]));
        empty.iter().for_each(|field| field.take_out(&mut object));
        assert_eq!(object, bare);
        // Only what had something before has changed.
        let old = json!({"spec": {"volumes": [{"name": "v"}], "containers": [{"args": null}]}});
        for field in &empty {
            field.put_back(&mut object, Some(&old));
        }
        assert_eq!(found(&object), [false, true, false, false]);
    }
}
