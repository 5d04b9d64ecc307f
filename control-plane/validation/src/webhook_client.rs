//! Validation of a webhook's client configuration, which is a URL or a Service, for all kinds of webhooks.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/util/webhook/validation.go`.

use api_machinery::{FieldError, FieldPath, ObjectExt, dns_subdomain_errors, go_quote, port_number_errors};
use serde_json::Value;

use super::checks::Errors;

const FORM: &str = "; desired format: https://host[/path]";

pub(super) fn client_config(config: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    match (config["url"].as_str(), config.field(&["service"])) {
        (Some(text), None) => url(text, &path.child("url"), errors),
        (None, Some(given)) => service(given, &path.child("service"), errors),
        _ => {
            let why = "exactly one of url or service is required";
            errors.push(FieldError::required(path, why));
        }
    }
}

fn url(text: &str, path: &FieldPath<'_>, errors: &mut Errors) {
    if text.chars().any(|c| c.is_ascii_control()) {
        let text = go_quote(text);
        let why = "net/url: invalid control character in URL";
        let why = format!("url must be a valid URL: parse {text}: {why}{FORM}");
        errors.push(FieldError::required(path, why));
        return;
    }
    let (rest, fragment) = text.split_once('#').unwrap_or((text, ""));
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (scheme, rest) = rest.split_once("://").unwrap_or(("", ""));
    let authority = rest.split('/').next().unwrap_or_default();
    let (user, host) = match authority.rsplit_once('@') {
        Some((user, host)) => (Some(user), host),
        None => (None, authority),
    };
    if host.contains(' ') {
        let why = "invalid character \" \" in host name";
        let why = format!("url must be a valid URL: parse {}: {why}{FORM}", go_quote(text));
        errors.push(FieldError::required(path, why));
        return;
    }
    let mut invalid = |value: &str, why: String| {
        errors.push(FieldError::invalid(path, value, why));
    };
    if scheme != "https" {
        let why = format!("'https' is the only allowed URL scheme{FORM}");
        invalid(scheme, why);
    }
    if host.is_empty() {
        invalid("", format!("host must be specified{FORM}"));
    }
    if let Some(user) = user {
        let why = "user information is not permitted in the URL";
        invalid(user, why.to_owned());
    }
    for (part, what) in [(fragment, "fragments"), (query, "query parameters")] {
        if !part.is_empty() {
            invalid(part, format!("{what} are not permitted in the URL"));
        }
    }
}

fn service(service: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    // Upstream names the one field where the other is missing.
    for (field, named) in [("namespace", "name"), ("name", "namespace")] {
        if service.text(&[field]).is_empty() {
            errors.push(FieldError::required(&path.child(named), ""));
        }
    }
    if let Some(port) = service.number(&["port"]) {
        let messages = port_number_errors(port);
        if !messages.is_empty() {
            let why = format!("port is not valid: {}", messages.join(", "));
            errors.push(FieldError::invalid(&path.child("port"), port, why));
        }
    }
    url_path(service.text(&["path"]), &path.child("path"), errors);
}

fn url_path(text: &str, path: &FieldPath<'_>, errors: &mut Errors) {
    let mut invalid = |why: String| errors.push(FieldError::invalid(path, text, why));
    match text {
        "" | "/" => return,
        "//" => return invalid("segment[0] may not be empty".into()),
        _ => {}
    }
    if !text.starts_with('/') {
        invalid("must start with a '/'".into());
    }
    let mut rest = text.chars();
    rest.next();
    let rest = rest.as_str();
    let rest = rest.strip_suffix('/').unwrap_or(rest);
    for (i, segment) in rest.split('/').enumerate() {
        if segment.is_empty() {
            invalid(format!("segment[{i}] may not be empty"));
            continue;
        }
        for message in dns_subdomain_errors(segment) {
            invalid(format!("segment[{i}]: {message}"));
        }
    }
}
