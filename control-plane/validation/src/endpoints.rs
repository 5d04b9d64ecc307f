//! Validation of Endpoints, the older API for the addresses and ports behind a Service.
//!
//! Upstream: `pkg/registry/core/endpoint`.

use api_machinery::{
    FieldError, FieldPath, ObjectExt, dns_label_errors, dns_subdomain_errors, port_number_errors, qualified_name_errors,
};
use serde_json::Value;

use super::RestStrategy;
use super::addresses::{endpoint_ip, ip_warning, legacy_ip};
use super::checks::{Errors, invalid_each, one_of};
use super::values::{each, fill_text};

pub(super) const PROTOCOLS: [&str; 3] = ["SCTP", "TCP", "UDP"];
/// The fields of an Endpoints subset that list addresses.
const ADDRESSES: [&str; 2] = ["addresses", "notReadyAddresses"];
const MANAGED_BY: &str = "endpoints.kubernetes.io/managed-by";

pub(super) struct Endpoints;

impl RestStrategy for Endpoints {
    fn deprecation(&self) -> Option<&str> {
        Some("v1 Endpoints is deprecated in v1.33+; use discovery.k8s.io/v1 EndpointSlice")
    }

    fn default(&self, object: &mut Value) {
        for subset in each(object, "subsets") {
            each(subset, "ports").for_each(|port| fill_text(port, "protocol", "TCP"));
        }
    }

    fn validate_create(&self, object: &Value, errors: &mut Errors) {
        let list = FieldPath::root("subsets");
        for (i, subset) in object.list(&["subsets"]).iter().enumerate() {
            let path = list.index(i);
            if ADDRESSES.iter().all(|field| subset.list(&[field]).is_empty()) {
                let why = "must specify `addresses` or `notReadyAddresses`";
                errors.push(FieldError::required(&path, why));
            }
            for field in ADDRESSES {
                let list = path.child(field);
                for (j, address) in subset.list(&[field]).iter().enumerate() {
                    self::address(address, &list.index(j), errors);
                }
            }
            let list = path.child("ports");
            let ports = subset.list(&["ports"]);
            for (j, port) in ports.iter().enumerate() {
                self::port(port, ports.len() > 1, &list.index(j), errors);
            }
        }
    }

    fn warnings(&self, object: &Value, _old: Option<&Value>) -> Vec<String> {
        if object.label(MANAGED_BY) == Some("endpoint-controller") {
            return Vec::new();
        }
        let mut warnings = Vec::new();
        let list = FieldPath::root("subsets");
        for (i, subset) in object.list(&["subsets"]).iter().enumerate() {
            let path = list.index(i);
            for field in ADDRESSES {
                let list = path.child(field);
                for (j, address) in subset.list(&[field]).iter().enumerate() {
                    let path = list.index(j);
                    warnings.extend(ip_warning(&path.child("ip"), address.text(&["ip"])));
                }
            }
        }
        warnings
    }
}

fn address(address: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let (ip, location) = (address.text(&["ip"]), path.child("ip"));
    legacy_ip(ip, &location, errors);
    let name = address.text(&["hostname"]);
    if !name.is_empty() {
        invalid_each(&path.child("hostname"), name, dns_label_errors(name), errors);
    }
    if let Some(name) = address.field(&["nodeName"]).and_then(Value::as_str) {
        invalid_each(&path.child("nodeName"), name, dns_subdomain_errors(name), errors);
    }
    endpoint_ip(ip, &location, errors);
}

fn port(port: &Value, is_named: bool, path: &FieldPath<'_>, errors: &mut Errors) {
    match port.text(&["name"]) {
        "" if is_named => errors.push(FieldError::required(&path.child("name"), "")),
        "" => {}
        name => invalid_each(&path.child("name"), name, dns_label_errors(name), errors),
    }
    let number = port.number(&["port"]).unwrap_or_default();
    let messages = port_number_errors(number).into_iter();
    errors.extend(messages.map(|why| FieldError::invalid(&path.child("port"), number, why)));
    one_of(port, "protocol", &PROTOCOLS, path, errors);
    app_protocol(port, path, errors);
}

/// Validates the `appProtocol` of a port, for every kind that has ports.
pub(super) fn app_protocol(port: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    if let Some(name) = port.field(&["appProtocol"]).and_then(Value::as_str) {
        invalid_each(&path.child("appProtocol"), name, qualified_name_errors(name), errors);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::check::created;

    #[test]
    fn endpoints_validation_errors_match_upstream() {
        let subset = |address: Value, port: Value| json!({"metadata": {"name": "e"}, "subsets": [{"addresses": [address], "ports": [port]}]});
        let address = json!({"ip": "10.0.0.1"});
        let port = json!({"port": 80});
        for (object, expected) in [
            (subset(address.clone(), port.clone()), ""),
            (
                subset(json!({"ip": "x"}), port.clone()),
                "subsets[0].addresses[0].ip: Invalid value: \"x\": must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)\
                 subsets[0].addresses[0].ip: Invalid value: \"x\": must be a valid IP address",
            ),
            (
                subset(json!({"ip": "10.0.0.1", "hostname": "a.b"}), port),
                "subsets[0].addresses[0].hostname: Invalid value: \"a.b\": must not contain dots",
            ),
            (
                subset(address, json!({"port": 0, "appProtocol": "/a"})),
                "subsets[0].ports[0].port: Invalid value: 0: must be between 1 and 65535, inclusive\
                 subsets[0].ports[0].appProtocol: Invalid value: \"/a\": prefix part must be non-empty",
            ),
        ] {
            assert_eq!(created(&Endpoints, object).concat(), expected);
        }
    }

    #[test]
    fn non_canonical_endpoint_addresses_cause_a_warning() {
        let mut object = json!({"metadata": {"name": "e"}, "subsets": [{"addresses": [{"ip": "FE80::1"}]}]});
        let warnings = Endpoints.warnings(&object, None);
        assert!(warnings[0].starts_with("subsets[0].addresses[0].ip: IPv6 address"), "{warnings:?}");
        object["metadata"]["labels"] = json!({MANAGED_BY: "endpoint-controller"});
        assert!(Endpoints.warnings(&object, None).is_empty());
    }
}
