//! Validates the names that a CRD gives its custom resource, and the approval annotation that CRDs in protected API groups need.

use api_machinery::{FieldError, FieldErrors, FieldPath, ObjectExt, dns_1035_label_errors, go_quote};
use serde_json::Value;

use crate::props::Props;
use crate::schema::Format;

/// Validates those names of a custom resource that are set.
pub(super) fn validate_names(names: Props<'_>, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    for field in ["plural", "singular"] {
        check_label(&path.child(field), names.text(field), errors);
    }
    for field in ["kind", "listKind"] {
        let name = names.text(field);
        let wrong = dns_1035_label_errors(&name.to_lowercase());
        if !name.is_empty() && !wrong.is_empty() {
            let wrong = wrong.join(",");
            let detail = format!("may have mixed case, but should otherwise match: {wrong}");
            errors.push(FieldError::invalid(&path.child(field), name, detail));
        }
    }
    let (kind, list_kind) = (names.text("kind"), names.text("listKind"));
    if !kind.is_empty() && kind == list_kind {
        let detail = "kind and listKind may not be the same";
        errors.push(FieldError::invalid(&path.child("listKind"), list_kind, detail));
    }
    for field in ["shortNames", "categories"] {
        for (index, name) in names.texts(field).enumerate() {
            let wrong = dns_1035_label_errors(name);
            if !wrong.is_empty() {
                let location = path.child(field);
                errors.push(FieldError::invalid(&location.index(index), name, wrong.join(",")));
            }
        }
    }
}

/// Validates a name as an RFC 1035 label, unless it is empty.
pub(super) fn check_label(path: &FieldPath<'_>, name: &str, errors: &mut FieldErrors) {
    let wrong = dns_1035_label_errors(name);
    if !name.is_empty() && !wrong.is_empty() {
        errors.push(FieldError::invalid(path, name, wrong.join(",")));
    }
}

/// The annotation that records the Kubernetes project's approval of a CRD in one of Kubernetes' own API groups.
pub(super) const APPROVED: &str = "api-approved.kubernetes.io";

/// Whether a group belongs to Kubernetes itself.
pub(super) fn is_protected(group: &str) -> bool {
    ["k8s.io", "kubernetes.io"].iter().any(|domain| {
        let below = group.strip_suffix(domain);
        below.is_some_and(|below| below.is_empty() || below.ends_with('.'))
    })
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Approval {
    Missing,
    Invalid,
    Approved,
    Bypassed,
}

/// Returns the state of a CRD's approval annotation, with upstream's message for it.
pub(super) fn approval(object: &Value) -> (Approval, String) {
    const MORE: &str = "see https://github.com/kubernetes/enhancements/pull/1111";
    let given = object.annotation(APPROVED).unwrap_or_default();
    let needed = format!("protected groups must have approval annotation {}", go_quote(APPROVED));
    let host = given.split_once("://").map(|(_, rest)| rest);
    if given.is_empty() {
        (Approval::Missing, format!("{needed}, {MORE}"))
    } else if given.starts_with("unapproved") {
        (Approval::Bypassed, format!("not approved: {}", go_quote(given)))
    } else if Format::Uri.accepts(given)
        && host.is_some_and(|host| !host.starts_with(['/', '?', '#']) && !host.is_empty())
    {
        (Approval::Approved, format!("approved in {given}"))
    } else {
        let detail = format!(r#"{needed} with either a URL or a reason starting with "unapproved", {MORE}"#);
        (Approval::Invalid, detail)
    }
}
