//! Warnings about a pod or template that is accepted: upstream's `GetWarningsForPod` and `…PodTemplate`, in the same order.
//!
//! Upstream: `pkg/api/pod/warnings.go`.

mod containers;
mod files;
mod ports;

use std::collections::HashSet;

use api_machinery::{FieldPath, ObjectExt, Quantity, go_quote, label_value_errors};
use serde_json::Value;

use super::addresses::ip_warning;
use super::claim_checks::claim_spec_warnings;
use super::node_selectors::{deprecated_node_label, term_warnings};

/// The maximum number of warnings that are collected for one pod or pod template. It is more than a response can hold.
const MAX_WARNINGS: usize = 500;
const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";

const ANNOTATIONS: [(&str, &str); 3] = [
    (
        "scheduler.alpha.kubernetes.io/critical-pod",
        r#"non-functional in v1.16+; use the "priorityClassName" field instead"#,
    ),
    ("security.alpha.kubernetes.io/sysctls", r#"non-functional in v1.11+; use the "sysctls" field instead"#),
    ("security.alpha.kubernetes.io/unsafe-sysctls", r#"non-functional in v1.11+; use the "sysctls" field instead"#),
];
/// The deprecated or removed volume sources, each as its field, its name in warnings, and the warning's text.
const VOLUMES: [(&str, &str, &str); 9] = [
    ("photonPersistentDisk", "photonPersistentDisk", "deprecated in v1.11, non-functional in v1.16+"),
    ("gitRepo", "gitRepo", "deprecated in v1.11, and disabled by default in v1.33+"),
    ("scaleIO", "scaleIO", "deprecated in v1.16, non-functional in v1.22+"),
    ("flocker", "flocker", "deprecated in v1.22, non-functional in v1.25+"),
    ("storageos", "storageOS", "deprecated in v1.22, non-functional in v1.25+"),
    ("quobyte", "quobyte", "deprecated in v1.22, non-functional in v1.25+"),
    ("glusterfs", "glusterfs", "deprecated in v1.25, non-functional in v1.26+"),
    ("cephfs", "cephfs", "deprecated in v1.28, non-functional in v1.31+"),
    ("rbd", "rbd", "deprecated in v1.28, non-functional in v1.31+"),
];

/// The warnings about one pod or template.
struct Warnings(Vec<String>);

impl Warnings {
    fn add(&mut self, path: &FieldPath<'_>, what: impl std::fmt::Display) {
        if !self.is_full() {
            self.0.push(format!("{path}: {what}"));
        }
    }

    fn is_full(&self) -> bool {
        self.0.len() >= MAX_WARNINGS
    }
}

pub(super) fn pod(pod: &Value) -> Vec<String> {
    all(pod, true, &FieldPath::root(""))
}

/// Returns the warnings for the pod template at `path`.
pub(super) fn template(template: &Value, path: &FieldPath<'_>) -> Vec<String> {
    all(template, false, path)
}

fn all(holder: &Value, is_pod: bool, path: &FieldPath<'_>) -> Vec<String> {
    let mut warnings = Warnings(Vec::new());
    let spec = holder.field(&["spec"]).unwrap_or(&Value::Null);
    let spec_path = path.child("spec");
    nodes(spec, &spec_path, &mut warnings);
    let annotations_path = path.child("metadata");
    let annotations_path = annotations_path.child("annotations");
    for (key, what) in ANNOTATIONS {
        if holder.annotation(key).is_some() {
            warnings.add(&annotations_path.key(key), what);
        }
    }
    volumes(spec, &spec_path.child("volumes"), &mut warnings);
    files::overlaps(spec, &mut warnings);
    doubles(spec, &spec_path, &mut warnings);
    let overhead = spec_path.child("overhead");
    for resource in ["memory", "ephemeral-storage"] {
        fraction(spec.field(&["overhead", resource]), &overhead.key(resource), &mut warnings);
    }
    containers::check(holder, is_pod, path, &mut warnings);
    ports::check(spec, &spec_path, &mut warnings);
    let grace = spec.number(&["terminationGracePeriodSeconds"]);
    if grace.is_some_and(|seconds| seconds < 0) {
        let path = spec_path.child("terminationGracePeriodSeconds");
        warnings.add(&path, "must be >= 0; negative values are invalid and will be treated as 1");
    }
    matches_nothing(spec, &spec_path.child("affinity"), &mut warnings);
    addresses(spec, &spec_path, &mut warnings);
    warnings.0
}

/// Warns about deprecated node labels in a pod's spec.
fn nodes(spec: &Value, path: &FieldPath<'_>, warnings: &mut Warnings) {
    let selector = path.child("nodeSelector");
    for (key, _) in spec.map(&["nodeSelector"]).into_iter().flatten() {
        if let Some(what) = deprecated_node_label(key) {
            warnings.add(&selector.key(key), what);
        }
    }
    let affinity = path.child("affinity");
    let affinity = affinity.child("nodeAffinity");
    let required = affinity.child(REQUIRED);
    let list = required.child("nodeSelectorTerms");
    let terms = ["affinity", "nodeAffinity", REQUIRED, "nodeSelectorTerms"];
    for (i, term) in spec.list(&terms).iter().enumerate() {
        warnings.0.extend(term_warnings(term, &list.index(i)));
    }
    let list = affinity.child(PREFERRED);
    let terms = spec.list(&["affinity", "nodeAffinity", PREFERRED]);
    for (i, term) in terms.iter().enumerate() {
        let path = list.index(i);
        let path = path.child("preference");
        let term = term.field(&["preference"]).unwrap_or(&Value::Null);
        warnings.0.extend(term_warnings(term, &path));
        impossible_values(term, &path.child("matchExpressions"), warnings);
    }
    let list = path.child("topologySpreadConstraints");
    let constraints = spec.list(&["topologySpreadConstraints"]);
    for (i, constraint) in constraints.iter().enumerate() {
        let path = list.index(i);
        let key = constraint.text(&["topologyKey"]);
        if let Some(what) = deprecated_node_label(key) {
            warnings.add(&path.child("topologyKey"), format!("{key} is {what}"));
        }
        selects_nothing(constraint, &path, warnings);
    }
}

/// Warns about invalid label values in a preferred node affinity term.
fn impossible_values(term: &Value, list: &FieldPath<'_>, warnings: &mut Warnings) {
    for (i, expression) in term.list(&["matchExpressions"]).iter().enumerate() {
        let path = list.index(i);
        let path = path.child("values");
        let values = expression.list(&["values"]).iter().filter_map(Value::as_str);
        for (j, value) in values.enumerate() {
            for why in label_value_errors(value) {
                warnings.add(&path.index(j), format!("{value} is invalid, {why}"));
            }
        }
    }
}

fn selects_nothing(term: &Value, path: &FieldPath<'_>, warnings: &mut Warnings) {
    if term.field(&["labelSelector"]).is_none() {
        let path = path.child("labelSelector");
        warnings.add(&path, "a null labelSelector results in matching no pod");
    }
}

fn matches_nothing(spec: &Value, path: &FieldPath<'_>, warnings: &mut Warnings) {
    for side in ["podAffinity", "podAntiAffinity"] {
        let path = path.child(side);
        let list = path.child(REQUIRED);
        for (i, term) in spec.list(&["affinity", side, REQUIRED]).iter().enumerate() {
            selects_nothing(term, &list.index(i), warnings);
        }
        let list = path.child(PREFERRED);
        for (i, term) in spec.list(&["affinity", side, PREFERRED]).iter().enumerate() {
            let term = term.field(&["podAffinityTerm"]).unwrap_or(&Value::Null);
            let path = list.index(i);
            selects_nothing(term, &path.child("podAffinityTerm"), warnings);
        }
    }
}

fn volumes(spec: &Value, list: &FieldPath<'_>, warnings: &mut Warnings) {
    for (i, volume) in spec.list(&["volumes"]).iter().enumerate() {
        let path = list.index(i);
        if let Some(claim) = volume.field(&["ephemeral", "volumeClaimTemplate", "spec"]) {
            let path = path.child("ephemeral.volumeClaimTemplate.spec");
            warnings.0.extend(claim_spec_warnings(claim, &path));
        }
        for (field, shown, what) in VOLUMES {
            if volume.field(&[field]).is_some() {
                warnings.add(&path.child(shown), what);
            }
        }
    }
}

/// Warns about duplicate entries in a pod's `hostAliases` and `imagePullSecrets`, of which only one takes effect, and about pull secrets
/// without a name.
fn doubles(spec: &Value, path: &FieldPath<'_>, warnings: &mut Warnings) {
    for (list, field) in [("hostAliases", "ip"), ("imagePullSecrets", "name")] {
        let list_path = path.child(list);
        let mut known = HashSet::new();
        for (i, item) in spec.list(&[list]).iter().enumerate() {
            let text = item.text(&[field]);
            if !known.insert(text) {
                let path = list_path.index(i);
                let what = format!("duplicate {field} {}", go_quote(text));
                warnings.add(&path.child(field), what);
            }
        }
    }
    let list_path = path.child("imagePullSecrets");
    for (i, secret) in spec.list(&["imagePullSecrets"]).iter().enumerate() {
        if secret.text(&["name"]).is_empty() {
            let path = list_path.index(i);
            warnings.add(&path.child("name"), "invalid empty name \"\"");
        }
    }
}

/// Warns about a quantity that is a fractional number of bytes.
fn fraction(amount: Option<&Value>, path: &FieldPath<'_>, warnings: &mut Warnings) {
    let amount = amount.and_then(Value::as_str).map(Quantity::parse);
    if let Some(Ok(amount)) = amount
        && !amount.is_whole()
    {
        let what = format!("fractional byte value \"{amount}\" is invalid, must be an integer");
        warnings.add(path, what);
    }
}

fn addresses(spec: &Value, path: &FieldPath<'_>, warnings: &mut Warnings) {
    let list = path.child("dnsConfig.nameservers");
    let servers = spec.list(&["dnsConfig", "nameservers"]).iter().enumerate();
    for (i, server) in servers {
        let text = server.as_str().unwrap_or_default();
        warnings.0.extend(ip_warning(&list.index(i), text));
    }
    let list = path.child("hostAliases");
    for (i, alias) in spec.list(&["hostAliases"]).iter().enumerate() {
        let path = list.index(i);
        warnings.0.extend(ip_warning(&path.child("ip"), alias.text(&["ip"])));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn questionable_pod_fields_cause_warnings() {
        for (spec, expect) in [
            (json!({"containers": [{"name": "c"}]}), ""),
            (
                json!({"nodeSelector": {"beta.kubernetes.io/os": "linux"}}),
                r#"spec.nodeSelector[beta.kubernetes.io/os]: deprecated since v1.14; use "kubernetes.io/os" instead"#,
            ),
            (
                json!({"topologySpreadConstraints": [{"topologyKey": "zone"}]}),
                "spec.topologySpreadConstraints[0].labelSelector: a null labelSelector results in matching no pod",
            ),
            (
                json!({"volumes": [{"name": "v", "rbd": {}}]}),
                "spec.volumes[0].rbd: deprecated in v1.28, non-functional in v1.31+",
            ),
            (
                json!({"imagePullSecrets": [{"name": "a"}, {"name": "a"}]}),
                r#"spec.imagePullSecrets[1].name: duplicate name "a""#,
            ),
            (
                json!({"overhead": {"memory": "500m"}}),
                r#"spec.overhead[memory]: fractional byte value "500m" is invalid, must be an integer"#,
            ),
            (
                json!({"terminationGracePeriodSeconds": -1}),
                "spec.terminationGracePeriodSeconds: must be >= 0; negative values are invalid and will be treated as 1",
            ),
            (
                json!({"hostAliases": [{"ip": "FD00::1"}]}),
                r#"spec.hostAliases[0].ip: IPv6 address "FD00::1" should be in RFC 5952 canonical format ("fd00::1")"#,
            ),
        ] {
            assert_eq!(pod(&json!({"spec": spec})).concat(), expect, "{spec}");
        }
    }

    #[test]
    fn pod_template_warnings_start_with_the_field_path_of_the_template() {
        let object = json!({"metadata": {"annotations": {"security.alpha.kubernetes.io/sysctls": "x"}}, "spec": {}});
        assert_eq!(
            template(&object, &FieldPath::root("spec.template")),
            [
                r#"spec.template.metadata.annotations[security.alpha.kubernetes.io/sysctls]: non-functional in v1.11+; use the "sysctls" field instead"#
            ]
        );
    }
}
