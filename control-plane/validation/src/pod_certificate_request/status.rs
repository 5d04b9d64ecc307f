//! Validation of a signer's answer to a PodCertificateRequest. A request is issued, denied or failed once, and its status is then final.

use api_machinery::{FieldError, FieldPath, ObjectExt, Timestamp, parse_time};
use serde_json::Value;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

use super::request_of;
use crate::checks::{Errors, supported};
use crate::{conditions, pem, signers};

const OUTCOMES: [&str; 3] = ["Issued", "Denied", "Failed"];
const ISSUED_FIELDS: [&str; 4] = ["certificateChain", "notBefore", "notAfter", "beginRefreshAt"];
const STATUS: FieldPath<'static> = FieldPath::root("status");
const CHAIN: FieldPath<'static> = FieldPath::root("status.certificateChain");
const MAX_CHAIN_BYTES: usize = 100 * 1024;
/// How far the start of a certificate's validity may be from the API server's time, in seconds.
const MAX_SKEW_SECONDS: i64 = 5 * 60;
/// The margin in seconds that the renewal time of a certificate must keep from both the start and the end of the certificate's validity.
const REFRESH_MARGIN_SECONDS: i64 = 10 * 60;

pub(super) fn check(object: &Value, old: &Value, now: Timestamp, errors: &mut Errors) {
    let before = errors.len();
    check_conditions(object.list(&["status", "conditions"]), errors);
    if errors.len() > before {
        return;
    }
    let is_unchanged = |field: &&str| object.field(&["status", field]) == old.field(&["status", field]);
    let is_rest_unchanged = ISSUED_FIELDS.iter().all(is_unchanged);
    let why = match (outcome(old), outcome(object)) {
        (Some(_), _) if is_rest_unchanged && is_unchanged(&"conditions") => return,
        (Some(_), _) => "immutable after PodCertificateRequest is issued, denied, or failed",
        (None, Some("Issued")) => return check_certificate(object, now, errors),
        (None, _) if is_rest_unchanged => return,
        (None, Some(_)) => {
            "non-condition status fields must be empty when denying or failing the PodCertificateRequest"
        }
        (None, None) => r#"status is immutable unless transitioning to "Issued", "Denied", or "Failed""#,
    };
    errors.push(FieldError::invalid(&STATUS, "", why).without_value());
}

/// Returns the type of a PodCertificateRequest's condition, such as `Issued`. A valid status has at most one condition, and that condition
/// is true.
fn outcome(request: &Value) -> Option<&str> {
    let condition = request.list(&["status", "conditions"]).first()?;
    Some(condition.text(&["type"]))
}

fn check_conditions(list: &[Value], errors: &mut Errors) {
    let mut outcomes = 0;
    for (index, condition) in list.iter().enumerate() {
        // Upstream's path has a dot before the index here.
        let name = format!("status.conditions.[{index}]");
        let (path, kind) = (FieldPath::root(&name), condition.text(&["type"]));
        if !OUTCOMES.contains(&kind) {
            errors.push(FieldError::not_supported(&path.child("type"), kind, &OUTCOMES));
            continue;
        }
        outcomes += 1;
        if outcomes > 1 {
            let why = r#"There may be at most one condition with type "Issued", "Denied", or "Failed""#;
            errors.push(FieldError::invalid(&path.child("type"), kind, why));
        }
        supported(condition.text(&["status"]), &["True"], &path.child("status"), errors);
    }
    conditions::check(list, &STATUS.child("conditions"), errors);
}

fn check_certificate(object: &Value, now: Timestamp, errors: &mut Errors) {
    let chain = object.text(&["status", "certificateChain"]);
    if chain.len() > MAX_CHAIN_BYTES {
        return errors.push(FieldError::too_long(&CHAIN, MAX_CHAIN_BYTES));
    }
    let blocks = pem::blocks(chain);
    let why = match blocks.first().map(pem::Block::certificate) {
        None => "issued certificate chain must contain at least one certificate",
        _ if blocks.iter().any(|block| block.label != pem::CERTIFICATE) => {
            "issued certificate chain must consist entirely of CERTIFICATE PEM blocks"
        }
        Some(None) => "leaf certificate does not parse as valid X.509",
        _ if blocks.iter().any(|block| block.certificate().is_none()) => {
            "intermediate certificate does not parse as valid X.509"
        }
        Some(Some(leaf)) if !has_requested_key(&leaf, &request_of(object)) => {
            "leaf certificate was not issued to the requested public key"
        }
        Some(Some(leaf)) => {
            check_names(&leaf, errors);
            return errors.extend(validity_error(object, &leaf, now));
        }
    };
    errors.push(FieldError::invalid(&CHAIN, chain, why));
}

fn has_requested_key(leaf: &X509Certificate<'_>, request: &[u8]) -> bool {
    X509CertificationRequest::from_der(request).is_ok_and(|(_, request)| {
        let (requested, issued) = (&request.certification_request_info.subject_pki, leaf.public_key());
        requested.algorithm.algorithm == issued.algorithm.algorithm
            && requested.subject_public_key.data == issued.subject_public_key.data
    })
}

fn check_names(leaf: &X509Certificate<'_>, errors: &mut Errors) {
    let extension = leaf.subject_alternative_name().ok().flatten();
    for name in extension.iter().flat_map(|extension| &extension.value.general_names) {
        let (name, why) = match *name {
            GeneralName::DNSName("") => ("", "leaf certificate should not contain empty DNSName"),
            GeneralName::DNSName(name) if name.contains("..") => {
                (name, "leaf certificate's DNSName should not contain '..'")
            }
            GeneralName::DNSName(name) if name.starts_with('.') || name.ends_with('.') => {
                (name, "leaf certificate's DNSName should not start or end with '.'")
            }
            GeneralName::RFC822Name(address) if !is_email_address(address) => {
                (address, "leaf certificate should not contain invalid EmailAddress")
            }
            _ => continue,
        };
        errors.push(FieldError::invalid(&CHAIN, name, why));
    }
}

fn is_email_address(text: &str) -> bool {
    let parts = text.rsplit_once('@');
    parts.is_some_and(|(user, domain)| !user.is_empty() && !domain.is_empty())
}

/// Checks that `notBefore` and `notAfter` in a PodCertificateRequest's status match the issued certificate `leaf`, and that the
/// certificate's lifetime is what the request asked for.
fn validity_error(object: &Value, leaf: &X509Certificate<'_>, now: Timestamp) -> Option<FieldError> {
    let text = |field: &str| object.text(&["status", field]);
    let seconds = |field: &str| parse_time(text(field)).ok().map(Timestamp::as_second);
    let invalid = |field: &str, why: &str| Some(FieldError::invalid(&STATUS.child(field), text(field), why));
    let required = |field: &str, why: &str| Some(FieldError::required(&STATUS.child(field), why));
    let mut stated = ["notBefore", "notAfter"].into_iter();
    if let Some(field) = stated.find(|field| seconds(field).is_none()) {
        return required(field, "must be present and consistent with the issued certificate");
    }
    let Some(refresh) = seconds("beginRefreshAt") else {
        return required("beginRefreshAt", "must be present and in the range [notbefore+10min, notafter-10min]");
    };
    let validity = leaf.validity();
    let (start, end) = (validity.not_before.timestamp(), validity.not_after.timestamp());
    let lifetime = |why: &str| Some(FieldError::invalid(&CHAIN, format!("{}s", end - start), why));
    let most = object.number(&["spec", "maxExpirationSeconds"]).unwrap_or_default();
    if seconds("notBefore") != Some(start) {
        invalid("notBefore", "must be set to the NotBefore time encoded in the leaf certificate")
    } else if (start - now.as_second()).abs() >= MAX_SKEW_SECONDS {
        invalid("notBefore", "must be set to within 5 minutes of kube-apiserver's current time")
    } else if seconds("notAfter") != Some(end) {
        invalid("notAfter", "must be set to the NotAfter time encoded in the leaf certificate")
    } else if end - start < signers::MIN_LIFETIME_SECONDS {
        lifetime("leaf certificate lifetime must be >= 1 hour")
    } else if end - start > most {
        lifetime(&format!("leaf certificate lifetime must be <= spec.maxExpirationSeconds ({most})"))
    } else if refresh < start + REFRESH_MARGIN_SECONDS {
        invalid("beginRefreshAt", "must be at least 10 minutes after status.notBefore")
    } else if refresh > end - REFRESH_MARGIN_SECONDS {
        invalid("beginRefreshAt", "must be at least 10 minutes before status.notAfter")
    } else {
        None
    }
}
