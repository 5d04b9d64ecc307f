//! Validation of events, in their stored form of the core group.
//!
//! The core group accepts nearly everything, as it always did. `events.k8s.io` is strict: an event is immutable except for how often it
//! occurred.
//!
//! Upstream: `pkg/apis/core/validation/events.go`.

use api_machinery::{FieldError, FieldPath, ObjectExt, as_internal, qualified_name_errors};
use serde_json::Value;

use super::RestStrategy;
use super::checks::{Errors, invalid_each};

/// The maximum length of an event's `reportingInstance`, `action` and `reason`, in bytes.
const SHORT_LIMIT: usize = 128;
const MESSAGE_LIMIT: usize = 1024;

/// The fields of an Event that are immutable in `events.k8s.io`. Each comes with a name or abbreviation of its Go type in upstream, which
/// determines how error messages print its value.
const IMMUTABLE_FIELDS: [(&str, &str); 14] = [
    ("involvedObject", "core.ObjectReference"),
    ("reason", "s"),
    ("message", "s"),
    ("source", "core.EventSource"),
    ("firstTimestamp", "T"),
    ("lastTimestamp", "T"),
    ("count", "n"),
    ("reason", "s"),
    ("type", "s"),
    ("eventTime", "M"),
    ("action", "s"),
    ("related", "*core.ObjectReference"),
    ("reportingController", "s"),
    ("reportingInstance", "s"),
];
/// The two names of the field that holds an event's reporting controller: its name in `events.k8s.io`, and its name in storage. It is the
/// only field whose name in errors differs from its stored name.
const REPORTER: (&str, &str) = ("reportingController", "reportingComponent");

/// The REST strategy of events in the core group.
pub(super) struct Event;

impl RestStrategy for Event {
    fn validate_create(&self, event: &Value, errors: &mut Errors) {
        common(event, REPORTER.1, errors);
    }
}

/// The REST strategy of events in `events.k8s.io`.
pub(super) struct StrictEvent;

impl RestStrategy for StrictEvent {
    fn validate_create(&self, event: &Value, errors: &mut Errors) {
        common(event, REPORTER.0, errors);
        series(event, errors);
        let root = FieldPath::root("");
        if event.text(&["eventTime"]).is_empty() {
            errors.push(FieldError::required(&root.child("eventTime"), ""));
        }
        let mut reject = |field: &str, detail: &str| {
            errors.push(FieldError::invalid(&root.child(field), "", detail));
        };
        let kind = event.text(&["type"]);
        if !matches!(kind, "Normal" | "Warning") {
            reject("type", &format!("has invalid value: {kind}"));
        }
        let source = |field: &str| !event.text(&["source", field]).is_empty();
        for (field, set) in [
            ("firstTimestamp", event.field(&["firstTimestamp"]).is_some()),
            ("lastTimestamp", event.field(&["lastTimestamp"]).is_some()),
            ("count", event.number(&["count"]).unwrap_or_default() != 0),
            ("source", source("component") || source("host")),
        ] {
            if set {
                reject(field, "needs to be unset");
            }
        }
    }

    fn validate_update(&self, event: &Value, old: &Value, errors: &mut Errors) {
        common(event, REPORTER.0, errors);
        if event.field(&["series"]) != old.field(&["series"]) {
            series(event, errors);
        }
        for (field, shown) in IMMUTABLE_FIELDS {
            let stored = if field == REPORTER.0 { REPORTER.1 } else { field };
            let shown = |event: &Value| as_internal(shown, event.field(&[stored]));
            if event.field(&[stored]) != old.field(&[stored]) && shown(event) != shown(old) {
                let path = FieldPath::root(field);
                errors.push(FieldError::immutable(&path, shown(event)));
            }
        }
    }
}

/// Validates the rules that apply to Events in both API groups, the core group and `events.k8s.io`. An Event with an `eventTime` must also
/// name its reporting controller and its reason. `reporter` is the name that errors use for the field of the reporting controller.
fn common(event: &Value, reporter: &str, errors: &mut Errors) {
    let subject = event.text(&["involvedObject", "namespace"]);
    let is_new = !event.text(&["eventTime"]).is_empty();
    // Events about cluster-scoped objects are in `default`.
    let fits = match (subject, event.namespace()) {
        ("", namespace) if is_new => matches!(namespace, "default" | "kube-system"),
        ("", namespace) => matches!(namespace, "" | "default"),
        (subject, namespace) => is_new || subject == namespace,
    };
    if !fits {
        let path = FieldPath::root("involvedObject.namespace");
        let detail = "does not match event.namespace";
        errors.push(FieldError::invalid(&path, subject, detail));
    }
    if !is_new {
        return;
    }
    let name = event.text(&[REPORTER.1]);
    let path = FieldPath::root(reporter);
    if name.is_empty() {
        errors.push(FieldError::required(&path, ""));
    }
    invalid_each(&path, name, qualified_name_errors(name), errors);
    for (field, limit) in [
        ("reportingInstance", SHORT_LIMIT),
        ("action", SHORT_LIMIT),
        ("reason", SHORT_LIMIT),
        ("message", MESSAGE_LIMIT),
    ] {
        let path = FieldPath::root(field);
        let length = event.text(&[field]).len();
        if length == 0 && field != "message" {
            errors.push(FieldError::required(&path, ""));
        }
        if length > limit {
            let detail = format!("can have at most {limit} characters");
            errors.push(FieldError::invalid(&path, "", detail));
        }
    }
}

fn series(event: &Value, errors: &mut Errors) {
    let Some(series) = event.field(&["series"]) else {
        return;
    };
    let path = FieldPath::root("series");
    if series.number(&["count"]).unwrap_or_default() < 2 {
        let detail = "should be at least 2";
        errors.push(FieldError::invalid(&path.child("count"), "", detail));
    }
    if series.text(&["lastObservedTime"]).is_empty() {
        errors.push(FieldError::required(&path.child("lastObservedTime"), ""));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::check::{created, updated};

    #[test]
    fn event_must_be_in_the_namespace_of_its_object() {
        let event = |namespace: &str, subject: &str| json!({"metadata": {"namespace": namespace}, "involvedObject": {"namespace": subject}});
        assert_eq!(created(&Event, event("a", "a")), [""; 0]);
        assert_eq!(created(&Event, event("default", "")), [""; 0]);
        assert_eq!(
            created(&Event, event("a", "b")),
            [r#"involvedObject.namespace: Invalid value: "b": does not match event.namespace"#]
        );
    }

    fn new_event() -> Value {
        json!({
            "metadata": {"namespace": "a"}, "involvedObject": {"kind": "Pod", "namespace": "a", "name": "p"},
            "eventTime": "2024-01-02T03:04:05.000000Z", "type": "Normal", "reason": "Started", "action": "Start",
            "reportingComponent": "example.com/agent", "reportingInstance": "one",
        })
    }

    #[test]
    fn events_with_missing_or_invalid_fields_are_rejected_in_the_events_k8s_io_api() {
        assert_eq!(created(&StrictEvent, new_event()), [""; 0]);
        for (field, value, expect) in [
            ("action", json!(""), "action: Required value"),
            ("reason", json!("x".repeat(129)), "reason: Invalid value: \"\": can have at most 128 characters"),
            ("type", json!("Odd"), "type: Invalid value: \"\": has invalid value: Odd"),
            ("count", json!(1), "count: Invalid value: \"\": needs to be unset"),
            ("reportingComponent", json!("a b"), "reportingController: Invalid value: \"a b\": name part must"),
            (
                "series",
                json!({"count": 1, "lastObservedTime": "2024-01-02T03:04:05.000000Z"}),
                "series.count: Invalid value: \"\": should be at least 2",
            ),
        ] {
            let mut event = new_event();
            event[field] = value;
            let errors = created(&StrictEvent, event);
            assert_eq!(errors.len(), 1, "{errors:?}");
            assert!(errors[0].starts_with(expect), "{errors:?}");
        }
    }

    #[test]
    fn only_the_series_of_an_event_can_change_in_the_events_k8s_io_api() {
        let old = new_event();
        let mut event = new_event();
        event["series"] = json!({"count": 2, "lastObservedTime": "2024-01-02T03:04:05.000000Z"});
        assert_eq!(updated(&StrictEvent, event, &old), [""; 0]);
        let mut event = new_event();
        event["type"] = Value::Null;
        assert_eq!(updated(&StrictEvent, event.clone(), &old), ["type: Invalid value: \"\": field is immutable"]);
        assert_eq!(updated(&Event, event, &old), [""; 0]);
    }
}
