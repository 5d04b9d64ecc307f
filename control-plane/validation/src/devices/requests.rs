//! Validation of a ResourceClaim's spec: requests with their alternatives, constraints between them, and configuration for drivers.

use std::collections::HashMap;

use api_machinery::{FieldError, FieldPath, ObjectExt};
use features::Features;
use serde_json::Value;

use super::configuration::{CONFIGURATIONS_LIMIT, configuration};
use super::selectors::selectors;
use super::taints::tolerations;
use super::{by, each, each_once};
use crate::checks::Errors;
use crate::names;
use crate::values::{each as each_mut, fill_number, fill_text, get_mut};

const REQUESTS_LIMIT: usize = 32;
const ALTERNATIVES_LIMIT: usize = 8;
const CONSTRAINTS_LIMIT: usize = 32;
const ONE_OF: &str = "exactly one of `exactly` or `firstAvailable` is required";
const REFERENCE: &str =
    "must be the name of a request in the claim or the name of a request and a subrequest separated by '/'";

/// Applies the defaults to the `spec` of a ResourceClaim.
pub(super) fn defaults(spec: &mut Value) {
    let Some(devices) = get_mut(spec, &["devices"]) else {
        return;
    };
    for request in each_mut(devices, "requests") {
        if let Some(exactly) = get_mut(request, &["exactly"]) {
            request_defaults(exactly);
        }
        each_mut(request, "firstAvailable").for_each(request_defaults);
    }
}

fn request_defaults(request: &mut Value) {
    fill_text(request, "allocationMode", "ExactCount");
    if request.text(&["allocationMode"]) == "ExactCount" {
        fill_number(request, "count", 1);
    }
    toleration_defaults(request);
}

pub(super) fn toleration_defaults(holder: &mut Value) {
    for toleration in each_mut(holder, "tolerations") {
        fill_text(toleration, "operator", "Equal");
    }
}

/// Validates the `spec` of a ResourceClaim.
pub(super) fn claim_spec(spec: &Value, features: Features, path: &FieldPath<'_>, errors: &mut Errors) {
    let path = path.child("devices");
    let requested = RequestNames::of(spec);
    let list = |field: &str| spec.list(&["devices", field]);
    each_once(list("requests"), REQUESTS_LIMIT, by("name"), &path.child("requests"), errors, |one, path, errors| {
        request(one, features, path, errors)
    });
    each(list("constraints"), CONSTRAINTS_LIMIT, &path.child("constraints"), errors, |constraint, path, errors| {
        self::constraint(constraint, &requested, features, path, errors)
    });
    each(list("config"), CONFIGURATIONS_LIMIT, &path.child("config"), errors, |config, path, errors| {
        requested.check_all(config, path, errors);
        configuration(config, path, errors);
    });
}

fn request(request: &Value, features: Features, path: &FieldPath<'_>, errors: &mut Errors) {
    names::label(request.text(&["name"]), &path.child("name"), errors);
    let alternatives = request.list(&["firstAvailable"]);
    match (request.field(&["exactly"]), alternatives.is_empty()) {
        (None, true) => errors.push(FieldError::required(path, ONE_OF)),
        (Some(_), false) => {
            let detail = format!("{ONE_OF}, but multiple fields are set");
            errors.push(FieldError::invalid(path, Value::Null, detail));
        }
        (Some(exactly), true) => expected(exactly, features, &path.child("exactly"), errors),
        (None, false) => each_once(
            alternatives,
            ALTERNATIVES_LIMIT,
            by("name"),
            &path.child("firstAvailable"),
            errors,
            |alternative, path, errors| {
                names::label(alternative.text(&["name"]), &path.child("name"), errors);
                expected(alternative, features, path, errors);
            },
        ),
    }
}

/// Validates the fields of a ResourceClaim's device request that say which devices it wants, and how many.
fn expected(request: &Value, features: Features, path: &FieldPath<'_>, errors: &mut Errors) {
    let class_path = path.child("deviceClassName");
    match request.text(&["deviceClassName"]) {
        "" => errors.push(FieldError::required(&class_path, "")),
        class => names::subdomain(class, &class_path, errors),
    }
    selectors(request, features, path, errors);
    let count = request.number(&["count"]).unwrap_or_default();
    let count_path = path.child("count");
    match request.text(&["allocationMode"]) {
        "All" if count != 0 => {
            let detail = "must not be specified when allocationMode is 'All'";
            errors.push(FieldError::invalid(&count_path, count, detail));
        }
        "ExactCount" if count <= 0 => {
            let detail = "must be greater than zero";
            errors.push(FieldError::invalid(&count_path, count, detail));
        }
        "All" | "ExactCount" => {}
        other => errors.push(FieldError::not_supported(&path.child("allocationMode"), other, &["All", "ExactCount"])),
    }
    tolerations(request, path, errors);
    super::capacity::amounts(&request["capacity"], "requests", features, &path.child("capacity"), errors);
}

fn constraint(
    constraint: &Value,
    requested: &RequestNames<'_>,
    features: Features,
    path: &FieldPath<'_>,
    errors: &mut Errors,
) {
    requested.check_all(constraint, path, errors);
    for field in ["matchAttribute", "distinctAttribute"] {
        if let Some(name) = constraint.field(&[field]).and_then(Value::as_str) {
            super::names::full_attribute(name, features, &path.child(field), errors);
            return;
        }
    }
    let detail = "exactly one of \"matchAttribute\" or \"distinctAttribute\" is required, but multiple fields are set";
    errors.push(FieldError::required(path, detail));
}

/// The names of a claim's requests, and of the alternatives of each.
pub(super) struct RequestNames<'s>(HashMap<&'s str, Vec<&'s str>>);

impl<'s> RequestNames<'s> {
    pub(super) fn of(spec: &'s Value) -> Self {
        let name = |request: &'s Value| request.text(&["name"]);
        let requests = spec.list(&["devices", "requests"]).iter().map(|request| {
            let alternatives = request.list(&["firstAvailable"]).iter();
            (name(request), alternatives.map(name).collect())
        });
        Self(requests.collect())
    }

    fn has(&self, reference: &str) -> bool {
        match reference.split_once('/') {
            None => self.0.contains_key(reference),
            Some((request, alternative)) => {
                let alternatives = self.0.get(request);
                alternatives.is_some_and(|names| names.contains(&alternative))
            }
        }
    }

    /// Checks that each name in the `requests` field of `holder` refers to one of a ResourceClaim's device requests.
    pub(super) fn check_all(&self, holder: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
        let check = |name: &Value, path: &FieldPath<'_>, errors: &mut Errors| {
            self.check(name.as_str().unwrap_or_default(), path, errors);
        };
        let list = holder.list(&["requests"]);
        let path = path.child("requests");
        each_once(list, REQUESTS_LIMIT, Value::clone, &path, errors, check);
    }

    /// Checks that `reference` names a device request of the claim, or a subrequest of one in the form `REQUEST/SUBREQUEST`.
    pub(super) fn check(&self, reference: &str, path: &FieldPath<'_>, errors: &mut Errors) {
        let parts = reference.split('/');
        if parts.clone().count() > 2 {
            errors.push(FieldError::invalid(path, reference, REFERENCE));
            return;
        }
        for part in parts {
            names::label(part, path, errors);
        }
        if !self.has(reference) {
            errors.push(FieldError::invalid(path, reference, REFERENCE));
        }
    }
}
