//! A reverse patch turns a pruned and defaulted custom resource back into the stored one, and needs far less memory than a copy of it.
//!
//! `[VALUE]` replaces a value. An object patches the members of an object by name, or the items of a list by index, and `null` in it
//! removes a member. A merge patch would not do, because it cannot restore a null and repeats whole lists.

use serde_json::Value;

/// Returns the patch that turns `shown` into `stored`.
pub(super) fn between(shown: &Value, stored: Value) -> Value {
    match (shown, stored) {
        (Value::Object(shown), Value::Object(stored)) => {
            let added = shown.keys().filter(|name| !stored.contains_key(*name));
            let mut patch = Value::Object(added.map(|name| (name.clone(), Value::Null)).collect());
            for (name, value) in stored {
                if shown.get(&name) != Some(&value) {
                    patch[&name] = between(shown.get(&name).unwrap_or(&Value::Null), value);
                }
            }
            patch
        }
        (Value::Array(shown), Value::Array(stored)) if shown.len() == stored.len() => {
            let changed = shown.iter().zip(stored).enumerate().filter(|(_, (new, old))| *new != old);
            Value::Object(changed.map(|(index, (new, old))| (index.to_string(), between(new, old))).collect())
        }
        (_, stored) => Value::Array(vec![stored]),
    }
}

pub(super) fn apply(shown: &mut Value, patch: Value) {
    match (shown, patch) {
        (Value::Object(members), Value::Object(changes)) => {
            members.retain(|name, _| !changes.get(name).is_some_and(Value::is_null));
            for (name, change) in changes.into_iter().filter(|(_, change)| !change.is_null()) {
                apply(members.entry(name).or_insert(Value::Null), change);
            }
        }
        (Value::Array(items), Value::Object(changes)) => {
            for (index, change) in changes {
                if let Ok(index) = index.parse::<usize>()
                    && let Some(item) = items.get_mut(index)
                {
                    apply(item, change);
                }
            }
        }
        (shown, Value::Array(mut replacement)) => *shown = replacement.pop().unwrap_or_default(),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn reverse_patch_holds_only_the_differences_and_restores_the_stored_value() {
        let stored = json!({"same": 1, "pruned": {"a": null}, "null": null, "list": [{}, {"a": 1}], "long": [1, 2]});
        let mut shown = json!({"same": 1, "list": [{}, {"a": 1, "default": 2}], "long": [1]});
        let patch = between(&shown, stored.clone());
        assert_eq!(
            patch,
            json!({"pruned": [{"a": null}], "null": [null], "list": {"1": {"default": null}}, "long": [[1, 2]]})
        );
        apply(&mut shown, patch);
        assert_eq!(shown, stored);
    }
}
