//! Validation of CertificateSigningRequests. Approving and signing are separate: `/approval` changes only conditions, and `/status` can
//! neither add nor change an approval or denial. A decision or an issued certificate is immutable.
//!
//! Upstream: `pkg/registry/certificates/certificates`.

use std::collections::{HashMap, HashSet};

use api_machinery::{FieldError, FieldPath, ObjectExt, ObjectMutExt, Timestamp, format_time, go_quote};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use features::Features;
use serde_json::{Map, Value};
use x509_parser::pem::Pem;

use super::RestStrategy;
use super::checks::{Errors, immutable};
use super::csr_spec;
use super::subresources::SubresourceStrategy;
use super::values::each;

const DECISIONS: [&str; 2] = ["Approved", "Denied"];
/// The condition types that record the outcome of a CertificateSigningRequest. They must be true or absent, and cannot be removed.
const FINAL: [&str; 3] = ["Approved", "Denied", "Failed"];

pub(super) struct CertificateSigningRequest;

impl RestStrategy for CertificateSigningRequest {
    fn prepare_create(&self, object: &mut Value) {
        object.set(&["status"], Map::new());
    }

    fn prepare_update(&self, object: &mut Value, old: &Value) {
        // What was asked for, and by whom, never changes.
        if let Some(spec) = old.field(&["spec"]) {
            object.set(&["spec"], spec.clone());
        }
    }

    fn prepare_status_update(&self, object: &mut Value, old: &Value, now: Timestamp) {
        for decision in DECISIONS {
            keep_instances(object, old, decision);
        }
        times(object, old, now);
    }

    fn validate_create(&self, object: &Value, errors: &mut Errors) {
        csr_spec::check(&object["spec"], errors);
    }

    fn validate_update(&self, object: &Value, old: &Value, errors: &mut Errors) {
        immutable(object, old, &["spec"], errors);
    }

    fn validate_status_update(&self, object: &Value, old: &Value, errors: &mut Errors) {
        conditions(object, old, errors);
        certificate(object, old, errors);
        for decision in DECISIONS {
            if instances(object, decision).count() > instances(old, decision).count() {
                let detail = format!("updates may not add a condition of type {}", go_quote(decision));
                errors.push(FieldError::forbidden(&FieldPath::root("status.conditions"), detail));
            }
        }
    }
}

/// The strategy of the `/approval` subresource of CertificateSigningRequests.
pub(super) struct Approval;

impl SubresourceStrategy for Approval {
    fn prepare(&self, object: &mut Value, old: &Value, now: Timestamp, _: Features) {
        times(object, old, now);
    }

    fn validate(&self, object: &Value, old: &Value, _: Features, errors: &mut Errors) {
        conditions(object, old, errors);
    }
}

fn instances<'v>(object: &'v Value, kind: &'v str) -> impl Iterator<Item = &'v Value> {
    let conditions = object.list(&["status", "conditions"]).iter();
    conditions.filter(move |condition| condition.text(&["type"]) == kind)
}

/// Resets the conditions of type `kind` to their values in `old`, provided that both objects have the same number of such conditions.
fn keep_instances(object: &mut Value, old: &Value, kind: &str) {
    if instances(object, kind).count() != instances(old, kind).count() {
        return;
    }
    let Some(status) = object.get_mut("status") else {
        return;
    };
    let new = each(status, "conditions").filter(|condition| condition.text(&["type"]) == kind);
    for (new, old) in new.zip(instances(old, kind)) {
        *new = old.clone();
    }
}

/// Fills in the missing timestamps of a CertificateSigningRequest's conditions.
fn times(object: &mut Value, old: &Value, now: Timestamp) {
    let mut since: HashMap<(&str, &str), &str> = HashMap::new();
    for old in old.list(&["status", "conditions"]) {
        let time = old.text(&["lastTransitionTime"]);
        if !time.is_empty() {
            let state = (old.text(&["type"]), old.text(&["status"]));
            since.entry(state).or_insert(time);
        }
    }
    let Some(status) = object.get_mut("status") else {
        return;
    };
    for condition in each(status, "conditions") {
        if condition.text(&["lastUpdateTime"]).is_empty() {
            condition.set(&["lastUpdateTime"], format_time(now));
        }
        if condition.text(&["lastTransitionTime"]).is_empty() {
            let state = (condition.text(&["type"]), condition.text(&["status"]));
            let time = since.get(&state).map(|time| (*time).to_owned());
            let time = time.unwrap_or_else(|| format_time(now));
            condition.set(&["lastTransitionTime"], time);
        }
    }
}

/// Validates the conditions of a CertificateSigningRequest, whichever subresource writes them. An error that the old object already has is
/// tolerated.
fn conditions(object: &Value, old: &Value, errors: &mut Errors) {
    let path = FieldPath::root("status.conditions");
    let before = Types::of(old);
    let mut seen = HashSet::new();
    let mut decision = "";
    for (i, condition) in object.list(&["status", "conditions"]).iter().enumerate() {
        let path = path.index(i);
        let kind = condition.text(&["type"]);
        if kind.is_empty() && !before.all.contains("") {
            errors.push(FieldError::required(&path.child("type"), ""));
        }
        let allowed: &[&str] = if FINAL.contains(&kind) { &["True"] } else { &["False", "True", "Unknown"] };
        super::checks::one_of(condition, "status", allowed, &path, errors);
        if !seen.insert(kind) && !before.doubled {
            errors.push(FieldError::duplicate(&path.child("type"), kind));
        }
        if DECISIONS.contains(&kind) {
            decision = kind;
        }
    }
    let both = |types: &HashSet<&str>| DECISIONS.iter().all(|decision| types.contains(decision));
    if both(&seen) && !both(&before.all) {
        let detail = "Approved and Denied conditions are mutually exclusive";
        errors.push(FieldError::invalid(&path, decision, detail));
    }
    for kind in FINAL {
        if instances(object, kind).count() < instances(old, kind).count() {
            let detail = format!("updates may not remove a condition of type {}", go_quote(kind));
            errors.push(FieldError::forbidden(&path, detail));
        }
    }
}

/// The condition types that occur in the status of a CertificateSigningRequest.
struct Types<'v> {
    all: HashSet<&'v str>,
    /// Whether the CertificateSigningRequest has two conditions of the same type.
    doubled: bool,
}

impl<'v> Types<'v> {
    fn of(object: &'v Value) -> Self {
        let conditions = object.list(&["status", "conditions"]);
        let all: HashSet<&str> = conditions.iter().map(|c| c.text(&["type"])).collect();
        let doubled = all.len() < conditions.len();
        Self { all, doubled }
    }
}

/// Validates `status.certificate`, which cannot change once it is issued.
fn certificate(object: &Value, old: &Value, errors: &mut Errors) {
    let of = |object: &Value| object.text(&["status", "certificate"]).to_owned();
    let (new, old) = (of(object), of(old));
    if new == old {
        return;
    }
    let path = FieldPath::root("status.certificate");
    if let Some(why) = certificate_error(&new) {
        errors.push(FieldError::invalid(&path, "<certificate data>", why));
    }
    if !old.is_empty() {
        let detail = "updates may not modify existing certificate content";
        errors.push(FieldError::forbidden(&path, detail));
    }
}

/// Validates `text` as base64-encoded PEM certificates. Returns the error message if it is invalid, and `None` if it is valid or empty.
fn certificate_error(text: &str) -> Option<String> {
    if text.is_empty() {
        return None;
    }
    let pem = STANDARD.decode(text).unwrap_or_default();
    let mut blocks = 0;
    for block in Pem::iter_from_buffer(&pem) {
        // What follows the last block is no matter.
        let Ok(block) = block else { break };
        if block.label != "CERTIFICATE" {
            let label = go_quote(&block.label);
            return Some(format!("only CERTIFICATE PEM blocks are allowed, found {label}"));
        }
        if let Err(error) = block.parse_x509() {
            return Some(format!("x509: malformed certificate: {error}"));
        }
        blocks += 1;
    }
    (blocks == 0).then(|| "must contain at least one CERTIFICATE PEM block".to_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn request(types: &[&str], certificate: &str) -> Value {
        let condition = |kind: &&str| json!({"type": kind, "status": "True", "message": certificate});
        let conditions: Vec<Value> = types.iter().map(condition).collect();
        let mut request = json!({"status": {"conditions": conditions}});
        if !certificate.is_empty() {
            request["status"]["certificate"] = STANDARD.encode(certificate).into();
        }
        request
    }

    fn texts(errors: Errors) -> Vec<String> {
        errors.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn approval_or_denial_of_a_certificate_signing_request_cannot_be_changed() {
        let errors = |new: &[&str], old: &[&str]| {
            let (new, old) = (request(new, ""), request(old, ""));
            let mut errors = Errors::new();
            Approval.validate(&new, &old, Features::NEWEST, &mut errors);
            texts(errors)
        };
        assert_eq!(errors(&["Approved"], &[]), [""; 0]);
        assert_eq!(errors(&["Approved", "Failed"], &["Approved"]), [""; 0]);
        assert_eq!(
            errors(&["Denied"], &["Approved"]),
            ["status.conditions: Forbidden: updates may not remove a condition of type \"Approved\""]
        );
        assert_eq!(
            errors(&["Approved", "Denied", "Denied"], &["Approved"]),
            [
                "status.conditions[2].type: Duplicate value: \"Denied\"",
                "status.conditions: Invalid value: \"Denied\": Approved and Denied conditions are mutually exclusive",
            ]
        );
    }

    #[test]
    fn status_update_can_neither_approve_a_csr_nor_replace_its_certificate() {
        let now = Timestamp::UNIX_EPOCH;
        let errors = |mut new: Value, old: &Value| {
            CertificateSigningRequest.prepare_status_update(&mut new, old, now);
            let mut errors = Errors::new();
            CertificateSigningRequest.validate_status_update(&new, old, &mut errors);
            (new, texts(errors))
        };
        assert_eq!(
            errors(request(&["Approved"], ""), &request(&[], "")).1,
            ["status.conditions: Forbidden: updates may not add a condition of type \"Approved\""]
        );
        // Words of a decision are not the signer's to change.
        let old = request(&["Approved"], "");
        let (new, found) = errors(request(&["Approved"], "nonsense"), &old);
        assert_eq!(new["status"]["conditions"][0]["message"], "");
        assert_eq!(
            found,
            [
                "status.certificate: Invalid value: \"<certificate data>\": must contain at least one CERTIFICATE PEM block"
            ]
        );
        let (_, found) = errors(request(&[], ""), &request(&[], "issued"));
        assert_eq!(found, ["status.certificate: Forbidden: updates may not modify existing certificate content"]);
    }
}
