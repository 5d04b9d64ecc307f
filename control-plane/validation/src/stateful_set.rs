//! Defaulting and validation of StatefulSets.
//!
//! Upstream: `pkg/registry/apps/statefulset`.

use api_machinery::{FieldError, FieldPath, ObjectExt, ObjectMutExt, as_internal, dns_label_errors};
use features::{Features, Gate, KubernetesVersion};
use serde_json::{Map, Value, json};

use super::checks::{Errors, invalid_each, not_negative};
use super::immutable::immutable_in;
use super::int_or_percent::IntOrPercent;
use super::values::{each, fill, fill_text, get_mut, map_in};
use super::workload_checks as workload;
use super::{RestStrategy, claim_checks, pod_defaults};

/// The fields of a StatefulSet's spec that an update may change.
const MUTABLE_FIELDS: [&str; 7] = [
    "replicas",
    "template",
    "updateStrategy",
    "minReadySeconds",
    "ordinals",
    "revisionHistoryLimit",
    "persistentVolumeClaimRetentionPolicy",
];
/// The other fields, with the Go types in which errors show them.
const IMMUTABLE_FIELDS: [(&str, &str); 4] = [
    ("selector", "*metav1.LabelSelector"),
    ("volumeClaimTemplates", "[]core.PersistentVolumeClaim"),
    ("serviceName", "s"),
    ("podManagementPolicy", "s"),
];
const COUNTS: [&str; 7] = [
    "replicas",
    "readyReplicas",
    "currentReplicas",
    "updatedReplicas",
    "availableReplicas",
    "observedGeneration",
    "collisionCount",
];
const PARTS: [&str; 4] = ["readyReplicas", "currentReplicas", "updatedReplicas", "availableReplicas"];

pub(super) struct StatefulSet {
    pub features: Features,
}

impl RestStrategy for StatefulSet {
    fn default(&self, object: &mut Value) {
        if let Some(spec) = get_mut(object, &["spec"]) {
            fill_text(spec, "podManagementPolicy", "OrderedReady");
            update_strategy(spec, self.features);
            if let Some(policy) = map_in(spec, "persistentVolumeClaimRetentionPolicy") {
                fill_text(policy, "whenDeleted", "Retain");
                fill_text(policy, "whenScaled", "Retain");
            }
            fill(spec, "replicas", 1);
            fill(spec, "revisionHistoryLimit", 10);
            for claim in each(spec, "volumeClaimTemplates") {
                fill(claim, "apiVersion", "v1");
                fill(claim, "kind", "PersistentVolumeClaim");
                super::persistent_volume_claim::claim_defaults(claim);
            }
        }
        pod_defaults::template(object, &["spec", "template"]);
    }

    fn prepare_create(&self, object: &mut Value) {
        object.set(&["status"], json!({"replicas": 0, "availableReplicas": 0}));
    }

    fn validate_create(&self, object: &Value, errors: &mut Errors) {
        let spec = object.field(&["spec"]).unwrap_or(&Value::Null);
        let path = FieldPath::root("spec");
        strategies(spec, self.features.enabled(Gate::StatefulSetRecreateStrategy), &path, errors);
        let claims = path.child("volumeClaimTemplates");
        for (i, claim) in spec.list(&["volumeClaimTemplates"]).iter().enumerate() {
            let claim = claim.field(&["spec"]).unwrap_or(&Value::Null);
            claim_checks::claim_spec(claim, &claims.index(i).child("spec"), errors);
        }
        numbers(spec, &path, errors);
        let service = spec.text(&["serviceName"]);
        if !service.is_empty() {
            let messages = dns_label_errors(service);
            invalid_each(&path.child("serviceName"), service, messages, errors);
        }
        pods(spec, None, self.features, &path, errors);
    }

    fn validate_update(&self, object: &Value, old: &Value, errors: &mut Errors) {
        let spec = object.field(&["spec"]).unwrap_or(&Value::Null);
        let path = FieldPath::root("spec");
        let was_recreate = old.text(&["spec", "updateStrategy", "type"]) == "Recreate";
        strategies(spec, was_recreate || self.features.enabled(Gate::StatefulSetRecreateStrategy), &path, errors);
        numbers(spec, &path, errors);
        pods(spec, old.field(&["spec"]), self.features, &path, errors);
        if self.features.since(KubernetesVersion::V1_37) {
            for (field, go_type) in IMMUTABLE_FIELDS {
                let [new, old] = [object, old].map(|set| untyped(set, field));
                immutable_in(self.features, go_type, [&new, &old], &["spec", field], errors);
            }
            return;
        }
        let fixed = |object: &Value| {
            let mut spec = object.map(&["spec"]).cloned().unwrap_or_default();
            spec.retain(|field, _| !MUTABLE_FIELDS.contains(&field.as_str()));
            spec
        };
        if fixed(object) != fixed(old) {
            let detail = "updates to statefulset spec for fields other than 'replicas', 'ordinals', 'template', \
                          'updateStrategy', 'revisionHistoryLimit', 'persistentVolumeClaimRetentionPolicy' and \
                          'minReadySeconds' are forbidden";
            errors.push(FieldError::forbidden(&path, detail));
        }
    }

    fn validate_status_update(&self, object: &Value, old: &Value, errors: &mut Errors) {
        workload::counts(object, &COUNTS, errors);
        workload::parts(object, &PARTS, "status.readyReplicas", errors);
        workload::collisions(object, old, errors);
    }

    fn warnings(&self, object: &Value, old: Option<&Value>) -> Vec<String> {
        let mut warnings = workload::template_warnings(object, old);
        let path = FieldPath::root("spec");
        let claims = path.child("volumeClaimTemplates");
        for (i, claim) in object.list(&["spec", "volumeClaimTemplates"]).iter().enumerate() {
            let claim = claim.field(&["spec"]).unwrap_or(&Value::Null);
            let path = claims.index(i);
            // Upstream's path for updates has a step more.
            let path = match old {
                None => path,
                Some(_) => path.child("Spec"),
            };
            warnings.extend(claim_checks::claim_spec_warnings(claim, &path));
        }
        let kept = object.number(&["spec", "revisionHistoryLimit"]);
        if kept.is_some_and(|kept| kept < 0) {
            let warning = "spec.revisionHistoryLimit: a negative value retains all historical revisions; a value >= 0 is \
                           recommended";
            warnings.push(warning.to_owned());
        }
        warnings
    }
}

fn update_strategy(spec: &mut Value, features: Features) {
    let Some(strategy) = map_in(spec, "updateStrategy") else {
        return;
    };
    if strategy.text(&["type"]).is_empty() {
        fill_text(strategy, "type", "RollingUpdate");
        fill(strategy, "rollingUpdate", Map::new());
    }
    if strategy.text(&["type"]) == "RollingUpdate"
        && let Some(rolling) = get_mut(strategy, &["rollingUpdate"])
    {
        fill(rolling, "partition", 0);
        if features.enabled(Gate::MaxUnavailableStatefulSet) {
            fill(rolling, "maxUnavailable", 1);
        }
    }
}

/// Returns a set with only this field of its spec. Claim templates lose their kind, which upstream's internal type does not keep.
fn untyped(set: &Value, field: &str) -> Value {
    let Some(mut value) = set.field(&["spec", field]).cloned() else {
        return json!({});
    };
    for template in value.as_array_mut().into_iter().flatten().filter_map(Value::as_object_mut) {
        template.retain(|name, _| name != "kind" && name != "apiVersion");
    }
    json!({"spec": {field: value}})
}

/// Validates a StatefulSet's pod management policy, update strategy and claim retention policy.
fn strategies(spec: &Value, allows_recreate: bool, path: &FieldPath<'_>, errors: &mut Errors) {
    let policy = spec.text(&["podManagementPolicy"]);
    if !matches!(policy, "OrderedReady" | "Parallel") {
        let path = path.child("podManagementPolicy");
        let detail = "must be 'OrderedReady' or 'Parallel'";
        errors.push(FieldError::invalid(&path, policy, detail));
    }
    strategy(spec, allows_recreate, &path.child("updateStrategy"), errors);
    let retention = path.child("persistentVolumeClaimRetentionPolicy");
    if let Some(policy) = spec.field(&["persistentVolumeClaimRetentionPolicy"]) {
        for field in ["whenDeleted", "whenScaled"] {
            super::checks::one_of(policy, field, &["Retain", "Delete"], &retention, errors);
        }
    }
}

fn numbers(spec: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    not_negative(spec, "replicas", path, errors);
    not_negative(spec, "minReadySeconds", path, errors);
    if let Some(ordinals) = spec.field(&["ordinals"]) {
        not_negative(ordinals, "start", &path.child("ordinals"), errors);
    }
}

fn pods(spec: &Value, old: Option<&Value>, features: Features, path: &FieldPath<'_>, errors: &mut Errors) {
    let Some(selector) = workload::selector(spec, "statefulset", "", path, errors) else {
        return;
    };
    workload::template_selected(spec, |labels| selector.matches(&labels), path, errors);
    let before = errors.len();
    let old = old.map(as_pods_are_made);
    let spec = as_pods_are_made(spec);
    workload::template(&spec, old.as_ref(), "StatefulSet", features, path, errors);
    // Upstream looks at the template's metadata twice.
    let of_metadata = |error: &&FieldError| {
        ["labels", "annotations"].iter().any(|part| {
            let field = error.field.strip_prefix("spec.template.");
            field.is_some_and(|field| field.starts_with(part))
        })
    };
    let again: Vec<FieldError> = errors[before..].iter().filter(of_metadata).cloned().collect();
    errors.extend(again);
}

fn strategy(spec: &Value, allows_recreate: bool, path: &FieldPath<'_>, errors: &mut Errors) {
    let Some(strategy) = spec.field(&["updateStrategy"]) else {
        return;
    };
    let rolling = strategy.field(&["rollingUpdate"]);
    let rolling_path = path.child("rollingUpdate");
    let name = match strategy.text(&["type"]) {
        "Recreate" if !allows_recreate => "",
        name => name,
    };
    match (name, rolling) {
        ("OnDelete" | "Recreate", Some(rolling)) => {
            let shown = as_internal("apps.RollingUpdateStatefulSetStrategy", rolling);
            let detail = "only allowed for updateStrategy 'RollingUpdate'";
            errors.push(FieldError::invalid(&rolling_path, shown, detail));
        }
        ("RollingUpdate", Some(rolling)) => {
            not_negative(rolling, "partition", &rolling_path, errors);
            if let Some(value) = rolling.field(&["maxUnavailable"]) {
                let path = rolling_path.child("maxUnavailable");
                let amount = IntOrPercent::checked(rolling, "maxUnavailable", &rolling_path, errors);
                if amount.is_zero() {
                    errors.push(FieldError::invalid(&path, value, "cannot be 0"));
                }
                amount.at_most_all(&path, errors);
            }
        }
        ("OnDelete" | "Recreate" | "RollingUpdate", None) => {}
        _ => {
            let shown = as_internal("apps.StatefulSetUpdateStrategy", strategy);
            let detail = if allows_recreate {
                "must be 'RollingUpdate', 'OnDelete', or 'Recreate'"
            } else {
                "must be 'RollingUpdate' or 'OnDelete'"
            };
            errors.push(FieldError::invalid(path, shown, detail));
        }
    }
}

/// Returns the spec with its template changed to what the pods will get, for validation. A volume is added for every claim template, so
/// that the mounts of these volumes are valid. `hostname` and `subdomain` are removed, because the StatefulSet sets them for each pod.
fn as_pods_are_made(spec: &Value) -> Value {
    let mut spec = spec.clone();
    let claims = spec.list(&["volumeClaimTemplates"]).iter();
    let claims: Vec<String> = claims.map(|claim| claim.name().to_owned()).collect();
    let Some(pod) = get_mut(&mut spec, &["template", "spec"]) else {
        return spec;
    };
    for field in ["subdomain", "hostname"] {
        pod.remove_field(&[field]);
    }
    if claims.is_empty() {
        return spec;
    }
    let own = pod.list(&["volumes"]).iter();
    let own = own.filter(|volume| !claims.iter().any(|c| c == volume.text(&["name"])));
    let made = claims.iter().map(|name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}}));
    let volumes: Vec<Value> = made.chain(own.cloned()).collect();
    pod.set(&["volumes"], volumes);
    spec
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::{created, stored, updated};

    const STATEFUL_SET: StatefulSet = StatefulSet { features: Features::NEWEST };

    fn set(extra: Value) -> Value {
        let mut object = json!({"metadata": {"name": "x"}, "spec": {"selector": {"matchLabels": {"a": "b"}}, "serviceName": "s",
            "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": {
                "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}}],
            "template": {"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "a", "image": "i",
                "volumeMounts": [{"name": "data", "mountPath": "/data"}]}]}}}});
        for (key, value) in extra.as_object().expect("a map") {
            object["spec"][key] = value.clone();
        }
        object
    }

    #[test]
    fn most_of_a_stateful_set_spec_is_immutable() {
        assert_eq!(created(&STATEFUL_SET, set(json!({}))), [""; 0]);
        assert_eq!(updated(&STATEFUL_SET, set(json!({"replicas": 3})), &set(json!({}))), [""; 0]);
        let errors = updated(&STATEFUL_SET, set(json!({"serviceName": "t"})), &set(json!({})));
        assert_eq!(errors, [r#"spec.serviceName: Invalid value: "t": field is immutable"#]);
        assert_eq!(
            created(&STATEFUL_SET, set(json!({"podManagementPolicy": "x"}))),
            ["spec.podManagementPolicy: Invalid value: \"x\": must be 'OrderedReady' or 'Parallel'"]
        );
    }

    #[test]
    fn negative_revision_history_limit_is_accepted_with_a_warning() {
        let object = stored(&STATEFUL_SET, set(json!({"revisionHistoryLimit": -1})));
        assert_eq!(created(&STATEFUL_SET, object.clone()), [""; 0]);
        assert_eq!(STATEFUL_SET.warnings(&object, None).len(), 1);
    }

    #[test]
    fn stateful_set_max_unavailable_is_defaulted_only_when_its_feature_gate_is_on() {
        for (is_on, expected) in [(false, None), (true, Some(1))] {
            let features = Features::NEWEST.with(Gate::MaxUnavailableStatefulSet, is_on);
            let object = stored(&StatefulSet { features }, set(json!({})));
            let path = ["spec", "updateStrategy", "rollingUpdate", "maxUnavailable"];
            assert_eq!(object.number(&path), expected);
        }
    }

    #[test]
    fn invalid_pod_template_label_is_reported_twice_for_a_stateful_set() {
        let mut object = set(json!({}));
        object["spec"]["template"]["metadata"]["labels"]["c"] = "Not valid!".into();
        let errors = created(&STATEFUL_SET, object);
        assert_eq!(errors.len(), 2, "{errors:?}");
        assert_eq!(errors[0], errors[1]);
    }
}
