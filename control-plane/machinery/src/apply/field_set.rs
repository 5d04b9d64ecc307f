//! Sets of fields, stored as trees, with the set operations that field ownership needs and their conversion to and from `fieldsV1`.
//!
//! Each level of a tree is a sorted list, because most levels have only one or two entries, and a set has about as many levels as its
//! object has fields.
//!
//! Upstream: `vendor/sigs.k8s.io/structured-merge-diff/v6/fieldpath/set.go`.

mod text;

use serde_json::{Map, Value};

use super::path::PathElement;
use super::shape::TypeRef;
use crate::lookup::member;
use crate::status::escape_html;

/// A set of field paths, as in `managedFields`, stored as a tree. A field can be in the set itself, can have nested fields that are in the
/// set, or both.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FieldSet(Vec<(PathElement, Entry)>);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) member: bool,
    pub(super) below: FieldSet,
}

impl Entry {
    pub(super) fn is_there(&self) -> bool {
        self.member || !self.below.is_empty()
    }
}

impl FieldSet {
    /// Builds a set from paths that consist only of field names.
    pub fn of_fields(paths: &[&[&str]]) -> FieldSet {
        let mut set = FieldSet::default();
        for path in paths {
            let path: Vec<PathElement> = path.iter().map(|name| PathElement::Field((*name).to_owned())).collect();
            set.insert(&path);
        }
        set
    }

    /// Adds the field at `path`. The empty path is ignored, because nobody owns the whole object.
    pub(super) fn insert(&mut self, path: &[PathElement]) {
        if let Some((last, parents)) = path.split_last() {
            let mut set = self;
            for parent in parents {
                set = &mut set.entry(parent.clone()).below;
            }
            set.entry(last.clone()).member = true;
        }
    }

    /// Builds a field set from `entries`, which may be in any order. If a path element occurs more than once, the set contains that element
    /// itself but none of the fields nested below it.
    pub(super) fn new(mut entries: Vec<(PathElement, Entry)>) -> FieldSet {
        entries.sort_by(|(a, _), (b, _)| a.cmp(b));
        entries.dedup_by(|(element, _), (first, entry)| {
            let same = element == first;
            if same {
                *entry = Entry { member: true, below: FieldSet::default() };
            }
            same
        });
        entries.shrink_to_fit();
        FieldSet(entries)
    }

    fn find(&self, element: &PathElement) -> Result<usize, usize> {
        self.0.binary_search_by(|(known, _)| known.cmp(element))
    }

    fn entry(&mut self, element: PathElement) -> &mut Entry {
        let location = match self.find(&element) {
            Ok(location) => location,
            Err(location) => {
                self.0.insert(location, (element, Entry::default()));
                location
            }
        };
        &mut self.0[location].1
    }

    /// Finds the entry of the field `name` by linear search, which suits small sets.
    pub(super) fn field(&self, name: &str) -> Option<&Entry> {
        let is_it = |element: &PathElement| matches!(element, PathElement::Field(field) if field == name);
        let found = self.0.iter().find(|(element, _)| is_it(element));
        found.map(|(_, entry)| entry)
    }

    pub(super) fn get(&self, element: &PathElement) -> Option<&Entry> {
        self.find(element).ok().map(|location| &self.0[location].1)
    }

    pub fn is_empty(&self) -> bool {
        self.0.iter().all(|(_, entry)| !entry.member && entry.below.is_empty())
    }

    /// Returns whether the set contains the field at `path`.
    pub fn contains(&self, path: &[PathElement]) -> bool {
        match path {
            [] => false,
            [last] => self.get(last).is_some_and(|entry| entry.member),
            [first, rest @ ..] => self.get(first).is_some_and(|entry| entry.below.contains(rest)),
        }
    }

    pub(super) fn union(self, other: FieldSet) -> FieldSet {
        if self.0.is_empty() {
            return other;
        }
        if other.0.is_empty() {
            return self;
        }
        let mut all = Vec::with_capacity(self.0.len().max(other.0.len()));
        let mut theirs = other.0.into_iter().peekable();
        for (element, mut ours) in self.0 {
            while let Some(less) = theirs.next_if(|(other, _)| *other < element) {
                all.push(less);
            }
            if let Some((_, same)) = theirs.next_if(|(other, _)| *other == element) {
                ours.member |= same.member;
                ours.below = ours.below.union(same.below);
            }
            all.push((element, ours));
        }
        all.extend(theirs);
        FieldSet(all)
    }

    pub(super) fn intersection(&self, other: &FieldSet) -> FieldSet {
        let entries = self.0.iter().filter_map(|(element, ours)| {
            let theirs = other.get(element)?;
            let common = Entry { member: ours.member && theirs.member, below: ours.below.intersection(&theirs.below) };
            common.is_there().then(|| (element.clone(), common))
        });
        FieldSet(entries.collect())
    }

    /// Returns the fields of this set that are not in `other`. If `other` contains a field, only that field itself is removed, and the
    /// fields nested below it are kept.
    pub(super) fn difference(self, other: &FieldSet) -> FieldSet {
        self.reduced(other, |ours, theirs| Entry {
            member: ours.member && !theirs.member,
            below: ours.below.difference(&theirs.below),
        })
    }

    /// Returns the fields of this set that are neither in `other` nor nested below a field of `other`.
    pub(super) fn recursive_difference(self, other: &FieldSet) -> FieldSet {
        self.reduced(other, |ours, theirs| {
            if theirs.member {
                Entry::default()
            } else {
                Entry { member: ours.member, below: ours.below.recursive_difference(&theirs.below) }
            }
        })
    }

    /// Returns this field set with each entry that `other` also has replaced by the result of `left`. `left` receives both entries and
    /// returns the part to keep, and the entry is dropped if that part is empty. Entries that `other` lacks are kept unchanged.
    fn reduced(self, other: &FieldSet, left: impl Fn(Entry, &Entry) -> Entry) -> FieldSet {
        if self.0.is_empty() || other.0.is_empty() {
            return self;
        }
        let entries = self.0.into_iter().filter_map(|(element, ours)| {
            let ours = match other.get(&element) {
                Some(theirs) => left(ours, theirs),
                None => ours,
            };
            ours.is_there().then_some((element, ours))
        });
        FieldSet(entries.collect())
    }

    /// Returns a copy of this field set that also contains the parents of its fields. A parent is added only if the schema declares it as a
    /// field of a struct. `node` is the schema type that the set's paths start from.
    pub(super) fn with_named_fields(&self, node: impl TypeRef) -> FieldSet {
        let entries = self.0.iter().map(|(element, ours)| {
            let named = matches!(element, PathElement::Field(name) if node.declares(name));
            let entry = Entry {
                member: ours.member || (named && !ours.below.is_empty()),
                below: ours.below.with_named_fields(node.child(element)),
            };
            (element.clone(), entry)
        });
        FieldSet(entries.collect())
    }

    /// Calls `see` with the path of every member, visiting the members of a level before those below it.
    pub(super) fn visit(&self, see: &mut impl FnMut(&[&PathElement])) {
        self.visit_below(&mut Vec::new(), see);
    }

    fn visit_below<'s>(&'s self, path: &mut Vec<&'s PathElement>, see: &mut impl FnMut(&[&PathElement])) {
        for (element, _) in self.0.iter().filter(|(_, entry)| entry.member) {
            path.push(element);
            see(path);
            path.pop();
        }
        for (element, entry) in &self.0 {
            path.push(element);
            entry.below.visit_below(path, see);
            path.pop();
        }
    }

    /// Returns the set as JSON in the `fieldsV1` format.
    pub fn to_json(&self) -> Value {
        self.json_below(false)
    }

    /// Converts this set of the fields nested in one parent field to the `fieldsV1` JSON format. `is_member` says whether the parent field
    /// itself is in the whole set too. If it is, and this set is not empty, the JSON gets a `.` key to show that.
    fn json_below(&self, is_member: bool) -> Value {
        if self.is_empty() {
            return Value::Object(Map::new());
        }
        let mut map = Map::with_capacity(self.0.len() + usize::from(is_member));
        if is_member {
            map.insert(".".to_owned(), Value::Object(Map::new()));
        }
        for (element, entry) in self.0.iter().filter(|(_, entry)| entry.is_there()) {
            map.insert(element.encode(), entry.below.json_below(entry.member));
        }
        Value::Object(map)
    }

    /// Parses a set from `fieldsV1`.
    ///
    /// # Errors
    ///
    /// Fails if a path element is malformed.
    pub fn from_json(value: &Value) -> Result<FieldSet, String> {
        let mut entries = Vec::new();
        for (key, inner) in value.as_object().into_iter().flatten() {
            if key == "." {
                continue;
            }
            let Some(element) = PathElement::decode(key)? else {
                continue;
            };
            let below = FieldSet::from_json(inner)?;
            // An element without anything below it is a member itself.
            let member = below.is_empty() || inner.get(".").is_some();
            entries.push((element, Entry { member, below }));
        }
        Ok(FieldSet::new(entries))
    }
}

/// Returns the `fieldsV1` subtree below a path element. The key of a list item is also looked up in HTML-escaped form, because upstream's
/// JSON encoder writes it that way.
pub(super) fn below<'f>(fields: &'f Value, element: &PathElement) -> Option<&'f Value> {
    match element {
        PathElement::Field(name) => below_field(fields, name),
        _ => {
            let (fields, key) = (fields.as_object()?, element.encode());
            member(fields, &key).or_else(|| member(fields, &escape_html(key)))
        }
    }
}

/// Returns the `fieldsV1` subtree below the field `name`.
pub(super) fn below_field<'f>(fields: &'f Value, name: &str) -> Option<&'f Value> {
    let fields = fields.as_object()?;
    if fields.len() > 16 {
        return fields.get(&["f:", name].concat());
    }
    let mut all = fields.iter();
    let found = all.find(|(key, _)| key.strip_prefix("f:") == Some(name));
    found.map(|(_, below)| below)
}

/// Returns whether the field set contains a field itself, and not only fields nested in it. `below` is the field's value in `fieldsV1`. The
/// field is in the set if that value is an empty object or has the key `.`.
pub(super) fn is_member(below: &Value) -> bool {
    below.as_object().is_some_and(|below| below.is_empty() || below.contains_key("."))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    type Paths = BTreeSet<Vec<PathElement>>;

    fn paths() -> impl Strategy<Value = Paths> {
        let element = prop_oneof!["[ab]".prop_map(PathElement::Field), (0i64..2).prop_map(PathElement::Index),];
        proptest::collection::btree_set(proptest::collection::vec(element, 1..4), 0..8)
    }

    fn set(paths: &Paths) -> FieldSet {
        let mut set = FieldSet::default();
        paths.iter().for_each(|path| set.insert(path));
        set
    }

    fn members(set: &FieldSet) -> Paths {
        let mut paths = Paths::new();
        set.visit(&mut |path| {
            paths.insert(path.iter().copied().cloned().collect());
        });
        paths
    }

    proptest! {
        /// Tests that a field set behaves as a set of paths, and round-trips through its JSON form.
        #[test]
        fn union_intersection_and_difference_of_managed_field_sets_match_those_of_plain_path_sets(a in paths(), b in paths()) {
            let (x, y) = (set(&a), set(&b));
            prop_assert_eq!(members(&x), a.clone());
            prop_assert_eq!(members(&x.clone().union(y.clone())), a.union(&b).cloned().collect::<Paths>());
            prop_assert_eq!(members(&x.intersection(&y)), a.intersection(&b).cloned().collect::<Paths>());
            prop_assert_eq!(members(&x.clone().difference(&y)), a.difference(&b).cloned().collect::<Paths>());
            let above = |path: &Vec<PathElement>| b.iter().any(|other| path.starts_with(other));
            let left: Paths = a.iter().filter(|path| !above(path)).cloned().collect();
            prop_assert_eq!(members(&x.clone().recursive_difference(&y)), left);
            prop_assert_eq!(FieldSet::from_json(&x.to_json()), Ok(x));
        }
    }

    #[test]
    fn list_item_key_in_managed_fields_is_found_whether_or_not_its_json_has_html_escapes() {
        let keys = [r#"k:{"name":"a&b"}"#, r#"k:{"name":"a\u0026b"}"#];
        let element = PathElement::decode(keys[0]).expect("valid").expect("a key");
        for key in keys {
            assert!(below(&json!({key: {}}), &element).is_some(), "{key}");
        }
    }

    #[test]
    fn field_set_round_trips_through_its_fields_v1_json() {
        let stored = json!({"f:metadata": {"f:labels": {".": {}, "f:a:b": {}}},
            "f:spec": {"f:ports": {"k:{\"port\":80,\"protocol\":\"TCP\"}": {".": {}, "f:port": {}}},
                "f:set": {"v:\"x\"": {}, "v:3": {}}}});
        let set = FieldSet::from_json(&stored).expect("valid");
        assert_eq!(set.to_json(), stored);
        let mut shown = Vec::new();
        set.visit(&mut |path| shown.push(crate::apply::path::show(path)));
        assert_eq!(
            shown,
            [
                ".metadata.labels",
                ".metadata.labels.a:b",
                ".spec.ports[port=80,protocol=\"TCP\"]",
                ".spec.ports[port=80,protocol=\"TCP\"].port",
                ".spec.set[=3]",
                ".spec.set[=\"x\"]",
            ]
        );
        assert!(FieldSet::from_json(&json!({"bad": {}})).is_err());
        assert_eq!(FieldSet::from_json(&json!({"z:future": {}})), Ok(FieldSet::default()));
    }
}
