//! Validation of a pod's scheduling gates and topology spread constraints.

use std::collections::HashSet;

use api_machinery::{FieldError, FieldPath, ObjectExt};
use serde_json::Value;

use super::affinity::label_keys;
use crate::checks::{Errors, label_selector, one_of_if_set, supported};
use crate::names;

const ACTIONS: [&str; 2] = ["DoNotSchedule", "ScheduleAnyway"];

pub(super) fn gates(spec: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let list = path.child("readinessGates");
    for (i, gate) in spec.list(&["readinessGates"]).iter().enumerate() {
        let path = list.index(i);
        names::qualified(gate.text(&["conditionType"]), &path.child("conditionType"), errors);
    }
    let list = path.child("schedulingGates");
    let mut known = HashSet::new();
    for (i, gate) in spec.list(&["schedulingGates"]).iter().enumerate() {
        let (path, name) = (list.index(i), gate.text(&["name"]));
        names::qualified(name, &path, errors);
        if !known.insert(name) {
            errors.push(FieldError::duplicate(&path, name));
        }
    }
}

pub(super) fn spread(spec: &Value, list: &FieldPath<'_>, errors: &mut Errors) {
    let constraints = spec.list(&["topologySpreadConstraints"]);
    let repeated = repeated(constraints);
    for (i, constraint) in constraints.iter().enumerate() {
        let path = list.index(i);
        let (key, action) = (constraint.text(&["topologyKey"]), constraint.text(&["whenUnsatisfiable"]));
        positive(constraint.number(&["maxSkew"]).or(Some(0)), &path.child("maxSkew"), errors);
        if key.is_empty() {
            let path = path.child("topologyKey");
            errors.push(FieldError::required(&path, "can not be empty"));
        }
        supported(action, &ACTIONS, &path.child("whenUnsatisfiable"), errors);
        if repeated.contains(&i) {
            let path = path.child("{topologyKey, whenUnsatisfiable}");
            errors.push(FieldError::duplicate(&path, format!("{{{key}, {action}}}")));
        }
        let domains = constraint.number(&["minDomains"]);
        let domains_path = path.child("minDomains");
        positive(domains, &domains_path, errors);
        if let Some(domains) = domains.filter(|_| action != "DoNotSchedule") {
            let detail = format!("can only use minDomains if whenUnsatisfiable=DoNotSchedule, not {action}");
            errors.push(FieldError::invalid(&domains_path, domains, detail));
        }
        for field in ["nodeAffinityPolicy", "nodeTaintsPolicy"] {
            one_of_if_set(constraint, field, &["Honor", "Ignore"], &path, errors);
        }
        label_keys(constraint, &path, errors);
        if let Some(selector) = constraint.field(&["labelSelector"]) {
            label_selector(selector, &path.child("labelSelector"), errors);
        }
    }
}

fn positive(number: Option<i64>, path: &FieldPath<'_>, errors: &mut Errors) {
    if let Some(number) = number.filter(|number| *number <= 0) {
        errors.push(FieldError::invalid(path, number, "must be greater than zero"));
    }
}

/// Returns the indexes of the spread constraints that a later one repeats, with the same `topologyKey` and `whenUnsatisfiable`.
fn repeated(constraints: &[Value]) -> HashSet<usize> {
    let mut later = HashSet::new();
    let kinds = constraints.iter().enumerate().rev();
    let kinds = kinds.map(|(i, constraint)| {
        let kind = ["topologyKey", "whenUnsatisfiable"].map(|field| constraint.text(&[field]));
        (i, kind)
    });
    kinds.filter(|(_, kind)| !later.insert(*kind)).map(|(i, _)| i).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn topology_spread_constraints_are_validated() {
        let zone = |more: Value| {
            let mut constraint = json!({"maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule"});
            more.as_object().into_iter().flatten().for_each(|(k, v)| constraint[k] = v.clone());
            constraint
        };
        for (constraints, expect) in [
            (vec![zone(json!({"topologyKey": "Not valid!"}))], ""),
            (vec![zone(json!({"maxSkew": 0}))], "x[0].maxSkew: Invalid value: 0: must be greater than zero"),
            (
                vec![zone(json!({})), zone(json!({}))],
                "x[0].{topologyKey, whenUnsatisfiable}: Duplicate value: \"{zone, DoNotSchedule}\"",
            ),
            (
                vec![zone(json!({"whenUnsatisfiable": "ScheduleAnyway", "minDomains": 2}))],
                "x[0].minDomains: Invalid value: 2: can only use minDomains if whenUnsatisfiable=DoNotSchedule, not ScheduleAnyway",
            ),
            (
                vec![zone(json!({"nodeTaintsPolicy": ""}))],
                "x[0].nodeTaintsPolicy: Unsupported value: \"\": supported values: \"Honor\", \"Ignore\"",
            ),
            (
                vec![zone(json!({"matchLabelKeys": ["a"]}))],
                "x[0].matchLabelKeys: Forbidden: must not be specified when labelSelector is not set",
            ),
            (
                vec![zone(json!({"matchLabelKeys": ["a"], "labelSelector": {"matchLabels": {"a": "b"},
                "matchExpressions": [{"key": "a", "operator": "Exists"}]}}))],
                "x[0][0]: Invalid value: \"a\": exists in both matchLabelKeys and labelSelector",
            ),
        ] {
            let spec = json!({"topologySpreadConstraints": constraints});
            let mut errors = Errors::new();
            spread(&spec, &FieldPath::root("x"), &mut errors);
            let texts: Vec<String> = errors.iter().map(ToString::to_string).collect();
            assert_eq!(texts.concat(), expect, "{spec}");
        }
    }
}
