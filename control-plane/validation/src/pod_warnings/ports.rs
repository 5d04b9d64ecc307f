//! Warnings about ports that two containers both declare, with an overlapping definition or the same name.

use std::collections::HashMap;

use api_machinery::{FieldPath, ObjectExt, go_quote};
use serde_json::Value;

use super::Warnings;
use crate::pod_checks::each_container;

/// The maximum number of a pod's ports that are checked for overlaps, since each is compared with all earlier ones.
const MAX_PORTS: usize = 1000;

struct Port<'p> {
    path: String,
    name: &'p str,
    host_port: i64,
    number: i64,
    protocol: &'p str,
    host_ip: &'p str,
}

pub(super) fn check(spec: &Value, path: &FieldPath<'_>, warnings: &mut Warnings) {
    let mut ports: Vec<Port<'_>> = Vec::new();
    each_container(spec, path, |container, path| {
        let path = path.child("ports");
        for (i, port) in container.list(&["ports"]).iter().enumerate() {
            if ports.len() < MAX_PORTS {
                let number = |field: &str| port.number(&[field]).unwrap_or_default();
                ports.push(Port {
                    path: path.index(i).to_string(),
                    name: port.text(&["name"]),
                    host_port: number("hostPort"),
                    number: number("containerPort"),
                    protocol: port.text(&["protocol"]),
                    host_ip: port.text(&["hostIP"]),
                });
            }
        }
    });
    let mut known: HashMap<(i64, &str), Vec<&Port<'_>>> = HashMap::new();
    for port in &ports {
        if !port.host_ip.is_empty() && port.host_port == 0 {
            let what = format!(
                "hostIP set without hostPort: {{Name:{} HostPort:0 ContainerPort:{} Protocol:{} HostIP:{}}}",
                port.name, port.number, port.protocol, port.host_ip
            );
            warnings.add(&FieldPath::root(&port.path), what);
        }
        let others = known.entry((port.number, port.protocol)).or_default();
        for other in others.iter() {
            if let Some(how) = conflict(port, other) {
                let what = format!("{how} port definition with {}", other.path);
                warnings.add(&FieldPath::root(&port.path), what);
            }
        }
        others.push(port);
    }
    let mut names: HashMap<&str, &str> = HashMap::new();
    for port in ports.iter().filter(|port| !port.name.is_empty()) {
        let first = *names.entry(port.name).or_insert(port.path.as_str());
        if first != port.path {
            let what = format!(
                "duplicate port name {} with {first}, services and probes that select ports by name will use {first}",
                go_quote(port.name)
            );
            warnings.add(&FieldPath::root(&port.path), what);
        }
    }
}

/// Describes the conflict between two definitions of the same port of a pod, if there is one.
fn conflict(port: &Port<'_>, other: &Port<'_>) -> Option<&'static str> {
    let same_port = port.host_port == other.host_port;
    if same_port && port.host_ip == other.host_ip {
        Some("duplicate")
    } else if port.host_port == 0 || other.host_port == 0 {
        Some("overlapping")
    } else if same_port && port.host_ip.is_empty() != other.host_ip.is_empty() {
        Some("dangerously ambiguous")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn overlapping_container_ports_cause_warnings() {
        let port = |more: Value| {
            let mut port = json!({"containerPort": 80, "protocol": "TCP"});
            more.as_object().into_iter().flatten().for_each(|(k, v)| port[k] = v.clone());
            port
        };
        for (first, second, expect) in [
            (json!({}), json!({"containerPort": 81}), ""),
            (
                json!({}),
                json!({}),
                "spec.containers[0].ports[1]: duplicate port definition with spec.containers[0].ports[0]",
            ),
            (
                json!({"hostPort": 1}),
                json!({}),
                "spec.containers[0].ports[1]: overlapping port definition with spec.containers[0].ports[0]",
            ),
            (json!({"hostPort": 1}), json!({"hostPort": 2}), ""),
            (
                json!({"hostPort": 1, "hostIP": "10.0.0.1"}),
                json!({"hostPort": 1}),
                "spec.containers[0].ports[1]: dangerously ambiguous port definition with spec.containers[0].ports[0]",
            ),
            (
                json!({"containerPort": 1, "hostIP": "10.0.0.1"}),
                json!({}),
                "spec.containers[0].ports[0]: hostIP set without hostPort: {Name: HostPort:0 ContainerPort:1 Protocol:TCP HostIP:10.0.0.1}",
            ),
        ] {
            let spec = json!({"containers": [{"name": "c", "ports": [port(first), port(second)]}]});
            let mut warnings = Warnings(Vec::new());
            check(&spec, &FieldPath::root("spec"), &mut warnings);
            assert_eq!(warnings.0.concat(), expect, "{spec}");
        }
    }
}
