//! Validation of a container's probes and lifecycle hooks.

use api_machinery::{FieldError, FieldPath, ObjectExt, http_header_name_errors};
use serde_json::Value;

use super::context::PodContext;
use super::stop_signal;
use crate::checks::{Errors, invalid_each, not_negative, port, supported};

/// Validates the probes and lifecycle hooks of one container.
pub(super) fn check(pod_context: &PodContext<'_>, container: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let lifecycle = path.child("lifecycle");
    for name in ["postStart", "preStop"] {
        if let Some(hook) = container.field(&["lifecycle", name]) {
            let seconds = pod_context.grace_seconds();
            handler(hook, seconds, &lifecycle.child(name), errors);
        }
    }
    if let Some(signal) = container.field(&["lifecycle", "stopSignal"]).and_then(Value::as_str) {
        stop_signal::check(signal, pod_context.spec, &lifecycle.child("stopSignal"), errors);
    }
    for name in ["livenessProbe", "readinessProbe", "startupProbe"] {
        if let Some(probe) = container.field(&[name]) {
            self::probe(probe, name, &path.child(name), errors);
        }
    }
}

fn probe(probe: &Value, name: &str, path: &FieldPath<'_>, errors: &mut Errors) {
    handler(probe, i64::MAX, path, errors);
    for field in ["initialDelaySeconds", "timeoutSeconds", "periodSeconds", "successThreshold", "failureThreshold"] {
        not_negative(probe, field, path, errors);
    }
    let grace = probe.number(&["terminationGracePeriodSeconds"]);
    let grace_path = path.child("terminationGracePeriodSeconds");
    if let Some(seconds) = grace.filter(|seconds| *seconds <= 0) {
        let detail = "must be greater than 0";
        errors.push(FieldError::invalid(&grace_path, seconds, detail));
    }
    let threshold = probe.number(&["successThreshold"]).unwrap_or_default();
    match (name, grace) {
        ("readinessProbe", Some(seconds)) => {
            let detail = "must not be set for readinessProbes";
            errors.push(FieldError::invalid(&grace_path, seconds, detail));
        }
        ("readinessProbe", None) => {}
        _ if threshold != 1 => {
            let path = path.child("successThreshold");
            errors.push(FieldError::invalid(&path, threshold, "must be 1"));
        }
        _ => {}
    }
}

/// Validates the handler of a probe or hook, which must have exactly one action. `grace_seconds` limits how long it may sleep.
fn handler(handler: &Value, grace_seconds: i64, path: &FieldPath<'_>, errors: &mut Errors) {
    let mut found = false;
    for kind in ["exec", "httpGet", "tcpSocket", "grpc", "sleep"] {
        let Some(action) = handler.field(&[kind]) else {
            continue;
        };
        let path = path.child(kind);
        if found {
            let detail = "may not specify more than 1 handler type";
            errors.push(FieldError::forbidden(&path, detail));
            continue;
        }
        found = true;
        self::action(action, kind, grace_seconds, &path, errors);
    }
    if !found {
        errors.push(FieldError::required(path, "must specify a handler type"));
    }
}

fn action(action: &Value, kind: &str, grace_seconds: i64, path: &FieldPath<'_>, errors: &mut Errors) {
    match kind {
        "exec" if action.list(&["command"]).is_empty() => {
            errors.push(FieldError::required(&path.child("command"), ""));
        }
        "httpGet" => {
            if action.text(&["path"]).is_empty() {
                errors.push(FieldError::required(&path.child("path"), ""));
            }
            port(action, "port", path, errors);
            let scheme = action.text(&["scheme"]);
            supported(scheme, &["HTTP", "HTTPS"], &path.child("scheme"), errors);
            let headers = path.child("httpHeaders");
            for header in action.list(&["httpHeaders"]) {
                let name = header.text(&["name"]);
                invalid_each(&headers, name, http_header_name_errors(name), errors);
            }
            http_protocol(action, path, errors);
        }
        "tcpSocket" => port(action, "port", path, errors),
        "grpc" => {
            port(action, "port", path, errors);
            if let Some(mode) = action.field(&["mode"]).and_then(Value::as_str) {
                supported(mode, &["Plaintext", "TLS"], &path.child("mode"), errors);
            }
        }
        "sleep" => {
            let seconds = action.number(&["seconds"]).unwrap_or_default();
            if !(0..=grace_seconds).contains(&seconds) {
                let detail =
                    format!("must be non-negative and less than terminationGracePeriodSeconds ({grace_seconds})");
                errors.push(FieldError::invalid(path, seconds, detail));
            }
        }
        _ => {}
    }
}

fn http_protocol(action: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let host = action.text(&["host"]);
    match action.field(&["protocol"]).and_then(Value::as_str) {
        Some("HTTP2") if action.text(&["scheme"]) != "HTTP" => {
            errors.push(FieldError::invalid(&path.child("protocol"), "HTTP2", "is only supported with HTTP (H2C)"));
        }
        Some("HTTP2") if !host.is_empty() => {
            errors.push(FieldError::invalid(&path.child("host"), host, "must be empty when `protocol` is \"HTTP2\""));
        }
        Some(protocol) => supported(protocol, &["HTTP1", "HTTP2"], &path.child("protocol"), errors),
        None => {}
    }
}
