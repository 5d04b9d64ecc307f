//! Validation of a Service's fields other than its cluster IPs.
//!
//! Upstream: `pkg/apis/core/validation/validation.go`.

use std::collections::HashSet;

use api_machinery::{
    FieldError, FieldPath, ObjectExt, as_internal, dns_label_errors, dns_subdomain_errors, port_number_errors,
    qualified_name_errors,
};
use serde_json::{Value, json};

use super::addresses::{endpoint_ip, legacy_cidr, legacy_ip};
use super::checks::{self, Errors, invalid_each, one_of, one_of_if_set, supported};
use super::endpoints::{PROTOCOLS, app_protocol};
use super::ingress::{self, entry_ip, entry_name};
use super::service::{is_external, is_headless, needs_health_check, service_type};

const TYPES: [&str; 4] = ["ClusterIP", "ExternalName", "LoadBalancer", "NodePort"];
const MAX_AFFINITY_SECONDS: i64 = 86_400;
const LOAD_BALANCER_ONLY: &str = "may only be used when `type` is 'LoadBalancer'";
const TOPOLOGY_HINTS: &str = "service.kubernetes.io/topology-aware-hints";
const TOPOLOGY_MODE: &str = "service.kubernetes.io/topology-mode";
const SOURCE_RANGES: &str = "service.beta.kubernetes.io/load-balancer-source-ranges";

pub(super) fn validate(service: &Value, errors: &mut Errors) {
    let spec = &service["spec"];
    let path = FieldPath::root("spec");
    topology(service, errors);
    let list = path.child("ports");
    let ports = spec.list(&["ports"]);
    if ports.is_empty() && !is_headless(service) && service_type(service) != "ExternalName" {
        errors.push(FieldError::required(&list, ""));
    }
    by_type(service, spec, &path, errors);
    let mut names = HashSet::new();
    for (i, port) in ports.iter().enumerate() {
        self::port(port, ports.len() > 1, &mut names, &list.index(i), errors);
    }
    checks::labels(spec.map(&["selector"]), &path.child("selector"), errors);
    let kinds = ["ClientIP", "None"];
    one_of(spec, "sessionAffinity", &kinds, &path, errors);
    affinity(spec, &path.child("sessionAffinityConfig"), errors);
    let list = path.child("externalIPs");
    for (i, ip) in spec.list(&["externalIPs"]).iter().enumerate() {
        let text = ip.as_str().unwrap_or_default();
        if legacy_ip(text, &list.index(i), errors) {
            endpoint_ip(text, &list.index(i), errors);
        }
    }
    one_of(spec, "type", &TYPES, &path, errors);
    unique_ports(ports, service_type(service), &path.child("ports"), errors);
    source_ranges(service, errors);
    balancer(service, spec, &path, errors);
    traffic(service, spec, &path, errors);
}

/// Checks that the topology mode annotation and its older name, the topology hints annotation, agree if both are set.
fn topology(service: &Value, errors: &mut Errors) {
    let mode = service.annotation(TOPOLOGY_MODE);
    if let (Some(mode), Some(hints)) = (mode, service.annotation(TOPOLOGY_HINTS))
        && mode != hints
    {
        let path = FieldPath::root("metadata.annotations");
        let why = format!("must match annotations[{TOPOLOGY_HINTS}] when both are specified");
        errors.push(FieldError::invalid(&path.key(TOPOLOGY_MODE), mode, why));
    }
}

fn by_type(service: &Value, spec: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    match service_type(service) {
        kind @ ("LoadBalancer" | "NodePort") if is_headless(service) => {
            let list = path.child("clusterIPs");
            let why = format!("may not be set to 'None' for {kind} services");
            errors.push(FieldError::invalid(&list.index(0), "None", why));
        }
        "ExternalName" => {
            for field in ["clusterIPs", "ipFamilies", "ipFamilyPolicy"] {
                let value = spec.field(&[field]);
                if value.is_some_and(|value| value.as_array().is_none_or(|list| !list.is_empty())) {
                    let why = "may not be set for ExternalName services";
                    errors.push(FieldError::forbidden(&path.child(field), why));
                }
            }
            let name = spec.text(&["externalName"]);
            let path = path.child("externalName");
            match name.strip_suffix('.').unwrap_or(name) {
                "" => errors.push(FieldError::required(&path, "")),
                name => invalid_each(&path, name, dns_subdomain_errors(name), errors),
            }
        }
        _ => {}
    }
}

fn port<'s>(port: &'s Value, is_named: bool, names: &mut HashSet<&'s str>, path: &FieldPath<'_>, errors: &mut Errors) {
    let location = path.child("name");
    match port.text(&["name"]) {
        "" if is_named => errors.push(FieldError::required(&location, "")),
        "" => {}
        name => {
            invalid_each(&location, name, dns_label_errors(name), errors);
            if !names.insert(name) {
                errors.push(FieldError::duplicate(&location, name));
            }
        }
    }
    let number = port.number(&["port"]).unwrap_or_default();
    let messages = port_number_errors(number).into_iter();
    errors.extend(messages.map(|why| FieldError::invalid(&path.child("port"), number, why)));
    one_of(port, "protocol", &PROTOCOLS, path, errors);
    checks::port(port, "targetPort", path, errors);
    app_protocol(port, path, errors);
}

/// Validates a Service's session affinity. `path` is the field path of `sessionAffinityConfig`.
fn affinity(spec: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let config = spec.field(&["sessionAffinityConfig"]);
    match (spec.text(&["sessionAffinity"]), config) {
        ("None", Some(_)) => {
            let why = "must not be set when session affinity is None";
            errors.push(FieldError::forbidden(path, why));
        }
        // The timeout has a default.
        ("ClientIP", Some(config)) => {
            let seconds = config.number(&["clientIP", "timeoutSeconds"]).unwrap_or_default();
            if !(1..=MAX_AFFINITY_SECONDS).contains(&seconds) {
                let why = format!("must be greater than 0 and less than {MAX_AFFINITY_SECONDS}");
                let path = path.child("clientIP.timeoutSeconds");
                errors.push(FieldError::invalid(&path, seconds, why));
            }
        }
        _ => {}
    }
}

fn unique_ports(ports: &[Value], kind: &str, list: &FieldPath<'_>, errors: &mut Errors) {
    let node_port = |port: &Value| port.number(&["nodePort"]).unwrap_or_default();
    let on_nodes = || ports.iter().enumerate().filter(|(_, port)| node_port(port) != 0);
    if kind == "ClusterIP" {
        for (i, _) in on_nodes() {
            let why = "may not be used when `type` is 'ClusterIP'";
            let path = list.index(i);
            errors.push(FieldError::forbidden(&path.child("nodePort"), why));
        }
    }
    let mut seen = HashSet::new();
    for (i, port) in on_nodes() {
        if !seen.insert((port.text(&["protocol"]), node_port(port))) {
            let path = list.index(i);
            errors.push(FieldError::duplicate(&path.child("nodePort"), node_port(port)));
        }
    }
    let mut seen = HashSet::new();
    for (i, port) in ports.iter().enumerate() {
        let number = port.number(&["port"]).unwrap_or_default();
        let protocol = port.text(&["protocol"]);
        if !seen.insert((protocol, number)) {
            let key = json!({"protocol": protocol, "port": number});
            let shown = as_internal("core.ServicePort", &key);
            errors.push(FieldError::duplicate(&list.index(i), shown));
        }
    }
}

/// Validates the source ranges that may use a load balancer, given in a field or in the older annotation.
fn source_ranges(service: &Value, errors: &mut Errors) {
    let is_balanced = service_type(service) == "LoadBalancer";
    let ranges = service.list(&["spec", "loadBalancerSourceRanges"]);
    if !ranges.is_empty() {
        let path = FieldPath::root("spec.LoadBalancerSourceRanges");
        if !is_balanced {
            errors.push(FieldError::forbidden(&path, LOAD_BALANCER_ONLY));
        }
        for (i, range) in ranges.iter().enumerate() {
            let text = range.as_str().unwrap_or_default();
            legacy_cidr(text.trim(), &path.index(i), errors);
        }
    } else if let Some(text) = service.annotation(SOURCE_RANGES) {
        let path = FieldPath::root("metadata.annotations");
        let path = path.key(SOURCE_RANGES);
        if !is_balanced {
            errors.push(FieldError::forbidden(&path, LOAD_BALANCER_ONLY));
        }
        if !text.trim().is_empty() {
            let ranges = text.split(',').map(str::trim);
            ranges.for_each(|range| legacy_cidr(range, &path, errors));
        }
    }
}

/// Validates the fields that only LoadBalancer Services may have.
fn balancer(service: &Value, spec: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let field = "allocateLoadBalancerNodePorts";
    if service_type(service) != "LoadBalancer" && spec.field(&[field]).is_some() {
        errors.push(FieldError::forbidden(&path.child(field), LOAD_BALANCER_ONLY));
    }
    balancer_class(service, errors);
}

fn balancer_class(service: &Value, errors: &mut Errors) {
    let path = FieldPath::root("spec.loadBalancerClass");
    let class = service.field(&["spec", "loadBalancerClass"]);
    match class.and_then(Value::as_str) {
        None => {}
        Some(class) if service_type(service) == "LoadBalancer" => {
            invalid_each(&path, class, qualified_name_errors(class), errors);
        }
        Some(_) => errors.push(FieldError::forbidden(&path, LOAD_BALANCER_ONLY)),
    }
}

fn traffic(service: &Value, spec: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let policies = ["Cluster", "Local"];
    let external = spec.text(&["externalTrafficPolicy"]);
    if is_external(service) {
        one_of(spec, "externalTrafficPolicy", &policies, path, errors);
    } else if !external.is_empty() {
        let why = "may only be set for externally-accessible services";
        let path = path.child("externalTrafficPolicy");
        errors.push(FieldError::invalid(&path, external, why));
    }
    // One that is needed and not there is allocated later.
    let health = spec.number(&["healthCheckNodePort"]).unwrap_or_default();
    if health != 0 {
        let path = path.child("healthCheckNodePort");
        let messages = if needs_health_check(service) {
            port_number_errors(health)
        } else {
            vec!["may only be set when `type` is 'LoadBalancer' and `externalTrafficPolicy` is 'Local'".to_owned()]
        };
        let messages = messages.into_iter();
        errors.extend(messages.map(|why| FieldError::invalid(&path, health, why)));
    }
    one_of_if_set(spec, "internalTrafficPolicy", &policies, path, errors);
    let locations = ["PreferClose", "PreferSameZone", "PreferSameNode"];
    one_of_if_set(spec, "trafficDistribution", &locations, path, errors);
}

/// Rejects changes to the immutable traffic settings of a Service, such as `loadBalancerClass`.
pub(super) fn traffic_change(service: &Value, old: &Value, errors: &mut Errors) {
    let class = |service: &Value| service["spec"]["loadBalancerClass"].clone();
    let are_balanced = [service, old].iter().all(|s| service_type(s) == "LoadBalancer");
    if are_balanced && class(service) != class(old) {
        let path = FieldPath::root("spec.loadBalancerClass");
        let why = "may not change once set";
        errors.push(FieldError::invalid(&path, class(service), why));
    }
    // Upstream looks at the new class here, and again with the rest.
    balancer_class(service, errors);
    let port = |service: &Value| service.number(&["spec", "healthCheckNodePort"]);
    if needs_health_check(service) && needs_health_check(old) && port(service) != port(old) {
        let path = FieldPath::root("spec.healthCheckNodePort");
        errors.push(FieldError::forbidden(&path, "field is immutable"));
    }
}

/// Validates the load balancer's ingress points in a Service's status.
pub(super) fn entry_points(service: &Value, list: &FieldPath<'_>, errors: &mut Errors) {
    let points = ingress::entry_points(service);
    if service_type(service) != "LoadBalancer" && !points.is_empty() {
        let why = "may only be used when `spec.type` is 'LoadBalancer'";
        errors.push(FieldError::forbidden(list, why));
        return;
    }
    for (i, point) in points.iter().enumerate() {
        let path = list.index(i);
        entry_ip(point, &path, errors);
        let mode = path.child("ipMode");
        let has_ip = !point.text(&["ip"]).is_empty();
        match point.field(&["ipMode"]).and_then(Value::as_str) {
            None if has_ip => {
                let why = "must be specified when `ip` is set";
                errors.push(FieldError::required(&mode, why));
            }
            Some(_) if !has_ip => {
                let why = "may not be specified when `ip` is not set";
                errors.push(FieldError::forbidden(&mode, why));
            }
            Some(text) => supported(text, &["Proxy", "VIP"], &mode, errors),
            None => {}
        }
        entry_name(point, &path, errors);
    }
}
