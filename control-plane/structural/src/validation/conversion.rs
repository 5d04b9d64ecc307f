//! Validates `spec.conversion` of a CRD, which configures the webhook that converts between versions.

use std::collections::HashSet;

use api_machinery::{
    FieldError, FieldErrors, FieldPath, dns_1035_label_errors, dns_subdomain_errors, port_number_errors,
};

use super::ratchet::Options;
use crate::props::Props;

/// The versions of `ConversionReview` that the server supports.
pub(super) const REVIEWS: [&str; 2] = ["v1", "v1beta1"];

pub(super) fn validate(conversion: Props<'_>, options: &Options, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let webhook = conversion.schema("webhook");
    let client = webhook.and_then(|webhook| webhook.schema("clientConfig"));
    let reviews: Vec<&str> =
        webhook.map_or_else(Vec::new, |webhook| webhook.texts("conversionReviewVersions").collect());
    let (client_path, reviews_path) = (path.child("webhookClientConfig"), path.child("conversionReviewVersions"));
    let strategy = path.child("strategy");
    match conversion.text("strategy") {
        "" => errors.push(FieldError::required(&strategy, "")),
        "None" | "Webhook" => {}
        other => errors.push(FieldError::not_supported(&strategy, other, &["None", "Webhook"])),
    }
    if conversion.text("strategy") != "Webhook" {
        let detail = "should not be set when strategy is not set to Webhook";
        if client.is_some() {
            errors.push(FieldError::forbidden(&client_path, detail));
        }
        if !reviews.is_empty() {
            errors.push(FieldError::forbidden(&reviews_path, detail));
        }
        return;
    }
    match client {
        None => {
            let detail = "required when strategy is set to Webhook";
            errors.push(FieldError::required(&client_path, detail));
        }
        Some(client) => validate_client(client, options, &client_path, errors),
    }
    validate_reviews(&reviews, options, &reviews_path, errors);
}

fn validate_client(client: Props<'_>, options: &Options, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    match (client.get("url").and_then(|url| url.as_str()), client.schema("service")) {
        (Some(url), None) => validate_url(url, &path.child("url"), errors),
        (None, Some(service)) => validate_service(service, &path.child("service"), errors),
        _ => errors.push(FieldError::required(path, "exactly one of url or service is required")),
    }
    let authorities = client.text("caBundle");
    if !options.allow_invalid_authorities
        && let Some(problem) = authorities_problem(authorities)
    {
        errors.push(FieldError::invalid(&path.child("caBundle"), authorities, problem));
    }
}

/// Returns the problem with a base64-encoded CA bundle, if it is set and invalid.
pub(super) fn authorities_problem(authorities: &str) -> Option<&'static str> {
    const BEGIN: &str = "LS0tLS1CRUdJTi"; // "-----BEGIN " without its last bits
    let malformed = !authorities.is_empty() && !authorities.contains(BEGIN);
    malformed.then_some("unable to load root certificates: unable to parse bytes as PEM block")
}

fn validate_url(url: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    const FORM: &str = "; desired format: https://host[/path]";
    let (rest, fragment) = url.split_once('#').unwrap_or((url, ""));
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (scheme, rest) = rest.split_once(':').unwrap_or(("", rest));
    let authority = rest.strip_prefix("//").unwrap_or_default();
    let authority = authority.split('/').next().unwrap_or_default();
    let (user, host) = authority.rsplit_once('@').unwrap_or(("", authority));
    for (wrong, value, detail) in [
        (scheme != "https", scheme, "'https' is the only allowed URL scheme".to_owned() + FORM),
        (host.is_empty(), host, "host must be specified".to_owned() + FORM),
        (!user.is_empty(), user, "user information is not permitted in the URL".to_owned()),
        (!fragment.is_empty(), fragment, "fragments are not permitted in the URL".to_owned()),
        (!query.is_empty(), query, "query parameters are not permitted in the URL".to_owned()),
    ] {
        if wrong {
            errors.push(FieldError::invalid(path, value, detail));
        }
    }
}

fn validate_service(service: Props<'_>, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    // Upstream calls the one by the other's name here.
    for (field, blamed) in [("namespace", "name"), ("name", "namespace")] {
        if service.text(field).is_empty() {
            errors.push(FieldError::required(&path.child(blamed), ""));
        }
    }
    let port = service.integer("port").unwrap_or(443);
    let wrong = port_number_errors(port);
    if !wrong.is_empty() {
        let detail = format!("port is not valid: {}", wrong.join(", "));
        errors.push(FieldError::invalid(&path.child("port"), port, detail));
    }
    let (path, url) = (path.child("path"), service.text("path"));
    let mut invalid = |detail: String| errors.push(FieldError::invalid(&path, url, detail));
    match url {
        "" | "/" => return,
        "//" => return invalid("segment[0] may not be empty".to_owned()),
        url if !url.starts_with('/') => invalid("must start with a '/'".to_owned()),
        _ => {}
    }
    let mut rest = url.chars();
    rest.next();
    let steps = rest.as_str();
    for (index, step) in steps.strip_suffix('/').unwrap_or(steps).split('/').enumerate() {
        if step.is_empty() {
            invalid(format!("segment[{index}] may not be empty"));
            continue;
        }
        for problem in dns_subdomain_errors(step) {
            invalid(format!("segment[{index}]: {problem}"));
        }
    }
}

fn validate_reviews(reviews: &[&str], options: &Options, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if reviews.is_empty() {
        errors.push(FieldError::required(path, ""));
        return;
    }
    let mut seen = HashSet::new();
    for (index, review) in reviews.iter().enumerate() {
        let path = path.index(index);
        if !seen.insert(review) {
            errors.push(FieldError::invalid(&path, *review, "duplicate version"));
            continue;
        }
        for problem in dns_1035_label_errors(review) {
            errors.push(FieldError::invalid(&path, *review, problem));
        }
    }
    if options.require_known_review && !reviews.iter().any(|review| REVIEWS.contains(review)) {
        let shown: serde_json::Value = reviews.iter().copied().collect();
        let detail = format!("must include at least one of {}", REVIEWS.join(", "));
        errors.push(FieldError::invalid(path, shown, detail));
    }
}
