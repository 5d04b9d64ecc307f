//! Defaulting and validation of pods and PodTemplates.
//!
//! Upstream: `pkg/registry/core/pod`.

mod create;
mod status;
mod update;

use api_machinery::{FieldError, FieldPath, ObjectExt, ObjectMutExt, Timestamp, dns_label_errors};
use component_helpers::compute_pod_qos;
use features::{Features, Gate, KubernetesVersion};
use serde_json::{Value, json};

use super::checks::Errors;
use super::pod_checks::{annotations, profiles};
use super::{RestStrategy, http_protocol, only_new, pod_checks, pod_defaults, pod_warnings};

pub(super) struct Pod {
    pub features: Features,
}

impl RestStrategy for Pod {
    fn default(&self, pod: &mut Value) {
        pod_defaults::pod(pod, self.features);
        status::addresses(pod);
    }

    fn default_stored(&self, pod: &mut Value) {
        if let Some(spec) = pod.get_mut("spec") {
            http_protocol::follow_gate(spec, self.features);
        }
    }

    fn prepare_warnings(&self, pod: &Value) -> Vec<String> {
        create::app_armor_warnings(pod)
    }

    fn prepare_create(&self, pod: &mut Value) {
        if let Some(spec) = pod.get_mut("spec") {
            // Admission chose the account after the defaults were set.
            pod_defaults::mirror_service_account(spec);
        }
        pod_defaults::default_pod_level_resources(pod, self.features);
        let class = match pod.text(&["status", "qosClass"]) {
            // Upstream 1.36 believes the client.
            stated if !stated.is_empty() && !self.features.since(KubernetesVersion::V1_37) => stated.to_owned(),
            _ => compute_pod_qos(pod, self.features).as_str().to_owned(),
        };
        pod.set(&["status"], json!({"phase": "Pending", "qosClass": class}));
        create::set_gated_condition(pod);
        create::select_by_own_labels(pod);
        create::write_app_armor_fields(pod);
    }

    fn prepare_update(&self, pod: &mut Value, old: &Value) {
        keep_pod_level_resources(pod, old, self.features);
    }

    fn prepare_status_update(&self, pod: &mut Value, old: &Value, _now: Timestamp) {
        status::complete(pod, old, self.features);
    }

    fn validate_create(&self, pod: &Value, errors: &mut Errors) {
        pod_checks::pod(pod, None, self.features, errors);
        let path = FieldPath::root("spec");
        if !pod.list(&["spec", "ephemeralContainers"]).is_empty() {
            let path = path.child("ephemeralContainers");
            errors.push(FieldError::forbidden(&path, "cannot be set on create"));
        }
        let is_placed = !pod.text(&["spec", "nodeName"]).is_empty();
        if is_placed && !pod.list(&["spec", "schedulingGates"]).is_empty() {
            let detail = "cannot be set until all schedulingGates have been cleared";
            errors.push(FieldError::forbidden(&path.child("nodeName"), detail));
        }
        profiles::agree(pod, &path, errors);
    }

    fn validate_update(&self, pod: &Value, old: &Value, errors: &mut Errors) {
        pod_checks::pod(pod, Some(old), self.features, errors);
        annotations::check_update(pod, old, self.features, errors);
        let [spec, old] = [pod, old].map(|pod| pod.field(&["spec"]).unwrap_or(&Value::Null));
        update::check(spec, old, self.features, errors);
    }

    fn validate_status_update(&self, pod: &Value, old: &Value, errors: &mut Errors) {
        annotations::check_update(pod, old, self.features, errors);
        status::check(pod, old, self.features, errors);
    }

    fn warnings(&self, pod: &Value, old: Option<&Value>) -> Vec<String> {
        if old.is_some() {
            // Nobody reads what is said to those who change pods.
            return Vec::new();
        }
        let wrong = dns_label_errors(pod.name());
        let mut warnings = Vec::new();
        if !wrong.is_empty() {
            warnings.push(format!(
                "metadata.name: this is used in the Pod's hostname, which can result in surprising behavior; a DNS label is \
                 recommended: [{}]",
                wrong.join(" ")
            ));
        }
        warnings.extend(pod_warnings::pod(pod));
        warnings
    }

    fn ratchet_status_update(&self, pod: &Value, old: &Value, features: Features, errors: &mut Errors) -> Vec<String> {
        only_new(self, Self::validate_status_update, pod, old, features, errors);
        status::warnings(pod)
    }
}

/// Copies the pod-level `spec.resources` from the `old` pod if the updated `pod` lacks it. Older clients omit the field because they do not
/// know it.
pub(super) fn keep_pod_level_resources(pod: &mut Value, old: &Value, features: Features) {
    if let Some(resources) = old.field(&["spec", "resources"])
        && features.enabled(Gate::PodLevelResourcesFixDefaulting)
    {
        pod.set_default(&["spec", "resources"], resources.clone());
    }
}

/// Returns whether the pod is the mirror of a static pod, which its node runs from a file.
pub(super) fn is_static(pod: &Value) -> bool {
    let annotation = "kubernetes.io/config.mirror";
    pod.field(&["metadata", "annotations", annotation]).is_some()
}

pub(super) struct PodTemplate {
    pub features: Features,
}

impl RestStrategy for PodTemplate {
    fn default(&self, object: &mut Value) {
        pod_defaults::template(object, &["template"]);
    }

    fn validate_create(&self, object: &Value, errors: &mut Errors) {
        let template = object.field(&["template"]).unwrap_or(&Value::Null);
        pod_checks::template(template, None, self.features, &FieldPath::root("template"), errors);
    }

    fn validate_update(&self, object: &Value, old: &Value, errors: &mut Errors) {
        let [template, old] = [object, old].map(|object| object.field(&["template"]).unwrap_or(&Value::Null));
        pod_checks::template(template, Some(old), self.features, &FieldPath::root("template"), errors);
    }

    fn warnings(&self, object: &Value, old: Option<&Value>) -> Vec<String> {
        let template = object.field(&["template"]);
        if old.is_some_and(|old| old.field(&["template"]) == template) {
            return Vec::new();
        }
        let template = template.unwrap_or(&Value::Null);
        pod_warnings::template(template, &FieldPath::root("template"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::{created, updated};

    const POD: Pod = Pod { features: Features::NEWEST };

    fn pod(spec: Value) -> Value {
        json!({"metadata": {"name": "web"}, "spec": spec})
    }

    #[test]
    fn valid_pods_are_accepted() {
        let spec = json!({"containers": [{"name": "a", "image": "i", "volumeMounts": [{"name": "v", "mountPath": "/v"}],
            "resources": {"limits": {"cpu": "1"}}, "readinessProbe": {"tcpSocket": {"port": "http"}},
            "ports": [{"name": "http", "containerPort": 80}],
            "env": [{"name": "E", "valueFrom": {"secretKeyRef": {"name": "s", "key": "k"}}}]}],
            "volumes": [{"name": "v", "configMap": {"name": "c"}}]});
        assert_eq!(created(&POD, pod(spec)), [""; 0]);
    }

    #[test]
    fn pod_validation_errors_match_upstream() {
        for (spec, expected) in [
            (json!({}), vec!["spec.containers: Required value"]),
            (
                json!({"containers": [{"name": "A_b", "image": ""}]}),
                vec![
                    "spec.containers[0].name: Invalid value: \"A_b\": a lowercase RFC 1123 label must consist of lower \
                     case alphanumeric characters or '-', and must start and end with an alphanumeric character (e.g. \
                     'my-name',  or '123-abc', regex used for validation is '[a-z0-9]([-a-z0-9]*[a-z0-9])?')",
                    "spec.containers[0].image: Required value",
                ],
            ),
            (
                json!({"containers": [{"name": "a", "image": "i"}, {"name": "a", "image": "i"}]}),
                vec!["spec.containers[1].name: Duplicate value: \"a\""],
            ),
            (
                json!({"containers": [{"name": "a", "image": "i"}], "restartPolicy": "Sometimes"}),
                vec![
                    "spec.restartPolicy: Unsupported value: \"Sometimes\": supported values: \"Always\", \"OnFailure\", \
                     \"Never\"",
                ],
            ),
            (
                json!({"containers": [{"name": "a", "image": "i", "volumeMounts": [{"name": "v", "mountPath": "/v"}]}]}),
                vec!["spec.containers[0].volumeMounts[0].name: Not found: \"v\""],
            ),
            (
                json!({"containers": [{"name": "a", "image": "i",
                    "resources": {"limits": {"cpu": "1"}, "requests": {"cpu": "2"}}}]}),
                vec![
                    "spec.containers[0].resources.requests: Invalid value: \"2\": must be less than or equal to cpu limit \
                     of 1",
                ],
            ),
            (
                json!({"containers": [{"name": "a", "image": "i", "livenessProbe": {}}]}),
                vec!["spec.containers[0].livenessProbe: Required value: must specify a handler type"],
            ),
        ] {
            assert_eq!(created(&POD, pod(spec)), expected);
        }
    }

    #[test]
    fn pod_update_can_change_only_images_and_a_few_other_fields() {
        let old = pod(json!({"containers": [{"name": "a", "image": "i:1"}]}));
        let image = pod(json!({"containers": [{"name": "a", "image": "i:2"}]}));
        assert_eq!(updated(&POD, image, &old), [""; 0]);
        let command = pod(json!({"containers": [{"name": "a", "image": "i:1", "command": ["x"]}]}));
        let errors = updated(&POD, command, &old);
        assert!(errors[0].starts_with("spec: Forbidden: pod updates may not change fields other than"), "{errors:?}");
        let more = pod(json!({"containers": [{"name": "a", "image": "i:1"}, {"name": "b", "image": "i"}]}));
        assert_eq!(
            updated(&POD, more, &old),
            ["spec.containers: Forbidden: pod updates may not add or remove containers"]
        );
    }

    #[test]
    fn terminated_containers_stay_terminated() {
        let status = |state: Value| {
            json!({"spec": {"restartPolicy": "Never", "containers": [{"name": "a"}]},
                "status": {"qosClass": "BestEffort", "containerStatuses": [{"name": "a", "state": state}]}})
        };
        let old = status(json!({"terminated": {"exitCode": 0}}));
        let mut new = status(json!({"running": {}}));
        new["status"]["podIP"] = "10.0.0.1".into();
        new.remove_field(&["status", "qosClass"]);
        POD.prepare_status_update(&mut new, &old, Timestamp::UNIX_EPOCH);
        assert_eq!(new["status"]["podIPs"], json!([{"ip": "10.0.0.1"}]));
        let mut errors = Errors::new();
        POD.validate_status_update(&new, &old, &mut errors);
        let texts: Vec<String> = errors.iter().map(ToString::to_string).collect();
        assert_eq!(
            texts,
            ["status.containerStatuses[0].state: Forbidden: may not be transitioned to non-terminated state"]
        );
    }
}
