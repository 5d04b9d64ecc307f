//! Validation of updates to a Job's pod template. Its scheduling fields and resources may change while the Job is suspended and has no
//! pods.

use api_machinery::{FieldError, FieldPath, InternalTypes, ObjectExt, ObjectMutExt};
use features::Features;
use serde_json::Value;

use crate::checks::Errors;
use crate::copy_field;
use crate::values::each;

/// The fields of a Job's pod template that control scheduling, apart from `affinity`.
const SCHEDULING_FIELDS: [&[&str]; 3] = [&["nodeSelector"], &["tolerations"], &["schedulingGates"]];
const AFFINITY: [&str; 1] = ["affinity"];
const NODE_AFFINITY: [&str; 2] = ["affinity", "nodeAffinity"];

pub(super) fn check(job: &Value, old: &Value, features: Features, errors: &mut Errors) {
    let template = |object: &Value| {
        let template = object.field(&["spec", "template"]);
        template.cloned().unwrap_or_default()
    };
    let (new, mut before) = (template(job), template(old));
    if !has_no_pods(old) {
        if new != before {
            let shown = InternalTypes::of(features.version()).show("core.PodTemplateSpec", &new);
            errors.push(FieldError::immutable(&FieldPath::root("spec.template"), shown));
        }
        return;
    }
    let new = new.field(&["spec"]).unwrap_or(&Value::Null);
    if let Some(expect) = before.get_mut("spec") {
        allow_scheduling_fields(expect, new);
        allow_resources(expect, new);
    }
    if new != before.field(&["spec"]).unwrap_or(&Value::Null) {
        let shown = InternalTypes::of(features.version()).show("core.PodSpec", new);
        let path = FieldPath::root("spec.template.spec");
        errors.push(FieldError::immutable(&path, shown));
    }
}

/// Returns whether a Job is suspended and has no active pods, either because it never started or because its suspension has taken effect.
fn has_no_pods(job: &Value) -> bool {
    let started = !job.text(&["status", "startTime"]).is_empty();
    job.flag(&["spec", "suspend"])
        && (!started || super::status::holds(job, "Suspended"))
        && job.number(&["status", "active"]).unwrap_or_default() == 0
}

/// Lets a Job update change the scheduling fields of its pod template, by copying them from the `new` pod spec into `expect`. The caller
/// then rejects any remaining difference between the two specs.
fn allow_scheduling_fields(expect: &mut Value, new: &Value) {
    for field in SCHEDULING_FIELDS {
        copy_field(expect, new, field);
    }
    if new.field(&AFFINITY).is_some() {
        expect.map_mut(&AFFINITY);
        copy_field(expect, new, &NODE_AFFINITY);
        return;
    }
    expect.remove_field(&NODE_AFFINITY);
    // An affinity that said nothing else may go altogether.
    if expect.map(&AFFINITY).is_some_and(|left| left.is_empty()) {
        expect.remove_field(&AFFINITY);
    }
}

fn allow_resources(expect: &mut Value, new: &Value) {
    for list in ["containers", "initContainers"] {
        let new = new.list(&[list]);
        if expect.list(&[list]).len() != new.len() {
            continue;
        }
        for (container, new) in each(expect, list).zip(new) {
            if container.text(&["name"]) == new.text(&["name"]) {
                copy_field(container, new, &["resources"]);
            }
        }
    }
}
