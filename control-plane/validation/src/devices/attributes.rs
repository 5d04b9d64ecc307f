//! Validation of a device's attributes, each of which has one value or one list of values.

use api_machinery::{FieldError, FieldPath, ObjectExt, as_internal};
use features::{Features, KubernetesVersion};
use serde_json::Value;

use crate::checks::Errors;

/// The fields of a device attribute that hold a list of values.
pub(super) const LISTS: [&str; 4] = ["bools", "ints", "strings", "versions"];
const SCALAR_FIELDS: [&str; 4] = ["bool", "int", "string", "version"];
const VALUE_BYTES: usize = 64;
/// The maximum length of a number in a version, from Kubernetes 1.38 on. Every such number fits into an integer of CEL.
const DIGITS_LIMIT: usize = 18;

pub(super) fn attribute(attribute: &Value, features: Features, path: &FieldPath<'_>, errors: &mut Errors) {
    let has = |field: &&&str| attribute.field(&[field]).is_some();
    let text = |field: &str| attribute.field(&[field]).and_then(Value::as_str);
    if let Some(text) = text("string") {
        short(text, &path.child("string"), errors);
    }
    if let Some(text) = text("version") {
        version(text, features, &path.child("version"), errors);
    }
    for field in LISTS.iter().filter(has) {
        let path = path.child(field);
        let values = attribute.list(&[field]);
        if values.is_empty() {
            let detail = "must not be empty if specified";
            errors.push(FieldError::invalid(&path, values, detail));
        }
        for (i, text) in values.iter().filter_map(Value::as_str).enumerate() {
            match *field {
                "versions" => version(text, features, &path.index(i), errors),
                _ => short(text, &path.index(i), errors),
            }
        }
    }
    const ONE: &str = "exactly one value must be specified";
    match SCALAR_FIELDS.iter().chain(&LISTS).filter(has).count() {
        0 => errors.push(FieldError::invalid(path, "", ONE)),
        1 => {}
        _ => {
            let shown = as_internal("resource.DeviceAttribute", attribute);
            errors.push(FieldError::invalid(path, shown, ONE));
        }
    }
}

fn short(text: &str, path: &FieldPath<'_>, errors: &mut Errors) {
    if text.len() > VALUE_BYTES {
        errors.push(FieldError::too_long(path, VALUE_BYTES));
    }
}

fn version(text: &str, features: Features, path: &FieldPath<'_>, errors: &mut Errors) {
    let digits = features.since(KubernetesVersion::V1_38).then_some(DIGITS_LIMIT);
    if !is_semantic_version(text, digits.unwrap_or(usize::MAX)) {
        let limit = digits.map(|digits| format!(", with at most {digits} digits in numbers"));
        let detail = format!("must be a string compatible with semver.org spec 2.0.0{}", limit.unwrap_or_default());
        errors.push(FieldError::invalid(path, text, detail));
    }
    short(text, path, errors);
}

/// Returns whether the text is a semantic version, such as `1.2.3-alpha.1+build.5`, whose numbers have at most `digits` digits.
fn is_semantic_version(text: &str, digits: usize) -> bool {
    let is_word = |part: &str| !part.is_empty() && part.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-');
    let is_digits = |part: &str| part.bytes().all(|b| b.is_ascii_digit());
    let is_number =
        |part: &str| (1..=digits).contains(&part.len()) && is_digits(part) && (part == "0" || !part.starts_with('0'));
    let (rest, build) = text.split_once('+').map_or((text, None), |(a, b)| (a, Some(b)));
    let (core, early) = rest.split_once('-').map_or((rest, None), |(a, b)| (a, Some(b)));
    let is_early = |part: &str| is_word(part) && (!is_digits(part) || is_number(part));
    core.split('.').count() == 3
        && core.split('.').all(is_number)
        && early.is_none_or(|early| early.split('.').all(is_early))
        && build.is_none_or(|build| build.split('.').all(is_word))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn device_attributes_of_the_type_version_must_be_semantic_versions() {
        for (text, is_right) in [
            ("1.2.3", true),
            ("1.2.3-alpha.1+build.05", true),
            ("1.2.3--", true),
            ("1.2", false),
            ("01.2.3", false),
            ("1.2.3-01", false),
            ("1.2.3-", false),
            ("1.2.3+", false),
            ("v1.2.3", false),
            ("1.2.999999999999999999+1000000000000000000", true),
            ("1.2.1000000000000000000", false),
            ("1.2.3-1000000000000000000", false),
        ] {
            assert_eq!(is_semantic_version(text, DIGITS_LIMIT), is_right, "{text}");
        }
    }

    #[test]
    fn device_attribute_must_have_exactly_one_value() {
        for (value, count) in [
            (json!({"int": 0}), 0),
            (json!({"strings": ["a", "b"]}), 0),
            (json!({"strings": []}), 1),
            (json!({}), 1),
            (json!({"bool": true, "ints": [1]}), 1),
            (json!({"versions": ["1.0.0", "1"]}), 1),
        ] {
            let mut errors = Errors::new();
            attribute(&value, Features::NEWEST, &FieldPath::root("x"), &mut errors);
            assert_eq!(errors.len(), count, "{value}");
        }
    }
}
