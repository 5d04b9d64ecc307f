//! Validation of container ports and host ports.

use std::collections::HashSet;

use api_machinery::{FieldError, FieldPath, ObjectExt, port_name_errors, port_number_errors};
use serde_json::Value;

use super::context::PodContext;
use crate::checks::{Errors, invalid_each, one_of};

const PROTOCOLS: [&str; 3] = ["SCTP", "TCP", "UDP"];

pub(super) fn check(container: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let mut names = HashSet::new();
    for (i, port) in container.list(&["ports"]).iter().enumerate() {
        let path = path.index(i);
        let name = port.text(&["name"]);
        if !name.is_empty() {
            let wrong = port_name_errors(name);
            if wrong.is_empty() && !names.insert(name) {
                errors.push(FieldError::duplicate(&path.child("name"), name));
            }
            invalid_each(&path.child("name"), name, wrong, errors);
        }
        if number(port, "containerPort") == 0 {
            errors.push(FieldError::required(&path.child("containerPort"), ""));
        }
        for field in ["containerPort", "hostPort"] {
            let number = number(port, field);
            let wrong = port_number_errors(number).into_iter();
            let wrong = wrong.filter(|_| number != 0);
            errors.extend(wrong.map(|why| FieldError::invalid(&path.child(field), number, why)));
        }
        one_of(port, "protocol", &PROTOCOLS, &path, errors);
    }
}

fn number(port: &Value, field: &str) -> i64 {
    port.number(&[field]).unwrap_or_default()
}

/// Checks that no two containers use the same host port.
pub(super) fn taken_twice(containers: &[Value], path: &FieldPath<'_>, errors: &mut Errors) {
    let mut taken = HashSet::new();
    for (i, container) in containers.iter().enumerate() {
        let path = path.index(i);
        let path = path.child("ports");
        for (j, port) in container.list(&["ports"]).iter().enumerate() {
            let number = number(port, "hostPort");
            if number == 0 {
                continue;
            }
            let (protocol, ip) = (port.text(&["protocol"]), port.text(&["hostIP"]));
            if !taken.insert((protocol, ip, number)) {
                let location = format!("{protocol}/{ip}/{number}");
                errors.push(FieldError::duplicate(&path.index(j).child("hostPort"), location));
            }
        }
    }
}

/// Checks that, in the host's network, a container's host ports equal its container ports.
pub(super) fn in_host_network(pod_context: &PodContext<'_>, path: &FieldPath<'_>, errors: &mut Errors) {
    if !pod_context.spec.flag(&["hostNetwork"]) {
        return;
    }
    for (i, container) in pod_context.spec.list(&["containers"]).iter().enumerate() {
        let path = path.index(i);
        let path = path.child("ports");
        for (j, port) in container.list(&["ports"]).iter().enumerate() {
            let host_port = number(port, "hostPort");
            // A template may leave it open.
            let is_given = pod_context.is_pod || host_port != 0;
            if is_given && host_port != number(port, "containerPort") {
                let detail = "must match `containerPort` when `hostNetwork` is true";
                let path = path.index(j);
                errors.push(FieldError::invalid(&path.child("hostPort"), host_port, detail));
            }
        }
    }
}
