//! The wording and order of validation errors in later versions of Kubernetes.
//!
//! Upstream is replacing handwritten checks by generated ones (KEP-5073). They accept and reject the same objects, but their errors come
//! last, and are worded in a standard way. The strategies therefore keep one check for all versions, and this table restates its errors.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/registry/rest/validate.go`, `pkg/apis/*/v1/zz_generated.validations.go`.

use std::collections::HashSet;

use api_machinery::{FieldError, FieldErrors, FieldPath, ObjectExt, as_internal};
use features::Features;
use serde_json::Value;

use Change::*;

#[derive(Clone, Copy)]
enum Change {
    /// The error only moves to the end.
    Moved,
    /// The error is about the field that is missing, and has no detail.
    Required,
    /// Like `Required`, with this detail.
    Missing(&'static str),
    /// The error shows no value, and has this detail.
    Null(&'static str),
    /// The error shows the field's value, and has this detail.
    Shown(&'static str),
    /// The error says that the field cannot be cleared, or modified, once it is set.
    SetOnce,
    /// The type of a union is wrong, and the member with this name is forbidden as well if it is set.
    ForbidsMember(&'static str),
    /// The error names the first owner that lacks the field, and has this detail.
    OfOwner(&'static str),
    /// The first text of the detail becomes the second.
    Reworded(&'static str, &'static str),
    /// The error is about a whole item of a list instead of its key, and shows that item.
    RepeatedItem,
    /// Like `RepeatedItem`, but it still shows the key.
    RepeatedKey,
    /// This change, unless the field is also rejected for having changed. The error then stays as it is, and is left out from 1.38 on.
    UnlessChanged(&'static Change),
    /// The error is left out if the field is also rejected for having changed.
    SkippedIfChanged,
}

const IMMUTABLE: &str = "field is immutable";
const EMPTY: &str = "value: \"\":";
const MISSING: &str = "Required value";
const IN_BYTES: Change = Reworded(" characters", " bytes");
const IN_CHARACTERS: Change = Reworded(" bytes", " characters");
const AFTER_PORT: &str = "must be greater than or equal to `port`";
const NO_QUANTITY: &str = "must be a valid resource quantity";
const OWNER: &str = "ownerReferences.apiVersion ownerReferences.kind ownerReferences.name ownerReferences.uid";
const ONE_VALUE: &str = "exactly one value must be specified";
const LOWER_CASE: &str = "a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '-' or '.', and must \
                          start and end with an alphanumeric character (e.g. 'example.com'";
const ANY_CASE: &str = "an RFC 1123 subdomain must consist of alphanumeric characters, '-' or '.', and must start and end with an \
                        alphanumeric character (e.g. 'Example.com'";
const ALL: &str = "*";
const CONDITIONS: &str = "poddisruptionbudgets validatingadmissionpolicies";
const BINDINGS: &str = "rolebindings clusterrolebindings";
const DEVICES: &str = "deviceclasses resourceclaims resourceclaimtemplates";
const LEVELS: &str = "prioritylevelconfigurations";
const AUTOSCALERS: &str = "horizontalpodautoscalers";

/// The first minor version, the resources, the ends of the fields' paths without indices, a part of the message, and the
/// change. The first row that matches an error applies, and restated errors follow the order of the rows.
#[rustfmt::skip]
const TABLE: &[(u32, &str, &str, &str, Change)] = &[
    (38, ALL, OWNER, EMPTY, OfOwner("")),
    (37, ALL, OWNER, EMPTY, OfOwner("must not be empty")),
    (37, "cronjobs", "spec.schedule", MISSING, Required),
    (38, "csidrivers", "spec.volumeLifecycleModes", IMMUTABLE, Null(IMMUTABLE)),
    (38, "csistoragecapacities", "storageClassName", "value: \"\": a lowercase", Required),
    (37, "endpointslices", "addressType", IMMUTABLE, Null(IMMUTABLE)),
    (38, "endpointslices", "addressType", "Unsupported value", SkippedIfChanged),
    (37, "endpointslices", "endpoints.addresses", MISSING, Required),
    (38, AUTOSCALERS, "spec.scaleTargetRef.kind", MISSING, Required),
    (38, AUTOSCALERS, "spec.scaleTargetRef.name", MISSING, Required),
    (37, AUTOSCALERS, "spec.maxReplicas", MISSING, Required),
    (37, "ipaddresses", "spec.parentRef", IMMUTABLE, Null(IMMUTABLE)),
    (38, "jobs cronjobs", "spec.backoffLimitPerIndex", MISSING, Reworded("when maxFailedIndexes is specified", "must be set when maxFailedIndexes is set")),
    (38, "pods", "spec.tolerations.key", "Invalid value", Moved),
    (37, "networkpolicies", "ports.endPort", AFTER_PORT, Shown(AFTER_PORT)),
    (37, "nodes", "spec.providerID", "may not change", SetOnce),
    (38, "persistentvolumes", "spec.capacity", NO_QUANTITY, Shown(NO_QUANTITY)),
    (38, "persistentvolumeclaims", "status.capacity", NO_QUANTITY, Shown(NO_QUANTITY)),
    (38, "priorityclasses", "value", "may not be changed", Shown(IMMUTABLE)),
    (37, LEVELS, "spec.limited", MISSING, Required),
    (37, LEVELS, "limitResponse.queuing", MISSING, Required),
    (37, LEVELS, "limitResponse.type", "Unsupported value", ForbidsMember("queuing")),
    (37, LEVELS, "spec.type", "Unsupported value", ForbidsMember("limited")),
    (37, "resourceclaims", "spec", IMMUTABLE, Null(IMMUTABLE)),
    (37, "resourceslices", "devices.attributes", ONE_VALUE, Reworded(ONE_VALUE, "must specify one of: `int`, `bool`, `string`, `version`, `ints`, `bools`, `strings`, `versions`")),
    (37, DEVICES, "devices.requests", "Duplicate value", RepeatedItem),
    (37, DEVICES, "requests.firstAvailable", "Duplicate value", RepeatedItem),
    (37, DEVICES, "firstAvailable.deviceClassName", "253 characters", IN_BYTES),
    (37, DEVICES, "exactly.allocationMode", "Unsupported value", Moved),
    (37, DEVICES, "opaque.driver", MISSING, Required),
    (37, DEVICES, "opaque.driver", "253 characters", IN_BYTES),
    (37, DEVICES, "opaque.driver", "63 bytes", IN_CHARACTERS),
    (37, DEVICES, "opaque.driver", "RFC 1123", Reworded(LOWER_CASE, ANY_CASE)),
    (37, DEVICES, "results.pool", "253 characters", Reworded("must be no more than 253 characters", "segment 0: must be no more than 253 bytes")),
    (37, DEVICES, "status.reservedFor", "Duplicate value", RepeatedItem),
    (37, "roles clusterroles", "rules.verbs", MISSING, Required),
    (37, BINDINGS, "subjects.name", MISSING, Required),
    (38, BINDINGS, "roleRef", "cannot change roleRef", Null(IMMUTABLE)),
    (37, BINDINGS, "roleRef", "cannot change roleRef", Reworded("cannot change roleRef", IMMUTABLE)),
    (37, "runtimeclasses", "handler", IMMUTABLE, Null(IMMUTABLE)),
    (37, "runtimeclasses", "handler", MISSING, Required),
    (37, "runtimeclasses", "handler", "63 characters", UnlessChanged(&IN_BYTES)),
    (38, "runtimeclasses", "handler", "RFC 1123", SkippedIfChanged),
    (38, "secrets", "type", IMMUTABLE, Null(IMMUTABLE)),
    (38, "statefulsets", "spec.selector", IMMUTABLE, Null(IMMUTABLE)),
    (38, "statefulsets", "spec.selector", MISSING, Required),
    (38, "statefulsets", "spec.volumeClaimTemplates", IMMUTABLE, Null(IMMUTABLE)),
    (38, "statefulsets", "spec.serviceName", IMMUTABLE, Null(IMMUTABLE)),
    (38, "statefulsets", "spec.podManagementPolicy", IMMUTABLE, Null(IMMUTABLE)),
    (37, "storageclasses", "provisioner", IMMUTABLE, Null(IMMUTABLE)),
    (37, "storageclasses", "parameters", IMMUTABLE, Null(IMMUTABLE)),
    (37, "storageclasses", "reclaimPolicy", IMMUTABLE, Null(IMMUTABLE)),
    (37, "storageclasses", "volumeBindingMode", IMMUTABLE, Null(IMMUTABLE)),
    (37, "validatingadmissionpolicybindings", "spec.validationActions", MISSING, Required),
    (37, "volumeattachments", "spec", IMMUTABLE, Null(IMMUTABLE)),
    (37, "volumeattachments", "spec.attacher", MISSING, Required),
    (37, "volumeattachments", "spec.attacher", "253 characters", IN_BYTES),
    (37, "volumeattachments", "spec.attacher", "63 bytes", IN_CHARACTERS),
    (38, CONDITIONS, "status.conditions.type", "Duplicate value", RepeatedItem),
    (37, CONDITIONS, "status.conditions.type", "Duplicate value", RepeatedKey),
    (38, CONDITIONS, "status.conditions.type", EMPTY, Required),
    (37, CONDITIONS, "status.conditions.type", EMPTY, Missing("is required")),
    (37, CONDITIONS, "status.conditions.status", EMPTY, Required),
    (38, CONDITIONS, "status.conditions.observedGeneration", "to zero", Reworded("to zero", "to 0")),
];

/// Returns the `errors` of an `object` of the resource `plural` as the cluster's version reports them. Since 1.37, none is repeated.
/// `plural` is empty for a custom resource.
pub fn restate(plural: &str, object: &Value, features: Features, errors: FieldErrors) -> FieldErrors {
    let minor = features.version().minor();
    if minor < 37 {
        return errors;
    }
    let rows = TABLE.iter().filter(|row| row.0 <= minor && row.1.split(' ').any(|name| name == plural || name == ALL));
    let rows = Vec::from_iter(rows);
    let changed = errors.iter().filter(|error| error.detail == IMMUTABLE);
    let changed: HashSet<_> = changed.map(|error| &error.field).collect();
    // Generated checks do not look into a spec that may not change at all, so the handwritten errors about its fields stay.
    let is_spec_skipped = changed.iter().any(|field| *field == "spec") && rows.iter().any(|row| row.2 == "spec");
    let mut ranked = Vec::new();
    for error in errors.iter() {
        let (path, body) = (without_indices(&error.field), error.body());
        let is_at = |end: &str| path.strip_suffix(end).is_some_and(|start| start.is_empty() || start.ends_with('.'));
        let rank = rows.iter().position(|row| row.2.split(' ').any(is_at) && body.contains(row.3));
        let rank = rank.filter(|_| !(is_spec_skipped && path.starts_with("spec.")));
        match rank.map(|rank| rows[rank].4) {
            None => ranked.push((rank, error.clone())),
            Some(UnlessChanged(_)) if changed.contains(&error.field) => {
                ranked.extend((minor < 38).then(|| (None, error.clone())));
            }
            Some(SkippedIfChanged) if changed.contains(&error.field) => {}
            Some(change) => ranked.extend(apply(change, error, object).into_iter().map(|error| (rank, error))),
        }
    }
    ranked.sort_by_key(|(rank, _)| *rank);
    let (mut seen, mut restated) = (HashSet::new(), FieldErrors::new());
    restated.extend(ranked.into_iter().map(|(_, error)| error).filter(|error| seen.insert(error.to_string())));
    restated
}

fn apply(change: Change, error: &FieldError, object: &Value) -> Vec<FieldError> {
    let path = FieldPath::root(&error.field);
    let (parent, name) = error.field.rsplit_once('.').unwrap_or_default();
    let at = |field: &str| {
        let pointer = format!("/{}", field.replace(['.', '['], "/").replace(']', ""));
        object.pointer(&pointer).unwrap_or(&Value::Null)
    };
    let is_unset = |value: &Value| value.as_str().is_none_or(str::is_empty);
    vec![match change {
        Moved | SkippedIfChanged => error.clone(),
        UnlessChanged(change) => return apply(*change, error, object),
        Required => FieldError::required(&path, ""),
        Missing(detail) => FieldError::required(&path, detail),
        Null(detail) => FieldError::invalid(&path, Value::Null, detail),
        Shown(detail) if at(&error.field).is_null() => FieldError::invalid(&path, 0, detail),
        Shown(detail) => FieldError::invalid(&path, at(&error.field), detail),
        SetOnce => {
            let verb = if is_unset(at(&error.field)) { "cleared" } else { "modified" };
            FieldError::invalid(&path, Value::Null, format!("field cannot be {verb} once set"))
        }
        ForbidsMember(member) => {
            let member = format!("{parent}.{member}");
            let forbidden = (!at(&member).is_null()).then(|| FieldError::forbidden(&FieldPath::root(&member), ""));
            return if is_unset(at(&error.field)) {
                forbidden.into_iter().chain([FieldError::required(&path, "")]).collect()
            } else {
                [error.clone()].into_iter().chain(forbidden).collect()
            };
        }
        OfOwner(detail) => {
            let owners = object.list(&["metadata", "ownerReferences"]);
            let index = owners.iter().position(|owner| is_unset(&owner[name])).unwrap_or_default();
            FieldError::required(&FieldPath::root(parent).index(index).child(name), detail)
        }
        Reworded(from, to) => {
            let mut error = error.clone();
            error.detail = error.detail.replacen(from, to, 1);
            error
        }
        RepeatedKey => FieldError::duplicate(&FieldPath::root(parent), at(&error.field)),
        RepeatedItem => {
            let item = error.field.rfind(']').map_or("", |end| &error.field[..=end]);
            let shown = if name == "type" { as_internal("metav1.Condition", at(item)) } else { at(item).clone() };
            FieldError::duplicate(&FieldPath::root(item), shown)
        }
    }]
}

fn without_indices(path: &str) -> String {
    path.split('[').map(|part| part.split_once(']').map_or(part, |(_, rest)| rest)).collect()
}

#[cfg(test)]
mod tests {
    use features::KubernetesVersion;
    use serde_json::json;

    use super::*;

    #[test]
    fn errors_are_reworded_moved_to_the_end_and_not_repeated_in_later_versions() {
        let at = FieldPath::root;
        let mut errors = FieldErrors::new();
        errors.extend([
            FieldError::duplicate(&at("status.conditions[1].type"), "A"),
            FieldError::not_supported(&at("status.conditions[0].status"), "", &["True"]),
            FieldError::required(&at("spec.selector"), "why"),
            FieldError::required(&at("spec.selector"), "why"),
        ]);
        let object = json!({"status": {"conditions": [{}, {"type": "A", "status": "True"}]}});
        let restated = |version| restate("poddisruptionbudgets", &object, Features::of(version), errors.clone());
        assert_eq!(restated(KubernetesVersion::V1_36), errors);
        assert_eq!(
            Vec::from_iter(restated(KubernetesVersion::V1_38).iter().map(ToString::to_string)),
            [
                "spec.selector: Required value: why",
                r#"status.conditions[1]: Duplicate value: {"type":"A","status":"True","lastTransitionTime":null,"reason":"","message":""}"#,
                "status.conditions[0].status: Required value",
            ]
        );
    }

    #[test]
    fn restating_never_turns_a_rejection_into_an_acceptance() {
        for (_, plurals, field, text, _) in TABLE {
            let mut errors = FieldErrors::new();
            errors.push(FieldError::invalid(&FieldPath::root(field.split(' ').next().unwrap()), "", *text));
            for plural in plurals.split(' ') {
                assert_eq!(
                    restate(plural, &Value::Null, Features::NEWEST, errors.clone()).len(),
                    1,
                    "{plural} {field}"
                );
            }
        }
    }
}
