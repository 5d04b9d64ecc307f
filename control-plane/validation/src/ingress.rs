//! Validation of Ingresses, which route external requests to Services.
//!
//! Upstream: `pkg/registry/networking/ingress`.

use api_machinery::{
    FieldError, FieldPath, ObjectExt, ObjectMutExt, dns_label_errors, dns_subdomain_errors, port_name_errors,
    port_number_errors, wildcard_subdomain_errors,
};
use serde_json::{Value, json};

use super::RestStrategy;
use super::addresses::{ip_warning, legacy_ip, parse_ip};
use super::checks::{Errors, invalid_each, supported};
use super::ingress_class::typed_reference;

const PATH_TYPES: [&str; 3] = ["Exact", "ImplementationSpecific", "Prefix"];
/// The sequences that an Ingress path may not contain, because proxies could interpret them in several ways.
const INVALID_PATH_SEQUENCES: [&str; 5] = ["//", "/./", "/../", "%2f", "%2F"];
const INVALID_PATH_SUFFIXES: [&str; 2] = ["/..", "/."];
/// The annotation that named an Ingress's class before `ingressClassName` existed.
const CLASS: &str = "kubernetes.io/ingress.class";

pub(super) struct Ingress;

impl RestStrategy for Ingress {
    fn prepare_create(&self, object: &mut Value) {
        object.set(&["status"], json!({"loadBalancer": {}}));
    }

    fn validate_create(&self, object: &Value, errors: &mut Errors) {
        spec(&object["spec"], errors);
        let class = object.field(&["spec", "ingressClassName"]);
        if let (Some(legacy), Some(class)) = (object.annotation(CLASS), class)
            && class != legacy
        {
            let path = FieldPath::root("annotations");
            let why = "must match `ingressClassName` when both are specified";
            errors.push(FieldError::invalid(&path.child(CLASS), legacy, why));
        }
    }

    fn validate_update(&self, object: &Value, _old: &Value, errors: &mut Errors) {
        spec(&object["spec"], errors);
    }

    fn validate_status_update(&self, object: &Value, _old: &Value, errors: &mut Errors) {
        let list = FieldPath::root("status.loadBalancer.ingress");
        for (i, point) in entry_points(object).iter().enumerate() {
            let path = list.index(i);
            entry_ip(point, &path, errors);
            entry_name(point, &path, errors);
        }
    }

    fn warnings(&self, object: &Value, old: Option<&Value>) -> Vec<String> {
        let has_class = object.field(&["spec", "ingressClassName"]).is_some();
        if old.is_some() || has_class || object.annotation(CLASS).is_none() {
            return Vec::new();
        }
        let better = "please use 'spec.ingressClassName' instead";
        vec![format!("annotation \"{CLASS}\" is deprecated, {better}")]
    }

    fn status_warnings(&self, object: &Value) -> Vec<String> {
        entry_point_warnings(object)
    }
}

/// Returns the load balancer's ingress points from the status of an Ingress or a Service.
pub(super) fn entry_points(object: &Value) -> &[Value] {
    object.list(&["status", "loadBalancer", "ingress"])
}

pub(super) fn entry_point_warnings(object: &Value) -> Vec<String> {
    let list = FieldPath::root("status.loadBalancer.ingress");
    let addresses = entry_points(object).iter().map(|point| point.text(&["ip"]));
    let warnings = addresses.enumerate().map(|(i, ip)| ip_warning(&list.index(i), ip));
    warnings.flatten().collect()
}

/// Validates the IP address of a load balancer's ingress point, if it has one.
pub(super) fn entry_ip(point: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let ip = point.text(&["ip"]);
    if !ip.is_empty() {
        legacy_ip(ip, &path.child("ip"), errors);
    }
}

/// Validates the host name of a load balancer's ingress point, if it has one.
pub(super) fn entry_name(point: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let name = point.text(&["hostname"]);
    if !name.is_empty() {
        let path = path.child("hostname");
        invalid_each(&path, name, dns_subdomain_errors(name), errors);
        no_address(name, &path, errors);
    }
}

fn no_address(name: &str, path: &FieldPath<'_>, errors: &mut Errors) {
    if parse_ip(name).is_some() {
        let why = "must be a DNS name, not an IP address";
        errors.push(FieldError::invalid(path, name, why));
    }
}

fn spec(spec: &Value, errors: &mut Errors) {
    let path = FieldPath::root("spec");
    let rules = spec.list(&["rules"]);
    let backend = spec.field(&["defaultBackend"]);
    if rules.is_empty() && backend.is_none() {
        let why = "either `defaultBackend` or `rules` must be specified";
        errors.push(FieldError::invalid(&path, Value::Null, why));
    }
    if let Some(backend) = backend {
        self::backend(backend, &path.child("defaultBackend"), errors);
    }
    let list = path.child("rules");
    for (i, rule) in rules.iter().enumerate() {
        self::rule(rule, &list.index(i), errors);
    }
    let list = path.child("tls");
    for (i, tls) in spec.list(&["tls"]).iter().enumerate() {
        self::tls(tls, &list.index(i), errors);
    }
    if let Some(class) = spec.field(&["ingressClassName"]).and_then(Value::as_str) {
        let path = path.child("ingressClassName");
        invalid_each(&path, class, dns_subdomain_errors(class), errors);
    }
}

fn host_errors(host: &str) -> Vec<String> {
    if host.contains('*') { wildcard_subdomain_errors(host) } else { dns_subdomain_errors(host) }
}

fn tls(tls: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let list = path.child("hosts");
    for (i, host) in tls.list(&["hosts"]).iter().enumerate() {
        let host = host.as_str().unwrap_or_default();
        invalid_each(&list.index(i), host, host_errors(host), errors);
    }
    let secret = tls.text(&["secretName"]);
    if !secret.is_empty() {
        let path = path.child("secretName");
        invalid_each(&path, secret, dns_subdomain_errors(secret), errors);
    }
}

fn rule(rule: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let host = rule.text(&["host"]);
    if !host.is_empty() {
        let path = path.child("host");
        no_address(host, &path, errors);
        invalid_each(&path, host, host_errors(host), errors);
    }
    let Some(http) = rule.field(&["http"]) else {
        return;
    };
    let list = path.child("http.paths");
    let paths = http.list(&["paths"]);
    if paths.is_empty() {
        errors.push(FieldError::required(&list, ""));
    }
    for (i, entry) in paths.iter().enumerate() {
        http_path(entry, &list.index(i), errors);
    }
}

fn http_path(entry: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let location = path.child("pathType");
    let Some(kind) = entry.field(&["pathType"]).and_then(Value::as_str) else {
        errors.push(FieldError::required(&location, "pathType must be specified"));
        return;
    };
    let text = entry.text(&["path"]);
    let mut reject = |why: String| {
        errors.push(FieldError::invalid(&path.child("path"), text, why));
    };
    if PATH_TYPES.contains(&kind) {
        let is_free = kind == "ImplementationSpecific";
        let is_absolute = text.starts_with('/') || is_free && text.is_empty();
        if !is_absolute {
            reject("must be an absolute path".to_owned());
        }
        if !is_free {
            let parts = INVALID_PATH_SEQUENCES.iter().filter(|part| text.contains(**part));
            parts.for_each(|part| reject(format!("must not contain '{part}'")));
            let ends = INVALID_PATH_SUFFIXES.iter().filter(|end| text.ends_with(**end));
            ends.for_each(|end| reject(format!("cannot end with '{end}'")));
        }
    }
    supported(kind, &PATH_TYPES, &location, errors);
    backend(&entry["backend"], &path.child("backend"), errors);
}

fn backend(backend: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    match (backend.field(&["service"]), backend.field(&["resource"])) {
        (Some(service), None) => self::service(service, path, errors),
        (None, Some(resource)) => typed_reference(resource, &path.child("resource"), errors),
        (Some(_), Some(_)) => {
            let why = "cannot set both resource and service backends";
            errors.push(FieldError::invalid(path, "", why));
        }
        (None, None) => {
            let why = "resource or service backend is required";
            errors.push(FieldError::invalid(path, "", why));
        }
    }
}

/// Validates the Service of an Ingress backend. `path` is that of the backend, at which upstream reports an invalid port.
fn service(service: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let location = path.child("service.name");
    match service.text(&["name"]) {
        "" => errors.push(FieldError::required(&location, "")),
        name => invalid_each(&location, name, dns_label_errors(name), errors),
    }
    let number = service.number(&["port", "number"]).unwrap_or_default();
    match (service.text(&["port", "name"]), number) {
        ("", 0) => errors.push(FieldError::required(path, "port name or number is required")),
        ("", number) => {
            let path = path.child("service.port.number");
            let messages = port_number_errors(number).into_iter();
            errors.extend(messages.map(|why| FieldError::invalid(&path, number, why)));
        }
        (name, 0) => {
            let path = path.child("service.port.name");
            invalid_each(&path, name, port_name_errors(name), errors);
        }
        _ => {
            let why = "cannot set both port name & port number";
            errors.push(FieldError::invalid(path, "", why));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::created;

    fn ingress(spec: Value) -> Value {
        json!({"metadata": {"name": "i"}, "spec": spec})
    }

    #[test]
    fn ingress_backends_are_validated() {
        for (backend, expected) in [
            (json!({"service": {"name": "s", "port": {"number": 80}}}), ""),
            (json!({}), ": Invalid value: \"\": resource or service backend is required"),
            (json!({"service": {"name": "s"}}), ": Required value: port name or number is required"),
            (
                json!({"service": {"port": {"name": "a--b"}}}),
                ".service.name: Required value\
                 .service.port.name: Invalid value: \"a--b\": must not contain consecutive hyphens",
            ),
            (json!({"resource": {"kind": "K"}}), ".resource.name: Required value"),
        ] {
            let errors = created(&Ingress, ingress(json!({"defaultBackend": backend}))).concat();
            assert_eq!(errors.replace("spec.defaultBackend", ""), expected);
        }
    }

    #[test]
    fn ingress_paths_must_be_absolute_and_unambiguous() {
        for (path, expected) in [
            (json!({"path": "/a", "pathType": "Prefix"}), ""),
            (json!({"pathType": "ImplementationSpecific"}), ""),
            (json!({"path": "/a"}), "pathType: Required value: pathType must be specified"),
            (json!({"path": "a", "pathType": "Exact"}), "path: Invalid value: \"a\": must be an absolute path"),
            (json!({"path": "/a//b", "pathType": "Exact"}), "path: Invalid value: \"/a//b\": must not contain '//'"),
            (json!({"path": "/a/..", "pathType": "Exact"}), "path: Invalid value: \"/a/..\": cannot end with '/..'"),
            (
                json!({"pathType": ""}),
                "pathType: Unsupported value: \"\": supported values: \"Exact\", \"ImplementationSpecific\", \"Prefix\"",
            ),
        ] {
            let mut path = path;
            path["backend"] = json!({"service": {"name": "s", "port": {"number": 80}}});
            let rules = json!({"rules": [{"http": {"paths": [path]}}]});
            let errors = created(&Ingress, ingress(rules)).concat();
            assert_eq!(errors.replace("spec.rules[0].http.paths[0].", ""), expected);
        }
    }

    #[test]
    fn ingress_class_annotation_must_match_the_class_name_field() {
        let backend = json!({"resource": {"kind": "K", "name": "n"}});
        let mut object = ingress(json!({"defaultBackend": backend}));
        object["metadata"]["annotations"] = json!({CLASS: "a"});
        assert_eq!(Ingress.warnings(&object, None).len(), 1);
        object["spec"]["ingressClassName"] = "b".into();
        assert_eq!(
            created(&Ingress, object),
            [
                "annotations.kubernetes.io/ingress.class: Invalid value: \"a\": must match `ingressClassName` when both are specified"
            ]
        );
    }
}
