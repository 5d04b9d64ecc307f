//! Looks up and compares JSON values without hashing their keys. That is faster, because most maps in an API object are small, and two
//! copies of an object have their keys in the same order.

use serde_json::{Map, Value};

/// The number of entries up to which a linear search of a JSON map is cheaper than a hash lookup.
const FEW: usize = 16;

/// Returns the map's member called `name`.
pub fn member<'v>(map: &'v Map<String, Value>, name: &str) -> Option<&'v Value> {
    match map.len() {
        ..=FEW => map.iter().find(|(key, _)| *key == name).map(|(_, value)| value),
        _ => map.get(name),
    }
}

/// Returns a mutable reference to the map's member called `name`.
pub fn member_mut<'v>(map: &'v mut Map<String, Value>, name: &str) -> Option<&'v mut Value> {
    match map.len() {
        ..=FEW => map.iter_mut().find(|(key, _)| *key == name).map(|(_, value)| value),
        _ => map.get_mut(name),
    }
}

/// Returns a mutable reference to the map's member called `name`, and inserts null first if it is missing.
pub(crate) fn slot<'v>(map: &'v mut Map<String, Value>, name: &str) -> &'v mut Value {
    match member(map, name) {
        Some(_) => member_mut(map, name).expect("found above"),
        None => map.entry(name).or_insert(Value::Null),
    }
}

/// Returns whether two JSON values are equal. The result is that of `==`, but it is faster if the members of both values are in the same
/// order.
pub fn same(one: &Value, other: &Value) -> bool {
    match (one, other) {
        (Value::Object(one), Value::Object(other)) => {
            one.len() == other.len()
                && one.iter().zip(other).all(|((key, value), (place, found))| {
                    let found = if key == place { Some(found) } else { member(other, key) };
                    found.is_some_and(|found| same(value, found))
                })
        }
        (Value::Array(one), Value::Array(other)) => {
            one.len() == other.len() && one.iter().zip(other).all(|(one, other)| same(one, other))
        }
        _ => one == other,
    }
}

/// Compares two optional values like [`same`], with a shortcut if both references point to the same value.
pub fn same_option(one: Option<&Value>, other: Option<&Value>) -> bool {
    match (one, other) {
        (Some(one), Some(other)) => std::ptr::eq(one, other) || same(one, other),
        _ => one == other,
    }
}

/// Whether the value, or any within it, passes the test.
pub fn any_value(value: &Value, test: fn(&Value) -> bool) -> bool {
    test(value)
        || match value {
            Value::Array(items) => items.iter().any(|item| any_value(item, test)),
            Value::Object(map) => map.values().any(|item| any_value(item, test)),
            _ => false,
        }
}

#[cfg(test)]
pub(crate) mod tests {
    use proptest::prelude::*;

    use super::*;

    pub(crate) fn value() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![
            Just(Value::Null),
            any::<bool>().prop_map(Value::from),
            (0..3).prop_map(Value::from),
            "[ab]?".prop_map(Value::from),
        ];
        leaf.prop_recursive(3, 24, 20, |inner| {
            prop_oneof![
                proptest::collection::vec(inner.clone(), 0..3).prop_map(Value::from),
                proptest::collection::vec(("[a-e]", inner), 0..20)
                    .prop_map(|members| Value::Object(members.into_iter().collect())),
            ]
        })
    }

    proptest! {
        #[test]
        fn json_lookups_without_hashing_agree_with_those_of_serde_json(one in value(), other in value()) {
            prop_assert_eq!(same(&one, &other), one == other);
            let mut sorted = one.clone();
            sorted.sort_all_objects();
            prop_assert!(same(&one, &sorted) && same(&one, &one));
            if let Value::Object(map) = &one {
                for name in ["a", "b", "c", "z"] {
                    prop_assert_eq!(member(map, name), map.get(name));
                }
            }
        }
    }
}
