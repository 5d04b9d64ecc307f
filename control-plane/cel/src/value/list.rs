//! List values: JSON arrays that are converted item by item, or lists that an expression built.

use std::fmt;
use std::sync::Arc;

use serde_json::Value as Json;

use super::{Value, depth_around, equal, from_json};
use crate::cost_tracker::CostTracker;
use crate::error::Error;
use crate::schema::{ListKind, Schema, Shape};

/// A list of values.
#[derive(Clone)]
pub enum List<'v> {
    #[doc(hidden)]
    Json(&'v Vec<Json>, Option<&'v dyn Schema>),
    #[doc(hidden)]
    Owned(Arc<OwnedList<'v>>),
}

/// A list that an expression built. It keeps the schema of the list from which it derives, which determines the meaning of `+` and `==`.
pub struct OwnedList<'v> {
    pub(crate) values: Vec<Value<'v>>,
    pub(crate) schema: Option<&'v dyn Schema>,
    pub(crate) depth: u32,
}

impl fmt::Debug for List<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            List::Json(items, _) => items.fmt(f),
            List::Owned(list) => list.values.fmt(f),
        }
    }
}

impl<'v> From<Vec<Value<'v>>> for List<'v> {
    fn from(values: Vec<Value<'v>>) -> Self {
        List::owned(values, None)
    }
}

impl<'v> List<'v> {
    fn owned(values: Vec<Value<'v>>, schema: Option<&'v dyn Schema>) -> List<'v> {
        let depth = depth_around(&values);
        List::Owned(Arc::new(OwnedList { values, schema, depth }))
    }

    pub fn len(&self) -> usize {
        match self {
            List::Json(items, _) => items.len(),
            List::Owned(list) => list.values.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The item at a position; the position must exist.
    pub(crate) fn at(&self, index: usize) -> Result<Value<'v>, Error> {
        match self {
            List::Json(items, schema) => from_json(&items[index], schema.and_then(items_schema)),
            List::Owned(list) => Ok(list.values[index].clone()),
        }
    }

    pub fn get(&self, index: usize) -> Option<Result<Value<'v>, Error>> {
        (index < self.len()).then(|| self.at(index))
    }

    pub fn iter(&self) -> impl Iterator<Item = Result<Value<'v>, Error>> + '_ {
        (0..self.len()).map(|index| self.at(index))
    }

    fn schema(&self) -> Option<&'v dyn Schema> {
        match self {
            List::Json(_, schema) => *schema,
            List::Owned(list) => list.schema,
        }
    }

    /// Returns the list's `x-kubernetes-list-type`.
    pub(crate) fn kind(&self) -> ListKind<'v> {
        match self.schema().map(|schema| schema.shape()) {
            Some(Shape::List(_, kind)) => kind,
            _ => ListKind::Atomic,
        }
    }
}

fn items_schema(schema: &dyn Schema) -> Option<&dyn Schema> {
    match schema.shape() {
        Shape::List(items, _) => Some(items),
        Shape::Any => Some(schema),
        _ => None,
    }
}

/// Whether two entries of a map list have the same keys.
pub(super) fn same_keys<'v>(
    keys: &[String],
    one: &Value<'v>,
    other: &Value<'v>,
    tracker: &mut CostTracker,
) -> Result<bool, Error> {
    let (Value::Map(one), Value::Map(other)) = (one, other) else {
        return Ok(false);
    };
    for key in keys {
        let same = match (one.plain(key)?, other.plain(key)?) {
            (Some(one), Some(other)) => equal(&one, &other, tracker)?,
            (one, other) => one.is_none() && other.is_none(),
        };
        if !same {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Evaluates `one + other`. It appends `other` to `one`, unless the list type of `one` is `set` or `map`, in which case it merges the two.
pub(crate) fn concatenate<'v>(one: &List<'v>, other: &List<'v>, tracker: &mut CostTracker) -> Result<List<'v>, Error> {
    let kind = one.kind();
    if matches!(kind, ListKind::Atomic) && (one.is_empty() || other.is_empty()) {
        return Ok(if one.is_empty() { other } else { one }.clone());
    }
    tracker.values(one.len() + other.len())?;
    let mut values: Vec<Value<'v>> = one.iter().collect::<Result<_, _>>()?;
    let first = values.len();
    for value in other.iter() {
        let value = value?;
        let mut position = None;
        for (index, present) in values.iter().enumerate() {
            let same = match kind {
                ListKind::Atomic => break,
                ListKind::Set => equal(present, &value, tracker)?,
                ListKind::Map(keys) => same_keys(keys, present, &value, tracker)?,
            };
            if same {
                position = Some(index);
                break;
            }
        }
        match (position, kind) {
            (Some(index), ListKind::Map(_)) if index < first => values[index] = value,
            (Some(_), ListKind::Set) => {}
            _ => values.push(value),
        }
    }
    Ok(List::owned(values, one.schema()))
}
