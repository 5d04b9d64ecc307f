//! Defaulting and validation of ReplicaSets and ReplicationControllers.
//!
//! Upstream: `pkg/registry/apps/replicaset`.

use api_machinery::{FieldError, FieldPath, ObjectExt, ObjectMutExt, Timestamp};
use features::{Features, KubernetesVersion};
use serde_json::{Map, Value, json};

use super::checks::{Errors, not_negative};
use super::group_annotations;
use super::values::{fill, get_mut};
use super::workload_checks as workload;
use super::{RestStrategy, pod_defaults, pod_warnings};

const COUNTS: [&str; 6] = [
    "replicas",
    "fullyLabeledReplicas",
    "readyReplicas",
    "availableReplicas",
    "observedGeneration",
    "terminatingReplicas",
];
const PARTS: [&str; 3] = ["fullyLabeledReplicas", "readyReplicas", "availableReplicas"];

pub(super) struct ReplicaSet {
    pub features: Features,
}

impl RestStrategy for ReplicaSet {
    fn default(&self, object: &mut Value) {
        if let Some(spec) = get_mut(object, &["spec"]) {
            fill(spec, "replicas", 1);
        }
        pod_defaults::template(object, &["spec", "template"]);
    }

    fn prepare_create(&self, object: &mut Value) {
        object.set(&["status"], json!({"replicas": 0}));
    }

    fn validate_create(&self, object: &Value, errors: &mut Errors) {
        replica_set(object, None, self.features, errors);
        group_annotations::complete(object, &FieldPath::root("metadata"), self.features, errors);
    }

    fn validate_update(&self, object: &Value, old: &Value, errors: &mut Errors) {
        replica_set(object, Some(old), self.features, errors);
        group_annotations::unchanged(object, old, self.features, errors);
        workload::selector_stays(object, old, errors);
    }

    fn validate_status_update(&self, object: &Value, old: &Value, errors: &mut Errors) {
        group_annotations::unchanged(object, old, self.features, errors);
        workload::counts(object, &COUNTS, errors);
        workload::parts(object, &PARTS, "readyReplicas", errors);
    }

    fn warnings(&self, object: &Value, old: Option<&Value>) -> Vec<String> {
        workload::warnings(object, old)
    }
}

fn replica_set(object: &Value, old: Option<&Value>, features: Features, errors: &mut Errors) {
    let path = FieldPath::root("spec");
    let spec = object.field(&["spec"]).unwrap_or(&Value::Null);
    let old = old.and_then(|old| old.field(&["spec"]));
    not_negative(spec, "replicas", &path, errors);
    not_negative(spec, "minReadySeconds", &path, errors);
    let unreadable = "invalid label selector";
    // Upstream's message names the deployment here too.
    if let Some(selector) = workload::selector(spec, "deployment", unreadable, &path, errors) {
        workload::template_selected(spec, |labels| selector.matches(&labels), &path, errors);
        workload::template(spec, old, "ReplicaSet", features, &path, errors);
    }
}

pub(super) struct ReplicationController {
    pub features: Features,
}

impl RestStrategy for ReplicationController {
    fn default(&self, object: &mut Value) {
        if let Some(spec) = get_mut(object, &["spec"]) {
            fill(spec, "replicas", 1);
        }
        pod_defaults::template(object, &["spec", "template"]);
        let Some(labels) = object.map(&["spec", "template", "metadata", "labels"]).cloned() else {
            return;
        };
        if object.map(&["spec", "selector"]).is_none_or(|selector| selector.is_empty()) {
            object.set(&["spec", "selector"], labels.clone());
        }
        if object.labels().is_none_or(|own| own.is_empty()) {
            object.set(&["metadata", "labels"], labels);
        }
    }

    fn prepare_create(&self, object: &mut Value) {
        object.set(&["status"], json!({"replicas": 0}));
    }

    fn prepare_status_update(&self, object: &mut Value, _old: &Value, _now: Timestamp) {
        if object.labels().is_none_or(|own| own.is_empty()) {
            self.default(object);
        }
    }

    fn validate_create(&self, object: &Value, errors: &mut Errors) {
        replication_controller(object, None, self.features, errors);
    }

    fn validate_update(&self, object: &Value, old: &Value, errors: &mut Errors) {
        replication_controller(object, Some(old), self.features, errors);
    }

    fn validate_status_update(&self, object: &Value, _old: &Value, errors: &mut Errors) {
        workload::counts(object, &COUNTS, errors);
        workload::parts(object, &PARTS, "readyReplicas", errors);
    }

    fn warnings(&self, object: &Value, old: Option<&Value>) -> Vec<String> {
        // Earlier versions warn of what the template was before a change, not of what it is.
        let before = old.and_then(|old| old.field(&["spec", "template"]));
        let before = before.filter(|_| !self.features.since(KubernetesVersion::V1_37));
        match before.filter(|_| old.is_some_and(|old| old.generation() != object.generation())) {
            Some(before) => pod_warnings::template(before, &FieldPath::root("spec.template")),
            None => workload::warnings(object, old),
        }
    }
}

fn replication_controller(object: &Value, old: Option<&Value>, features: Features, errors: &mut Errors) {
    let path = FieldPath::root("spec");
    let spec = object.field(&["spec"]).unwrap_or(&Value::Null);
    let old = old.and_then(|old| old.field(&["spec"]));
    not_negative(spec, "minReadySeconds", &path, errors);
    let selector = spec.map(&["selector"]);
    if selector.is_none_or(Map::is_empty) {
        errors.push(FieldError::required(&path.child("selector"), ""));
    }
    not_negative(spec, "replicas", &path, errors);
    if spec.field(&["template"]).is_some() {
        // Whether the selector is well-formed is nowhere looked at.
        let has = |labels: Option<&Map<String, Value>>, key: &str, value: &Value| {
            labels.and_then(|labels| labels.get(key)) == Some(value)
        };
        let selects = |labels: Option<&Map<String, Value>>| {
            let mut terms = selector.into_iter().flatten();
            terms.all(|(key, value)| has(labels, key, value))
        };
        workload::template_selected(spec, selects, &path, errors);
    }
    workload::template(spec, old, "ReplicationController", features, &path, errors);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::{created, stored, updated};

    const REPLICA_SET: ReplicaSet = ReplicaSet { features: Features::NEWEST };

    const REPLICATION_CONTROLLER: ReplicationController = ReplicationController { features: Features::NEWEST };

    fn set(labels: Value, selector: Value) -> Value {
        json!({"metadata": {"name": "x"}, "spec": {"selector": selector,
            "template": {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "a", "image": "i"}]}}}})
    }

    #[test]
    fn replica_set_selector_must_match_the_template_and_is_immutable() {
        let good = set(json!({"app": "web"}), json!({"matchLabels": {"app": "web"}}));
        assert_eq!(created(&REPLICA_SET, good.clone()), [""; 0]);
        let bad = set(json!({"app": "web"}), json!({"matchLabels": {"app": "db"}}));
        assert_eq!(
            created(&REPLICA_SET, bad),
            [
                "spec.template.metadata.labels: Invalid value: {\"app\":\"web\"}: `selector` does not match template `labels`"
            ]
        );
        let changed = set(json!({"app": "web", "b": "c"}), json!({"matchLabels": {"b": "c"}}));
        assert_eq!(
            updated(&REPLICA_SET, changed, &good),
            ["spec.selector: Invalid value: {\"matchLabels\":{\"b\":\"c\"}}: field is immutable"]
        );
    }

    #[test]
    fn replication_controller_defaults_selector_and_labels_from_its_template() {
        let mut object = set(json!({"app": "web"}), Value::Null);
        object["spec"]["template"]["spec"]["restartPolicy"] = "Never".into();
        let kept = stored(&REPLICATION_CONTROLLER, object.clone());
        assert_eq!(kept["spec"]["selector"], json!({"app": "web"}));
        assert_eq!(kept["metadata"]["labels"], json!({"app": "web"}));
        assert_eq!(kept["spec"]["replicas"], 1);
        assert_eq!(
            created(&REPLICATION_CONTROLLER, object),
            ["spec.template.spec.restartPolicy: Unsupported value: \"Never\": supported values: \"Always\""]
        );
    }
}
