//! Validation of DeviceClasses, which are named selections of devices with their configuration.

use api_machinery::{FieldError, FieldPath, ObjectExt};
use component_helpers::is_extended_resource_name;
use features::Features;
use serde_json::Value;

use super::configuration::{CONFIGURATIONS_LIMIT, configuration};
use super::each;
use super::selectors::selectors;
use crate::RestStrategy;
use crate::checks::Errors;

pub(crate) struct DeviceClass {
    pub features: Features,
}

impl RestStrategy for DeviceClass {
    fn validate_create(&self, object: &Value, errors: &mut Errors) {
        class_spec(object, true, self.features, errors);
    }

    fn validate_update(&self, object: &Value, old: &Value, errors: &mut Errors) {
        // To compile an expression takes time, and those that stay were right once.
        const SELECTORS: [&str; 2] = ["spec", "selectors"];
        let changed = object.list(&SELECTORS) != old.list(&SELECTORS);
        class_spec(object, changed, self.features, errors);
    }
}

fn class_spec(object: &Value, with_selectors: bool, features: Features, errors: &mut Errors) {
    let spec = object.field(&["spec"]).unwrap_or(&Value::Null);
    let path = FieldPath::root("spec");
    if with_selectors {
        selectors(spec, features, &path, errors);
    }
    let configurations = spec.list(&["config"]);
    each(configurations, CONFIGURATIONS_LIMIT, &path.child("config"), errors, configuration);
    let name = spec.field(&["extendedResourceName"]).and_then(Value::as_str);
    if let Some(name) = name.filter(|name| !is_extended_resource_name(name)) {
        let path = path.child("extendedResourceName");
        let detail = "must be a valid extended resource name";
        errors.push(FieldError::invalid(&path, name, detail));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::check::{created, updated};

    const DEVICE_CLASS: DeviceClass = DeviceClass { features: Features::NEWEST };

    #[test]
    fn invalid_device_class_specs_are_rejected() {
        let class = |spec: Value| json!({"spec": spec});
        for (spec, expected) in [
            (json!({}), vec![]),
            (json!({"extendedResourceName": "example.com/gpu"}), vec![]),
            (
                json!({"extendedResourceName": "cpu"}),
                vec!["spec.extendedResourceName: Invalid value: \"cpu\": must be a valid extended resource name"],
            ),
            (
                json!({"selectors": [{}], "config": [{"opaque": {"driver": "d", "parameters": 5}}]}),
                vec![
                    "spec.selectors[0].cel: Required value",
                    "spec.config[0].opaque.parameters: Invalid value: \"<value omitted>\": must be a valid JSON object",
                ],
            ),
        ] {
            assert_eq!(created(&DEVICE_CLASS, class(spec)), expected);
        }
        let wrong = class(json!({"selectors": [{"cel": {"expression": "1 +"}}]}));
        assert_eq!(created(&DEVICE_CLASS, wrong.clone()).len(), 1);
        assert_eq!(updated(&DEVICE_CLASS, wrong.clone(), &wrong), [""; 0]);
    }
}
