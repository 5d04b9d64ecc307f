//! Validation checks that many kinds share, with upstream's messages.
//!
//! Upstream: `pkg/apis/core/validation/validation.go`.

use api_machinery::{
    FieldError, FieldErrors, FieldPath, ObjectExt, label_value_errors, port_name_errors, port_number_errors,
    qualified_name_errors,
};
use serde_json::{Map, Value};

pub(super) type Errors = FieldErrors;

/// Adds one `Invalid` error for each of the messages about a value.
pub(super) fn invalid_each(path: &FieldPath<'_>, value: &str, messages: Vec<String>, errors: &mut Errors) {
    errors.extend(messages.into_iter().map(|message| FieldError::invalid(path, value, message)));
}

/// Checks that the number in `field` is not negative. An unset field is valid.
pub(super) fn not_negative(object: &Value, field: &str, path: &FieldPath<'_>, errors: &mut Errors) {
    if let Some(number) = object.number(&[field]).filter(|number| *number < 0) {
        let detail = "must be greater than or equal to 0";
        errors.push(FieldError::invalid(&path.child(field), number, detail));
    }
}

/// Checks that a string is one of `known`, which is given in the order in which upstream lists the values.
pub(super) fn supported(text: &str, known: &[&str], path: &FieldPath<'_>, errors: &mut Errors) {
    if !known.contains(&text) {
        errors.push(FieldError::not_supported(path, text, known));
    }
}

/// Checks that the string in `field` is one of `supported`, which is given in the order in which upstream lists the values.
pub(super) fn one_of(object: &Value, field: &str, supported: &[&str], path: &FieldPath<'_>, errors: &mut Errors) {
    let path = path.child(field);
    match object.text(&[field]) {
        "" => errors.push(FieldError::required(&path, "")),
        text => self::supported(text, supported, &path, errors),
    }
}

/// Like [`one_of`], but accepts an unset field. An empty string is rejected like any other unsupported value.
pub(super) fn one_of_if_set(
    object: &Value,
    field: &str,
    supported: &[&str],
    path: &FieldPath<'_>,
    errors: &mut Errors,
) {
    if let Some(text) = object.field(&[field]).and_then(Value::as_str) {
        self::supported(text, supported, &path.child(field), errors);
    }
}

/// Checks that the field at `path` has not changed. An empty list or map counts as unset.
pub(super) fn immutable(object: &Value, old: &Value, path: &[&str], errors: &mut Errors) {
    let filled = |value: &&Value| match value {
        Value::Array(list) => !list.is_empty(),
        Value::Object(map) => !map.is_empty(),
        _ => true,
    };
    let value = object.field(path);
    if value.filter(filled) != old.field(path).filter(filled) {
        let name = path.join(".");
        errors.push(FieldError::immutable(&FieldPath::root(&name), value.unwrap_or(&Value::Null)));
    }
}

/// Checks that the string at `path` has not changed. An unset string counts as empty.
pub(super) fn immutable_text(object: &Value, old: &Value, path: &[&str], errors: &mut Errors) {
    let text = object.text(path);
    if text != old.text(path) {
        let name = path.join(".");
        errors.push(FieldError::immutable(&FieldPath::root(&name), text));
    }
}

/// Validates a map of labels, or any map with the same syntax.
pub(super) fn labels(labels: Option<&Map<String, Value>>, path: &FieldPath<'_>, errors: &mut Errors) {
    for (key, value) in labels.into_iter().flatten() {
        invalid_each(path, key, qualified_name_errors(key), errors);
        let value = value.as_str().unwrap_or_default();
        invalid_each(path, value, label_value_errors(value), errors);
    }
}

/// Validates a `LabelSelector` object.
pub(super) fn label_selector(selector: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    labels(selector.map(&["matchLabels"]), &path.child("matchLabels"), errors);
    let list = path.child("matchExpressions");
    for (i, expression) in selector.list(&["matchExpressions"]).iter().enumerate() {
        let path = list.index(i);
        let values = expression.list(&["values"]);
        match expression.text(&["operator"]) {
            "In" | "NotIn" if values.is_empty() => {
                let detail = "must be specified when `operator` is 'In' or 'NotIn'";
                errors.push(FieldError::required(&path.child("values"), detail));
            }
            "Exists" | "DoesNotExist" if !values.is_empty() => {
                let detail = "may not be specified when `operator` is 'Exists' or 'DoesNotExist'";
                errors.push(FieldError::forbidden(&path.child("values"), detail));
            }
            "In" | "NotIn" | "Exists" | "DoesNotExist" => {}
            other => {
                errors.push(FieldError::invalid(&path.child("operator"), other, "not a valid selector operator"));
            }
        }
        let key = expression.text(&["key"]);
        invalid_each(&path.child("key"), key, qualified_name_errors(key), errors);
        let values_path = path.child("values");
        for (j, value) in values.iter().filter_map(Value::as_str).enumerate() {
            invalid_each(&values_path.index(j), value, label_value_errors(value), errors);
        }
    }
}

/// Validates a port that is given by number or by name.
pub(super) fn port(object: &Value, field: &str, path: &FieldPath<'_>, errors: &mut Errors) {
    let path = path.child(field);
    match object.field(&[field]) {
        Some(Value::String(name)) => invalid_each(&path, name, port_name_errors(name), errors),
        other => {
            let number = other.and_then(Value::as_i64).unwrap_or_default();
            let messages = port_number_errors(number).into_iter();
            errors.extend(messages.map(|message| FieldError::invalid(&path, number, message)));
        }
    }
}
