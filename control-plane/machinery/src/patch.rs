//! JSON patch (RFC 6902) and JSON merge patch (RFC 7386). Invalid patches are rejected as upstream rejects them.
//!
//! Strategic merge patch needs the schema, and is in a separate module.
//!
//! Upstream: `vendor/gopkg.in/evanphx/json-patch.v4`.

mod error;
mod from_end;
mod lenient;
mod limits;

use std::fmt::Display;

use serde_json::{Map, Value};

use crate::lookup::member;
use crate::schema::parse_json;
use crate::status::{Reason, Status, StatusCause};
pub use error::PatchError;
use limits::Usage;

/// The maximum number of operations in one JSON patch, as upstream.
pub const MAX_JSON_PATCH_OPERATIONS: usize = 10_000;

/// A parsed JSON patch.
#[derive(Debug, Clone)]
pub struct JsonPatch(json_patch::Patch);

impl JsonPatch {
    /// Parses a JSON patch document.
    ///
    /// # Errors
    ///
    /// Returns 400 if the document is not a JSON patch, and 413 if it has too many operations.
    pub fn parse(body: &[u8]) -> Result<JsonPatch, Status> {
        let bad = |error: &dyn Display| Status::bad_request(format!("error decoding patch: {error}"));
        let mut operations = parse_json(body).map_err(|error| bad(&error))?.value;
        // Go writes a list without operations as `null`, and reads a missing value as that.
        for operation in operations.as_array_mut().into_iter().flatten().filter_map(Value::as_object_mut) {
            operation.entry("value").or_insert(Value::Null);
        }
        let patch: Option<json_patch::Patch> = serde_json::from_value(operations).map_err(|error| bad(&error))?;
        let patch = patch.unwrap_or_default();
        let count = patch.0.len();
        if count > MAX_JSON_PATCH_OPERATIONS {
            return Err(Status::new(
                413,
                Reason::RequestEntityTooLarge,
                format!(
                    "Request entity too large: The allowed maximum operations in a JSON patch is \
                     {MAX_JSON_PATCH_OPERATIONS}, got {count}"
                ),
            ));
        }
        Ok(JsonPatch(patch))
    }

    /// Returns whether the patch has no operations.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Applies all operations, or none.
    ///
    /// # Errors
    ///
    /// Returns 422 if an operation cannot be applied or a `test` fails. Like upstream, the error does not say which. Only a patch that
    /// exceeds a limit has its cause reported.
    pub fn apply(&self, object: &Value) -> Result<Value, Status> {
        self.try_apply(object).map_err(|error| match error {
            PatchError::Limit(message) => {
                let mut status = Status::rejected();
                status.message = format!("{}: {message}", status.message);
                status.with_cause(StatusCause { message, ..StatusCause::default() })
            }
            PatchError::Test(_) | PatchError::Missing(_) => Status::rejected(),
        })
    }

    /// Like [`JsonPatch::apply`], for callers that report why the patch failed.
    ///
    /// # Errors
    ///
    /// Returns the error of the first operation that fails.
    pub fn try_apply(&self, object: &Value) -> Result<Value, PatchError> {
        let mut patched = object.clone();
        let mut usage = Usage::default();
        for operation in self.0.iter() {
            let operation = from_end::resolved(&patched, operation);
            let Some(operation) = lenient::strict(&patched, &operation) else {
                continue;
            };
            usage.count(&patched, &operation)?;
            json_patch::patch_unsafe(&mut patched, std::slice::from_ref(&*operation))
                .map_err(|_| PatchError::of(&patched, &operation))?;
        }
        Ok(patched)
    }
}

/// Applies a merge patch: nulls delete, objects merge, everything else replaces. What the patch deletes or replaces is not copied, and the
/// remaining members keep their order.
///
/// Unlike RFC 7386, and like upstream, it drops the null members of a list's items, unless the list replaces an object.
pub fn apply_merge_patch(object: &Value, patch: &Value) -> Value {
    let changes = match patch {
        Value::Object(changes) => changes,
        Value::Array(items) if !object.is_object() => {
            return items.iter().map(|item| apply_merge_patch(&Value::Null, item)).collect();
        }
        _ => return patch.clone(),
    };
    let nothing = Map::new();
    let members = object.as_object().unwrap_or(&nothing);
    let mut patched = Map::with_capacity(members.len() + changes.len());
    for (name, value) in members {
        let value = match member(changes, name) {
            None => value.clone(),
            Some(Value::Null) => continue,
            Some(change) => apply_merge_patch(value, change),
        };
        patched.insert(name.clone(), value);
    }
    for (name, change) in changes {
        if !change.is_null() && member(members, name).is_none() {
            patched.insert(name.clone(), apply_merge_patch(&Value::Null, change));
        }
    }
    Value::Object(patched)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;
    use crate::lookup::tests::value;

    fn with_lists_as_text(value: Value) -> Value {
        match value {
            Value::Object(members) => members.into_iter().map(|(name, one)| (name, with_lists_as_text(one))).collect(),
            Value::Array(_) => value.to_string().into(),
            _ => value,
        }
    }

    #[test]
    fn merge_patch_drops_null_members_in_a_list_unless_the_list_replaces_an_object() {
        let list = json!([null, {"a": null, "b": [{"c": null}]}]);
        let pruned = json!([null, {"b": [{}]}]);
        assert_eq!(
            apply_merge_patch(&json!({"list": [1], "object": {}}), &json!({"list": list, "object": list, "new": list})),
            json!({"list": pruned, "object": list, "new": pruned})
        );
    }

    proptest! {
        #[test]
        fn merge_patch_without_lists_gives_the_same_result_as_the_json_patch_crate(object in value(), patch in value()) {
            let patch = with_lists_as_text(patch);
            let mut copy = object.clone();
            json_patch::merge(&mut copy, &patch);
            prop_assert_eq!(apply_merge_patch(&object, &patch), copy);
        }
    }

    #[test]
    fn json_patches_and_merge_patches_are_applied_and_invalid_json_patches_are_rejected() {
        let object = json!({"a": {"b": 1}, "c": [1, 2]});
        let patch =
            JsonPatch::parse(br#"[{"op":"test","path":"/a/b","value":1},{"op":"add","path":"/c/-","value":3}]"#);
        assert_eq!(patch.expect("valid").apply(&object).expect("applies")["c"], json!([1, 2, 3]));
        let failing = JsonPatch::parse(br#"[{"op":"test","path":"/a/b","value":2}]"#).expect("valid");
        assert_eq!(failing.apply(&object).expect_err("test fails").code, 422);
        assert_eq!(JsonPatch::parse(b"{}").expect_err("no list").code, 400);
        assert!(JsonPatch::parse(b"null").expect("Go's empty list").is_empty());
        let without_value = JsonPatch::parse(br#"[{"op":"replace","path":"/a"}]"#).expect("valid");
        assert_eq!(without_value.apply(&object).expect("applies"), json!({"a": null, "c": [1, 2]}));
        assert_eq!(
            apply_merge_patch(&object, &json!({"a": {"b": null, "d": 2}, "c": [9]})),
            json!({"a": {"d": 2}, "c": [9]})
        );
    }

    #[test]
    fn a_json_patch_that_cannot_be_applied_fails_with_the_reason() {
        let object = json!({"a": {"b": 1}, "c": [1]});
        for (operation, expect) in [
            (
                json!({"op": "remove", "path": "/a/x"}),
                "error in remove for path: '/a/x': Unable to remove nonexistent key: x: missing value",
            ),
            (
                json!({"op": "remove", "path": "/c/1"}),
                "error in remove for path: '/c/1': Unable to access invalid index: 1: invalid index referenced",
            ),
            (
                json!({"op": "add", "path": "/x/y", "value": 1}),
                "add operation does not apply: doc is missing path: \"/x/y\": missing value",
            ),
            (
                json!({"op": "replace", "path": "/c/1", "value": 1}),
                "replace operation does not apply: doc is missing key: /c/1: missing value",
            ),
            (json!({"op": "test", "path": "/a/x", "value": 2}), "testing value /a/x failed: test failed"),
            (json!({"op": "test", "path": "/a/b", "value": 2}), "testing value /a/b failed: test failed"),
            (
                json!({"op": "move", "from": "/a/x", "path": "/a/y"}),
                "error in move for path: '/a/x': Unable to remove nonexistent key: x: missing value",
            ),
        ] {
            let body = json!([operation]).to_string();
            let patch = JsonPatch::parse(body.as_bytes()).expect("a patch");
            let error = patch.try_apply(&object).expect_err("does not apply");
            assert_eq!(error.to_string(), expect);
        }
    }

    #[test]
    fn json_patch_treats_an_absent_field_as_null_and_can_replace_it() {
        let object = json!({"a": {}, "c": []});
        for (operations, expect) in [
            (
                // So kube adds the first finalizer.
                json!([{"op": "test", "path": "/a/b", "value": null}, {"op": "add", "path": "/a/b", "value": ["x"]}]),
                Some(json!({"a": {"b": ["x"]}, "c": []})),
            ),
            (json!([{"op": "replace", "path": "/a/b", "value": 1}]), Some(json!({"a": {"b": 1}, "c": []}))),
            (json!([{"op": "copy", "from": "/a/b", "path": "/c/-"}]), Some(json!({"a": {}, "c": [null]}))),
            (json!([{"op": "test", "path": "/x/b", "value": null}]), None),
            (json!([{"op": "test", "path": "/c/0", "value": null}]), None),
        ] {
            let body = operations.to_string();
            let patch = JsonPatch::parse(body.as_bytes()).expect("a patch");
            assert_eq!(patch.try_apply(&object).ok(), expect, "{operations}");
        }
    }

    #[track_caller]
    fn rejects(object: &Value, operations: &[Value], why: &str) {
        let body = serde_json::to_vec(operations).expect("JSON");
        let rejection = JsonPatch::parse(&body).expect("a patch").apply(object).expect_err("makes too much");
        let causes = rejection.details.expect("details").causes;
        assert_eq!(rejection.code, 422);
        assert!(rejection.message.contains(why), "{}", rejection.message);
        assert!(causes[0].message.contains(why), "{causes:?}");
    }

    #[test]
    fn json_patches_that_exceed_the_limits_are_rejected() {
        let copy = |from: &str, path: &str| json!({"op": "copy", "from": from, "path": path});
        let large = json!({"data": {"a": "x".repeat(1 << 20)}, "list": vec![0; 100_000]});
        let copies: Vec<Value> = (0..10_000).map(|n| copy("/data/a", &format!("/data/{n}"))).collect();
        rejects(&large, &copies, "exceeding the limit 3145728");
        assert!(
            JsonPatch::parse(&serde_json::to_vec(&copies[..2]).expect("JSON")).expect("a patch").apply(&large).is_ok()
        );
        let doubling = vec![copy("", "/data/a"); 10_000];
        rejects(&json!({"data": {}}), &doubling, "exceed");
        let first = vec![json!({"op": "add", "path": "/list/0", "value": 1}); 10_000];
        rejects(&large, &first, "move more than 10000000 values");
        let deeper: Vec<Value> = (0..3000)
            .flat_map(|_| {
                [
                    json!({"op": "add", "path": "/x", "value": {}}),
                    json!({"op": "move", "from": "/data", "path": "/x/a"}),
                    json!({"op": "move", "from": "/x", "path": "/data"}),
                ]
            })
            .collect();
        rejects(&json!({"data": {}}), &deeper, "exceeded max depth");
    }
}
