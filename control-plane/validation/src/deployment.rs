//! Defaulting and validation of Deployments.
//!
//! Upstream: `pkg/registry/apps/deployment`.

use api_machinery::{FieldError, FieldPath, ObjectExt, ObjectMutExt, as_internal};
use features::Features;
use serde_json::{Map, Value};

use super::RestStrategy;
use super::checks::{Errors, not_negative};
use super::group_annotations;
use super::int_or_percent::IntOrPercent;
use super::pod_defaults;
use super::values::{fill, fill_text, get_mut, map_in};
use super::workload_checks as workload;

const COUNTS: [&str; 8] = [
    "observedGeneration",
    "replicas",
    "updatedReplicas",
    "readyReplicas",
    "availableReplicas",
    "unavailableReplicas",
    "terminatingReplicas",
    "collisionCount",
];
const PARTS: [&str; 3] = ["updatedReplicas", "readyReplicas", "availableReplicas"];

pub(super) struct Deployment {
    pub features: Features,
}

impl RestStrategy for Deployment {
    fn default(&self, object: &mut Value) {
        if let Some(spec) = get_mut(object, &["spec"]) {
            fill(spec, "replicas", 1);
            fill(spec, "revisionHistoryLimit", 10);
            fill(spec, "progressDeadlineSeconds", 600);
            if let Some(strategy) = map_in(spec, "strategy") {
                fill_text(strategy, "type", "RollingUpdate");
                if strategy.text(&["type"]) == "RollingUpdate"
                    && let Some(rolling) = map_in(strategy, "rollingUpdate")
                {
                    fill(rolling, "maxUnavailable", "25%");
                    fill(rolling, "maxSurge", "25%");
                }
            }
        }
        pod_defaults::template(object, &["spec", "template"]);
    }

    fn prepare_create(&self, object: &mut Value) {
        object.set(&["status"], Map::new());
    }

    fn prepare_update(&self, object: &mut Value, old: &Value) {
        // Annotations are copied to the replica sets, so a change of them is one of what is desired.
        if object.annotations() != old.annotations() {
            object.set(&["metadata", "generation"], old.generation() + 1);
        }
    }

    fn validate_create(&self, object: &Value, errors: &mut Errors) {
        validate(object, None, self.features, errors);
        group_annotations::complete(object, &FieldPath::root("metadata"), self.features, errors);
    }

    fn validate_update(&self, object: &Value, old: &Value, errors: &mut Errors) {
        validate(object, Some(old), self.features, errors);
        group_annotations::unchanged(object, old, self.features, errors);
        workload::selector_stays(object, old, errors);
    }

    fn validate_status_update(&self, object: &Value, old: &Value, errors: &mut Errors) {
        workload::counts(object, &COUNTS, errors);
        workload::parts(object, &PARTS, "readyReplicas", errors);
        workload::collisions(object, old, errors);
        group_annotations::unchanged(object, old, self.features, errors);
    }

    fn warnings(&self, object: &Value, old: Option<&Value>) -> Vec<String> {
        workload::warnings(object, old)
    }
}

fn validate(object: &Value, old: Option<&Value>, features: Features, errors: &mut Errors) {
    let path = FieldPath::root("spec");
    let spec = object.field(&["spec"]).unwrap_or(&Value::Null);
    let old = old.and_then(|old| old.field(&["spec"]));
    not_negative(spec, "replicas", &path, errors);
    let unreadable = "invalid label selector";
    if let Some(selector) = workload::selector(spec, "deployment", unreadable, &path, errors) {
        workload::template_selected(spec, |labels| selector.matches(&labels), &path, errors);
        workload::template(spec, old, "ReplicaSet", features, &path, errors);
    }
    strategy(spec, &path.child("strategy"), errors);
    not_negative(spec, "minReadySeconds", &path, errors);
    not_negative(spec, "revisionHistoryLimit", &path, errors);
    not_negative(spec, "progressDeadlineSeconds", &path, errors);
    let ready = spec.number(&["minReadySeconds"]).unwrap_or_default();
    let deadline = spec.number(&["progressDeadlineSeconds"]);
    if let Some(deadline) = deadline.filter(|deadline| *deadline <= ready) {
        let path = path.child("progressDeadlineSeconds");
        let detail = "must be greater than minReadySeconds";
        errors.push(FieldError::invalid(&path, deadline, detail));
    }
}

fn strategy(spec: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let Some(strategy) = spec.field(&["strategy"]) else {
        return;
    };
    let rolling = strategy.field(&["rollingUpdate"]);
    let rolling_path = path.child("rollingUpdate");
    match (strategy.text(&["type"]), rolling) {
        ("Recreate", Some(_)) => {
            let detail = "may not be specified when strategy `type` is 'Recreate'";
            errors.push(FieldError::forbidden(&rolling_path, detail));
        }
        ("Recreate", None) => {}
        ("RollingUpdate", None) => {
            let detail = "this should be defaulted and never be nil";
            errors.push(FieldError::required(&rolling_path, detail));
        }
        ("RollingUpdate", Some(rolling)) => {
            let unavailable = IntOrPercent::checked(rolling, "maxUnavailable", &rolling_path, errors);
            let surge = IntOrPercent::checked(rolling, "maxSurge", &rolling_path, errors);
            let path = rolling_path.child("maxUnavailable");
            if unavailable.is_zero() && surge.is_zero() {
                let value = rolling.get("maxUnavailable").unwrap_or(&Value::Null);
                let detail = "may not be 0 when `maxSurge` is 0";
                errors.push(FieldError::invalid(&path, value, detail));
            }
            unavailable.at_most_all(&path, errors);
        }
        _ => {
            let shown = as_internal("apps.DeploymentStrategy", strategy);
            let supported = ["Recreate", "RollingUpdate"];
            errors.push(FieldError::not_supported(path, shown, &supported));
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::check::{created, stored};

    const DEPLOYMENT: Deployment = Deployment { features: Features::NEWEST };

    fn deployment(strategy: Value) -> Value {
        json!({"metadata": {"name": "x"}, "spec": {"selector": {"matchLabels": {"a": "b"}}, "strategy": strategy,
            "template": {"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "a", "image": "i"}]}}}})
    }

    #[test]
    fn deployment_gets_the_same_defaults_as_upstream() {
        let object = stored(&DEPLOYMENT, deployment(Value::Null));
        let spec = &object["spec"];
        assert_eq!(
            spec["strategy"],
            json!({"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": "25%", "maxSurge": "25%"}})
        );
        assert_eq!((&spec["replicas"], &spec["revisionHistoryLimit"]), (&json!(1), &json!(10)));
        assert_eq!(spec["template"]["spec"]["schedulerName"], "default-scheduler");
        assert_eq!(spec["template"]["spec"]["containers"][0]["imagePullPolicy"], "Always");
    }

    #[test]
    fn deployment_with_a_contradictory_or_unknown_strategy_is_rejected() {
        assert_eq!(
            created(&DEPLOYMENT, deployment(json!({"rollingUpdate": {"maxUnavailable": 0, "maxSurge": 0}}))),
            ["spec.strategy.rollingUpdate.maxUnavailable: Invalid value: 0: may not be 0 when `maxSurge` is 0"]
        );
        assert_eq!(
            created(&DEPLOYMENT, deployment(json!({"type": "Recreate", "rollingUpdate": {}}))),
            ["spec.strategy.rollingUpdate: Forbidden: may not be specified when strategy `type` is 'Recreate'"]
        );
        assert_eq!(created(&DEPLOYMENT, deployment(json!({"type": "Other"}))).len(), 1);
    }
}
