//! Validation of device taints, and of the tolerations of claims.

use api_machinery::{FieldError, FieldPath, ObjectExt};
use serde_json::Value;

use crate::checks::{Errors, one_of, supported};
use crate::names;

const EFFECTS: [&str; 3] = ["NoExecute", "NoSchedule", "None"];
const OPERATORS: [&str; 2] = ["Equal", "Exists"];

pub(super) fn taint(taint: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    names::qualified(taint.text(&["key"]), &path.child("key"), errors);
    names::label_value(taint.text(&["value"]), &path.child("value"), errors);
    one_of(taint, "effect", &EFFECTS, path, errors);
}

pub(super) fn tolerations(holder: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let list = path.child("tolerations");
    for (i, toleration) in holder.list(&["tolerations"]).iter().enumerate() {
        self::toleration(toleration, &list.index(i), errors);
    }
}

fn toleration(toleration: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let key = toleration.text(&["key"]);
    if !key.is_empty() {
        names::qualified(key, &path.child("key"), errors);
    }
    let value = toleration.text(&["value"]);
    let value_path = path.child("value");
    let operator_path = path.child("operator");
    match toleration.text(&["operator"]) {
        "Exists" if !value.is_empty() => {
            let detail = "must be empty for operator `Exists`";
            errors.push(FieldError::invalid(&value_path, value, detail));
        }
        "Exists" => {}
        "Equal" => names::label_value(value, &value_path, errors),
        "" => errors.push(FieldError::required(&operator_path, "")),
        other => errors.push(FieldError::not_supported(&operator_path, other, &OPERATORS)),
    }
    let effect = toleration.text(&["effect"]);
    if !effect.is_empty() {
        supported(effect, &EFFECTS, &path.child("effect"), errors);
    }
}
