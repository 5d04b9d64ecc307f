//! Validation of `skipNodeOperations`, the calls of a node that a driver does not need for its devices.

use api_machinery::{FieldError, FieldPath, ObjectExt};
use serde_json::Value;

use super::each_once;
use crate::checks::{Errors, supported};

const FIELD: &str = "skipNodeOperations";
const ALL: &str = "*";
const PREPARE: &str = "NodePrepareResources";
const UNPREPARE: &str = "NodeUnprepareResources";

/// Validates the skipped operations of a ResourceSlice's spec, or of a device in an allocation.
pub(super) fn skipped(holder: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let (list, path) = (holder.list(&[FIELD]), path.child(FIELD));
    let has = |name: &str| list.iter().any(|operation| operation == name);
    if has(PREPARE) && !has(UNPREPARE) && !has(ALL) {
        let detail = format!("{PREPARE} cannot be skipped unless {UNPREPARE} is also skipped");
        errors.push(FieldError::invalid(&path, list, detail));
    }
    each_once(list, usize::MAX, Value::clone, &path, errors, |_, _, _| {});
    for (i, operation) in list.iter().enumerate() {
        supported(operation.as_str().unwrap_or_default(), &[ALL, PREPARE, UNPREPARE], &path.index(i), errors);
    }
}
