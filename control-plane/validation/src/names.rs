//! Names that stand in the fields of an object: all errors of each, reported at its field.
//!
//! Upstream: `staging/src/k8s.io/apimachinery/pkg/util/validation`.

use api_machinery::{
    FieldError, FieldPath, ObjectExt, dns_label_errors, dns_subdomain_errors, label_value_errors,
    qualified_name_errors,
};
use serde_json::Value;

use super::checks::{Errors, invalid_each};

type Check = fn(&str, &FieldPath<'_>, &mut Errors);

/// Longest name of a driver.
const DRIVER_BYTES: usize = 63;
/// What may stand in the path of a URL besides letters and digits.
const PATH_CHARACTERS: &str = "/-._~%!$&'()*+,;=:";

/// The name of an object of most kinds.
pub(super) fn subdomain(text: &str, path: &FieldPath<'_>, errors: &mut Errors) {
    invalid_each(path, text, dns_subdomain_errors(text), errors);
}

/// A name without dots, such as a namespace's.
pub(super) fn label(text: &str, path: &FieldPath<'_>, errors: &mut Errors) {
    invalid_each(path, text, dns_label_errors(text), errors);
}

/// The key of a label.
pub(super) fn qualified(text: &str, path: &FieldPath<'_>, errors: &mut Errors) {
    invalid_each(path, text, qualified_name_errors(text), errors);
}

/// The value of a label.
pub(super) fn label_value(text: &str, path: &FieldPath<'_>, errors: &mut Errors) {
    invalid_each(path, text, label_value_errors(text), errors);
}

/// The name of a CSI or device driver. It must be given, and its case does not matter.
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

/// A path below a domain, like `example.com/controller`.
pub(super) fn domain_and_path(text: &str, path: &FieldPath<'_>, errors: &mut Errors) {
    let (domain, rest) = text.split_once('/').unwrap_or_default();
    if text.is_empty() {
        errors.push(FieldError::required(path, ""));
    } else if domain.is_empty() || rest.is_empty() {
        let why = "must be a domain-prefixed path (such as \"acme.io/foo\")";
        errors.push(FieldError::invalid(path, text, why));
    } else {
        subdomain(domain, path, errors);
        if !rest
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || PATH_CHARACTERS.contains(c))
        {
            let why =
                "Invalid path (regex used for validation is '[A-Za-z0-9/\\-._~%!$&'()*+,;=:]+')";
            errors.push(FieldError::invalid(path, rest, why));
        }
    }
}

/// The name of a Secret in a namespace, both of which must be given.
pub(super) fn secret_reference(reference: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    for (field, check) in [("name", subdomain as Check), ("namespace", label)] {
        let path = path.child(field);
        match reference.text(&[field]) {
            "" => errors.push(FieldError::required(&path, "")),
            text => check(text, &path, errors),
        }
    }
}
