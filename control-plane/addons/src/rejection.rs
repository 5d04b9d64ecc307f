//! Describes why the API rejected an object, with the object's values redacted, because the text goes into Events, logs and bug reports. It
//! does no I/O.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use api_machinery::{ObjectExt, Status};
use serde_json::Value;

/// The names of the fields in built-in kinds whose values may contain secrets, and are therefore redacted from error messages. In a custom
/// resource, all of `spec` is treated that way.
const CONFIDENTIAL: [&str; 8] = ["annotations", "args", "binaryData", "command", "data", "env", "stringData", "value"];
/// The minimum length of a value that is redacted. A shorter value would match parts of ordinary words.
const MIN_LENGTH: usize = 4;

pub fn describe(status: &Status, object: &Value) -> String {
    let causes = status.details.iter().flat_map(|details| &details.causes);
    let causes = causes.filter(|cause| !cause.field.is_empty());
    let causes: Vec<_> = causes.map(|cause| format!("{}: {}", cause.field, without_value(&cause.message))).collect();
    let text = if causes.is_empty() { status.message.clone() } else { causes.join("; ") };
    // Webhooks, policies and the decoder quote values in forms of their own.
    let mut values = BTreeSet::new();
    collect(object, false, &mut values);
    let api_version = object.api_version();
    collect(&object["spec"], api_version.contains('.') && !api_version.contains(".k8s.io/"), &mut values);
    let mut values = Vec::from_iter(values.into_iter().filter(|value| value.len() >= MIN_LENGTH));
    values.sort_by_key(|value| Reverse(value.len()));
    values.iter().fold(text, |text, value| text.replace(value, "[redacted]"))
}

/// Removes the value from a cause of the form `Invalid value: VALUE: detail`. It also drops any further lines, which are a diff with the
/// stored object.
fn without_value(message: &str) -> String {
    let message = message.lines().next().unwrap_or_default();
    let Some((kind @ ("Invalid value" | "Duplicate value" | "Unsupported value"), rest)) = message.split_once(": ")
    else {
        return message.to_owned();
    };
    let mut json = serde_json::Deserializer::from_str(rest).into_iter::<Value>();
    match json.next() {
        Some(Ok(_)) => format!("{kind}{}", &rest[json.byte_offset()..]),
        _ => kind.to_owned(),
    }
}

fn collect(value: &Value, is_confidential: bool, values: &mut BTreeSet<String>) {
    match value {
        Value::Object(fields) => {
            for (name, value) in fields {
                collect(value, is_confidential || CONFIDENTIAL.contains(&name.as_str()), values);
            }
        }
        Value::Array(items) => items.iter().for_each(|item| collect(item, is_confidential, values)),
        Value::String(_) | Value::Number(_) if is_confidential => {
            values.insert(value.to_string().trim_matches('"').to_owned());
            values.extend(value.as_str().map(str::to_owned));
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn rejected_value_is_removed_from_an_error_cause_and_the_explanation_is_kept() {
        for (cause, expected) in [
            (r#"Invalid value: "s3: cret": must be short"#, "Invalid value: must be short"),
            (r#"Duplicate value: {"name":"a"}"#, "Duplicate value"),
            (r#"Unsupported value: core.Env{Value:"s3cret"}: no"#, "Unsupported value"),
            ("Forbidden: may not change\n- s3cret\n+ other", "Forbidden: may not change"),
            ("Required value", "Required value"),
        ] {
            assert_eq!(without_value(cause), expected);
        }
    }

    #[test]
    fn values_that_may_be_secret_are_redacted_from_a_message() {
        let status = Status::bad_request("denied: s3cret in web");
        let (redacted, whole) = ("denied: [redacted] in web", "denied: s3cret in web");
        for (api_version, field, value, expected) in [
            ("v1", "stringData", json!({"a": "s3cret"}), redacted),
            ("v1", "stringData", json!({"a": "s3cr", "b": "s3cret"}), redacted),
            ("v1", "stringData", json!({"too short": "web"}), whole),
            ("apps/v1", "spec", json!({"env": [{"value": "s3cret"}]}), redacted),
            ("apps/v1", "spec", json!({"image": "s3cret"}), whole),
            ("networking.k8s.io/v1", "spec", json!({"host": "s3cret"}), whole),
            ("example.com/v1", "spec", json!({"host": "s3cret"}), redacted),
        ] {
            let object = json!({"apiVersion": api_version, field: value});
            assert_eq!(describe(&status, &object), expected, "{object}");
        }
    }
}
