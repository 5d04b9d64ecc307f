//! Defaulting and validation of DaemonSets.
//!
//! Upstream: `pkg/registry/apps/daemonset`.

use api_machinery::{FieldError, FieldPath, LabelSelector, ObjectExt, ObjectMutExt, Timestamp, as_internal};
use features::Features;
use serde_json::{Map, Value, json};

use super::RestStrategy;
use super::checks::{Errors, label_selector, not_negative};
use super::int_or_percent::IntOrPercent;
use super::pod_defaults;
use super::values::{fill, fill_text, get_mut, map_in};
use super::workload_checks as workload;

/// The annotation that counts changes of a DaemonSet's template. It replaces a field that was retired.
const TEMPLATE_GENERATION: &str = "deprecated.daemonset.template.generation";
const COUNTS: [&str; 9] = [
    "currentNumberScheduled",
    "numberMisscheduled",
    "desiredNumberScheduled",
    "numberReady",
    "observedGeneration",
    "updatedNumberScheduled",
    "numberAvailable",
    "numberUnavailable",
    "collisionCount",
];

pub(super) struct DaemonSet {
    pub features: Features,
}

impl RestStrategy for DaemonSet {
    fn default(&self, object: &mut Value) {
        if let Some(spec) = get_mut(object, &["spec"]) {
            if let Some(strategy) = map_in(spec, "updateStrategy") {
                fill_text(strategy, "type", "RollingUpdate");
                if strategy.text(&["type"]) == "RollingUpdate"
                    && let Some(rolling) = map_in(strategy, "rollingUpdate")
                {
                    fill(rolling, "maxUnavailable", 1);
                    fill(rolling, "maxSurge", 0);
                }
            }
            fill(spec, "revisionHistoryLimit", 10);
        }
        pod_defaults::template(object, &["spec", "template"]);
    }

    fn prepare_create(&self, object: &mut Value) {
        let count = template_generation(object).unwrap_or_default().max(1);
        set_template_generation(object, count);
        let zero = ["currentNumberScheduled", "numberMisscheduled", "desiredNumberScheduled", "numberReady"];
        let status: Map<String, Value> = zero.into_iter().map(|field| (field.to_owned(), json!(0))).collect();
        object.set(&["status"], status);
    }

    fn prepare_update(&self, object: &mut Value, old: &Value) {
        let changed = object.field(&["spec", "template"]) != old.field(&["spec", "template"]);
        // Whoever creates the set may have written any number.
        let count = template_generation(old).unwrap_or(1);
        set_template_generation(object, count.saturating_add(i64::from(changed)));
    }

    fn prepare_status_update(&self, object: &mut Value, old: &Value, _now: Timestamp) {
        if let Some(count) = template_generation(old) {
            set_template_generation(object, count);
        }
    }

    fn validate_create(&self, object: &Value, errors: &mut Errors) {
        validate(object, None, self.features, errors);
    }

    fn validate_update(&self, object: &Value, old: &Value, errors: &mut Errors) {
        workload::selector_stays(object, old, errors);
        validate(object, Some(old), self.features, errors);
    }

    fn validate_status_update(&self, object: &Value, old: &Value, errors: &mut Errors) {
        workload::counts(object, &COUNTS, errors);
        workload::collisions(object, old, errors);
    }

    fn warnings(&self, object: &Value, old: Option<&Value>) -> Vec<String> {
        let count = template_generation(object);
        if old.is_none_or(|old| template_generation(old) != count) {
            workload::template_warnings(object, None)
        } else {
            Vec::new()
        }
    }
}

fn template_generation(object: &Value) -> Option<i64> {
    object.annotation(TEMPLATE_GENERATION)?.parse().ok()
}

fn set_template_generation(object: &mut Value, count: i64) {
    let path = &["metadata", "annotations", TEMPLATE_GENERATION];
    object.set(path, count.to_string());
}

fn validate(object: &Value, old: Option<&Value>, features: Features, errors: &mut Errors) {
    let path = FieldPath::root("spec");
    let spec = object.field(&["spec"]).unwrap_or(&Value::Null);
    let old = old.and_then(|old| old.field(&["spec"]));
    let selector = spec.field(&["selector"]);
    let selector_path = path.child("selector");
    if let Some(selector) = selector {
        label_selector(selector, &selector_path, errors);
    }
    if let Ok(parsed) = LabelSelector::from_object(selector) {
        workload::template_selected(spec, |labels| parsed.matches(&labels), &path, errors);
    }
    if let Some(selector) = selector {
        workload::not_empty(selector, "daemonset", &selector_path, errors);
    }
    workload::template(spec, old, "DaemonSet", features, &path, errors);
    not_negative(spec, "minReadySeconds", &path, errors);
    strategy(spec, &path.child("updateStrategy"), errors);
    not_negative(spec, "revisionHistoryLimit", &path, errors);
}

fn strategy(spec: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let Some(strategy) = spec.field(&["updateStrategy"]) else {
        return;
    };
    match strategy.text(&["type"]) {
        "OnDelete" => {}
        "RollingUpdate" => {
            let path = path.child("rollingUpdate");
            let Some(rolling) = strategy.field(&["rollingUpdate"]) else {
                errors.push(FieldError::required(&path, ""));
                return;
            };
            let unavailable = IntOrPercent::checked(rolling, "maxUnavailable", &path, errors);
            let surge = IntOrPercent::checked(rolling, "maxSurge", &path, errors);
            let (unavailable_path, surge_path) = (path.child("maxUnavailable"), path.child("maxSurge"));
            unavailable.at_most_all(&unavailable_path, errors);
            surge.at_most_all(&surge_path, errors);
            match (unavailable.is_zero(), surge.is_zero()) {
                (false, false) => {
                    let value = rolling.get("maxSurge").unwrap_or(&Value::Null);
                    let detail = "may not be set when maxUnavailable is non-zero";
                    errors.push(FieldError::invalid(&surge_path, value, detail));
                }
                (true, true) => {
                    let detail = "cannot be 0 when maxSurge is 0";
                    errors.push(FieldError::required(&unavailable_path, detail));
                }
                _ => {}
            }
        }
        _ => {
            let shown = as_internal("apps.DaemonSetUpdateStrategy", strategy);
            let supported = ["RollingUpdate", "OnDelete"];
            errors.push(FieldError::not_supported(path, shown, &supported));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::{created, stored};

    const DAEMON_SET: DaemonSet = DaemonSet { features: Features::NEWEST };

    #[test]
    fn daemon_set_template_generation_counts_template_changes() {
        let object = json!({"metadata": {"name": "x"}, "spec": {"selector": {"matchLabels": {"a": "b"}},
            "template": {"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "a", "image": "i"}]}}}});
        assert_eq!(created(&DAEMON_SET, object.clone()), [""; 0]);
        let old = stored(&DAEMON_SET, object);
        let mut new = old.clone();
        new["spec"]["minReadySeconds"] = 3.into();
        DAEMON_SET.prepare_update(&mut new, &old);
        assert_eq!(new.annotation(TEMPLATE_GENERATION), Some("1"));
        new["spec"]["template"]["metadata"]["labels"]["c"] = "d".into();
        DAEMON_SET.prepare_update(&mut new, &old);
        assert_eq!(new.annotation(TEMPLATE_GENERATION), Some("2"));
    }
}
