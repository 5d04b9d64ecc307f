//! Go's JSON decoder treats a member that is `null` as absent.

use serde_json::Value;

/// Removes the members that are `null` from all objects in `value`. Items of arrays stay.
pub fn drop_null_members(value: &mut Value) {
    match value {
        Value::Object(members) => {
            members.retain(|_, member| !member.is_null());
            members.values_mut().for_each(drop_null_members);
        }
        Value::Array(items) => items.iter_mut().for_each(drop_null_members),
        _ => {}
    }
}
