//! Why the API rejected an object, without the object's values: the text goes into Events, logs and bug reports. Pure.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use api_machinery::{ObjectExt, Status};
use serde_json::Value;

/// The fields below which an object of a built-in kind may have a secret. In a custom resource, that is all of `spec`.
const CONFIDENTIAL: [&str; 8] = [
    "annotations",
    "args",
    "binaryData",
    "command",
    "data",
    "env",
    "stringData",
    "value",
];
/// A shorter value would match parts of ordinary words.
const MIN_LENGTH: usize = 4;

pub fn describe(status: &Status, object: &Value) -> String {
    let causes = status.details.iter().flat_map(|details| &details.causes);
    let causes = causes.filter(|cause| !cause.field.is_empty());
    let causes: Vec<_> = causes
        .map(|cause| format!("{}: {}", cause.field, without_value(&cause.message)))
        .collect();
    let text = if causes.is_empty() {
        status.message.clone()
    } else {
        causes.join("; ")
    };
    // Webhooks, policies and the decoder quote values in forms of their own.
    let mut values = BTreeSet::new();
    collect(object, false, &mut values);
    let api_version = object.api_version();
    collect(
        &object["spec"],
        api_version.contains('.') && !api_version.contains(".k8s.io/"),
        &mut values,
    );
    let mut values = Vec::from_iter(values.into_iter().filter(|value| value.len() >= MIN_LENGTH));
    values.sort_by_key(|value| Reverse(value.len()));
    values
        .iter()
        .fold(text, |text, value| text.replace(value, "[redacted]"))
}

/// A cause reads `Invalid value: VALUE: detail`. Further lines are a diff with the stored object.
fn without_value(message: &str) -> String {
    let message = message.lines().next().unwrap_or_default();
    let Some((kind @ ("Invalid value" | "Duplicate value" | "Unsupported value"), rest)) =
        message.split_once(": ")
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
                collect(
                    value,
                    is_confidential || CONFIDENTIAL.contains(&name.as_str()),
                    values,
                );
            }
        }
        Value::Array(items) => items
            .iter()
            .for_each(|item| collect(item, is_confidential, values)),
        Value::String(_) | Value::Number(_) if is_confidential => {
            values.insert(value.to_string().trim_matches('"').to_owned());
            values.extend(value.as_str().map(str::to_owned));
        }
        _ => {}
    }
}
