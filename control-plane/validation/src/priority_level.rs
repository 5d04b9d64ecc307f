//! Defaulting and validation of priority levels, which limit how many requests of a class the server handles at once.
//!
//! Upstream: `pkg/registry/flowcontrol/prioritylevelconfiguration`.

use api_machinery::{FieldError, FieldPath, ObjectExt, as_internal};
use serde_json::{Value, json};

use super::RestStrategy;
use super::checks::{Errors, supported};
use super::flow_control::{condition_types, fixed_spec, is_same};
use super::values::{fill, fill_number, get_mut};

const GO_SPEC: &str = "flowcontrol.PriorityLevelConfigurationSpec";
const QUEUES_LIMIT: i64 = 10_000_000;
/// The number of hash bits that API Priority and Fairness may use to choose a flow's queues by shuffle sharding. It limits a priority
/// level's `queues` and `handSize`.
const HASH_BITS: f64 = 60.0;
/// The annotation with which the API version `v1beta3` marks a priority level's concurrency shares as really zero, rather than unset. It is
/// not allowed in the served version.
const ZERO_SHARES: &str = "flowcontrol.k8s.io/v1beta3-preserve-zero-concurrency-shares";

pub(super) struct PriorityLevel;

impl RestStrategy for PriorityLevel {
    fn default(&self, object: &mut Value) {
        if let Some(exempt) = get_mut(object, &["spec", "exempt"]) {
            fill(exempt, "nominalConcurrencyShares", 0);
            fill(exempt, "lendablePercent", 0);
        }
        if let Some(limited) = get_mut(object, &["spec", "limited"]) {
            fill(limited, "nominalConcurrencyShares", 30);
            fill(limited, "lendablePercent", 0);
        }
        if let Some(queuing) = get_mut(object, &["spec", "limited", "limitResponse", "queuing"]) {
            fill_number(queuing, "handSize", 8);
            fill_number(queuing, "queues", 64);
            fill_number(queuing, "queueLengthLimit", 50);
        }
    }

    fn validate_create(&self, object: &Value, errors: &mut Errors) {
        if object.annotation(ZERO_SHARES).is_some() {
            let why = format!("annotation '{ZERO_SHARES}' is forbidden");
            let path = FieldPath::root("metadata.annotations");
            errors.push(FieldError::forbidden(&path, why));
        }
        spec(object, errors);
        match object.name() {
            "exempt" => only_exempt_changes(&object["spec"], errors),
            "catch-all" => fixed_spec(object, &catch_all(), GO_SPEC, errors),
            _ => {}
        }
    }

    fn validate_status_update(&self, object: &Value, _old: &Value, errors: &mut Errors) {
        condition_types(object, errors);
    }
}

/// Returns the fixed spec of the `catch-all` priority level, which every cluster has for otherwise unmatched requests.
fn catch_all() -> Value {
    json!({
        "type": "Limited",
        "limited": {"nominalConcurrencyShares": 5, "lendablePercent": 0, "limitResponse": {"type": "Reject"}},
    })
}

fn only_exempt_changes(spec: &Value, errors: &mut Errors) {
    let rest = json!({"type": spec["type"], "limited": spec["limited"]});
    if !is_same(&rest, &json!({"type": "Exempt"})) {
        let why = "spec of 'exempt' except the 'spec.exempt' field must equal the fixed value";
        let spec = as_internal(GO_SPEC, spec);
        errors.push(FieldError::invalid(&FieldPath::root("spec"), spec, why));
    }
}

fn spec(object: &Value, errors: &mut Errors) {
    let spec = &object["spec"];
    let path = FieldPath::root("spec");
    let kind = spec.text(&["type"]);
    if (object.name() == "exempt") != (kind == "Exempt") {
        let why = "must be 'Exempt' if and only if `name` is 'exempt'";
        errors.push(FieldError::invalid(&path.child("type"), kind, why));
    }
    let (exempt, limited) = (spec.field(&["exempt"]), spec.field(&["limited"]));
    let (exempt_path, limited_path) = (path.child("exempt"), path.child("limited"));
    match kind {
        "Exempt" => {
            if limited.is_some() {
                let why = "must be nil if the type is not Limited";
                errors.push(FieldError::forbidden(&limited_path, why));
            }
            if let Some(exempt) = exempt {
                shares(exempt, &exempt_path, errors);
                lendable(exempt, &exempt_path, errors);
            }
        }
        "Limited" => {
            if exempt.is_some() {
                let why = "must be nil if the type is Limited";
                errors.push(FieldError::forbidden(&exempt_path, why));
            }
            match limited {
                Some(limited) => self::limited(limited, &limited_path, errors),
                None => {
                    let why = "must not be empty when type is Limited";
                    errors.push(FieldError::required(&limited_path, why));
                }
            }
        }
        kind => supported(kind, &["Exempt", "Limited"], &path.child("type"), errors),
    }
}

fn shares(level: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let shares = level.number(&["nominalConcurrencyShares"]);
    if let Some(shares) = shares.filter(|shares| *shares < 0) {
        let path = path.child("nominalConcurrencyShares");
        errors.push(FieldError::invalid(&path, shares, "must be a non-negative integer"));
    }
}

fn lendable(level: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let percent = level.number(&["lendablePercent"]);
    if let Some(percent) = percent.filter(|percent| !(0..=100).contains(percent)) {
        let path = path.child("lendablePercent");
        errors.push(FieldError::invalid(&path, percent, "must be between 0 and 100, inclusive"));
    }
}

fn limited(limited: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    shares(limited, path, errors);
    response(&limited["limitResponse"], &path.child("limitResponse"), errors);
    lendable(limited, path, errors);
    let borrowed = limited.number(&["borrowingLimitPercent"]);
    if let Some(percent) = borrowed.filter(|percent| *percent < 0) {
        let why = "if specified, must be a non-negative integer";
        let path = path.child("borrowingLimitPercent");
        errors.push(FieldError::invalid(&path, percent, why));
    }
}

/// Validates a priority level's `limitResponse`, which says whether requests above its concurrency limit are queued or rejected.
fn response(response: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let queuing_path = path.child("queuing");
    match (response.text(&["type"]), response.field(&["queuing"])) {
        ("Reject", Some(_)) => {
            let why = "must be nil if limited.limitResponse.type is not Limited";
            errors.push(FieldError::forbidden(&queuing_path, why));
        }
        ("Reject", None) => {}
        ("Queue", Some(given)) => queuing(given, &queuing_path, errors),
        ("Queue", None) => {
            let why = "must not be empty if limited.limitResponse.type is Limited";
            errors.push(FieldError::required(&queuing_path, why));
        }
        (kind, _) => supported(kind, &["Queue", "Reject"], &path.child("type"), errors),
    }
}

fn queuing(queuing: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let number = |field: &str| queuing.number(&[field]).unwrap_or_default();
    let mut reject = |field: &str, why: String| {
        let error = FieldError::invalid(&path.child(field), number(field), why);
        errors.push(error);
    };
    if number("queueLengthLimit") <= 0 {
        reject("queueLengthLimit", "must be positive".to_owned());
    }
    let (queues, hand) = (number("queues"), number("handSize"));
    match queues {
        ..=0 => reject("queues", "must be positive".to_owned()),
        1..=QUEUES_LIMIT => {}
        _ => reject("queues", format!("must not be greater than {QUEUES_LIMIT}")),
    }
    if hand <= 0 {
        reject("handSize", "must be positive".to_owned());
    } else if hand > queues {
        reject("handSize", format!("should not be greater than queues ({queues})"));
    } else if ((queues as f64).log2() * hand as f64).ceil() > HASH_BITS {
        let bits = "required entropy bits of deckSize";
        let why = format!("{bits} {queues} and handSize {hand} should not be greater than {HASH_BITS}");
        reject("handSize", why);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::created;

    #[test]
    fn priority_level_validation_errors_match_upstream() {
        let queue = |queuing: Value| json!({"type": "Limited", "limited": {"limitResponse": {"type": "Queue", "queuing": queuing}}});
        for (name, spec, expected) in [
            ("a", queue(json!({})), ""),
            ("catch-all", catch_all(), ""),
            ("exempt", json!({"type": "Exempt", "exempt": {"nominalConcurrencyShares": 5}}), ""),
            (
                "a",
                json!({"type": "Exempt"}),
                "type: Invalid value: \"Exempt\": must be 'Exempt' if and only if `name` is 'exempt'",
            ),
            ("a", json!({"type": "Limited"}), "limited: Required value: must not be empty when type is Limited"),
            (
                "a",
                queue(json!({"queues": 4, "handSize": 5})),
                "limited.limitResponse.queuing.handSize: Invalid value: 5: should not be greater than queues (4)",
            ),
            (
                "a",
                queue(json!({"queues": 1024, "handSize": 7})),
                "limited.limitResponse.queuing.handSize: Invalid value: 7: required entropy bits of deckSize 1024 and handSize 7 \
                 should not be greater than 60",
            ),
        ] {
            let object = json!({"metadata": {"name": name}, "spec": spec});
            let errors = created(&PriorityLevel, object).concat();
            assert_eq!(errors.replace("spec.", ""), expected, "{name}");
        }
        let object = json!({"metadata": {"name": "catch-all"}, "spec": queue(json!({}))});
        let errors = created(&PriorityLevel, object).concat();
        assert!(errors.ends_with("must equal the fixed value"), "{errors}");
    }
}
