//! Resolves negative list indices in a JSON patch. Upstream's JSON patch library counts them from the end of a list: `/args/-1` is the last
//! argument.

use std::borrow::Cow;

use json_patch::PatchOperation;
use json_patch::jsonptr::{Pointer, PointerBuf};
use serde_json::Value;

/// Returns the JSON patch operation with its negative list indices converted to indices that count from the start of the list. An index
/// that points before the start is left unchanged, so that the operation fails when it is applied.
pub(super) fn resolved<'o>(object: &Value, operation: &'o PatchOperation) -> Cow<'o, PatchOperation> {
    let from = match operation {
        PatchOperation::Move(step) => step.from.as_str(),
        PatchOperation::Copy(step) => step.from.as_str(),
        _ => "",
    };
    if !from.contains("/-") && !operation.path().as_str().contains("/-") {
        return Cow::Borrowed(operation);
    }
    let mut operation = operation.clone();
    let existing = |path: &Pointer| resolve(object, path, |_| 0);
    match &mut operation {
        PatchOperation::Remove(step) => step.path = existing(&step.path),
        PatchOperation::Replace(step) => step.path = existing(&step.path),
        PatchOperation::Test(step) => step.path = existing(&step.path),
        PatchOperation::Add(step) => step.path = resolve(object, &step.path, |_| 1),
        PatchOperation::Copy(step) => {
            step.from = existing(&step.from);
            step.path = resolve(object, &step.path, |_| 1);
        }
        PatchOperation::Move(step) => {
            step.from = existing(&step.from);
            let left = step.from.parent();
            step.path = resolve(object, &step.path, |list| usize::from(left != Some(list)));
        }
    }
    Cow::Owned(operation)
}

/// Returns the JSON patch `path` with its negative list indices replaced by indices that count from the start of the list. If the path ends
/// in such an index, it refers to the list as it will be after the patch operation. `growth` returns the number of items that the operation
/// adds to that list.
fn resolve(object: &Value, path: &Pointer, growth: impl Fn(&Pointer) -> usize) -> PointerBuf {
    let mut resolved = PointerBuf::new();
    let mut within = Some(object);
    let mut tokens = path.tokens().peekable();
    while let Some(token) = tokens.next() {
        let name = token.decoded().into_owned();
        let Some(Value::Array(items)) = within else {
            within = within.and_then(|map| map.get(&name));
            resolved.push_back(token);
            continue;
        };
        let length = items.len() + tokens.peek().map_or_else(|| growth(&resolved), |_| 0);
        let index = match name.parse::<isize>() {
            Ok(index @ ..0) => length.checked_add_signed(index),
            _ => None,
        };
        within = index.or(name.parse().ok()).and_then(|at| items.get(at));
        match index {
            Some(index) => resolved.push_back(index),
            None => resolved.push_back(token),
        }
    }
    resolved
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::patch::JsonPatch;

    #[test]
    fn negative_list_indices_count_from_the_end_in_every_json_patch_operation() {
        let object = json!({"a": [1, 2, [3, 4]], "-1": []});
        let step = |op: &str, from: &str, path: &str| json!({"op": op, "from": from, "path": path, "value": 4});
        for (operation, expect) in [
            (step("remove", "", "/a/-1"), Some(json!([1, 2]))),
            (step("remove", "", "/a/-3"), Some(json!([2, [3, 4]]))),
            (step("remove", "", "/a/-4"), None),
            (step("replace", "", "/a/-1/-2"), Some(json!([1, 2, [4, 4]]))),
            (step("test", "", "/a/2/-1"), Some(json!([1, 2, [3, 4]]))),
            (step("test", "", "/a/2/-2"), None),
            (step("add", "", "/a/-1"), Some(json!([1, 2, [3, 4], 4]))),
            (step("add", "", "/a/-4"), Some(json!([4, 1, 2, [3, 4]]))),
            (step("add", "", "/a/-5"), None),
            (step("add", "", "/a/-1/-"), Some(json!([1, 2, [3, 4, 4]]))),
            (step("copy", "/a/-2", "/a/-2"), Some(json!([1, 2, 2, [3, 4]]))),
            (step("move", "/a/-3", "/a/-1"), Some(json!([2, [3, 4], 1]))),
            (step("move", "/a/-1", "/-1/-1"), Some(json!([1, 2]))),
        ] {
            let body = json!([operation]).to_string();
            let patch = JsonPatch::parse(body.as_bytes()).expect("a patch");
            let patched = patch.try_apply(&object).ok();
            assert_eq!(patched.map(|o| o["a"].clone()), expect, "{operation}");
        }
    }
}
