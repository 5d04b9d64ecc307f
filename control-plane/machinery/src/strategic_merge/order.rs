//! The order of the elements in a list after a strategic merge patch. Elements that appear in the patch follow the patch's order. Elements
//! that are only in the stored object keep their positions relative to the others as far as possible.

use std::collections::{BTreeMap, HashMap};

use serde_json::Value;

use super::error::{bad_argument, no_merge_key, shown_value};
use super::list::element_kind;
use super::{DIRECTIVE, Merger, Object, SET_ELEMENT_ORDER, StrategicMergeError, remove_directives};
use crate::schema::{Field, Type};

/// A scalar value that identifies an element of a merged list.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Key {
    Text(String),
    Number(String),
    Bool(bool),
}

/// Converts a scalar to the key that identifies a list element. Returns `None` for objects, lists and null.
pub(super) fn key(value: &Value) -> Option<Key> {
    match value {
        Value::String(text) => Some(Key::Text(text.clone())),
        Value::Number(number) => Some(Key::Number(number.to_string())),
        Value::Bool(value) => Some(Key::Bool(*value)),
        _ => None,
    }
}

/// The order that a strategic merge gives to a list, as a map from each element's key to the element's position.
pub(super) type Ranks = HashMap<Key, usize>;

/// How the elements of a list are identified: by their own value or by a merge key.
#[derive(Clone, Copy)]
pub(super) struct Elements<'a> {
    merge_key: Option<&'a str>,
}

impl<'a> Elements<'a> {
    pub(super) fn scalars() -> Elements<'a> {
        Elements { merge_key: None }
    }

    pub(super) fn objects(merge_key: &'a str) -> Elements<'a> {
        Elements { merge_key: Some(merge_key) }
    }

    fn key(self, value: &Value) -> Option<Key> {
        match self.merge_key {
            None => key(value),
            Some(name) => value.get(name).and_then(key),
        }
    }

    pub(super) fn ranks(self, list: &[Value]) -> Ranks {
        let mut ranks = Ranks::new();
        for (index, value) in list.iter().enumerate() {
            if let Some(key) = self.key(value) {
                ranks.entry(key).or_insert(index);
            }
        }
        ranks
    }

    /// Orders a list after a strategic merge. Elements that the patch mentions follow `patch_order`, and the others follow `server_order`,
    /// their order in the stored object.
    pub(super) fn arrange(
        self,
        merged: Vec<Value>,
        patch_order: &Ranks,
        server_order: &Ranks,
    ) -> Result<Vec<Value>, StrategicMergeError> {
        let rank = |order: &Ranks, value: &Value| self.key(value).and_then(|key| order.get(&key).copied());
        let (mut patch, mut server) = (Vec::new(), Vec::new());
        for value in merged {
            self.require_key(&value)?;
            match rank(patch_order, &value) {
                Some(position) => patch.push((Some(position), value)),
                None => server.push((rank(server_order, &value), value)),
            }
        }
        sort_by_rank(&mut patch);
        sort_by_rank(&mut server);
        let mut arranged = Vec::with_capacity(patch.len() + server.len());
        let mut patch = patch.into_iter().map(|(_, value)| value).peekable();
        for (position, value) in server {
            // Patched elements come first unless both are known to the server's order and this one is before.
            while let Some(next) = patch.peek() {
                match (position, rank(server_order, next)) {
                    (Some(left), Some(right)) if left < right => break,
                    _ => arranged.extend(patch.next()),
                }
            }
            arranged.push(value);
        }
        arranged.extend(patch);
        Ok(arranged)
    }

    fn require_key(self, value: &Value) -> Result<(), StrategicMergeError> {
        match self.merge_key {
            Some(_) if !value.is_object() => Err(bad_argument("map[string]interface {}", value)),
            Some(name) if value.get(name).is_none() => Err(no_merge_key(value, name)),
            _ => Ok(()),
        }
    }
}

/// Sorts a list by the optional rank that is paired with each element. If all elements have a rank, this is a stable sort by rank.
///
/// Otherwise the result is that of an insertion sort with upstream's comparison, which treats an element as less than another whenever
/// either of the two has no rank. So an element without a rank is inserted at the very front. An element with a rank moves towards the
/// front past elements that have no rank or a higher one.
fn sort_by_rank(list: &mut Vec<(Option<usize>, Value)>) {
    if list.iter().all(|(rank, _)| rank.is_some()) {
        list.sort_by_key(|(rank, _)| *rank);
        return;
    }
    // Each element with a rank, and those without that follow it, last first; `None` is the list's beginning.
    type Group = (Option<Value>, Vec<Value>);
    let mut groups: BTreeMap<Option<(usize, usize)>, Group> = BTreeMap::new();
    groups.insert(None, Group::default());
    for (index, (rank, value)) in std::mem::take(list).into_iter().enumerate() {
        let Some(rank) = rank else {
            groups.entry(None).or_default().1.push(value);
            continue;
        };
        let position = Some((rank, index));
        let before = groups.range_mut(..position).next_back();
        let follow = before.map(|(_, group)| std::mem::take(&mut group.1));
        groups.insert(position, (Some(value), follow.unwrap_or_default()));
    }
    for (position, (ranked, rest)) in groups {
        list.extend(ranked.map(|value| (position.map(|(rank, _)| rank), value)));
        list.extend(rest.into_iter().rev().map(|value| (None, value)));
    }
}

impl Merger<'_> {
    /// Merges into `original` each list for which the strategic merge `patch` has a `$setElementOrder` directive, and removes the list and
    /// the directive from `patch`.
    pub(super) fn ordered_lists(
        &self,
        original: &mut Object,
        patch: &mut Object,
        scope: Type,
    ) -> Result<(), StrategicMergeError> {
        let directives: Vec<String> = patch.keys().filter(|key| key.starts_with(SET_ELEMENT_ORDER)).cloned().collect();
        for directive in directives {
            let order = match patch.shift_remove(&directive) {
                Some(Value::Array(order)) => order,
                other => return Err(bad_argument("[]interface {}", &other.unwrap_or_default())),
            };
            let name =
                directive[SET_ELEMENT_ORDER.len()..].strip_prefix('/').ok_or(StrategicMergeError::SetElementOrder)?;
            let patched = patch.get(name).map(array).transpose()?;
            let known = original.get(name).map(array).transpose()?;
            let field = self.field(scope, name)?;
            let elements = Elements { merge_key: field.patch_merge_key };
            self.count(order.len() + known.map_or(0, Vec::len))?;
            elements.check_order(patched.map_or(&[], Vec::as_slice), &order)?;
            let kinds = [known, patched].map(|list| list.map_or(&[][..], Vec::as_slice));
            if element_kind(&kinds)?.is_none() {
                continue;
            }
            let patched = patch.shift_remove(name);
            let merged = self.ordered_list(original.get(name), patched, &order, field, elements)?;
            original.insert(name.to_owned(), Value::Array(merged));
        }
        Ok(())
    }

    fn ordered_list(
        &self,
        known: Option<&Value>,
        patched: Option<Value>,
        order: &[Value],
        field: &Field,
        elements: Elements<'_>,
    ) -> Result<Vec<Value>, StrategicMergeError> {
        let known = known.and_then(Value::as_array).cloned();
        let server_order = elements.ranks(known.as_deref().unwrap_or_default());
        let merged = match (known, patched) {
            (Some(known), Some(Value::Array(patched))) if field.has_patch_strategy("merge") => {
                self.list(known, patched, field)?
            }
            (_, Some(mut patched)) => {
                remove_directives(&mut patched);
                patched.as_array_mut().map(std::mem::take).unwrap_or_default()
            }
            (known, None) => known.unwrap_or_default(),
        };
        elements.arrange(merged, &elements.ranks(order), &server_order)
    }
}

impl Elements<'_> {
    /// Checks that the elements of a list in a strategic merge patch also appear in `order`, its `$setElementOrder` directive, and in the
    /// same order.
    fn check_order(self, patch: &[Value], order: &[Value]) -> Result<(), StrategicMergeError> {
        if patch.is_empty() || order.is_empty() {
            return Ok(());
        }
        if self.merge_key.is_some()
            && let Some(value) = patch.iter().chain(order).find(|value| !value.is_object())
        {
            return Err(bad_argument("map[string]interface {}", value));
        }
        let mut positions = order.iter();
        for value in patch.iter().filter(|value| value.get(DIRECTIVE).is_none()) {
            self.require_key(value)?;
            let expected = self.key(value);
            let mut found = false;
            for position in positions.by_ref() {
                self.require_key(position)?;
                if self.key(position) == expected {
                    found = true;
                    break;
                }
            }
            if !found {
                let show = |list: &[Value]| shown_value(&Value::from(list.to_vec()));
                return Err(StrategicMergeError::Other(format!(
                    "The order in patch list:\n{}\n doesn't match {SET_ELEMENT_ORDER} list:\n{}\n",
                    show(patch),
                    show(order)
                )));
            }
        }
        Ok(())
    }
}

fn array(value: &Value) -> Result<&Vec<Value>, StrategicMergeError> {
    value.as_array().ok_or_else(|| bad_argument("[]interface {}", value))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Sorts a short list with upstream's comparison, as the reference for the test.
    fn insertion_sort(list: &mut [(Option<usize>, Value)]) {
        let less = |left: Option<usize>, right: Option<usize>| match (left, right) {
            (Some(left), Some(right)) => left < right,
            _ => true,
        };
        for end in 1..list.len() {
            let mut at = end;
            while at > 0 && less(list[at].0, list[at - 1].0) {
                list.swap(at, at - 1);
                at -= 1;
            }
        }
    }

    proptest! {
        #[test]
        fn sort_by_rank_matches_upstreams_insertion_sort_even_if_some_elements_have_no_rank(ranks in proptest::collection::vec(proptest::option::of(0usize..8), 0..20)) {
            let mut list: Vec<_> = ranks.iter().enumerate().map(|(n, rank)| (*rank, Value::from(n))).collect();
            let mut model = list.clone();
            sort_by_rank(&mut list);
            if ranks.iter().all(Option::is_some) {
                model.sort_by_key(|(rank, _)| *rank);
            } else {
                insertion_sort(&mut model);
            }
            prop_assert_eq!(list, model);
        }
    }
}
