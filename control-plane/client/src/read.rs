//! Deserializes objects into k8s-openapi's types, including objects that lack a timestamp that these types require.
//!
//! Upstream's types have a zero time, so a client may omit a condition's `lastTransitionTime`. Such an object must not be invisible to the
//! controllers.

use api_machinery::scan;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// The zero value of Go's `time.Time`, which upstream uses for an unset time.
const ZERO: &str = "0001-01-01T00:00:00Z";

/// Deserializes an object without its `managedFields`.
///
/// # Errors
///
/// Returns the parse error of the original JSON if the object is invalid even with missing timestamps filled in.
pub(crate) fn read<T: DeserializeOwned>(json: &[u8]) -> serde_json::Result<T> {
    let without = scan::take_managed_fields(json);
    let json = without.as_ref().map_or(json, |(_, rest)| rest);
    // Checked once, not string by string.
    let json = std::str::from_utf8(json).map_err(serde::de::Error::custom)?;
    serde_json::from_str(json).or_else(|error| {
        let mut value: Value = serde_json::from_str(json)?;
        add_times(&mut value);
        // By way of text: a second reader for every type would add megabytes to the binary.
        serde_json::from_str(&value.to_string()).map_err(|_| error)
    })
}

fn add_times(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(add_times),
        Value::Object(fields) => {
            if let Some(Value::Array(conditions)) = fields.get_mut("conditions") {
                let conditions = conditions.iter_mut().filter(|c| c.is_object());
                conditions.for_each(|condition| add_time(condition, "lastTransitionTime"));
            }
            if let Some(series) = fields.get_mut("series").filter(|s| s.is_object()) {
                add_time(series, "lastObservedTime");
            }
            fields.values_mut().for_each(add_times);
        }
        _ => {}
    }
}

fn add_time(object: &mut Value, field: &str) {
    if object[field].is_null() {
        object[field] = ZERO.into();
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Service;
    use serde_json::json;

    use super::*;

    #[test]
    fn condition_without_last_transition_time_is_deserialized() {
        let absent = json!({"type": "Ready", "status": "True"});
        let untimed = json!({"type": "Ready", "lastTransitionTime": null});
        let service = json!({"metadata": {"name": "s"}, "status": {"conditions": [absent, untimed]}});
        let service: Service = read(service.to_string().as_bytes()).expect("a Service");
        let conditions = service.status.and_then(|s| s.conditions).expect("some");
        assert!(conditions.iter().all(|c| c.type_ == "Ready"));
        let wrong = json!({"metadata": {"name": 1}, "status": {"conditions": [{}]}});
        let error = read::<Service>(wrong.to_string().as_bytes()).expect_err("a number");
        assert!(error.to_string().contains("integer"), "{error}");
    }
}
