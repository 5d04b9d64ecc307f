//! Allocates the node ports of Services. Each port is recorded as its own key in the store, which is created and deleted with its Service.
//!
//! Upstream: `pkg/registry/core/service/portallocator`.

use std::collections::BTreeSet;

use api_machinery::{FieldError, FieldPath, ObjectExt, ObjectMutExt, Status};
use bytes::Bytes;
use rand::Rng;
use serde_json::Value;

use super::{invalid, service_type};
use crate::handlers::Core;
use crate::handlers::write::ExtraOps;
use crate::storage::scope::Scope;
use crate::storage::store::{Compare, Op};

const PREFIX: &str = "/registry/ranges/servicenodeports/";

/// Returns the first and the last port of the node port range.
fn range(core: &Core) -> (i64, i64) {
    let ports = core.settings.service_ranges.read().node_ports.clone();
    ((*ports.start()).into(), (*ports.end()).into())
}

fn key(port: i64) -> Bytes {
    Bytes::from(format!("{PREFIX}{port}"))
}

pub(super) fn entry(port: i64, service: &Value) -> (Bytes, Bytes) {
    let owner = format!("{}/{}", service.namespace(), service.name());
    (key(port), owner.into())
}

fn has_ports(service: &Value) -> bool {
    match service_type(service) {
        "NodePort" => true,
        "LoadBalancer" => service.field(&["spec", "allocateLoadBalancerNodePorts"]) != Some(&Value::Bool(false)),
        _ => false,
    }
}

/// Returns whether the Service has yet to get the health check node port that a LoadBalancer with `externalTrafficPolicy: Local` needs.
fn lacks_health_port(service: &Value) -> bool {
    service_type(service) == "LoadBalancer"
        && service.text(&["spec", "externalTrafficPolicy"]) == "Local"
        && service.number(&["spec", "healthCheckNodePort"]).unwrap_or(0) == 0
}

fn lacks_port(service: &Value) -> bool {
    let mut ports = service.list(&["spec", "ports"]).iter();
    lacks_health_port(service) || has_ports(service) && ports.any(|port| port_of(port).is_none())
}

fn port_of(port: &Value) -> Option<i64> {
    port.number(&["nodePort"]).filter(|n| *n != 0)
}

/// All node ports that a Service has.
pub(super) fn held(service: &Value) -> BTreeSet<i64> {
    let health = service.number(&["spec", "healthCheckNodePort"]);
    let ports = service.list(&["spec", "ports"]).iter().filter_map(port_of);
    ports.chain(health.filter(|p| *p != 0)).collect()
}

/// Allocates the node ports for `new`, and releases those of `old` that `new` no longer has.
pub(super) fn plan(core: &Core, old: Option<&Value>, new: &mut Value, extra_ops: &mut ExtraOps) -> Result<(), Status> {
    let before = old.map(held).unwrap_or_default();
    let mut after = held(new);
    // Admission sees the chosen ports, so they must be free from the first attempt on.
    let mut taken = if after.is_subset(&before) && !lacks_port(new) { BTreeSet::new() } else { used(core) };
    for port in after.difference(&before) {
        check(core, new, *port, &taken)?;
    }
    taken.extend(before.iter().chain(&after));
    if has_ports(new)
        && let Some(ports) = new.pointer_mut("/spec/ports").and_then(Value::as_array_mut)
    {
        let mut shared: Vec<(Value, String, i64)> = Vec::new();
        for port in ports.iter_mut() {
            let (number, protocol) = (port["port"].clone(), port.text(&["protocol"]).to_owned());
            if let Some(own) = port_of(port) {
                shared.push((number, protocol, own));
                continue;
            }
            // The same port in another protocol shares the node port.
            let same = shared.iter().find(|(n, p, _)| *n == number && *p != protocol).map(|(.., own)| *own);
            let own = match same {
                Some(own) => own,
                None => free(core, &mut taken)?,
            };
            port.set(&["nodePort"], own);
            after.insert(own);
            shared.push((number, protocol, own));
        }
    }
    if lacks_health_port(new) {
        let own = free(core, &mut taken)?;
        new.set(&["spec", "healthCheckNodePort"], own);
        after.insert(own);
    }
    for port in after.difference(&before) {
        extra_ops.compares.push(Compare::ModRevision { key: key(*port), revision: 0 });
        let (key, value) = entry(*port, new);
        extra_ops.ops.push(Op::Put { key, value, lease: 0 });
    }
    if let Some(old) = old {
        release(old, &after.into_iter().collect::<Vec<_>>(), extra_ops);
    }
    Ok(())
}

/// Releases the node ports of `old`, except those in `kept`.
pub(super) fn release(old: &Value, kept: &[i64], extra_ops: &mut ExtraOps) {
    let gone = held(old).into_iter().filter(|p| !kept.contains(p));
    extra_ops.ops.extend(gone.map(|port| Op::Delete { key: key(port) }));
}

fn check(core: &Core, service: &Value, port: i64, used: &BTreeSet<i64>) -> Result<(), Status> {
    let spec = FieldPath::root("spec");
    let ports = service.list(&["spec", "ports"]);
    let index = ports.iter().position(|p| port_of(p) == Some(port)).unwrap_or(0);
    let list = spec.child("ports");
    let item = list.index(index);
    let path = item.child("nodePort");
    let refused = |why: &str| Err(invalid(service, FieldError::invalid(&path, port, why)));
    let (first, last) = range(core);
    if !(first..=last).contains(&port) {
        return refused(&format!(
            "provided port is not in the valid range. The range of valid ports is {first}-{last}"
        ));
    }
    if used.contains(&port) {
        return refused("provided port is already allocated");
    }
    Ok(())
}

/// The node ports of all Services.
fn used(core: &Core) -> BTreeSet<i64> {
    let Some(cache) = core.caches.by_prefix("/registry/services/specs/") else {
        return BTreeSet::new();
    };
    cache.all(&Scope::everything()).iter().flat_map(|service| held_in(&service.json())).collect()
}

/// Finds the node ports in a stored Service without parsing it. Both of their fields end alike, and no other such key has a number.
fn held_in(json: &[u8]) -> Vec<i64> {
    const KEY_END: &[u8] = b"odePort\":";
    let number = |start: usize| {
        let rest = &json[start + KEY_END.len()..];
        str::from_utf8(&rest[..rest.iter().position(|byte| !byte.is_ascii_digit())?]).ok()?.parse().ok()
    };
    memchr::memmem::find_iter(json, KEY_END).filter_map(number).collect()
}

fn free(core: &Core, taken: &mut BTreeSet<i64>) -> Result<i64, Status> {
    let (first, last) = range(core);
    // Ports below this one are left to those who choose for themselves, while others are free.
    let upper = match last - first + 1 {
        ..=16 => first,
        size => first + (size / 32).clamp(16, 128),
    };
    let start = rand::rng().random_range(upper..=last);
    let candidates = (start..=last).chain(upper..start).chain(first..upper);
    let port = candidates.into_iter().find(|port| !taken.contains(port));
    let port = port.ok_or_else(|| Status::internal_error("failed to allocate a nodePort: range is full"))?;
    taken.insert(port);
    Ok(port)
}
