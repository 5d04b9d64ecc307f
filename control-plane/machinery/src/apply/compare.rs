//! What changed between two objects, as three sets of fields.
//!
//! Upstream: `vendor/sigs.k8s.io/structured-merge-diff/v6/typed/compare.go`.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use super::field_set::{Entry, FieldSet};
use super::path::PathElement;
use super::shape::{Shape, TypeRef, shape_beside};
use crate::lookup::{member, same};
use crate::status::{MAX_SHOWN_BYTES, shown};

/// The difference between two objects, as the sets of removed, modified and added fields. No field is in more than one set.
#[derive(Clone, Debug, Default)]
pub(super) struct Comparison {
    pub(super) removed: FieldSet,
    pub(super) modified: FieldSet,
    pub(super) added: FieldSet,
}

impl Comparison {
    /// Returns the comparison without the fields in `reset` and without the fields nested below them.
    pub(super) fn without(self, reset: &FieldSet) -> Comparison {
        if reset.is_empty() {
            return self;
        }
        Comparison {
            removed: self.removed.recursive_difference(reset),
            modified: self.modified.recursive_difference(reset),
            added: self.added.recursive_difference(reset),
        }
    }

    /// Returns this comparison without the fields in `set`. Fields that are nested below those fields are kept.
    pub(super) fn less(self, set: &FieldSet) -> Comparison {
        Comparison {
            removed: self.removed.difference(set),
            modified: self.modified.difference(set),
            added: self.added.difference(set),
        }
    }
}

/// Compares `old` with `new` and returns the added, removed and modified fields.
///
/// # Errors
///
/// Fails if an item of an associative list has no valid key.
pub(super) fn compare(node: impl TypeRef, old: &Value, new: &Value) -> Result<Comparison, String> {
    let found = compare_values(node, Some(old), Some(new))?;
    Ok(Comparison { removed: found.removed.below, modified: found.modified.below, added: found.added.below })
}

/// The fields that were removed, modified or added at one path of an object and below it. The parent `Diff` stores this one under the last
/// element of that path, so that no full path has to be built.
#[derive(Default)]
struct Diff {
    removed: Entry,
    modified: Entry,
    added: Entry,
}

/// The fields that were removed, modified or added within one map or list, grouped by the map entry or list item that they belong to.
#[derive(Default)]
struct ChildDiffs {
    removed: Vec<(PathElement, Entry)>,
    modified: Vec<(PathElement, Entry)>,
    added: Vec<(PathElement, Entry)>,
}

impl ChildDiffs {
    fn take(&mut self, element: PathElement, found: Diff) {
        for (all, entry) in [(&mut self.removed, found.removed), (&mut self.modified, found.modified)] {
            if entry.is_there() {
                all.push((element.clone(), entry));
            }
        }
        if found.added.is_there() {
            self.added.push((element, found.added));
        }
    }

    fn into_diff(self) -> Diff {
        let [removed, modified, added] = [self.removed, self.modified, self.added]
            .map(|entries| Entry { member: false, below: FieldSet::new(entries) });
        Diff { removed, modified, added }
    }
}

impl Diff {
    /// Marks the field that this `Diff` describes, and not the fields nested in it, as added, removed or modified. It is added if `old` is
    /// `None`, and removed if `new` is `None`.
    fn mark(&mut self, old: Option<&Value>, new: Option<&Value>) {
        let entry = match (old, new) {
            (None, _) => &mut self.added,
            (_, None) => &mut self.removed,
            _ => &mut self.modified,
        };
        entry.member = true;
    }
}

fn compare_values(node: impl TypeRef, old: Option<&Value>, new: Option<&Value>) -> Result<Diff, String> {
    // Most of two objects is equal; nothing below an equal location has changed.
    if is_same(old, new) { Ok(Diff::default()) } else { changed_field(node, old, new) }
}

/// Computes which fields were added, removed or modified at one position of an object and below it. `old` and `new` are the values at that
/// position, and are known to differ.
fn changed_field(node: impl TypeRef, old: Option<&Value>, new: Option<&Value>) -> Result<Diff, String> {
    let shapes = [shape_beside(node, old, new), shape_beside(node, new, old)];
    let has_children = !empty(old) || !empty(new);
    // A value without a schema can change its shape. It is then modified, and the keys of a map come or go with it.
    let below = if has_children && shapes.contains(&Shape::Map { atomic: false }) {
        Some(entries(node, old, new)?)
    } else if has_children && shapes.contains(&Shape::List { atomic: false }) {
        Some(items(node, old, new)?)
    } else {
        None
    };
    let is_leaf = below.is_none() || shapes[0] != shapes[1];
    let mut found = below.unwrap_or_default();
    if is_leaf || old.is_none() || new.is_none() {
        found.mark(old, new);
    }
    Ok(found)
}

fn entries(node: impl TypeRef, old: Option<&Value>, new: Option<&Value>) -> Result<Diff, String> {
    let nothing = Map::new();
    let old = old.and_then(Value::as_object).unwrap_or(&nothing);
    let new = new.and_then(Value::as_object).unwrap_or(&nothing);
    let added = new.keys().filter(|key| member(old, key).is_none());
    let mut all = ChildDiffs::default();
    for key in old.keys().chain(added) {
        let (before, after) = (member(old, key), member(new, key));
        if !is_same(before, after) {
            let element = PathElement::Field(key.clone());
            let found = changed_field(node.entry(key), before, after).map_err(|error| within(&element, &error))?;
            all.take(element, found);
        }
    }
    Ok(all.into_diff())
}

fn items(node: impl TypeRef, old: Option<&Value>, new: Option<&Value>) -> Result<Diff, String> {
    let mut by_element: BTreeMap<PathElement, (Vec<&Value>, Vec<&Value>)> = BTreeMap::new();
    for (index, item) in super::merge::list(old).iter().enumerate() {
        let element = name(node, index, item)?;
        by_element.entry(element).or_default().0.push(item);
    }
    for (index, item) in super::merge::list(new).iter().enumerate() {
        let element = name(node, index, item)?;
        by_element.entry(element).or_default().1.push(item);
    }
    let mut all = ChildDiffs::default();
    for (element, (before, after)) in by_element {
        let found = one(node.item(), &before, &after).map_err(|error| within(&element, &error))?;
        all.take(element, found);
    }
    Ok(all.into_diff())
}

/// Compares the items of a keyed list that have one particular key, `before` and `after` a change. If several items have that key, they are
/// treated as one indivisible field.
fn one(node: impl TypeRef, before: &[&Value], after: &[&Value]) -> Result<Diff, String> {
    let (first, then) = (before.first().copied(), after.first().copied());
    // Duplicates count as one field: it goes where single items take their place, and the other way round.
    match (before, after) {
        ([] | [_], [] | [_]) => compare_values(node, first, then),
        ([_, _, ..], [_, _, ..]) => {
            let mut found = Diff::default();
            found.modified.member = before != after;
            Ok(found)
        }
        ([_, _, ..], _) => {
            let mut found = compare_values(node, None, then)?;
            found.removed.member = true;
            Ok(found)
        }
        _ => {
            let mut found = compare_values(node, first, None)?;
            found.added.member = true;
            Ok(found)
        }
    }
}

fn name(node: impl TypeRef, index: usize, item: &Value) -> Result<PathElement, String> {
    node.element(item).map_err(|error| format!(": element {index}: {error}"))
}

/// Prefixes an error message with `element`, the field or list item inside which the error occurred.
fn within(element: &PathElement, error: &str) -> String {
    shown(format_args!("{element}{error}"), MAX_SHOWN_BYTES)
}

fn is_same(old: Option<&Value>, new: Option<&Value>) -> bool {
    match (old, new) {
        (Some(old), Some(new)) => same(old, new),
        _ => old.is_none() && new.is_none(),
    }
}

fn empty(value: Option<&Value>) -> bool {
    match value {
        None | Some(Value::Null) => true,
        Some(Value::Array(items)) => items.is_empty(),
        Some(Value::Object(map)) => map.is_empty(),
        _ => false,
    }
}
