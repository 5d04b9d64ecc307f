//! Validation of `pods/ephemeralcontainers`, which adds debugging containers to an existing pod (`kubectl debug`).
//!
//! Upstream: `pkg/apis/core/validation/validation.go`.

use std::collections::HashMap;

use api_machinery::{FieldError, FieldPath, InternalTypes, ObjectExt, go_quote};
use features::Features;
use serde_json::Value;

use super::checks::Errors;
use super::pod_checks::{self, annotations};
use super::subresources::SubresourceStrategy;
use super::{only_new, pod};

pub(super) struct EphemeralContainers;

impl SubresourceStrategy for EphemeralContainers {
    fn validate(&self, pod: &Value, old: &Value, features: Features, errors: &mut Errors) {
        if pod::is_static(old) {
            let detail = "static pods do not support ephemeral containers";
            errors.push(FieldError::forbidden(&FieldPath::root(""), detail));
            return;
        }
        // Also a pod that could not be created any more can be looked into.
        only_new(
            &pod::Pod { features },
            |_, pod, old, errors| {
                pod_checks::pod(pod, Some(old), features, errors);
                annotations::check_update(pod, old, features, errors);
            },
            pod,
            old,
            features,
            errors,
        );
        let path = FieldPath::root("spec.ephemeralContainers");
        let containers = pod.list(&["spec", "ephemeralContainers"]).iter();
        let containers: HashMap<&str, &Value> = containers.map(|new| (new.text(&["name"]), new)).collect();
        for old in old.list(&["spec", "ephemeralContainers"]) {
            let name = old.text(&["name"]);
            // A patch may have put them into another order.
            let what = match containers.get(name) {
                None => "removed\n".to_owned(),
                Some(new) if *new != old => {
                    let diff = InternalTypes::of(features.version()).diff("core.EphemeralContainer", old, *new);
                    format!("changed\n{diff}")
                }
                Some(_) => continue,
            };
            let name = go_quote(name);
            let detail = format!("existing ephemeral containers {name} may not be {what}");
            errors.push(FieldError::forbidden(&path, detail));
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::RestStrategy;

    const POD: pod::Pod = pod::Pod { features: Features::NEWEST };

    fn pod(debuggers: Value) -> Value {
        let mut pod = json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
        pod["spec"]["ephemeralContainers"] = debuggers;
        POD.default(&mut pod);
        pod
    }

    fn errors(new: Value, old: Value) -> Vec<String> {
        let mut errors = Errors::new();
        EphemeralContainers.validate(&pod(new), &pod(old), Features::NEWEST, &mut errors);
        errors.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn ephemeral_containers_can_be_added_but_not_changed_or_removed() {
        let look = json!({"name": "look", "image": "tools", "targetContainerName": "c", "stdin": true, "tty": true});
        let more = json!({"name": "more", "image": "tools"});
        assert_eq!(errors(json!([look]), json!([])), [""; 0]);
        assert_eq!(errors(json!([more, look]), json!([look])), [""; 0]);
        let found = errors(json!([{"name": "look", "image": "other"}]), json!([look, more]));
        let what = "spec.ephemeralContainers: Forbidden: existing ephemeral containers";
        assert!(found[0].starts_with(&format!("{what} \"look\" may not be changed\n")));
        assert_eq!(found[1..], [format!("{what} \"more\" may not be removed\n")]);
    }

    #[test]
    fn ephemeral_containers_with_ports_resources_or_invalid_names_are_rejected() {
        let wrong = json!({"name": "look", "image": "tools ", "targetContainerName": "d", "ports": [{"containerPort": 80}],
            "resources": {"limits": {"cpu": "1"}}});
        assert_eq!(
            errors(json!([wrong, {"name": "c", "image": "i"}]), json!([])),
            [
                "spec.ephemeralContainers[0].image: Invalid value: \"tools \": must not have leading or trailing whitespace",
                "spec.ephemeralContainers[0].targetContainerName: Not found: \"d\"",
                "spec.ephemeralContainers[0].ports: Forbidden: cannot be set for an Ephemeral Container",
                "spec.ephemeralContainers[0].resources: Forbidden: cannot be set for an Ephemeral Container",
                "spec.ephemeralContainers[1].name: Duplicate value: \"c\"",
            ]
        );
    }
}
