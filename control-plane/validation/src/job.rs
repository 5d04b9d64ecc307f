//! Defaulting and validation of Jobs: their defaults, their generated selector, and what an update may change. Submodules validate the
//! parts that have rules of their own.
//!
//! Upstream: `pkg/registry/batch/job`.

mod failure_policy;
mod indexes;
mod spec;
mod status;
mod success_policy;
mod template_update;

use api_machinery::{
    FieldError, FieldPath, LabelSelector, ObjectExt, ObjectMutExt, Timestamp, as_internal, dns_label_errors,
    label_value_errors,
};
use features::{Features, KubernetesVersion};
use serde_json::{Map, Value};

use super::checks::{Errors, label_selector};
use super::group_annotations;
use super::immutable::immutable_in;
use super::values::{each, fill, fill_text, get_mut};
use super::workload_checks as workload;
use super::{RestStrategy, pod_defaults, pod_warnings};

pub(super) use spec::check as check_spec;

const LEGACY_UID: &str = "controller-uid";
const LEGACY_NAME: &str = "job-name";
const UID: &str = "batch.kubernetes.io/controller-uid";
const NAME: &str = "batch.kubernetes.io/job-name";
const TEMPLATE_LABELS: [&str; 4] = ["spec", "template", "metadata", "labels"];
/// The number of completions above which the indexes of an indexed Job may not fit into its status.
const MANY_COMPLETIONS: i64 = 100_000;
const HIGH_PARALLELISM: i64 = 10_000;

pub(super) struct Job {
    pub features: Features,
}

impl RestStrategy for Job {
    fn default(&self, job: &mut Value) {
        if let Some(spec) = get_mut(job, &["spec"]) {
            spec_defaults(spec);
            template_defaults(spec);
        }
        // Without a selector, the template still lacks the generated labels.
        if job.field(&["spec", "selector"]).is_some() {
            labels_of_template(job);
        }
    }

    fn inherit_labels(&self, job: &mut Value) -> bool {
        labels_of_template(job)
    }

    fn prepare_create(&self, job: &mut Value) {
        job.set(&["status"], Map::new());
        let labelled = job.map(&TEMPLATE_LABELS).is_some_and(|labels| !labels.is_empty());
        if !job.flag(&["spec", "manualSelector"]) {
            generate_selector(job);
        }
        // A name that cannot be a label is reported once where only the template's labels are made of it.
        if labelled || label_value_errors(job.name()).is_empty() {
            labels_of_template(job);
        }
    }

    fn prepare_update(&self, job: &mut Value, _old: &Value) {
        labels_of_template(job);
    }

    fn prepare_status_update(&self, job: &mut Value, _old: &Value, _now: Timestamp) {
        labels_of_template(job);
    }

    fn validate_create(&self, job: &Value, errors: &mut Errors) {
        generated_selector(job, true, errors);
        validate(job, None, self.features, errors);
        host_names(job, errors);
        group_annotations::complete(job, &FieldPath::root("metadata"), self.features, errors);
    }

    fn validate_update(&self, job: &Value, old: &Value, errors: &mut Errors) {
        let labels = old.map(&TEMPLATE_LABELS);
        let has = |label: &str| labels.is_some_and(|labels| labels.contains_key(label));
        if !self.features.since(KubernetesVersion::V1_37) {
            generated_selector(job, has(UID) && has(NAME), errors);
        }
        let mut of_spec = Errors::new();
        validate(job, Some(old), self.features, &mut of_spec);
        errors.extend(of_spec.iter().cloned());
        host_names(job, errors);
        // Upstream asks once as for a new job and once as for a changed one.
        errors.extend(of_spec.iter().cloned());
        completions_update(job, old, errors);
        workload::selector_stays(job, old, errors);
        template_update::check(job, old, self.features, errors);
        group_annotations::unchanged(job, old, self.features, errors);
        for (field, shown) in [
            ("completionMode", "*s"),
            ("podFailurePolicy", "*batch.PodFailurePolicy"),
            ("backoffLimitPerIndex", "*n"),
            ("managedBy", "*s"),
            ("successPolicy", "*batch.SuccessPolicy"),
        ] {
            immutable_in(self.features, shown, [job, old], &["spec", field], errors);
        }
    }

    fn validate_status_update(&self, job: &Value, old: &Value, errors: &mut Errors) {
        status::check(job, old, errors);
        group_annotations::unchanged(job, old, self.features, errors);
    }

    fn warnings(&self, job: &Value, old: Option<&Value>) -> Vec<String> {
        let mut warnings = Vec::new();
        if old.is_none() {
            warnings.extend(workload::name_warning(job.name()));
        }
        if old.is_none_or(|old| old.generation() != job.generation()) {
            let spec = job.field(&["spec"]).unwrap_or(&Value::Null);
            warnings.extend(spec_warnings(spec, &FieldPath::root("spec")));
        }
        warnings
    }
}

fn spec_defaults(spec: &mut Value) {
    if spec.field(&["completions"]).is_none() && spec.field(&["parallelism"]).is_none() {
        fill(spec, "completions", 1);
    }
    fill(spec, "parallelism", 1);
    let retries = match spec.field(&["backoffLimitPerIndex"]) {
        Some(_) => i32::MAX,
        None => 6,
    };
    fill(spec, "backoffLimit", retries);
    fill(spec, "completionMode", "NonIndexed");
    fill(spec, "suspend", false);
    let replacement = match spec.field(&["podFailurePolicy"]) {
        Some(_) => "Failed",
        None => "TerminatingOrFailed",
    };
    fill(spec, "podReplacementPolicy", replacement);
    fill(spec, "manualSelector", false);
}

/// Applies those defaults of a Job's spec that also apply to the job template of a CronJob.
pub(super) fn template_defaults(spec: &mut Value) {
    pod_defaults::template(spec, &["template"]);
    let rules = get_mut(spec, &["podFailurePolicy"]).into_iter();
    for rule in rules.flat_map(|policy| each(policy, "rules")) {
        each(rule, "onPodConditions").for_each(|pattern| fill_text(pattern, "status", "True"));
    }
}

/// Returns the warnings for a Job's spec, which also apply inside a CronJob.
pub(super) fn spec_warnings(spec: &Value, path: &FieldPath<'_>) -> Vec<String> {
    let mut warnings = Vec::new();
    let above = |field: &str, many: i64| spec.number(&[field]).is_some_and(|number| number > many);
    if spec.text(&["completionMode"]) == "Indexed"
        && above("completions", MANY_COMPLETIONS)
        && above("parallelism", HIGH_PARALLELISM)
    {
        warnings.push(format!(
            "{path}: In Indexed Jobs with a number of completions higher than 10^5 and a parallelism higher than 10^4, \
             Kubernetes might not be able to track completedIndexes when a big number of indexes fail"
        ));
    }
    if let Some(template) = spec.field(&["template"]) {
        warnings.extend(pod_warnings::template(template, &path.child("template")));
    }
    warnings
}

/// Generates the selector and pod labels that keep other Jobs' pods from being mistaken for this Job's.
fn generate_selector(job: &mut Value) {
    let (name, uid) = (job.name().to_owned(), job.uid().to_owned());
    let labels = job.map_mut(&TEMPLATE_LABELS);
    for (key, value) in [(LEGACY_NAME, &name), (NAME, &name), (LEGACY_UID, &uid), (UID, &uid)] {
        labels.entry(key).or_insert_with(|| value.as_str().into());
    }
    job.map_mut(&["spec", "selector", "matchLabels"]).entry(UID).or_insert_with(|| uid.into());
}

/// Gives a Job without labels those of its pod template, including the generated ones. Returns whether it did.
fn labels_of_template(job: &mut Value) -> bool {
    if job.labels().is_some_and(|own| !own.is_empty()) {
        return false;
    }
    let Some(labels) = job.map(&TEMPLATE_LABELS).filter(|labels| !labels.is_empty()).cloned() else {
        return false;
    };
    job.set(&["metadata", "labels"], labels);
    true
}

/// Checks that a Job without `manualSelector` has the selector and the pod template labels that the API server generates. If `prefixed` is
/// set, the newer labels with the prefix `batch.kubernetes.io/` are required in addition to `controller-uid` and `job-name`.
fn generated_selector(job: &Value, prefixed: bool, errors: &mut Errors) {
    let selector = job.field(&["spec", "selector"]);
    let Some(selector) = selector.filter(|_| !job.flag(&["spec", "manualSelector"])) else {
        return;
    };
    let labels = job.map(&TEMPLATE_LABELS);
    let path = FieldPath::root("spec.template.metadata.labels");
    let mut made = vec![(LEGACY_UID, job.uid()), (LEGACY_NAME, job.name())];
    if prefixed {
        made.extend([(UID, job.uid()), (NAME, job.name())]);
    }
    for (key, value) in &made {
        let detail = format!("must be '{value}'");
        match labels.and_then(|labels| labels.get(*key)) {
            None => errors.push(FieldError::required(&path.key(key), detail)),
            Some(found) if found.as_str() == Some(*value) => {}
            Some(_) => {
                let shown = as_internal("{}s", job.field(&TEMPLATE_LABELS));
                errors.push(FieldError::invalid(&path.key(key), shown, detail));
            }
        }
    }
    let selects = LabelSelector::from_object(Some(selector));
    if selects.is_ok_and(|selects| !selects.matches(made.as_slice())) {
        let shown = as_internal("*metav1.LabelSelector", selector);
        let path = FieldPath::root("spec.selector");
        let detail = "`selector` not auto-generated";
        errors.push(FieldError::invalid(&path, shown, detail));
    }
}

fn validate(job: &Value, old: Option<&Value>, features: Features, errors: &mut Errors) {
    let path = FieldPath::root("spec");
    let spec = job.field(&["spec"]).unwrap_or(&Value::Null);
    let old = old.and_then(|old| old.field(&["spec"]));
    check_spec(spec, old, features, &path, errors);
    let selector = spec.field(&["selector"]);
    match selector {
        None => errors.push(FieldError::required(&path.child("selector"), "")),
        Some(selector) => label_selector(selector, &path.child("selector"), errors),
    }
    if let Ok(selector) = LabelSelector::from_object(selector) {
        workload::template_selected(spec, |labels| selector.matches(&labels), &path, errors);
    }
}

/// Checks that the pods of an indexed Job get valid host names, which include their index.
fn host_names(job: &Value, errors: &mut Errors) {
    let completions = job.number(&["spec", "completions"]).unwrap_or_default();
    if job.text(&["spec", "completionMode"]) != "Indexed" || completions <= 0 {
        return;
    }
    let host = format!("{}-{}", job.name(), completions - 1);
    if !dns_label_errors(&host).is_empty() {
        let path = FieldPath::root("metadata.name");
        let detail = format!("will not able to create pod with invalid DNS label: {host}");
        errors.push(FieldError::invalid(&path, job.name(), detail));
    }
}

/// Validates a change of `completions`, which only an indexed Job allows.
fn completions_update(job: &Value, old: &Value, errors: &mut Errors) {
    let completions = job.field(&["spec", "completions"]);
    if completions == old.field(&["spec", "completions"]) {
        return;
    }
    let path = FieldPath::root("spec.completions");
    let shown = || completions.unwrap_or(&Value::Null);
    if job.text(&["spec", "completionMode"]) != "Indexed" {
        errors.push(FieldError::immutable(&path, shown()));
    } else if completions.is_some() && completions != job.field(&["spec", "parallelism"]) {
        let detail = "can only be modified in tandem with spec.parallelism";
        errors.push(FieldError::invalid(&path, shown(), detail));
    }
}

#[cfg(test)]
mod tests;
