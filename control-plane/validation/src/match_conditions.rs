//! Validation of the CEL expressions in admission configurations. Each is compiled to find errors.
//!
//! Upstream: `pkg/apis/admissionregistration/validation`.

use std::collections::HashSet;

use api_machinery::{FieldError, FieldPath, ObjectExt, qualified_name_errors};
use serde_json::Value;

use super::checks::{Errors, invalid_each};
use crate::expressions::{CompileError, ExpressionCompiler, ReturnType};

const CONDITIONS_LIMIT: usize = 64;

/// Validates the match conditions of a webhook or an admission policy.
pub(super) fn match_conditions(
    conditions: &[Value],
    expressions: &ExpressionCompiler,
    path: &FieldPath<'_>,
    errors: &mut Errors,
) {
    if conditions.len() > CONDITIONS_LIMIT {
        let count = conditions.len();
        errors.push(FieldError::too_many(path, count, CONDITIONS_LIMIT));
    }
    let mut names = HashSet::new();
    for (i, condition) in conditions.iter().enumerate() {
        let path = path.index(i);
        let location = path.child("expression");
        match condition.text(&["expression"]).trim() {
            "" => errors.push(FieldError::required(&location, "")),
            text => reject(expressions.compile(text, ReturnType::Bool), text, &location, errors),
        }
        let name = condition.text(&["name"]);
        let location = path.child("name");
        if name.is_empty() {
            errors.push(FieldError::required(&location, ""));
            continue;
        }
        invalid_each(&location, name, qualified_name_errors(name), errors);
        if !names.insert(name) {
            errors.push(FieldError::duplicate(&location, name));
        }
    }
}

/// Adds a field error if an expression failed to compile.
pub(super) fn reject<T>(compiled: Result<T, CompileError>, shown: &str, path: &FieldPath<'_>, errors: &mut Errors) {
    match compiled {
        Ok(_) => {}
        Err(CompileError::Invalid(why)) => errors.push(FieldError::invalid(path, shown, why)),
        Err(CompileError::Internal(why)) => errors.push(FieldError::internal(path, why)),
    }
}
