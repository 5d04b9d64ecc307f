//! A fast check of whether a write changes only fields that its manager already owns, as most writes do. It builds no field paths.

use serde_json::{Map, Value};

use super::field_set::{FieldSet, below, below_field, is_member};
use super::shape::{Shape, TypeRef};
use crate::lookup::{member, same};

/// How the fields that a write changed relate to the fields that one manager owns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OwnershipChange {
    /// The write changed nothing, or only fields that nobody owns.
    Nothing,
    /// The manager owns every field that the write changed.
    Own,
    /// The manager owns none of the fields that the write changed.
    Foreign,
    /// The write changed both fields that the manager owns and fields that it does not own, or it added or removed a field.
    Mixed,
}

impl OwnershipChange {
    fn and(self, other: OwnershipChange) -> OwnershipChange {
        match (self, other) {
            (OwnershipChange::Nothing, touch) | (touch, OwnershipChange::Nothing) => touch,
            (one, other) if one == other => one,
            _ => OwnershipChange::Mixed,
        }
    }
}

/// The old and new value at one location in an object, with the manager's `fieldsV1` at that location.
#[derive(Clone, Copy)]
pub(super) struct Change<'a, P> {
    pub(super) node: P,
    pub(super) old: &'a Value,
    pub(super) new: &'a Value,
    pub(super) owned: Option<&'a Value>,
    /// The fields that the API server resets on this write. The comparison ignores them and everything below them.
    pub(super) reset: Option<&'a FieldSet>,
    /// The fields that no manager can own. They are ignored, but the fields below them are not.
    pub(super) nobodys: Option<&'a FieldSet>,
}

impl<'a, P: TypeRef> Change<'a, P> {
    /// Returns whether the fields that differ between the old and the new value are owned by the field manager, are not owned by it, or are
    /// a mix of both. The two values must differ.
    pub(super) fn touch(self) -> OwnershipChange {
        let shape = self.node.shape(self.new);
        if self.node.shape(self.old) != shape {
            return OwnershipChange::Mixed;
        }
        match (shape, self.old, self.new) {
            (Shape::Map { atomic: false }, Value::Object(old), Value::Object(new))
                if !old.is_empty() && !new.is_empty() =>
            {
                self.entries(old, new)
            }
            (Shape::List { atomic: false }, Value::Array(old), Value::Array(new))
                if !old.is_empty() && old.len() == new.len() =>
            {
                self.items(old, new)
            }
            (Shape::Map { atomic: false } | Shape::List { atomic: false }, ..) => OwnershipChange::Mixed,
            _ => match self.owned {
                None => OwnershipChange::Foreign,
                Some(fields) if is_member(fields) => OwnershipChange::Own,
                Some(_) => OwnershipChange::Mixed,
            },
        }
    }

    fn entries(self, old: &'a Map<String, Value>, new: &'a Map<String, Value>) -> OwnershipChange {
        let mut touch = OwnershipChange::Nothing;
        let mut came = new.len();
        for (name, before) in old {
            let after = member(new, name);
            came -= usize::from(after.is_some());
            if after.is_some_and(|after| same(before, after)) || self.counts_not(name) {
                continue;
            }
            touch = touch.and(match after {
                Some(after) => self.below(name, before, after).touch(),
                None => OwnershipChange::Mixed,
            });
            if touch == OwnershipChange::Mixed {
                return touch;
            }
        }
        let mut names = new.keys();
        if came > 0 && names.any(|name| member(old, name).is_none() && !self.counts_not(name)) {
            OwnershipChange::Mixed
        } else {
            touch
        }
    }

    fn counts_not(&self, name: &str) -> bool {
        let reset = self.reset.and_then(|set| set.field(name));
        let nobodys = self.nobodys.and_then(|set| set.field(name));
        reset.is_some_and(|entry| entry.member) || nobodys.is_some_and(|entry| entry.member && entry.below.is_empty())
    }

    fn below(&self, name: &str, old: &'a Value, new: &'a Value) -> Self {
        let below = |set: Option<&'a FieldSet>| Some(&set?.field(name)?.below);
        Change {
            node: self.node.entry(name),
            old,
            new,
            owned: self.owned.and_then(|fields| below_field(fields, name)),
            reset: below(self.reset),
            nobodys: below(self.nobodys),
        }
    }

    fn items(self, old: &'a [Value], new: &'a [Value]) -> OwnershipChange {
        let mut touch = OwnershipChange::Nothing;
        for (before, after) in old.iter().zip(new) {
            if same(before, after) {
                continue;
            }
            let names = (self.node.element(before), self.node.element(after));
            let element = match names {
                (Ok(before), Ok(after)) if before == after => after,
                _ => return OwnershipChange::Mixed,
            };
            let change = Change {
                node: self.node.item(),
                old: before,
                new: after,
                owned: self.owned.and_then(|fields| below(fields, &element)),
                reset: None,
                nobodys: None,
            };
            touch = touch.and(change.touch());
        }
        touch
    }
}
