//! Tests of invalid Jobs, each of which differs from a valid one by a single change.

use serde_json::{Value, json};

use super::*;
use crate::check::{created, stored, updated};

const JOB: Job = Job { features: Features::NEWEST };

fn plain() -> Value {
    json!({"metadata": {"name": "j", "uid": "u-1"}, "spec": {"template": {"spec": {
        "restartPolicy": "Never", "containers": [{"name": "a", "image": "i"}]}}}})
}

fn indexed() -> Value {
    let mut job = plain();
    let spec = job["spec"].as_object_mut().expect("a map");
    spec.extend(
        json!({
            "completionMode": "Indexed", "completions": 5, "parallelism": 3, "backoffLimitPerIndex": 1, "maxFailedIndexes": 2,
            "podFailurePolicy": {"rules": [
                {"action": "FailJob", "onExitCodes": {"containerName": "a", "operator": "In", "values": [1, 2]}},
                {"action": "Ignore", "onPodConditions": [{"type": "DisruptionTarget"}]},
            ]},
            "successPolicy": {"rules": [{"succeededIndexes": "0-2", "succeededCount": 2}]},
        })
        .as_object()
        .expect("a map")
        .clone(),
    );
    job
}

/// Returns the object with the value at `pointer` replaced by the JSON `value`, or removed if that is empty.
fn with(mut object: Value, pointer: &str, value: &str) -> Value {
    let (parent, field) = pointer.rsplit_once('/').expect("a pointer");
    let parent = object.pointer_mut(parent).expect(pointer);
    match (value, parent) {
        ("", parent) => drop(parent.as_object_mut().expect("a map").shift_remove(field)),
        (value, Value::Array(list)) => {
            list[field.parse::<usize>().expect("an index")] = serde_json::from_str(value).expect(value);
        }
        (value, parent) => parent[field] = serde_json::from_str(value).expect(value),
    }
    object
}

#[test]
fn a_new_job_gets_a_generated_selector_and_matching_labels() {
    let kept = stored(&JOB, plain());
    assert_eq!(kept["spec"]["selector"], json!({"matchLabels": {UID: "u-1"}}));
    let labels = &kept["spec"]["template"]["metadata"]["labels"];
    assert_eq!(labels["job-name"], "j");
    assert_eq!(&kept["metadata"]["labels"], labels);
    let spec = &kept["spec"];
    assert_eq!((&spec["completions"], &spec["parallelism"], &spec["backoffLimit"]), (&json!(1), &json!(1), &json!(6)));
    assert_eq!(created(&JOB, plain()), [""; 0]);
    let unfit = stored(&JOB, with(plain(), "/metadata/name", "\"Not Valid!\""));
    assert_eq!(unfit.labels(), None);
}

#[rustfmt::skip]
const INVALID_CASES: &[(&str, &str, &[&str])] = &[
    ("/spec/template/spec/restartPolicy", "\"OnFailure\"", &[
        "spec.template.spec.restartPolicy: Invalid value: \"OnFailure\": only \"Never\" is supported when podFailurePolicy is specified"]),
    ("/spec/completionMode", "\"Half\"", &[
        "spec.completionMode: Unsupported value: \"Half\": supported values: \"NonIndexed\", \"Indexed\"",
        "spec.successPolicy: Invalid value: {\"Rules\":[{\"SucceededIndexes\":\"0-2\",\"SucceededCount\":2}]}: requires indexed completion mode"]),
    ("/spec/maxFailedIndexes", "6", &["spec.maxFailedIndexes: Invalid value: 6: must be less than or equal to completions"]),
    ("/spec/podReplacementPolicy", "\"TerminatingOrFailed\"", &[
        "spec.podReplacementPolicy: Unsupported value: \"TerminatingOrFailed\": supported values: \"Failed\""]),
    ("/spec/managedBy", "\"me\"", &[
        "spec.managedBy: Invalid value: \"me\": must be a domain-prefixed path (such as \"acme.io/foo\")"]),
    ("/spec/podFailurePolicy/rules/0/action", "\"\"", &[
        "spec.podFailurePolicy.rules[0].action: Required value: valid values: [\"Count\" \"FailIndex\" \"FailJob\" \"Ignore\"]"]),
    ("/spec/podFailurePolicy/rules/0/onExitCodes/containerName", "\"b\"", &[
        "spec.podFailurePolicy.rules[0].onExitCodes.containerName: Invalid value: \"b\": must be one of the container or initContainer names in the pod template"]),
    ("/spec/podFailurePolicy/rules/0/onExitCodes/values", "[2,0]", &[
        "spec.podFailurePolicy.rules[0].onExitCodes.values[1]: Invalid value: 0: must not be 0 for the In operator",
        "spec.podFailurePolicy.rules[0].onExitCodes.values: Invalid value: [2,0]: must be ordered"]),
    ("/spec/podFailurePolicy/rules/1/onPodConditions", "", &[
        "spec.podFailurePolicy.rules[1]: Invalid value: specifying one of OnExitCodes and OnPodConditions is required"]),
    ("/spec/successPolicy/rules", "[]", &[
        "spec.successPolicy.rules: Required value: at least one rules must be specified when the successPolicy is specified"]),
    ("/spec/successPolicy/rules/0", "{\"succeededIndexes\":\"0-9\"}", &[
        "spec.successPolicy.rules[0].succeededIndexes: Invalid value: \"0-9\": error parsing succeededIndexes: too large index: \"9\""]),
    ("/spec/successPolicy/rules/0/succeededCount", "4", &[
        "spec.successPolicy.rules[0].succeededCount: Invalid value: 4: must be less than or equal to 3 (the number of indexes in the specified succeededIndexes field)"]),
];

#[test]
fn each_invalid_job_field_is_rejected_with_the_same_message_as_upstream() {
    assert_eq!(created(&JOB, indexed()), [""; 0]);
    for (pointer, value, expect) in INVALID_CASES {
        let job = with(indexed(), pointer, value);
        assert_eq!(created(&JOB, job), *expect, "{pointer}");
    }
    let endless = with(plain(), "/spec/template/spec/restartPolicy", "\"Always\"");
    assert_eq!(
        created(&JOB, endless),
        ["spec.template.spec.restartPolicy: Required value: valid values: \"OnFailure\", \"Never\""]
    );
}

#[test]
fn job_template_can_change_only_while_the_job_has_no_pods() {
    let image = "/spec/template/spec/containers/0/image";
    let resources = "/spec/template/spec/containers/0/resources";
    let selector = "/spec/template/spec/nodeSelector";
    let suspended = with(stored(&JOB, plain()), "/spec/suspend", "true");
    let running = with(stored(&JOB, plain()), "/spec/suspend", "false");
    for (old, pointer, value, expect) in [
        (&suspended, image, "\"other\"", "spec.template.spec: "),
        (&suspended, resources, "{\"requests\":{\"cpu\":\"1\"}}", ""),
        (&suspended, selector, "{\"a\":\"b\"}", ""),
        (&running, selector, "{\"a\":\"b\"}", "spec.template: "),
        (&running, "/spec/parallelism", "3", ""),
        (&running, "/spec/completions", "3", "spec.completions: "),
    ] {
        let errors = updated(&JOB, with(old.clone(), pointer, value), old);
        let reported = errors.first().map_or("", String::as_str);
        assert!(reported.starts_with(expect) && reported.is_empty() == expect.is_empty(), "{pointer}: {errors:?}");
    }
}

#[test]
fn job_complete_and_failed_conditions_need_their_interim_condition_and_cannot_be_undone() {
    let status = |conditions: &[&str], more: Value| {
        let conditions: Vec<Value> = conditions.iter().map(|name| json!({"type": name, "status": "True"})).collect();
        let mut job = plain();
        job["status"] = more;
        job["status"]["conditions"] = conditions.into();
        job
    };
    let (start, end) = ("2024-01-02T03:04:05Z", "2024-01-02T03:05:00Z");
    let running = status(&[], json!({"startTime": start, "active": 1}));
    let ended = json!({"startTime": start, "completionTime": end});
    let complete = status(&["SuccessCriteriaMet", "Complete"], ended.clone());
    let failed = status(&["FailureTarget", "Failed"], json!({"startTime": start}));
    for (new, old, expect) in [
        (&complete, &running, ""),
        (&failed, &running, ""),
        (
            &status(&["Complete"], ended.clone()),
            &running,
            "status.conditions: Invalid value: cannot set Complete=True condition without the SuccessCriteriaMet=true condition",
        ),
        (
            &status(&["SuccessCriteriaMet", "Complete"], json!({"startTime": start})),
            &running,
            "status.completionTime: Required value: completionTime is required for Complete jobs",
        ),
        (
            &status(&["FailureTarget", "Failed"], json!({"startTime": start, "active": 2})),
            &running,
            "status.active: Invalid value: 2: active>0 is invalid for finished job",
        ),
        (
            &status(&["FailureTarget"], json!({"startTime": start})),
            &failed,
            "status.conditions: Invalid value: cannot disable the terminal Failed=True condition",
        ),
        (
            &status(&[], json!({"startTime": end, "active": 1})),
            &running,
            "status.startTime: Invalid value: \"2024-01-02T03:05:00Z\": field is immutable for unsuspended job once set",
        ),
        (
            &status(&[], json!({"startTime": start, "active": 1, "ready": 2})),
            &running,
            "status.ready: Invalid value: 2: cannot set more ready pods than active",
        ),
    ] {
        let mut errors = Errors::new();
        JOB.validate_status_update(new, old, &mut errors);
        let errors: Vec<String> = errors.iter().map(ToString::to_string).collect();
        let expect: Vec<&str> = [expect].into_iter().filter(|e| !e.is_empty()).collect();
        assert_eq!(errors, expect);
    }
}
