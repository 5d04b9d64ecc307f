//! Validation of CEL device selectors. They are compiled to find errors and to estimate their cost.

use api_machinery::{FieldError, FieldPath, ObjectExt};
use cel::{Environment, Type};
use features::Features;
use serde_json::Value;

use super::each;
use crate::checks::Errors;
use crate::expressions::CompileError;
use crate::match_conditions::reject;

const SELECTORS_LIMIT: usize = 32;
const EXPRESSION_BYTES: usize = 10 << 10;
/// The limit on the estimated worst-case cost of evaluating a CEL device selector on one device.
const COST_LIMIT: u64 = 1_000_000;

pub(super) fn selectors(holder: &Value, features: Features, path: &FieldPath<'_>, errors: &mut Errors) {
    let path = path.child("selectors");
    let list = holder.list(&["selectors"]);
    each(list, SELECTORS_LIMIT, &path, errors, |one, path, errors| selector(one, features, path, errors));
}

fn selector(selector: &Value, features: Features, path: &FieldPath<'_>, errors: &mut Errors) {
    let path = path.child("cel");
    let Some(cel) = selector.field(&["cel"]) else {
        errors.push(FieldError::required(&path, ""));
        return;
    };
    let path = path.child("expression");
    let expression = cel.text(&["expression"]);
    if expression.len() > EXPRESSION_BYTES {
        errors.push(FieldError::too_long(&path, EXPRESSION_BYTES));
        return;
    }
    match cost(expression, features) {
        Ok(cost) if cost > COST_LIMIT => {
            let detail = "too complex, exceeds cost limit";
            errors.push(FieldError::forbidden(&path, detail));
        }
        outcome => reject(outcome, expression, &path, errors),
    }
}

/// Compiles the CEL expression of a device selector, and returns its estimated worst-case cost.
fn cost(expression: &str, features: Features) -> Result<u64, CompileError> {
    let checked = Environment::device(features.version()).check(expression);
    let checked = checked.map_err(|issues| CompileError::Invalid(format!("compilation failed: {issues}")))?;
    let output = checked.output();
    // Of an attribute nobody knows the type before there is a device.
    if !output.is(&Type::Bool) && !matches!(output, Type::Dyn) {
        let why = format!("must evaluate to bool or the unknown type, not {output}");
        return Err(CompileError::Invalid(why));
    }
    let program = checked.selector_program();
    program.map_err(|error| CompileError::Internal(format!("program instantiation failed: {error}")))?;
    Ok(checked.cost().max)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(expression: &str, expected: &str) {
        let outcome = cost(expression, Features::NEWEST).map(|cost| cost > COST_LIMIT);
        let text = match &outcome {
            Ok(false) => "",
            Ok(true) => "too complex",
            Err(rejection) => rejection.text(),
        };
        assert!(text.starts_with(expected) && text.is_empty() == expected.is_empty(), "{expression}: {text}");
    }

    #[test]
    fn device_selector_expressions_are_validated() {
        check(r#"device.attributes["gpu.example.com"].model == "x""#, "");
        check(r#"device.attributes["gpu.example.com"].healthy"#, "");
        check(r#"device.capacity["gpu.example.com"].memory.compareTo(quantity("1Gi")) >= 0"#, "");
        check("device.driver == 'd' && !device.allowMultipleAllocations", "");
        check("device.driver", "must evaluate to bool or the unknown type, not string");
        check("object.x == 1", "compilation failed: ERROR: <input>:1:1: undeclared reference to 'object'");
        check("device.driver.map(x, x)", "compilation failed");
    }

    #[test]
    fn cel_cost_of_a_device_selector_is_estimated_for_the_largest_possible_device() {
        check("device.attributes.all(a, device.attributes.all(b, a + b != ''))", "");
        check(
            "device.attributes.all(a, device.attributes.all(b, device.attributes.all(c, a + b + c != '')))",
            "too complex",
        );
    }
}
