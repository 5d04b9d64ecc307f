//! Computes the paths from a schema type to selected fields nested in it. The paths are compiled once per kind, so that a write visits only
//! the parts of its object that can hold such a field.

use serde_json::{Map, Value};

use crate::lookup::{member, member_mut};
use crate::schema::{Definition, Schema, Type, TypeId};

/// The names of the struct fields that upstream removes entirely when they become empty because a nested field was dropped for its disabled
/// feature gate.
const REMOVED_IF_EMPTIED: [&str; 1] = ["lifecycle"];

/// A function that selects fields of a schema definition. It returns the name of each selected field, with a value of the type `L` that the
/// caller attaches to it.
type Selection<'s, L> = &'s dyn Fn(&Definition) -> Vec<(&'static str, L)>;

/// The paths from a type to a chosen set of the fields nested in it. Each chosen field carries a caller-defined tag of the type `L`.
#[derive(Debug)]
pub(super) struct FieldPaths<L>(Vec<(&'static str, Step<L>)>);

#[derive(Debug)]
enum Step<L> {
    Selected(L),
    /// The paths to the selected fields continue inside this field, which holds a struct or a list of structs. The variant holds the rest
    /// of those paths, relative to that struct.
    Struct(FieldPaths<L>),
    /// The paths to the selected fields continue inside this field, which holds a map of structs. The variant holds the rest of those
    /// paths, relative to each struct in the map.
    Map(FieldPaths<L>),
}

impl<L> Default for FieldPaths<L> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<L: Copy> FieldPaths<L> {
    pub(super) fn new(schema: &Schema, root: TypeId, select: Selection<'_, L>) -> Self {
        Self::below(schema, root, select, &mut Vec::new())
    }

    /// Compiles the paths from the type `id` to the selected fields below it. `open` holds the enclosing types, so that a recursive type is
    /// entered only once.
    fn below(schema: &Schema, id: TypeId, select: Selection<'_, L>, open: &mut Vec<TypeId>) -> Self {
        let definition = schema.definition(id);
        let selected = select(definition).into_iter();
        let mut steps: Vec<_> = selected.map(|(name, label)| (name, Step::Selected(label))).collect();
        open.push(id);
        for field in &definition.fields {
            let is_selected = steps.iter().any(|(name, _)| *name == field.name);
            let inner = schema.element_definition(field.ty);
            let Some(inner) = inner.filter(|inner| !is_selected && !open.contains(inner)) else {
                continue;
            };
            match (Self::below(schema, inner, select, open), field.ty) {
                (below, _) if below.0.is_empty() => {}
                (below, Type::Map(_)) => steps.push((field.name, Step::Map(below))),
                (below, _) => steps.push((field.name, Step::Struct(below))),
            }
        }
        open.pop();
        Self(steps)
    }

    /// Calls `found` for each field of `value` that one of these field paths leads to, if that field is set. `found` receives the tag of
    /// type `L` that the path carries.
    pub(super) fn find(&self, value: &Value, found: &mut impl FnMut(L)) {
        let holder = match value {
            Value::Object(holder) => holder,
            Value::Array(items) => return items.iter().for_each(|item| self.find(item, found)),
            _ => return,
        };
        for (name, step) in &self.0 {
            match (step, member(holder, name)) {
                (_, None | Some(Value::Null)) => {}
                (Step::Selected(label), Some(_)) => found(*label),
                (Step::Struct(below), Some(value)) => below.find(value, found),
                (Step::Map(below), Some(map)) => {
                    let values = map.as_object().into_iter().flat_map(Map::values);
                    values.for_each(|value| below.find(value, found));
                }
            }
        }
    }

    /// Removes from `value` the fields that these field paths lead to. Each path carries a tag of type `L`, and its field is removed only
    /// if `removes` returns true for that tag.
    pub(super) fn remove(&self, value: &mut Value, removes: &impl Fn(L) -> bool) {
        let holder = match value {
            Value::Object(holder) => holder,
            Value::Array(items) => {
                return items.iter_mut().for_each(|item| self.remove(item, removes));
            }
            _ => return,
        };
        let is_empty = |value: &Value| value.as_object().is_some_and(Map::is_empty);
        for (name, step) in &self.0 {
            let Some(value) = member_mut(holder, name) else {
                continue;
            };
            let is_removed = match step {
                Step::Selected(label) => removes(*label),
                Step::Struct(below) => {
                    let was_empty = is_empty(value);
                    below.remove(value, removes);
                    !was_empty && is_empty(value) && REMOVED_IF_EMPTIED.contains(name)
                }
                Step::Map(below) => {
                    let values = value.as_object_mut().into_iter().flat_map(Map::values_mut);
                    values.for_each(|value| below.remove(value, removes));
                    false
                }
            };
            if is_removed {
                holder.shift_remove(*name);
            }
        }
    }
}
