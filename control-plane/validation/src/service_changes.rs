//! Carries over or drops a Service's allocated addresses and ports in an update.
//!
//! Upstream: `pkg/registry/core/service/strategy.go`.

use std::collections::{HashMap, HashSet};

use api_machinery::{ObjectExt, ObjectMutExt};
use serde_json::{Value, json};

use super::service::{has_address, has_node_ports, is_external, needs_health_check, service_type};
use super::values::{each, get_mut, set};

/// Keeps the allocated addresses and ports that the client omitted, as long as the Service still needs them.
pub(super) fn keep_allocated(service: &mut Value, old: &Value) {
    if has_address(service) && has_address(old) {
        for field in ["clusterIP", "clusterIPs", "ipFamilyPolicy"] {
            let is_unset = match service.field(&["spec", field]) {
                None => true,
                Some(Value::String(text)) => text.is_empty() && field == "clusterIP",
                Some(value) => value.as_array().is_some_and(Vec::is_empty),
            };
            if let Some(value) = old.field(&["spec", field]).filter(|_| is_unset) {
                service.set(&["spec", field], value.clone());
            }
        }
    }
    if gets_node_ports(service) && gets_node_ports(old) {
        keep_node_ports(service, old);
    }
    let health = |service: &Value| service.number(&["spec", "healthCheckNodePort"]).unwrap_or(0);
    if needs_health_check(service) && needs_health_check(old) && health(service) == 0 && health(old) != 0 {
        service.set(&["spec", "healthCheckNodePort"], health(old));
    }
}

fn gets_node_ports(service: &Value) -> bool {
    let expected = service.field(&["spec", "allocateLoadBalancerNodePorts"]);
    let is_rejected = service_type(service) == "LoadBalancer" && expected == Some(&Value::Bool(false));
    has_node_ports(service) && !is_rejected
}

fn node_port(port: &Value) -> i64 {
    port.number(&["nodePort"]).unwrap_or_default()
}

fn node_ports(service: &Value) -> HashSet<i64> {
    let ports = service.list(&["spec", "ports"]).iter().map(node_port);
    ports.filter(|port| *port != 0).collect()
}

/// Keeps the node port of each Service port whose name is unchanged.
fn keep_node_ports(service: &mut Value, old: &Value) {
    let (given, before) = (node_ports(service), node_ports(old));
    let old_ports = old.list(&["spec", "ports"]).iter();
    let by_name: HashMap<&str, i64> = old_ports.map(|port| (port.text(&["name"]), node_port(port))).collect();
    let Some(spec) = get_mut(service, &["spec"]) else {
        return;
    };
    for port in each(spec, "ports").filter(|port| node_port(port) == 0) {
        let number = by_name.get(port.text(&["name"])).copied().unwrap_or_default();
        if number != 0 && !(given.contains(&number) && before.contains(&number)) {
            set(port, "nodePort", number);
        }
    }
}

/// Keeps `clusterIP` equal to the first of `clusterIPs`. Older clients know only `clusterIP`, so a change of it applies to both.
pub(super) fn mirror_cluster_ip(service: &mut Value, old: Option<&Value>) {
    let single = |service: &Value| service.text(&["spec", "clusterIP"]).to_owned();
    let all = |service: &Value| service.list(&["spec", "clusterIPs"]).to_vec();
    let (new_single, new_all) = (single(service), all(service));
    let Some(old) = old else {
        if !new_single.is_empty() && new_all.is_empty() {
            service.set(&["spec", "clusterIPs"], json!([new_single]));
        }
        return;
    };
    if new_single == single(old) {
        if new_all.is_empty() && !all(old).is_empty() {
            service.set(&["spec", "clusterIPs"], all(old));
        }
    } else if new_all == all(old) {
        if new_single.is_empty() {
            drop(service.remove_field(&["spec", "clusterIPs"]))
        } else {
            service.set(&["spec", "clusterIPs"], json!([new_single]))
        }
    }
}

/// Drops the fields that only the Service's old type used, unless the client set them again.
pub(super) fn drop_unused(service: &mut Value, old: &Value) {
    let of = |service: &Value, field: &str| service.field(&["spec", field]).cloned();
    let is_same = |service: &Value, field: &str| of(service, field) == of(old, field);
    let lost = |service: &Value, has: fn(&Value) -> bool| has(old) && !has(service);
    let mut dropped = Vec::new();
    if lost(service, has_address) {
        if is_same(service, "clusterIP") && is_same(service, "clusterIPs") {
            dropped.extend(["clusterIP", "clusterIPs"]);
        }
        dropped.extend(["ipFamilies", "ipFamilyPolicy"]);
    }
    if lost(service, needs_health_check) {
        dropped.push("healthCheckNodePort");
    }
    if lost(service, |service| service_type(service) == "LoadBalancer") {
        dropped.extend(["allocateLoadBalancerNodePorts", "loadBalancerClass"]);
    }
    if lost(service, is_external) {
        dropped.push("externalTrafficPolicy");
    }
    if lost(service, has_node_ports)
        && node_ports(service).is_subset(&node_ports(old))
        && let Some(spec) = get_mut(service, &["spec"])
    {
        each(spec, "ports").for_each(|port| drop(port.remove_field(&["nodePort"])));
    }
    for field in dropped {
        if is_same(service, field) {
            service.remove_field(&["spec", field]);
        }
    }
    if service_type(service) != "LoadBalancer" {
        service.set(&["status", "loadBalancer"], json!({}));
    }
}
