//! Validation of the legacy node annotations that predate fields. Nothing reads them any more, but their values must still be valid.
//!
//! Upstream: `pkg/apis/core/validation/validation.go`.

use api_machinery::{FieldError, FieldPath, ObjectExt, parse_json, value_name};
use serde_json::Value;

use super::checks::Errors;
use super::taints::taints;

const TAINTS: &str = "scheduler.alpha.kubernetes.io/taints";
const AVOID_PODS: &str = "scheduler.alpha.kubernetes.io/preferAvoidPods";

pub(super) fn annotations(object: &Value, errors: &mut Errors) {
    let path = FieldPath::root("metadata.annotations");
    let text = |key: &str| object.text(&["metadata", "annotations", key]);
    match parsed(text(TAINTS), Value::is_array, "[]core.Taint") {
        Ok(list) => taints(list.list(&[]), &path.child(TAINTS), errors),
        Err(why) => errors.push(FieldError::invalid(&path, TAINTS, why)),
    }
    match parsed(text(AVOID_PODS), Value::is_object, "v1.AvoidPods") {
        Ok(avoided) => avoid_pods(&avoided, &path.child(AVOID_PODS), errors),
        Err(why) => {
            let path = path.child("AvoidPods");
            errors.push(FieldError::invalid(&path, AVOID_PODS, why));
        }
    }
}

/// Parses the JSON of an annotation, and checks its type with `fits`. An empty annotation gives null. `go_type` is the name of the expected
/// type in upstream's error message.
fn parsed(text: &str, fits: fn(&Value) -> bool, go_type: &str) -> Result<Value, String> {
    if text.is_empty() {
        return Ok(Value::Null);
    }
    let value = parse_json(text.as_bytes()).map_err(|error| error.to_string())?.value;
    if value.is_null() || fits(&value) {
        return Ok(value);
    }
    let found = value_name(&value);
    Err(format!("json: cannot unmarshal {found} into Go value of type {go_type}"))
}

fn avoid_pods(avoided: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    for (i, entry) in avoided.list(&["preferAvoidPods"]).iter().enumerate() {
        let path = path.index(i);
        let path = path.child("PodSignature");
        let owner = entry.field(&["podSignature", "podController"]);
        match owner {
            None => errors.push(FieldError::required(&path, "")),
            Some(owner) if !owner.flag(&["controller"]) => {
                let path = path.child("PodController.Controller");
                let why = "must point to a controller";
                errors.push(FieldError::invalid(&path, false, why));
            }
            Some(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn legacy_node_annotations_are_validated() {
        let owner = |controller: bool| {
            json!({"preferAvoidPods": [{"podSignature": {"podController": {"controller": controller}}}]}).to_string()
        };
        let taint = r#"[{"key": "a", "effect": "NoSchedule"}, {"key": "b"}]"#;
        let location = format!("metadata.annotations.{AVOID_PODS}[0].PodSignature");
        for (key, text, expected) in [
            (TAINTS, "", String::new()),
            (TAINTS, "null", String::new()),
            (AVOID_PODS, "{}", String::new()),
            (AVOID_PODS, &*owner(true), String::new()),
            (TAINTS, taint, format!("metadata.annotations.{TAINTS}[1].effect: Required value")),
            (
                TAINTS,
                "{}",
                format!(
                    "metadata.annotations: Invalid value: \"{TAINTS}\": json: cannot unmarshal object into Go value of type []core.Taint"
                ),
            ),
            (
                AVOID_PODS,
                "x",
                format!(
                    "metadata.annotations.AvoidPods: Invalid value: \"{AVOID_PODS}\": invalid character 'x' looking for beginning of value"
                ),
            ),
            (AVOID_PODS, r#"{"preferAvoidPods": [{}]}"#, format!("{location}: Required value")),
            (
                AVOID_PODS,
                &*owner(false),
                format!("{location}.PodController.Controller: Invalid value: false: must point to a controller"),
            ),
        ] {
            let mut errors = Errors::new();
            annotations(&json!({"metadata": {"annotations": {key: text}}}), &mut errors);
            let found: Vec<String> = errors.iter().map(ToString::to_string).collect();
            assert_eq!(found.concat(), expected);
        }
    }
}
