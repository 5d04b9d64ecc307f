//! The validation rules that depend on the name of a certificate signer. They are shared by the kinds of the certificates API and by the
//! projected volumes of pods.
//!
//! Upstream: `pkg/apis/core/validation/names.go`.

use api_machinery::{
    FieldError, FieldPath, MAX_LABEL_LENGTH, MAX_SUBDOMAIN_LENGTH, TOTAL_ANNOTATION_SIZE_LIMIT, dns_label_errors,
    dns_subdomain_errors, go_quote,
};
use serde_json::{Map, Value};

use super::checks::Errors;
use super::names;

/// The shortest lifetime of a pod's certificate, in seconds.
pub(super) const MIN_LIFETIME_SECONDS: i64 = 60 * 60;

/// Returns the longest lifetime that a pod may ask of a signer, in seconds.
pub(super) fn max_lifetime_seconds(signer: &str) -> i64 {
    const DAY: i64 = 24 * 60 * 60;
    let domain = signer.split('/').next().unwrap_or_default();
    if domain == "kubernetes.io" || domain.ends_with(".kubernetes.io") { DAY } else { 91 * DAY }
}

/// Validates the name of a ClusterTrustBundle, which begins with the name of its signer if it has one.
pub(super) fn bundle_name_errors(name: &str, signer: &str) -> Vec<String> {
    if signer.is_empty() && name.contains(':') {
        return vec![r#"ClusterTrustBundle without signer name must not have ":" in its name"#.into()];
    }
    let prefix = match signer {
        "" => String::new(),
        _ => format!("{}:", signer.replace('/', ":")),
    };
    match name.strip_prefix(&prefix) {
        Some(rest) => dns_subdomain_errors(rest),
        None => vec![format!("ClusterTrustBundle for signerName {signer} must be named with prefix {prefix}")],
    }
}

/// Validates the annotations that a pod passes to a certificate signer. Each key needs a domain prefix.
pub(super) fn user_annotations(annotations: Option<&Map<String, Value>>, path: &FieldPath<'_>, errors: &mut Errors) {
    let mut bytes = 0;
    for (key, value) in annotations.into_iter().flatten() {
        bytes += key.len() + value.as_str().map_or(0, str::len);
        let (key, before) = (key.to_lowercase(), errors.len());
        names::qualified(&key, path, errors);
        if errors.len() == before && !key.contains('/') {
            let why = "must be a domain-prefixed key (such as \"acme.io/foo\")";
            errors.push(FieldError::invalid(path, key, why));
        }
    }
    if bytes > TOTAL_ANNOTATION_SIZE_LIMIT {
        errors.push(FieldError::too_long(path, TOTAL_ANNOTATION_SIZE_LIMIT));
    }
}

/// Validates a signer name such as `example.com/signer`.
pub(super) fn signer_name(name: &str, path: &FieldPath<'_>, errors: &mut Errors) {
    const MAX_NAME: usize = 2 * MAX_SUBDOMAIN_LENGTH + MAX_LABEL_LENGTH + 2;
    if name.is_empty() {
        errors.push(FieldError::required(path, ""));
        return;
    }
    let parts = name.split_once('/').filter(|(_, rest)| !rest.contains('/'));
    let Some((domain, rest)) = parts else {
        let why = "must be a fully qualified domain and path of the form 'example.com/signer-name'";
        errors.push(FieldError::invalid(path, name, why));
        return;
    };
    if domain.len() > MAX_SUBDOMAIN_LENGTH {
        errors.push(FieldError::too_long(path, MAX_SUBDOMAIN_LENGTH));
    }
    first_wrong_label(domain, dns_label_errors, path, errors);
    if !domain.contains('.') {
        let why = "should be a domain with at least two segments separated by dots";
        errors.push(FieldError::invalid(path, domain, why));
    }
    first_wrong_label(rest, dns_subdomain_errors, path, errors);
    if name.len() > MAX_NAME {
        errors.push(FieldError::too_long(path, MAX_NAME));
    }
}

/// Reports only the first invalid DNS label of `text`, because further labels would repeat the same errors.
fn first_wrong_label(text: &str, label_errors: fn(&str) -> Vec<String>, path: &FieldPath<'_>, errors: &mut Errors) {
    let mut labels = text.split('.').map(|label| (label, label_errors(label)));
    if let Some((label, messages)) = labels.find(|(_, messages)| !messages.is_empty()) {
        let label = go_quote(label);
        let messages = messages.into_iter().map(|why| format!("validating label {label}: {why}"));
        errors.extend(messages.map(|why| FieldError::invalid(path, text, why)));
    }
}
