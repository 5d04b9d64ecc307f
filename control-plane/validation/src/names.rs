//! Validation of names in the fields of an object. All errors of a name are reported at its field.
//!
//! Upstream: `staging/src/k8s.io/apimachinery/pkg/util/validation`.

use api_machinery::{
    FieldError, FieldPath, ObjectExt, dns_label_errors, dns_subdomain_errors, label_value_errors, qualified_name_errors,
};
use serde_json::Value;

use super::checks::{Errors, invalid_each};

type Check = fn(&str, &FieldPath<'_>, &mut Errors);

/// The maximum length of a driver's name.
const DRIVER_BYTES: usize = 63;
/// The characters other than letters and digits that the path of a URL may contain.
const PATH_CHARACTERS: &str = "/-._~%!$&'()*+,;=:";

/// Validates a DNS subdomain, as used for the names of most kinds.
pub(super) fn subdomain(text: &str, path: &FieldPath<'_>, errors: &mut Errors) {
    invalid_each(path, text, dns_subdomain_errors(text), errors);
}

/// Validates a DNS label, such as a namespace's name.
pub(super) fn label(text: &str, path: &FieldPath<'_>, errors: &mut Errors) {
    invalid_each(path, text, dns_label_errors(text), errors);
}

/// Validates a qualified name, such as the key of a label.
pub(super) fn qualified(text: &str, path: &FieldPath<'_>, errors: &mut Errors) {
    invalid_each(path, text, qualified_name_errors(text), errors);
}

/// Validates the value of a label.
pub(super) fn label_value(text: &str, path: &FieldPath<'_>, errors: &mut Errors) {
    invalid_each(path, text, label_value_errors(text), errors);
}

/// Validates the name of a CSI or device driver. It is required, and its case does not matter.
pub(super) fn driver(text: &str, path: &FieldPath<'_>, errors: &mut Errors) {
    if text.is_empty() {
        errors.push(FieldError::required(path, ""));
        return;
    }
    if text.len() > DRIVER_BYTES {
        errors.push(FieldError::too_long(path, DRIVER_BYTES));
    }
    let messages = dns_subdomain_errors(&text.to_lowercase());
    invalid_each(path, text, messages, errors);
}

/// Validates a domain-prefixed path, such as `example.com/controller`.
pub(super) fn domain_and_path(text: &str, path: &FieldPath<'_>, errors: &mut Errors) {
    let (domain, rest) = text.split_once('/').unwrap_or_default();
    if text.is_empty() {
        errors.push(FieldError::required(path, ""));
    } else if domain.is_empty() || rest.is_empty() {
        let why = "must be a domain-prefixed path (such as \"acme.io/foo\")";
        errors.push(FieldError::invalid(path, text, why));
    } else {
        subdomain(domain, path, errors);
        if !rest.chars().all(|c| c.is_ascii_alphanumeric() || PATH_CHARACTERS.contains(c)) {
            let why = "Invalid path (regex used for validation is '[A-Za-z0-9/\\-._~%!$&'()*+,;=:]+')";
            errors.push(FieldError::invalid(path, rest, why));
        }
    }
}

/// Validates a reference to a Secret. Both its name and its namespace are required.
pub(super) fn secret_reference(reference: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    for (field, check) in [("name", subdomain as Check), ("namespace", label)] {
        let path = path.child(field);
        match reference.text(&[field]) {
            "" => errors.push(FieldError::required(&path, "")),
            text => check(text, &path, errors),
        }
    }
}
