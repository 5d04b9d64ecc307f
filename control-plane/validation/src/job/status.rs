//! Validation of a Job's status. Whichever controller runs the Job, readers rely on terminal conditions being final and on consistent
//! counts.
//!
//! An error is reported only if the fields that it concerns have changed, so that other errors can be fixed first.

use std::collections::HashSet;

use api_machinery::{FieldError, FieldPath, ObjectExt, as_internal};
use serde_json::Value;

use super::indexes;
use crate::checks::Errors;
use crate::workload_checks::counts;

const COMPLETE: &str = "Complete";
const FAILED: &str = "Failed";
const FAILURE_TARGET: &str = "FailureTarget";
const SUCCESS_CRITERIA_MET: &str = "SuccessCriteriaMet";

/// Whether a condition of a job is true.
pub(super) fn holds(job: &Value, condition: &str) -> bool {
    has_condition(job, condition, "True")
}

fn has_condition(job: &Value, condition: &str, status: &str) -> bool {
    let mut conditions = job.list(&["status", "conditions"]).iter();
    conditions.any(|c| c.text(&["type"]) == condition && c.text(&["status"]) == status)
}

fn is_finished(job: &Value) -> bool {
    holds(job, COMPLETE) || holds(job, FAILED)
}

fn number(job: &Value, field: &str) -> i64 {
    job.number(&["status", field]).unwrap_or_default()
}

/// An update of a Job's status that is being validated: the new Job, the old Job and the errors found so far.
struct Change<'a> {
    job: &'a Value,
    old: &'a Value,
    errors: &'a mut Errors,
}

pub(super) fn check(job: &Value, old: &Value, errors: &mut Errors) {
    let numbers = ["active", "succeeded", "failed", "ready", "terminating"];
    counts(job, &numbers, errors);
    let mut change = Change { job, old, errors };
    change.uncounted();
    change.end();
    change.rest_of_finished();
    change.indexes();
    change.pods();
    change.success();
    change.keep_terminal_conditions();
}

impl Change<'_> {
    fn value(&self, field: &str) -> Option<&Value> {
        self.job.field(&["status", field])
    }

    fn changes(&self, field: &str) -> bool {
        self.value(field) != self.old.field(&["status", field])
    }

    fn turns(&self, condition: &str) -> bool {
        holds(self.job, condition) != holds(self.old, condition)
    }

    fn is_indexed(&self) -> bool {
        self.job.text(&["spec", "completionMode"]) == "Indexed"
    }

    /// Records an error for an invalid field of the Job's status, showing the field's value.
    fn reject(&mut self, field: &str, detail: impl Into<String>) {
        let value = self.value(field).unwrap_or(&Value::Null);
        let shown = match field {
            "uncountedTerminatedPods" => as_internal("*batch.UncountedTerminatedPods", value),
            _ => value.clone(),
        };
        let path = FieldPath::root("status");
        let error = FieldError::invalid(&path.child(field), shown, detail);
        self.errors.push(error);
    }

    fn reject_conditions(&mut self, detail: impl Into<String>) {
        let path = FieldPath::root("status.conditions");
        let error = FieldError::invalid(&path, "", detail).without_value();
        self.errors.push(error);
    }

    fn require(&mut self, field: &str, detail: &str) {
        let path = FieldPath::root("status");
        self.errors.push(FieldError::required(&path.child(field), detail));
    }

    /// Checks that the UIDs in `uncountedTerminatedPods` are not empty and occur only once.
    fn uncounted(&mut self) {
        let path = FieldPath::root("status.uncountedTerminatedPods");
        let mut seen = HashSet::new();
        for list in ["succeeded", "failed"] {
            let uids = self.job.list(&["status", "uncountedTerminatedPods", list]);
            let path = path.child(list);
            for (i, uid) in uids.iter().enumerate() {
                let uid = uid.as_str().unwrap_or_default();
                if uid.is_empty() {
                    let error = FieldError::invalid(&path.index(i), "", "must not be empty");
                    self.errors.push(error);
                } else if !seen.insert(uid) {
                    self.errors.push(FieldError::duplicate(&path.index(i), uid));
                }
            }
        }
    }

    /// Checks that a finished Job has only one outcome, and validates its completion time.
    fn end(&mut self) {
        let is = |condition: &str| holds(self.job, condition);
        let (complete, failed, target) = (is(COMPLETE), is(FAILED), is(FAILURE_TARGET));
        let completes = self.turns(COMPLETE);
        if complete && failed && (completes || self.turns(FAILED)) {
            self.reject_conditions("cannot set Complete=True and Failed=true conditions");
        }
        if complete && target && (completes || self.turns(FAILURE_TARGET)) {
            self.reject_conditions("cannot set Complete=True and FailureTarget=true conditions");
        }
        let job = self.job;
        let time = |field: &str| job.text(&["status", field]);
        let (start, end) = (time("startTime"), time("completionTime"));
        if completes || self.changes("completionTime") {
            if !end.is_empty() && !complete {
                let detail = "cannot set completionTime when there is no Complete=True condition";
                self.reject("completionTime", detail);
            }
            if end.is_empty() && complete {
                let detail = "completionTime is required for Complete jobs";
                self.require("completionTime", detail);
            }
        }
        let times_change = self.changes("startTime") || self.changes("completionTime");
        // Both are in the same form, by which they sort.
        if times_change && !start.is_empty() && !end.is_empty() && end < start {
            self.reject("completionTime", "must be equal to or after `startTime`");
        }
        if failed && !target && (self.turns(FAILED) || self.changes("failedIndexes")) {
            let detail = "cannot set Failed=True condition without the FailureTarget=true condition";
            self.reject_conditions(detail);
        }
        if complete && !holds(self.job, SUCCESS_CRITERIA_MET) && (completes || self.turns(SUCCESS_CRITERIA_MET)) {
            self.reject_conditions("cannot set Complete=True condition without the SuccessCriteriaMet=true condition");
        }
    }

    /// Checks that a finished Job has no pods that are running or still uncounted.
    fn rest_of_finished(&mut self) {
        if !is_finished(self.job) {
            return;
        }
        let finishes = !is_finished(self.old);
        if number(self.job, "active") > 0 && (finishes || number(self.job, "active") != number(self.old, "active")) {
            self.reject("active", "active>0 is invalid for finished job");
        }
        let never_started = self.job.flag(&["spec", "suspend"]) && self.job.number(&["spec", "completions"]) == Some(0);
        if self.value("startTime").is_none() && (finishes || self.changes("startTime")) && !never_started {
            self.require("startTime", "startTime is required for finished job");
        }
        let field = "uncountedTerminatedPods";
        let left = |list: &str| !self.job.list(&["status", field, list]).is_empty();
        if (left("succeeded") || left("failed")) && (finishes || self.changes(field)) {
            self.reject(field, "must be empty for finished job");
        }
    }

    /// Checks that `completedIndexes` and `failedIndexes` in a Job's status are in order, are below `completions`, and do not overlap.
    fn indexes(&mut self) {
        let job = self.job;
        let text = |field: &str| job.text(&["status", field]);
        let (completed, failed) = (text("completedIndexes"), text("failedIndexes"));
        let has_failed = self.value("failedIndexes").is_some();
        let has_limit = job.field(&["spec", "backoffLimitPerIndex"]).is_some();
        let (completes, fails) = (self.changes("completedIndexes"), self.changes("failedIndexes"));
        let completions = job.number(&["spec", "completions"]);
        if let Some(completions) = completions {
            if completes && let Err(error) = indexes::count(completed, completions) {
                let detail = format!("error parsing completedIndexes: {error}");
                self.reject("completedIndexes", detail);
            }
            if fails
                && has_limit
                && let Err(error) = indexes::count(failed, completions)
            {
                let detail = format!("error parsing failedIndexes: {error}");
                self.reject("failedIndexes", detail);
            }
        }
        if completes && !completed.is_empty() && !self.is_indexed() {
            let detail = "cannot set non-empty completedIndexes when non-indexed completion mode";
            self.reject("completedIndexes", detail);
        }
        if fails && has_failed && !has_limit {
            let detail = "cannot set non-null failedIndexes when backoffLimitPerIndex is null";
            self.reject("failedIndexes", detail);
        }
        let both = completions.filter(|_| completes || fails);
        if let Some(index) = both.and_then(|all| indexes::overlap(completed, failed, all)) {
            let detail = format!("failedIndexes and completedIndexes overlap at index: {index}");
            self.reject("failedIndexes", detail);
        }
    }

    fn pods(&mut self) {
        let finished = is_finished(self.job);
        let changes = finished != is_finished(self.old) || self.changes("terminating");
        if finished && number(self.job, "terminating") > 0 && changes {
            self.reject("terminating", "terminating>0 is invalid for finished job");
        }
        let (ready, active) = (number(self.job, "ready"), number(self.job, "active"));
        if ready > active
            && self.value("ready").is_some()
            && (self.changes("ready") || active != number(self.old, "active"))
        {
            self.reject("ready", "cannot set more ready pods than active");
        }
    }

    /// Checks that `SuccessCriteriaMet` is not combined with a failure, and that a Job with a success policy has it before `Complete`.
    fn success(&mut self) {
        let met = holds(self.job, SUCCESS_CRITERIA_MET);
        if met && holds(self.job, FAILED) {
            self.reject_conditions("cannot set SuccessCriteriaMet=True and Failed=true conditions");
        }
        if met && holds(self.job, FAILURE_TARGET) {
            let detail = "cannot set SuccessCriteriaMet=True and FailureTarget=true conditions";
            self.reject_conditions(detail);
        }
        let has_policy = self.job.field(&["spec", "successPolicy"]).is_some();
        if has_policy && !met && holds(self.job, COMPLETE) {
            self.reject_conditions(
                "cannot set Complete=True for Job with SuccessPolicy unless SuccessCriteriaMet=True",
            );
        }
    }

    /// Rejects an update of a Job's status that reverses the Job's progress. Terminal conditions that were true must stay true. It also
    /// checks that the counters of failed and succeeded pods do not decrease, and that the start and completion times do not change, except
    /// where that is allowed.
    fn keep_terminal_conditions(&mut self) {
        for condition in [FAILED, COMPLETE, FAILURE_TARGET] {
            if holds(self.old, condition) && !holds(self.job, condition) {
                let detail = format!("cannot disable the terminal {condition}=True condition");
                self.reject_conditions(detail);
            }
        }
        let falls = |field: &str| number(self.job, field) < number(self.old, field);
        let (failed_falls, succeeded_falls) = (falls("failed"), falls("succeeded"));
        if failed_falls {
            self.reject_number("failed", "cannot decrease the failed counter");
        }
        let spec = |field: &str| self.job.field(&["spec", field]);
        // Only such a job can be scaled down.
        let scales = self.is_indexed() && spec("completions") == spec("parallelism");
        if succeeded_falls && !scales {
            self.reject_number("succeeded", "cannot decrease the succeeded counter");
        }
        let had = |field: &str| self.old.field(&["status", field]).is_some();
        let (had_start, had_end) = (had("startTime"), had("completionTime"));
        if had_end && self.value("completionTime").is_some() && self.changes("completionTime") {
            self.reject("completionTime", "field is immutable");
        }
        let resumes = holds(self.old, "Suspended") && has_condition(self.job, "Suspended", "False");
        let suspended = self.job.flag(&["spec", "suspend"]);
        if had_start && self.changes("startTime") && !suspended && !resumes {
            let detail = "field is immutable for unsuspended job once set";
            self.reject("startTime", detail);
        }
        let (met, was_met) = (holds(self.job, SUCCESS_CRITERIA_MET), holds(self.old, SUCCESS_CRITERIA_MET));
        if was_met && !met {
            self.reject_conditions("cannot disable the SuccessCriteriaMet=True condition");
        }
        if met && !was_met && holds(self.old, COMPLETE) {
            self.reject_conditions("cannot set SuccessCriteriaMet=True for Job already has Complete=true conditions");
        }
    }

    /// Reports the numeric status field `field` as invalid, like [`Change::reject`]. If the field is unset, the error shows its value as 0.
    fn reject_number(&mut self, field: &str, detail: &str) {
        let path = FieldPath::root("status");
        let error = FieldError::invalid(&path.child(field), number(self.job, field), detail);
        self.errors.push(error);
    }
}
