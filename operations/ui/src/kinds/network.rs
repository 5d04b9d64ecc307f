//! Builds the UI's table rows for Services, their endpoints, Ingresses and NetworkPolicies.

use std::collections::BTreeSet;

use api_machinery::ObjectExt;
use serde_json::Value;

use super::condition;
use crate::row::{Level, Row, key};

pub fn service(row: Row, service: &Value) -> Row {
    let (spec, external) = (&service["spec"], external_addresses(service));
    let kind = spec.text(&["type"]);
    let row = match balancer_problem(service).filter(|_| kind == "LoadBalancer") {
        Some((status, why)) => row.status(Level::Warning, status).why(why),
        None => row.status(Level::Ok, "Active"),
    };
    let ports = spec.list(&["ports"]).iter().map(|port| {
        let node_port = port.number(&["nodePort"]).map(|number| format!(":{number}"));
        format!("{}{}/{}", port["port"], node_port.unwrap_or_default(), port.text(&["protocol"]))
    });
    let selector = spec.map(&["selector"]).into_iter().flatten().filter(|_| kind != "ExternalName");
    let selector = Vec::from_iter(selector.map(|(label, value)| format!("{label}={}", value.text(&[]))));
    let conditions = service.list(&["status", "conditions"]).iter();
    row.with("type", kind)
        .with("address", spec["externalName"].as_str().or(spec["clusterIP"].as_str()))
        .with("external", external)
        .with("ports", Value::from_iter(ports))
        .with("namedTargetPorts", named_target_ports(spec))
        .with("selector", selector.join(","))
        .with("trafficPolicy", spec.text(&["externalTrafficPolicy"]))
        .with("conditions", Value::from_iter(conditions.map(|condition| condition.text(&["message"]))))
}

/// Maps the name of each Service port to its `targetPort`, if that is a name. Only a named target port can be missing from a pod.
fn named_target_ports(spec: &Value) -> Value {
    let ports = spec.list(&["ports"]).iter();
    ports.filter_map(|port| Some((port.text(&["name"]), port["targetPort"].as_str()?))).collect()
}

/// Returns a short status and an explanation if the Service's load balancer serves it only partly or not at all.
fn balancer_problem(service: &Value) -> Option<(&'static str, String)> {
    let Some(first) = service.list(&["status", "loadBalancer", "ingress"]).first() else {
        let why = condition(service, "xebec.io/LoadBalancer", "False");
        return Some(("Pending", why.unwrap_or("it has no external address").to_owned()));
    };
    if let Some(port) = first.list(&["ports"]).iter().find(|port| port["error"].is_string()) {
        return Some(("Port unavailable", format!("port {} is not served; its Events say why", port["port"])));
    }
    let is_pooled = service.list(&["status", "conditions"]).iter().any(|one| one["reason"] == "PoolAddress");
    (is_pooled && condition(service, "xebec.io/Announced", "True").is_none())
        .then(|| ("Not announced", "no Ready node announces its address".to_owned()))
}

pub fn endpoint_slice(mut row: Row, slice: &Value) -> Row {
    row.owner = key("Service", &row.namespace, slice.label("kubernetes.io/service-name").unwrap_or_default());
    let endpoints = slice.list(&["endpoints"]);
    let ready = endpoints.iter().filter(|endpoint| endpoint["conditions"]["ready"] != false);
    row.with("ready", ready.count())
        .with("total", endpoints.len())
        .with("ports", Value::from_iter(slice.list(&["ports"]).iter().map(|port| port.text(&["name"]))))
}

pub fn ingress(row: Row, ingress: &Value) -> Row {
    let (spec, external) = (&ingress["spec"], external_addresses(ingress));
    let row = if external.is_empty() {
        row.status(Level::Warning, "Pending").why(
            "no ingress controller has given it an address; check its class, or if the cluster has no controller, add the server flag --ingress-controller traefik",
        )
    } else {
        row.status(Level::Ok, "Active")
    };
    let rules = spec.list(&["rules"]).iter();
    let backends = rules.clone().flat_map(|rule| rule.list(&["http", "paths"])).map(|path| &path["backend"]);
    let services = backends.chain([&spec["defaultBackend"]]).filter_map(|backend| backend["service"]["name"].as_str());
    row.with("class", spec.text(&["ingressClassName"]))
        .with("hosts", Value::from_iter(rules.map(|rule| rule["host"].as_str().unwrap_or("*"))))
        .with("external", external)
        .with("services", Value::from_iter(BTreeSet::from_iter(services)))
}

pub fn policy(row: Row, policy: &Value) -> Row {
    row.with("spec", policy["spec"].clone())
}

fn external_addresses(object: &Value) -> Vec<&str> {
    let all = object.list(&["status", "loadBalancer", "ingress"]).iter();
    all.filter_map(|entry| entry["ip"].as_str().or(entry["hostname"].as_str())).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn web_ui_explains_why_an_address_or_port_of_a_load_balancer_service_is_not_served() {
        let pooled = json!({"type": "xebec.io/LoadBalancer", "status": "True", "reason": "PoolAddress"});
        let pending = json!({"type": "xebec.io/LoadBalancer", "status": "False", "message": "the pool is empty"});
        let announced = json!({"type": "xebec.io/Announced", "status": "True"});
        for (ingress, conditions, expected) in [
            (json!([]), json!([pending]), "the pool is empty"),
            (json!([{}]), json!([pooled]), "no Ready node"),
            (json!([{}]), json!([pooled, announced]), "nothing"),
            (json!([{"ports": [{"port": 80}, {"port": 22, "error": "a"}]}]), json!([]), "port 22"),
        ] {
            let service = json!({"status": {"loadBalancer": {"ingress": ingress}, "conditions": conditions}});
            let why = balancer_problem(&service).map_or("nothing".to_owned(), |(_, why)| why);
            assert!(why.starts_with(expected), "{why}");
        }
    }
}
