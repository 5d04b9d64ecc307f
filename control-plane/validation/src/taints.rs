//! Validation of node taints.
//!
//! Upstream: `pkg/apis/core/validation/validation.go`.

use std::collections::HashSet;

use api_machinery::{FieldError, FieldPath, ObjectExt, as_internal, label_value_errors, qualified_name_errors};
use serde_json::Value;

use super::checks::{Errors, invalid_each};
use super::tolerations::taint_effect;

pub(super) fn taints(list: &[Value], path: &FieldPath<'_>, errors: &mut Errors) {
    let mut seen = HashSet::new();
    for (i, taint) in list.iter().enumerate() {
        let path = path.index(i);
        let text = |field: &str| taint.text(&[field]);
        let (key, value, effect) = (text("key"), text("value"), text("effect"));
        invalid_each(&path.child("key"), key, qualified_name_errors(key), errors);
        let messages = label_value_errors(value);
        if !messages.is_empty() {
            let why = messages.join(";");
            errors.push(FieldError::invalid(&path.child("value"), value, why));
        }
        match effect {
            "" => errors.push(FieldError::required(&path.child("effect"), "")),
            effect => taint_effect(effect, &path.child("effect"), errors),
        }
        if !seen.insert((key, effect)) {
            let mut error = FieldError::duplicate(&path, as_internal("core.Taint", taint));
            error.detail = "taints must be unique by key and effect pair".to_owned();
            errors.push(error);
        }
    }
}
