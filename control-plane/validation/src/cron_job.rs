//! Defaulting and validation of CronJobs.
//!
//! Upstream: `pkg/registry/batch/cronjob`.

use api_machinery::{FieldError, FieldPath, ObjectExt, ObjectMutExt, Schedule, as_internal, is_time_zone};
use features::Features;
use jiff::tz::TimeZone;
use serde_json::{Map, Value};

use super::checks::{Errors, not_negative, one_of};
use super::group_annotations;
use super::values::{fill, fill_text, get_mut};
use super::{RestStrategy, job, workload_checks};

/// The maximum length of a CronJob's name, so that the names of its Jobs still fit a label.
const MAX_NAME_LENGTH: usize = 52;

pub(super) struct CronJob {
    pub features: Features,
}

impl CronJob {
    fn group_annotations(&self, object: &Value, errors: &mut Errors) {
        let path = FieldPath::root("spec.jobTemplate.metadata");
        group_annotations::complete(&object["spec"]["jobTemplate"], &path, self.features, errors);
    }
}

impl RestStrategy for CronJob {
    fn default(&self, object: &mut Value) {
        let Some(spec) = get_mut(object, &["spec"]) else {
            return;
        };
        fill_text(spec, "concurrencyPolicy", "Allow");
        fill(spec, "suspend", false);
        fill(spec, "successfulJobsHistoryLimit", 3);
        fill(spec, "failedJobsHistoryLimit", 1);
        // A job gets the rest of its defaults when it is made.
        if let Some(spec) = get_mut(spec, &["jobTemplate", "spec"]) {
            job::template_defaults(spec);
        }
    }

    fn prepare_create(&self, object: &mut Value) {
        object.set(&["status"], Map::new());
    }

    fn validate_create(&self, object: &Value, errors: &mut Errors) {
        validate(object, None, self.features, errors);
        self.group_annotations(object, errors);
        if object.name().len() > MAX_NAME_LENGTH {
            let path = FieldPath::root("metadata.name");
            let detail = "must be no more than 52 characters";
            errors.push(FieldError::invalid(&path, object.name(), detail));
        }
    }

    fn validate_update(&self, object: &Value, old: &Value, errors: &mut Errors) {
        validate(object, Some(old), self.features, errors);
        self.group_annotations(object, errors);
    }

    fn warnings(&self, object: &Value, old: Option<&Value>) -> Vec<String> {
        let mut warnings = Vec::new();
        if old.is_none() {
            warnings.extend(workload_checks::name_warning(object.name()));
        }
        if old.is_none_or(|old| old.generation() != object.generation()) {
            let spec = object.field(&["spec", "jobTemplate", "spec"]);
            let path = FieldPath::root("spec.jobTemplate.spec");
            warnings.extend(job::spec_warnings(spec.unwrap_or(&Value::Null), &path));
        }
        if old.is_some() && object.text(&["spec", "schedule"]).contains("TZ") {
            let warning = "cannot use TZ or CRON_TZ in spec.spec.schedule, use timeZone instead, see \
                           https://kubernetes.io/docs/concepts/workloads/controllers/cron-jobs/ for more details";
            warnings.push(warning.to_owned());
        }
        warnings
    }
}

fn validate(object: &Value, old: Option<&Value>, features: Features, errors: &mut Errors) {
    let path = FieldPath::root("spec");
    let spec = object.field(&["spec"]).unwrap_or(&Value::Null);
    let old = old.and_then(|old| old.field(&["spec"]));
    schedule_format(spec, old, &path.child("schedule"), errors);
    not_negative(spec, "startingDeadlineSeconds", &path, errors);
    let zone = spec.field(&["timeZone"]);
    if zone != old.and_then(|old| old.field(&["timeZone"]))
        && let Some(zone) = zone.and_then(Value::as_str)
    {
        time_zone(zone, &path.child("timeZone"), errors);
    }
    let policies = ["Allow", "Forbid", "Replace"];
    one_of(spec, "concurrencyPolicy", &policies, &path, errors);
    let template = spec.field(&["jobTemplate", "spec"]);
    let old = old.and_then(|old| old.field(&["jobTemplate", "spec"]));
    let template = template.unwrap_or(&Value::Null);
    job_template(template, old, features, &path.child("jobTemplate.spec"), errors);
    not_negative(spec, "successfulJobsHistoryLimit", &path, errors);
    not_negative(spec, "failedJobsHistoryLimit", &path, errors);
}

fn schedule_format(spec: &Value, old: Option<&Value>, path: &FieldPath<'_>, errors: &mut Errors) {
    let text = spec.text(&["schedule"]);
    if text.is_empty() {
        errors.push(FieldError::required(path, ""));
        return;
    }
    if let Err(error) = Schedule::parse(text, TimeZone::UTC) {
        errors.push(FieldError::invalid(path, text, error.to_string()));
    }
    if !text.contains("TZ") {
        return;
    }
    // It was allowed once.
    let had_zone = old.is_some_and(|old| old.text(&["schedule"]).contains("TZ"));
    let detail = match (had_zone, spec.field(&["timeZone"])) {
        (false, _) => "cannot use TZ or CRON_TZ in schedule, use timeZone field instead",
        (true, Some(_)) => "cannot use both timeZone field and TZ or CRON_TZ in schedule",
        (true, None) => return,
    };
    errors.push(FieldError::invalid(path, text, detail));
}

/// Validates a CronJob's job template. It has no selector, because each Job gets one when it is created.
fn job_template(spec: &Value, old: Option<&Value>, features: Features, path: &FieldPath<'_>, errors: &mut Errors) {
    job::check_spec(spec, old, features, path, errors);
    if let Some(selector) = spec.field(&["selector"]) {
        let shown = as_internal("metav1.LabelSelector", selector);
        let detail = "`selector` will be auto-generated";
        errors.push(FieldError::invalid(&path.child("selector"), shown, detail));
    }
    if spec.flag(&["manualSelector"]) {
        let path = path.child("manualSelector");
        errors.push(FieldError::not_supported(&path, true, &["nil", "false"]));
    }
}

fn time_zone(zone: &str, path: &FieldPath<'_>, errors: &mut Errors) {
    let mut reject = |detail: String| errors.push(FieldError::invalid(path, zone, detail));
    if zone.is_empty() {
        reject("timeZone must be nil or non-empty string".to_owned());
        return;
    }
    if zone.eq_ignore_ascii_case("local") {
        let detail = "timeZone must be an explicit time zone as defined in https://www.iana.org/time-zones";
        reject(detail.to_owned());
    }
    if !is_time_zone(zone) {
        reject(format!("unknown time zone {zone}"));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::check::{created, stored, updated};

    const CRON_JOB: CronJob = CronJob { features: Features::NEWEST };

    fn cron_job(more: Value) -> Value {
        let mut spec = json!({"schedule": "*/5 * * * *", "jobTemplate": {"spec": {"template": {"spec": {
            "restartPolicy": "Never", "containers": [{"name": "a", "image": "i"}]}}}}});
        for (field, value) in more.as_object().expect("a map") {
            spec[field] = value.clone();
        }
        json!({"metadata": {"name": "c"}, "spec": spec})
    }

    #[test]
    fn job_template_of_a_cron_job_gets_pod_defaults_but_no_default_completions() {
        let kept = stored(&CRON_JOB, cron_job(json!({})));
        let spec = &kept["spec"]["jobTemplate"]["spec"];
        assert_eq!(spec.field(&["completions"]), None);
        assert_eq!(spec["template"]["spec"]["dnsPolicy"], "ClusterFirst");
    }

    #[test]
    fn cron_schedules_and_time_zones_are_validated() {
        for (more, expect) in [
            (json!({}), ""),
            (json!({"timeZone": "Europe/Berlin"}), ""),
            (
                json!({"schedule": "* *"}),
                "spec.schedule: Invalid value: \"* *\": expected exactly 5 fields, found 2: [* *]",
            ),
            (
                json!({"schedule": "TZ=UTC 0 0 * * *"}),
                "spec.schedule: Invalid value: \"TZ=UTC 0 0 * * *\": cannot use TZ or CRON_TZ in schedule, use timeZone field instead",
            ),
            (
                json!({"timeZone": "europe/berlin"}),
                "spec.timeZone: Invalid value: \"europe/berlin\": unknown time zone europe/berlin",
            ),
            (json!({"timeZone": ""}), "spec.timeZone: Invalid value: \"\": timeZone must be nil or non-empty string"),
        ] {
            let expect: Vec<&str> = [expect].into_iter().filter(|e| !e.is_empty()).collect();
            assert_eq!(created(&CRON_JOB, cron_job(more)), expect);
        }
    }

    #[test]
    fn cron_job_update_may_keep_a_time_zone_prefix_in_the_schedule_but_gets_a_warning() {
        let old = cron_job(json!({"schedule": "TZ=UTC 0 0 * * *"}));
        let new = cron_job(json!({"schedule": "TZ=UTC 0 1 * * *"}));
        assert_eq!(updated(&CRON_JOB, new.clone(), &old), [""; 0]);
        assert_eq!(CRON_JOB.warnings(&new, Some(&old)).len(), 1);
    }
}
