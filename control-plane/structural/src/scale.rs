//! The `scale` subresource of a custom resource, which maps replica counts to paths in the object.
//!
//! Upstream: `staging/src/k8s.io/apiextensions-apiserver/pkg/registry/customresource/etcd.go`.

use api_machinery::{
    FieldError, FieldErrors, FieldPath, FieldSet, ObjectExt, ObjectMutExt, Status, go_quote, go_value,
};
use serde_json::{Value, json};

/// The placeholder for `spec.replicas` in a Scale whose object has no replica count.
const UNSET: i64 = i32::MIN as i64;

/// The paths in a custom resource to which its `scale` subresource is mapped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Scale {
    /// The path of the desired replica count in the object, such as `.spec.replicas`.
    pub spec_replicas_path: Box<str>,
    pub status_replicas_path: Box<str>,
    /// The path at which a custom resource holds the label selector for its `scale` subresource, if the CRD sets `labelSelectorPath`.
    pub label_selector_path: Option<Box<str>>,
}

fn steps(path: &str) -> Vec<&str> {
    path.strip_prefix('.').unwrap_or(path).split('.').collect()
}

fn go_type(value: &Value) -> &'static str {
    match value {
        Value::Null => "<nil>",
        Value::Bool(_) => "bool",
        Value::Number(number) if number.is_i64() => "int64",
        Value::Number(_) => "float64",
        Value::String(_) => "string",
        Value::Array(_) => "[]interface {}",
        Value::Object(_) => "map[string]interface {}",
    }
}

fn unexpected(steps: &[&str], value: &Value, expected: &str) -> String {
    let (path, shown, found) = (steps.join("."), go_value(value), go_type(value));
    format!(".{path} accessor error: {shown} is of the type {found}, expected {expected}")
}

/// Returns the value at the path `steps` in `object`, or `None` if it is missing. Fails if the path leads through a value that is neither
/// an object nor null.
fn at<'v>(object: &'v Value, steps: &[&str]) -> Result<Option<&'v Value>, String> {
    let mut value = object;
    for (index, step) in steps.iter().enumerate() {
        value = match value {
            Value::Null => return Ok(None),
            Value::Object(map) => match map.get(*step) {
                Some(value) => value,
                None => return Ok(None),
            },
            other => {
                return Err(unexpected(&steps[..=index], other, "map[string]interface{}"));
            }
        };
    }
    Ok(Some(value))
}

fn number_at(object: &Value, path: &str) -> Result<Option<i64>, String> {
    let steps = steps(path);
    let value = at(object, &steps)?;
    let number = |value: &Value| value.as_i64().ok_or_else(|| unexpected(&steps, value, "int64"));
    value.map(number).transpose()
}

fn text_at<'v>(object: &'v Value, path: &str) -> Result<Option<&'v str>, String> {
    let steps = steps(path);
    let value = at(object, &steps)?;
    let text = |value: &'v Value| value.as_str().ok_or_else(|| unexpected(&steps, value, "string"));
    value.map(text).transpose()
}

impl Scale {
    /// Returns a field set that holds only the field of the desired replica count, in the form in which `managedFields` records its owner.
    pub fn replicas_field(&self) -> FieldSet {
        FieldSet::of_fields(&[steps(&self.spec_replicas_path).as_slice()])
    }

    /// Returns whether the `scale` subresource depends on the field at `path`. It does if that field is the desired replica count, the
    /// current replica count or the label selector, or if it contains one of them or is inside one of them.
    pub(crate) fn reads(&self, path: &[&str]) -> bool {
        [&self.spec_replicas_path, &self.status_replicas_path]
            .into_iter()
            .chain(&self.label_selector_path)
            .any(|own| steps(own).iter().zip(path).all(|(a, b)| a == b))
    }

    /// Returns the `autoscaling/v1` Scale of a custom resource.
    ///
    /// # Errors
    ///
    /// Returns 500 if the object has no replica count, or a value of the wrong type at a path that the CRD's `scale` subresource names.
    pub fn get(&self, object: &Value) -> Result<Value, Status> {
        let scale = self.get_for_update(object)?;
        if scale.number(&["spec", "replicas"]) == Some(UNSET) {
            let path = go_quote(&self.spec_replicas_path);
            let why = format!("the spec replicas field {path} does not exist");
            return Err(Status::internal_error(why));
        }
        Ok(scale)
    }

    /// Returns the Scale to which an update applies. Unlike [`Scale::get`], it accepts an object without a replica count.
    ///
    /// # Errors
    ///
    /// Returns 500 for a value of the wrong type at one of the paths.
    pub fn get_for_update(&self, object: &Value) -> Result<Value, Status> {
        let desired = number_at(object, &self.spec_replicas_path).map_err(Status::internal_error)?;
        let actual = number_at(object, &self.status_replicas_path).map_err(Status::internal_error)?;
        let mut metadata = json!({"name": object.name()});
        for field in ["namespace", "uid", "resourceVersion", "creationTimestamp"] {
            if let text @ [_, ..] = object.text(&["metadata", field]).as_bytes() {
                metadata[field] = String::from_utf8_lossy(text).into();
            }
        }
        let mut scale = json!({
            "kind": "Scale",
            "apiVersion": "autoscaling/v1",
            "metadata": metadata,
            "spec": {},
            "status": {"replicas": actual.unwrap_or_default()},
        });
        if desired != Some(0) {
            scale["spec"]["replicas"] = desired.unwrap_or(UNSET).into();
        }
        if let Some(path) = &self.label_selector_path
            && let Some(selector) = text_at(object, path).map_err(Status::internal_error)?
            && !selector.is_empty()
        {
            scale["status"]["selector"] = selector.into();
        }
        Ok(scale)
    }

    /// Copies `spec.replicas` from a Scale into the custom resource, at the CRD's `specReplicasPath`.
    ///
    /// # Errors
    ///
    /// Returns 400 if the Scale has no replica count, and 500 if a parent of that path has the wrong type in the object.
    pub fn set(&self, object: &mut Value, scale: &Value) -> Result<(), Status> {
        let replicas = scale.number(&["spec", "replicas"]).unwrap_or_default();
        if replicas == UNSET {
            let path = go_quote(&self.spec_replicas_path);
            let why = format!("the spec replicas field {path} cannot be empty");
            return Err(Status::bad_request(why));
        }
        let steps = steps(&self.spec_replicas_path);
        at(object, &steps).map_err(Status::internal_error)?;
        object.set(&steps, replicas);
        Ok(())
    }

    /// Validates the object's desired replica count.
    pub(crate) fn check_spec(&self, object: &Value, errors: &mut FieldErrors) {
        check_number(object, &self.spec_replicas_path, errors);
    }

    /// Validates the replica count and the label selector in the object's status.
    pub(crate) fn check_status(&self, object: &Value, errors: &mut FieldErrors) {
        check_number(object, &self.status_replicas_path, errors);
        if let Some(path) = &self.label_selector_path
            && let Err(problem) = text_at(object, path)
        {
            errors.push(FieldError::invalid(&FieldPath::root(path), "", problem));
        }
    }
}

fn check_number(object: &Value, path: &str, errors: &mut FieldErrors) {
    const MAX_REPLICAS: i64 = i32::MAX as i64;
    let (number, problem) = match number_at(object, path) {
        Err(problem) => (0, problem),
        Ok(Some(number @ ..0)) => (number, "should be a non-negative integer".to_owned()),
        Ok(Some(number)) if number > MAX_REPLICAS => {
            (number, format!("should be less than or equal to {MAX_REPLICAS}"))
        }
        Ok(_) => return,
    };
    errors.push(FieldError::invalid(&FieldPath::root(path), number, problem));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scale() -> Scale {
        Scale {
            spec_replicas_path: ".spec.replicas".into(),
            status_replicas_path: ".status.count".into(),
            label_selector_path: Some(".status.selector".into()),
        }
    }

    #[test]
    fn scale_subresource_reads_and_writes_the_replica_count_of_a_custom_resource() {
        let mut object = json!({
            "metadata": {"name": "one", "uid": "u"},
            "spec": {"replicas": 2},
            "status": {"count": 1, "selector": "a=b"},
        });
        let mut read = scale().get(&object).expect("has replicas");
        assert_eq!(read["spec"]["replicas"], 2);
        assert_eq!(read["status"], json!({"replicas": 1, "selector": "a=b"}));
        read["spec"]["replicas"] = 5.into();
        scale().set(&mut object, &read).expect("a number");
        assert_eq!(object["spec"]["replicas"], 5);
        object["spec"]["replicas"] = 0.into();
        let read = scale().get(&object).expect("has replicas");
        assert_eq!(read["spec"], json!({}), "zero is omitted");
    }

    #[test]
    fn scale_of_an_object_without_a_replica_count_cannot_be_read_but_can_be_set() {
        let mut object = json!({"metadata": {"name": "one"}});
        let status = scale().get(&object).expect_err("no replicas");
        let why = r#"Internal error occurred: the spec replicas field ".spec.replicas" does not exist"#;
        assert_eq!((status.code, status.message.as_str()), (500, why));
        let read = scale().get_for_update(&object).expect("may be set");
        assert_eq!(scale().set(&mut object, &read).expect_err("unset").code, 400);
        scale().set(&mut object, &json!({"spec": {"replicas": 1}})).expect("a number");
        assert_eq!(object["spec"]["replicas"], 1);
    }

    #[test]
    fn custom_resource_with_invalid_values_at_its_scale_subresource_paths_is_rejected() {
        let mut errors = FieldErrors::new();
        let object = json!({"spec": {"replicas": -1}, "status": "x"});
        scale().check_spec(&object, &mut errors);
        scale().check_status(&object, &mut errors);
        let stated: Vec<String> = errors.iter().map(ToString::to_string).collect();
        let accessor = "accessor error: x is of the type string, expected map[string]interface{}";
        assert_eq!(
            stated,
            [
                ".spec.replicas: Invalid value: -1: should be a non-negative integer".to_owned(),
                format!(".status.count: Invalid value: 0: .status.count {accessor}"),
                format!(r#".status.selector: Invalid value: "": .status.selector {accessor}"#),
            ]
        );
    }
}
