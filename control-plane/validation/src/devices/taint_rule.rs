//! Defaulting and validation of DeviceTaintRules, with which an administrator taints the devices of any driver.
//!
//! Upstream: `pkg/registry/resource/devicetaintrule`.

use api_machinery::{FieldError, FieldPath, ObjectExt, ObjectMutExt, Timestamp, format_time};
use features::{Features, KubernetesVersion};
use serde_json::Value;

use super::taints::taint;
use crate::checks::Errors;
use crate::values::{fill, get_mut};
use crate::{RestStrategy, conditions, names};

const CONDITIONS_LIMIT: usize = 8;
const TIME_ADDED: [&str; 3] = ["spec", "taint", "timeAdded"];

pub(crate) struct DeviceTaintRule {
    pub features: Features,
}

impl RestStrategy for DeviceTaintRule {
    fn default(&self, object: &mut Value) {
        if let Some(taint) = get_mut(object, &["spec", "taint"]) {
            fill(taint, "timeAdded", format_time(Timestamp::now()));
        }
    }

    /// Resets the `timeAdded` of a taint whose effect changes, because tolerations count from that time.
    fn prepare_update(&self, object: &mut Value, old: &Value) {
        let is_same = |path: &[&str]| object.field(path) == old.field(path);
        if is_same(&TIME_ADDED) && !is_same(&["spec", "taint", "effect"]) {
            object.set(&TIME_ADDED, format_time(Timestamp::now()));
        }
    }

    fn validate_create(&self, object: &Value, errors: &mut Errors) {
        let path = FieldPath::root("spec.deviceSelector");
        let selected = |field: &str| object.field(&["spec", "deviceSelector", field])?.as_str();
        if let Some(driver) = selected("driver") {
            names::driver(driver, &path.child("driver"), errors);
        }
        if let Some(pool) = selected("pool") {
            super::names::pool(pool, &path.child("pool"), errors);
        }
        if let Some(device) = selected("device") {
            names::label(device, &path.child("device"), errors);
        }
        taint(&object["spec"]["taint"], &FieldPath::root("spec.taint"), errors);
        let Some(all) = super::flag(&object["spec"]["deviceSelector"], "all") else {
            return;
        };
        for field in ["driver", "pool", "device"].into_iter().filter(|field| selected(field).is_some()) {
            errors.push(FieldError::forbidden(&path.child(field), "may not be set when all is set"));
        }
        if !all {
            errors.push(FieldError::invalid(&path.child("all"), false, "must not be equal to false"));
        }
    }

    fn validate_status_update(&self, object: &Value, _: &Value, errors: &mut Errors) {
        let (list, path) = (object.list(&["status", "conditions"]), FieldPath::root("status.conditions"));
        conditions::check(list, &path, errors);
        if list.len() > CONDITIONS_LIMIT {
            errors.push(FieldError::too_many(&path, list.len(), CONDITIONS_LIMIT));
        }
    }

    fn warnings(&self, object: &Value, old: Option<&Value>) -> Vec<String> {
        let selects_all = |rule: &Value| rule.map(&["spec", "deviceSelector"]).is_some_and(|terms| terms.is_empty());
        let warning = match selects_all(object) {
            true if self.features.since(KubernetesVersion::V1_38) => {
                "from every driver in the cluster; set `all: true` to make this explicit and silence this warning"
            }
            true if !old.is_some_and(selects_all) => "of every driver in the cluster",
            _ => return Vec::new(),
        };
        vec![format!("spec.deviceSelector: an empty selector matches every device {warning}")]
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::check::created;

    const RULE: DeviceTaintRule = DeviceTaintRule { features: Features::of(KubernetesVersion::V1_38) };
    const LONG_AGO: &str = "2020-01-01T00:00:00Z";

    fn rule(selector: Value, effect: &str) -> Value {
        json!({"spec": {"deviceSelector": selector, "taint": {"key": "k", "effect": effect, "timeAdded": LONG_AGO}}})
    }

    #[test]
    fn device_taint_rule_with_an_invalid_selector_or_taint_effect_is_rejected() {
        for (selector, effect, expected) in [
            (json!({"driver": "a.io", "pool": "a/b", "device": "c"}), "NoExecute", ""),
            (json!({"driver": ""}), "None", "spec.deviceSelector.driver"),
            (json!({"device": "a.b"}), "None", "spec.deviceSelector.device"),
            (json!({"all": true}), "None", ""),
            (json!({"all": false}), "None", "spec.deviceSelector.all"),
            (json!({"all": true, "pool": "a"}), "None", "spec.deviceSelector.pool"),
            (json!(null), "PreferNoSchedule", "spec.taint.effect"),
        ] {
            let errors = created(&RULE, rule(selector, effect)).concat();
            assert_eq!(errors.split(':').next(), Some(expected), "{errors}");
        }
        let of_all = rule(json!({}), "NoExecute");
        assert!(RULE.warnings(&of_all, Some(&of_all)).concat().ends_with("silence this warning"));
        assert!(RULE.warnings(&rule(json!({"all": true}), "NoExecute"), None).is_empty());
        let earlier = DeviceTaintRule { features: Features::of(KubernetesVersion::V1_37) };
        assert!(earlier.warnings(&of_all, None).concat().ends_with("in the cluster"));
    }

    #[test]
    fn changing_the_effect_of_a_device_taint_rule_resets_time_added() {
        for (effect, is_kept) in [("NoSchedule", true), ("NoExecute", false)] {
            let mut new = rule(json!(null), effect);
            RULE.prepare_update(&mut new, &rule(json!(null), "NoSchedule"));
            assert_eq!(new.text(&TIME_ADDED) == LONG_AGO, is_kept);
        }
    }
}
