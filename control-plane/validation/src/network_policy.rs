//! Defaulting and validation of NetworkPolicies.
//!
//! Upstream: `pkg/registry/networking/networkpolicy`.

use api_machinery::{FieldError, FieldPath, ObjectExt, ObjectMutExt, port_name_errors, port_number_errors};
use serde_json::{Value, json};

use super::RestStrategy;
use super::addresses::{cidr_warnings, legacy_cidr, parse_cidr};
use super::checks::{Errors, invalid_each, label_selector, one_of_if_set};
use super::values::{each, fill, get_mut};

const PROTOCOLS: [&str; 3] = ["TCP", "UDP", "SCTP"];
const TYPES: [&str; 2] = ["Ingress", "Egress"];
/// The two fields of a NetworkPolicy's spec that hold rules, each with the field in which such a rule lists its peers.
const DIRECTIONS: [(&str, &str); 2] = [("ingress", "from"), ("egress", "to")];

pub(super) struct NetworkPolicy;

impl RestStrategy for NetworkPolicy {
    fn default(&self, object: &mut Value) {
        let Some(spec) = get_mut(object, &["spec"]) else {
            return;
        };
        if spec.list(&["policyTypes"]).is_empty() {
            let egress = !spec.list(&["egress"]).is_empty();
            let types = if egress { json!(TYPES) } else { json!(["Ingress"]) };
            spec.set(&["policyTypes"], types);
        }
        for (direction, _) in DIRECTIONS {
            for rule in each(spec, direction) {
                each(rule, "ports").for_each(|port| fill(port, "protocol", "TCP"));
            }
        }
    }

    fn validate_create(&self, object: &Value, errors: &mut Errors) {
        let path = FieldPath::root("spec");
        if let Some(selector) = object.field(&["spec", "podSelector"]) {
            label_selector(selector, &path.child("podSelector"), errors);
        }
        for (direction, others) in DIRECTIONS {
            let list = path.child(direction);
            for (i, rule) in object.list(&["spec", direction]).iter().enumerate() {
                self::rule(rule, others, &list.index(i), errors);
            }
        }
        let (types, path) = (object.list(&["spec", "policyTypes"]), path.child("policyTypes"));
        if types.len() > TYPES.len() {
            let why = "may not specify more than two policyTypes";
            errors.push(FieldError::invalid(&path, types, why));
            return;
        }
        for (i, kind) in types.iter().filter_map(Value::as_str).enumerate() {
            if !TYPES.contains(&kind) {
                errors.push(FieldError::not_supported(&path.index(i), kind, &TYPES));
            }
        }
    }

    fn warnings(&self, object: &Value, _old: Option<&Value>) -> Vec<String> {
        let mut warnings = Vec::new();
        for (direction, others) in DIRECTIONS {
            for (i, rule) in object.list(&["spec", direction]).iter().enumerate() {
                for (j, peer) in rule.list(&[others]).iter().enumerate() {
                    let path = format!("spec.{direction}[{i}].{others}[{j}].ipBlock");
                    let path = FieldPath::root(&path);
                    let block = &peer["ipBlock"];
                    warnings.extend(cidr_warnings(&path.child("cidr"), block.text(&["cidr"])));
                    let list = path.child("except");
                    for (k, except) in block.list(&["except"]).iter().enumerate() {
                        let text = except.as_str().unwrap_or_default();
                        warnings.extend(cidr_warnings(&list.index(k), text));
                    }
                }
            }
        }
        warnings
    }
}

fn rule(rule: &Value, others: &str, path: &FieldPath<'_>, errors: &mut Errors) {
    let list = path.child("ports");
    for (i, port) in rule.list(&["ports"]).iter().enumerate() {
        self::port(port, &list.index(i), errors);
    }
    let list = path.child(others);
    for (i, peer) in rule.list(&[others]).iter().enumerate() {
        self::peer(peer, &list.index(i), errors);
    }
}

fn port(port: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    one_of_if_set(port, "protocol", &PROTOCOLS, path, errors);
    let (location, end_path) = (path.child("port"), path.child("endPort"));
    let end = port.number(&["endPort"]);
    let reject_end = |value: i64, why: &str, errors: &mut Errors| {
        errors.push(FieldError::invalid(&end_path, value, why));
    };
    match port.field(&["port"]) {
        Some(Value::String(name)) => {
            if let Some(end) = end {
                reject_end(end, "may not be specified when `port` is non-numeric", errors);
            }
            invalid_each(&location, name, port_name_errors(name), errors);
        }
        Some(number) => {
            let number = number.as_i64().unwrap_or_default();
            let messages = port_number_errors(number).into_iter();
            errors.extend(messages.map(|why| FieldError::invalid(&location, number, why)));
            let Some(end) = end else { return };
            if end < number {
                // Upstream shows the beginning.
                reject_end(number, "must be greater than or equal to `port`", errors);
            }
            for why in port_number_errors(end) {
                reject_end(end, &why, errors);
            }
        }
        None => {
            if let Some(end) = end {
                reject_end(end, "may not be specified when `port` is not specified", errors);
            }
        }
    }
}

fn peer(peer: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let mut count = 0;
    for field in ["podSelector", "namespaceSelector"] {
        if let Some(selector) = peer.field(&[field]) {
            count += 1;
            label_selector(selector, &path.child(field), errors);
        }
    }
    match peer.field(&["ipBlock"]) {
        Some(block) => {
            ip_block(block, &path.child("ipBlock"), errors);
            if count > 0 {
                let why = "may not specify both ipBlock and another peer";
                errors.push(FieldError::forbidden(path, why));
            }
        }
        None if count == 0 => errors.push(FieldError::required(path, "must specify a peer")),
        None => {}
    }
}

fn ip_block(block: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let cidr = block.text(&["cidr"]);
    if cidr.is_empty() {
        errors.push(FieldError::required(&path.child("cidr"), ""));
        return;
    }
    legacy_cidr(cidr, &path.child("cidr"), errors);
    let Some((_, network)) = parse_cidr(cidr) else {
        return;
    };
    let list = path.child("except");
    for (i, except) in block.list(&["except"]).iter().enumerate() {
        let (text, path) = (except.as_str().unwrap_or_default(), list.index(i));
        legacy_cidr(text, &path, errors);
        if let Some((_, part)) = parse_cidr(text)
            && !(network.contains(&part.addr()) && network.prefix_len() < part.prefix_len())
        {
            let why = "must be a strict subset of `cidr`";
            errors.push(FieldError::invalid(&path, text, why));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::{created, stored};

    fn policy(rule: Value) -> Value {
        json!({"metadata": {"name": "p"}, "spec": {"podSelector": {}, "ingress": [rule]}})
    }

    #[test]
    fn invalid_network_policies_are_rejected_with_the_same_messages_as_upstream() {
        let block = |cidr: &str, except: &str| json!({"from": [{"ipBlock": {"cidr": cidr, "except": [except]}}]});
        for (rule, expected) in [
            (json!({"ports": [{"port": 80, "endPort": 90}]}), ""),
            (block("10.0.0.0/8", "10.1.0.0/16"), ""),
            (json!({"from": [{}]}), "from[0]: Required value: must specify a peer"),
            (
                json!({"from": [{"ipBlock": {"cidr": "10.0.0.0/8"}, "podSelector": {}}]}),
                "from[0]: Forbidden: may not specify both ipBlock and another peer",
            ),
            (
                block("10.0.0.0/8", "11.0.0.0/16"),
                "from[0].ipBlock.except[0]: Invalid value: \"11.0.0.0/16\": must be a strict subset of `cidr`",
            ),
            (
                json!({"ports": [{"port": 80, "endPort": 70}]}),
                "ports[0].endPort: Invalid value: 80: must be greater than or equal to `port`",
            ),
            (
                json!({"ports": [{"port": "web", "endPort": 70}]}),
                "ports[0].endPort: Invalid value: 70: may not be specified when `port` is non-numeric",
            ),
            (
                json!({"ports": [{"protocol": "ICMP"}]}),
                "ports[0].protocol: Unsupported value: \"ICMP\": supported values: \"TCP\", \"UDP\", \"SCTP\"",
            ),
        ] {
            let errors = created(&NetworkPolicy, policy(rule)).concat();
            assert_eq!(errors.replace("spec.ingress[0].", ""), expected);
        }
    }

    #[test]
    fn policy_types_of_a_network_policy_are_defaulted_from_its_rules() {
        let types = |object: Value| stored(&NetworkPolicy, object)["spec"]["policyTypes"].clone();
        assert_eq!(types(policy(json!({}))), json!(["Ingress"]));
        let egress = json!({"metadata": {"name": "p"}, "spec": {"egress": [{}]}});
        assert_eq!(types(egress), json!(["Ingress", "Egress"]));
    }
}
