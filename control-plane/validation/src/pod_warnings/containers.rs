//! Warnings about single containers: an environment variable that hides an earlier one of the same name, a resource quantity that is not a
//! whole number of bytes, and a seccomp or AppArmor profile that is set by a legacy annotation.

use std::collections::HashSet;

use api_machinery::{FieldPath, ObjectExt, go_quote};
use serde_json::Value;

use super::{Warnings, fraction};
use crate::pod_checks::each_container;
use crate::pod_checks::profiles::{APP_ARMOR, SECCOMP_OF_CONTAINER, SECCOMP_OF_POD, from_annotation};

pub(super) fn check(holder: &Value, is_pod: bool, path: &FieldPath<'_>, warnings: &mut Warnings) {
    const SECCOMP: &str = r#"non-functional in v1.27+; use the "seccompProfile" field instead"#;
    let spec = holder.field(&["spec"]).unwrap_or(&Value::Null);
    let metadata = path.child("metadata");
    let annotations = metadata.child("annotations");
    let has = |object: &Value, field: &str| object.field(&["securityContext", field]).is_some();
    if !has(spec, "seccompProfile") && holder.annotation(SECCOMP_OF_POD).is_some() {
        warnings.add(&annotations.key(SECCOMP_OF_POD), SECCOMP);
    }
    each_container(spec, &path.child("spec"), |container, path| {
        if warnings.is_full() {
            return;
        }
        if holder.annotations().is_some() {
            let name = container.text(&["name"]);
            let key = format!("{SECCOMP_OF_CONTAINER}{name}");
            if !has(container, "seccompProfile") && holder.annotation(&key).is_some() {
                warnings.add(&annotations.key(&key), SECCOMP);
            }
            let key = format!("{APP_ARMOR}{name}");
            // Pods get this warning before the annotation becomes a field.
            let stated = holder.annotation(&key).filter(|_| !is_pod);
            if let Some(stated) = stated.filter(|_| !has(container, "appArmorProfile")) {
                let whole = spec.field(&["securityContext", "appArmorProfile"]);
                if whole.is_none() || whole != from_annotation(stated).as_ref() {
                    let what = r#"deprecated since v1.30; use the "appArmorProfile" field instead"#;
                    warnings.add(&annotations.key(&key), what);
                }
            }
        }
        let resources = path.child("resources");
        for resource in ["memory", "ephemeral-storage"] {
            for list in ["limits", "requests"] {
                let amount = container.field(&["resources", list, resource]);
                fraction(amount, &resources.child(list).key(resource), warnings);
            }
        }
        hidden_variables(container, &path.child("env"), warnings);
    });
}

/// Warns about an environment variable that hides an earlier one of the same name, because `kubectl apply` cannot tell the two apart. There
/// is no warning if the new value extends the earlier one through `$(NAME)`.
fn hidden_variables(container: &Value, list: &FieldPath<'_>, warnings: &mut Warnings) {
    let mut known = HashSet::new();
    for (i, variable) in container.list(&["env"]).iter().enumerate() {
        let name = variable.text(&["name"]);
        if known.insert(name) {
            continue;
        }
        let (value, earlier) = (variable.text(&["value"]), format!("$({name})"));
        let is_built_on = value.contains(&earlier) && value != earlier;
        if !is_built_on || variable.field(&["valueFrom"]).is_some() {
            let what =
                format!("hides previous definition of {}, which may be dropped when using apply", go_quote(name));
            warnings.add(&list.index(i), what);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn duplicate_env_variable_causes_a_warning_unless_its_value_extends_the_earlier_value() {
        for (value, is_reported) in [("b", true), ("$(A)", true), ("b-$(A)", false)] {
            let pod = json!({"spec": {"containers": [{"name": "c", "env": [{"name": "A", "value": "a"}, {"name": "A", "value": value}]}]}});
            let mut warnings = Warnings(Vec::new());
            check(&pod, true, &FieldPath::root(""), &mut warnings);
            let expect =
                r#"spec.containers[0].env[1]: hides previous definition of "A", which may be dropped when using apply"#;
            assert_eq!(warnings.0.concat(), if is_reported { expect } else { "" }, "{value}");
        }
    }
}
