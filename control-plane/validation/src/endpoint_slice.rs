//! Defaulting and validation of EndpointSlices, each of which lists some of the addresses behind a Service.
//!
//! Upstream: `pkg/registry/discovery/endpointslice`.

use std::collections::HashSet;

use api_machinery::{
    FieldError, FieldPath, ObjectExt, ObjectMutExt, dns_label_errors, dns_subdomain_errors, label_value_errors,
};
use serde_json::Value;

use super::RestStrategy;
use super::addresses::{canonical_ip_error, endpoint_ip, ip_warning, legacy_ip, parse_ip};
use super::checks::{Errors, immutable_text, invalid_each, one_of, one_of_if_set};
use super::endpoints::{PROTOCOLS, app_protocol};
use super::values::{each, fill};

const MAX_ENDPOINTS: usize = 1000;
const MAX_ADDRESSES: usize = 100;
const MAX_PORTS: usize = 20_000;
const MAX_HINTS: usize = 8;
const HOSTNAME: &str = "kubernetes.io/hostname";
const MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";
const CONTROLLERS: [&str; 2] = ["endpointslice-controller.k8s.io", "endpointslicemirroring-controller.k8s.io"];

pub(super) struct EndpointSlice;

impl RestStrategy for EndpointSlice {
    fn default(&self, object: &mut Value) {
        for port in each(object, "ports") {
            fill(port, "name", "");
            fill(port, "protocol", "TCP");
        }
    }

    fn prepare_create(&self, object: &mut Value) {
        each(object, "endpoints").for_each(|endpoint| drop(endpoint.remove_field(&[TOPOLOGY])));
    }

    fn prepare_update(&self, object: &mut Value, old: &Value) {
        if object.list(&["endpoints"]) != old.list(&["endpoints"]) {
            let old = old.list(&["endpoints"]).iter();
            let nodes: HashSet<&str> = old.map(|old| old.text(&[TOPOLOGY, HOSTNAME])).collect();
            each(object, "endpoints").for_each(|endpoint| forget_topology(endpoint, &nodes));
        }
    }

    fn validate_create(&self, object: &Value, errors: &mut Errors) {
        let root = FieldPath::root("");
        let types = ["FQDN", "IPv4", "IPv6"];
        one_of(object, "addressType", &types, &root, errors);
        ports(object.list(&["ports"]), &FieldPath::root("ports"), errors);
        let list = FieldPath::root("endpoints");
        let endpoints = object.list(&["endpoints"]);
        if endpoints.len() > MAX_ENDPOINTS {
            errors.push(FieldError::too_many(&list, endpoints.len(), MAX_ENDPOINTS));
            return;
        }
        for (i, endpoint) in endpoints.iter().enumerate() {
            self::endpoint(endpoint, object.text(&["addressType"]), &list.index(i), errors);
        }
    }

    fn validate_update(&self, object: &Value, old: &Value, errors: &mut Errors) {
        self.validate_create(object, errors);
        immutable_text(object, old, &["addressType"], errors);
    }

    fn warnings(&self, object: &Value, old: Option<&Value>) -> Vec<String> {
        let mut warnings = Vec::new();
        if old.is_none() && object.text(&["addressType"]) == "FQDN" {
            warnings.push("spec.addressType: FQDN endpoints are deprecated".to_owned());
        }
        if object.label(MANAGED_BY).is_some_and(|name| CONTROLLERS.contains(&name)) {
            return warnings;
        }
        let list = FieldPath::root("endpoints");
        for (i, endpoint) in object.list(&["endpoints"]).iter().enumerate() {
            let path = list.index(i);
            let addresses = path.child("addresses");
            let texts = endpoint.list(&["addresses"]).iter().map(|a| a.as_str().unwrap_or_default());
            let each = texts.enumerate().filter_map(|(j, text)| ip_warning(&addresses.index(j), text));
            warnings.extend(each);
        }
        warnings
    }
}

/// The field in which an older API version gave an endpoint's topology.
const TOPOLOGY: &str = "deprecatedTopology";

/// Removes an endpoint's `deprecatedTopology`, which only the old API version may write. If the host name in that field is one of
/// `known_nodes`, it becomes the endpoint's `nodeName`, unless that is already set.
fn forget_topology(endpoint: &mut Value, known_nodes: &HashSet<&str>) {
    let node = endpoint.text(&[TOPOLOGY, HOSTNAME]).to_owned();
    let is_name = !node.is_empty() && dns_subdomain_errors(&node).is_empty();
    if is_name && known_nodes.contains(&*node) {
        endpoint.set_default(&["nodeName"], node);
    }
    endpoint.remove_field(&[TOPOLOGY]);
}

fn endpoint(endpoint: &Value, kind: &str, path: &FieldPath<'_>, errors: &mut Errors) {
    let list = path.child("addresses");
    let addresses = endpoint.list(&["addresses"]);
    if addresses.is_empty() {
        errors.push(FieldError::required(&list, "must contain at least 1 address"));
    } else if addresses.len() > MAX_ADDRESSES {
        errors.push(FieldError::too_many(&list, addresses.len(), MAX_ADDRESSES));
    }
    for (i, text) in addresses.iter().enumerate() {
        address(text.as_str().unwrap_or_default(), kind, &list, i, errors);
    }
    let text = |field: &str| endpoint.field(&[field]).and_then(Value::as_str);
    if let Some(name) = text("nodeName") {
        invalid_each(&path.child("nodeName"), name, dns_subdomain_errors(name), errors);
    }
    if let Some(name) = text("hostname") {
        invalid_each(&path.child("hostname"), name, dns_label_errors(name), errors);
    }
    if let Some(given) = endpoint.field(&["hints"]) {
        let path = path.child("hints");
        let is_known = hints(given, "forZones", label_value_errors, &path, errors);
        if is_known {
            hints(given, "forNodes", dns_subdomain_errors, &path, errors);
        }
    }
}

fn address(text: &str, kind: &str, list: &FieldPath<'_>, i: usize, errors: &mut Errors) {
    let path = list.index(i);
    match kind {
        "IPv4" => {
            if !legacy_ip(text, &path, errors) {
                return;
            }
            if !parse_ip(text).is_some_and(|ip| ip.is_ipv4()) {
                errors.push(FieldError::invalid(list, text, "must be an IPv4 address"));
            }
            endpoint_ip(text, &path, errors);
        }
        "IPv6" => {
            if let Some(why) = canonical_ip_error(text) {
                errors.push(FieldError::invalid(&path, text, why));
                return;
            }
            if !parse_ip(text).is_some_and(|ip| ip.is_ipv6()) {
                errors.push(FieldError::invalid(list, text, "must be an IPv6 address"));
            }
            endpoint_ip(text, &path, errors);
        }
        "FQDN" => domain(text, &path, errors),
        _ => {}
    }
}

/// Validates a domain name of at least two labels, with an optional trailing dot.
fn domain(text: &str, path: &FieldPath<'_>, errors: &mut Errors) {
    let name = text.strip_suffix('.').unwrap_or(text);
    let messages = dns_subdomain_errors(name);
    if text.is_empty() {
        errors.push(FieldError::required(path, ""));
    } else if !messages.is_empty() {
        errors.push(FieldError::invalid(path, name, messages.join(",")));
    } else if !name.contains('.') {
        let why = "should be a domain with at least two segments separated by dots";
        errors.push(FieldError::invalid(path, name, why));
    } else if let Some(label) = name.split('.').find(|label| !dns_label_errors(label).is_empty()) {
        let why = dns_label_errors(label).join(",");
        errors.push(FieldError::invalid(path, label, why));
    }
}

/// Validates an endpoint's hints, which name the zones or nodes that should use it. Returns whether their number is within the limit.
fn hints(
    hints: &Value,
    field: &str,
    name_errors: fn(&str) -> Vec<String>,
    path: &FieldPath<'_>,
    errors: &mut Errors,
) -> bool {
    let (names, list) = (hints.list(&[field]), path.child(field));
    if names.len() > MAX_HINTS {
        errors.push(FieldError::too_many(&list, names.len(), MAX_HINTS));
        return false;
    }
    let mut seen = HashSet::new();
    for (i, hint) in names.iter().enumerate() {
        let (name, path) = (hint.text(&["name"]), list.index(i));
        let path = path.child("name");
        if !seen.insert(name) {
            errors.push(FieldError::duplicate(&path, name));
        }
        invalid_each(&path, name, name_errors(name), errors);
    }
    true
}

fn ports(ports: &[Value], list: &FieldPath<'_>, errors: &mut Errors) {
    if ports.len() > MAX_PORTS {
        errors.push(FieldError::too_many(list, ports.len(), MAX_PORTS));
        return;
    }
    let mut seen = HashSet::new();
    for (i, port) in ports.iter().enumerate() {
        let path = list.index(i);
        let name = port.text(&["name"]);
        if !name.is_empty() {
            invalid_each(&path.child("name"), name, dns_label_errors(name), errors);
        }
        if !seen.insert(name) {
            errors.push(FieldError::duplicate(&path.child("name"), name));
        }
        one_of_if_set(port, "protocol", &PROTOCOLS, &path, errors);
        app_protocol(port, &path, errors);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::check::{created, stored};

    fn slice(kind: &str, endpoint: Value) -> Value {
        json!({"metadata": {"name": "s"}, "addressType": kind, "endpoints": [endpoint], "ports": [{"port": 80}]})
    }

    #[test]
    fn endpoint_slice_validation_errors_match_upstream() {
        for (kind, endpoint, expected) in [
            ("IPv4", json!({"addresses": ["10.0.0.1"]}), ""),
            ("FQDN", json!({"addresses": ["a.example."]}), ""),
            ("IPv4", json!({}), ".addresses: Required value: must contain at least 1 address"),
            (
                "IPv4",
                json!({"addresses": ["127.0.0.1"]}),
                ".addresses[0]: Invalid value: \"127.0.0.1\": may not be in the loopback range (127.0.0.0/8, ::1/128)",
            ),
            (
                "IPv4",
                json!({"addresses": ["fd00::1"]}),
                ".addresses: Invalid value: \"fd00::1\": must be an IPv4 address",
            ),
            (
                "IPv6",
                json!({"addresses": ["FD00::1"]}),
                ".addresses[0]: Invalid value: \"FD00::1\": must be in canonical form (\"fd00::1\")",
            ),
            (
                "FQDN",
                json!({"addresses": ["a"]}),
                ".addresses[0]: Invalid value: \"a\": should be a domain with at least two segments separated by dots",
            ),
            (
                "IPv4",
                json!({"addresses": ["10.0.0.1"], "hints": {"forZones": [{"name": "a"}, {"name": "a"}]}}),
                ".hints.forZones[1].name: Duplicate value: \"a\"",
            ),
        ] {
            let errors = created(&EndpointSlice, slice(kind, endpoint)).concat();
            assert_eq!(errors.replace("endpoints[0]", ""), expected);
        }
    }

    #[test]
    fn endpoint_slice_port_names_must_be_unique() {
        let mut object = slice("IPv4", json!({"addresses": ["10.0.0.1"]}));
        assert_eq!(
            stored(&EndpointSlice, object.clone())["ports"][0],
            json!({"port": 80, "name": "", "protocol": "TCP"})
        );
        object["ports"] = json!([{"port": 80}, {"port": 81}]);
        assert_eq!(created(&EndpointSlice, object), ["ports[1].name: Duplicate value: \"\""]);
    }

    #[test]
    fn deprecated_topology_of_endpoints_is_dropped_on_create_and_when_the_endpoints_change() {
        let old = slice("IPv4", json!({"addresses": ["10.0.0.1"], "deprecatedTopology": {HOSTNAME: "n"}}));
        let mut new = old.clone();
        EndpointSlice.prepare_update(&mut new, &old);
        assert_eq!(new, old);
        new["endpoints"][0]["addresses"] = json!(["10.0.0.2"]);
        EndpointSlice.prepare_update(&mut new, &old);
        assert_eq!(new["endpoints"][0], json!({"addresses": ["10.0.0.2"], "nodeName": "n"}));
        assert_eq!(stored(&EndpointSlice, old)["endpoints"][0], json!({"addresses": ["10.0.0.1"]}));
    }
}
