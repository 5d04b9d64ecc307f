//! Topology Aware Routing (`service.kubernetes.io/topology-mode: Auto`): each zone gets endpoints in proportion to its CPUs.
//!
//! Upstream: `staging/src/k8s.io/endpointslice/topologycache`.

use std::collections::BTreeMap;
use std::sync::Arc;

use api_client::{Change, ObjectKey};
use api_machinery::Quantity;
use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointHints, ForZone};

use super::slices::ZONE;
use crate::context::{Context, Queue};
use crate::support::{Meta, is_ready_node};

const MODE: &str = "service.kubernetes.io/topology-mode";
/// The deprecated name of the topology mode annotation, which takes precedence if both are set.
const DEPRECATED_MODE: &str = "service.kubernetes.io/topology-aware-hints";
/// The labels that mark control plane nodes. The CPUs of such nodes do not count towards a zone's capacity for topology hints.
const CONTROL_PLANE: [&str; 2] = ["node-role.kubernetes.io/control-plane", "node-role.kubernetes.io/master"];
/// The maximum load of an endpoint, as a percentage of its fair share of the traffic.
const MAX_LOAD_PERCENT: i128 = 120;

/// The reason why a Service's endpoints get no topology hints. The messages are the same as upstream's.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum NoHints {
    #[error("Insufficient Node information: allocatable CPU or zone not specified on one or more nodes")]
    NodeInformation,
    #[error("Insufficient number of endpoints ({0} endpoints, {1} zones)")]
    TooFewEndpoints(i128, usize),
    #[error(
        "Unable to allocate minimum required endpoints to each zone without exceeding overload threshold ({0} endpoints, {1} zones)"
    )]
    Overload(i128, usize),
    #[error("One or more endpoints do not have a zone specified")]
    EndpointWithoutZone,
}

pub(super) fn is_auto(service: &Service) -> bool {
    let annotations = service.metadata.annotations.as_ref();
    let mode = annotations.and_then(|all| all.get(DEPRECATED_MODE).or(all.get(MODE)));
    mode.is_some_and(|mode| mode == "Auto" || mode == "auto")
}

/// Registers a Node event handler that queues the Services with automatic topology hints whenever the CPU capacity of a zone may have
/// changed.
pub(super) fn route_nodes(context: &Context, queue: &Queue) {
    let (services, queue) = (context.informer::<Service>(), queue.clone());
    const AUTO: &str = "with topology hints";
    services.add_index(AUTO, |service| Vec::from_iter(is_auto(service).then(String::new)));
    context.informer::<Node>().on_change(move |change| {
        if let Change::Applied { old: Some(old), new } = change
            && capacity(old) == capacity(new)
        {
            return;
        }
        for service in services.by_index(AUTO, "") {
            queue.add(ObjectKey::of(service.as_ref()));
        }
    });
}

/// Returns a node's zone and its allocatable CPU in millicores. Returns `None` for a node that is not ready or belongs to the control
/// plane, since topology hints ignore such nodes.
fn capacity(node: &Node) -> Option<(&str, i128)> {
    let labels = node.labels();
    if !is_ready_node(node) || CONTROL_PLANE.iter().any(|label| labels.contains_key(*label)) {
        return None;
    }
    let cpu = node.status.as_ref().and_then(|status| status.allocatable.as_ref()?.get("cpu"));
    let cpu = cpu.map_or(0, |cpu| Quantity::parse(&cpu.0).map_or(0, Quantity::milli_value));
    Some((labels.get(ZONE).map_or("", String::as_str), cpu.into()))
}

/// Adds zone hints to all ready endpoints of one address family, or to none of them.
pub(super) fn add_hints(nodes: &[Arc<Node>], endpoints: Vec<&mut Endpoint>) -> Result<(), NoHints> {
    let mut cpus = BTreeMap::new();
    for (zone, cpu) in nodes.iter().filter_map(|node| capacity(node)) {
        if zone.is_empty() || cpu <= 0 {
            return Err(NoHints::NodeInformation);
        }
        *cpus.entry(zone).or_default() += cpu;
    }
    let is_ready = |e: &&mut Endpoint| e.conditions.as_ref().is_some_and(|c| c.ready == Some(true));
    let mut ready: Vec<_> = endpoints.into_iter().filter(is_ready).collect();
    ready.sort_by(|a, b| a.addresses.cmp(&b.addresses));
    let homes: Option<Vec<String>> = ready.iter().map(|e| e.zone.clone()).collect();
    let zones = distribute(&cpus, &homes.ok_or(NoHints::EndpointWithoutZone)?)?;
    for (endpoint, name) in ready.into_iter().zip(zones) {
        endpoint.hints = Some(EndpointHints { for_zones: Some(vec![ForZone { name }]), for_nodes: None });
    }
    Ok(())
}

/// Computes topology hints: returns the zone that each endpoint should serve. `cpus` holds the CPU capacity of each zone, which determines
/// its share of the endpoints, and `homes` holds the zone that each endpoint is in. An endpoint serves another zone only if that zone is at
/// least one endpoint below its share, or its own zone is at least one above.
fn distribute(cpus: &BTreeMap<&str, i128>, homes: &[String]) -> Result<Vec<String>, NoHints> {
    let (total, count) = (cpus.values().sum::<i128>(), homes.len() as i128);
    match cpus.len() {
        0 | 1 => return Err(NoHints::NodeInformation),
        zones if zones > homes.len() => return Err(NoHints::TooFewEndpoints(count, zones)),
        _ => {}
    }
    let minimum = |cpu: i128| (cpu * count * 100 - 1) / (total * MAX_LOAD_PERCENT) + 1;
    if cpus.values().map(|cpu| minimum(*cpu)).sum::<i128>() > count {
        return Err(NoHints::Overload(count, cpus.len()));
    }
    let mut places: BTreeMap<&str, i128> = cpus.keys().map(|zone| (*zone, 0)).collect();
    for home in homes {
        *places.entry(home).or_default() += 1;
    }
    loop {
        // What each zone has beyond its share, where `total` is one endpoint.
        let excess = cpus.iter().map(|(zone, cpu)| {
            let share = (cpu * count).max(minimum(*cpu) * total);
            (places[zone] * total - share, *zone)
        });
        let (Some((most, giver)), Some((least, receiver))) = (excess.clone().max(), excess.min()) else {
            break;
        };
        if most.max(-least) < total || 2 * most.min(-least) < total {
            break;
        }
        *places.entry(giver).or_default() -= 1;
        *places.entry(receiver).or_default() += 1;
    }
    let stays = |home: &String| {
        let left = places.get_mut(home.as_str()).filter(|left| **left > 0)?;
        *left -= 1;
        Some(home.clone())
    };
    let staying: Vec<Option<String>> = homes.iter().map(stays).collect();
    let mut free = places.iter().flat_map(|(zone, left)| (0..*left).map(|_| (*zone).to_owned()));
    Ok(staying.into_iter().filter_map(|zone| zone.or_else(|| free.next())).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topology_hints_assign_endpoints_to_zones_in_proportion_to_the_cpus_of_each_zone() {
        let check = |cpus: &[i128], homes: &str, expect: Result<&str, NoHints>| {
            let cpus = ["a", "b", "c"].into_iter().zip(cpus.iter().copied()).collect();
            let zones: Vec<String> = homes.chars().map(String::from).collect();
            let served = distribute(&cpus, &zones).map(|zones| zones.concat());
            assert_eq!(served, expect.map(str::to_owned), "{cpus:?} {homes}");
        };
        check(&[1, 1, 1], "abc", Ok("abc"));
        check(&[1, 1, 1], "aaa", Ok("abc"));
        check(&[1, 1], "aaaabbb", Ok("aaaabbb"));
        check(&[1, 1], "aaabbbb", Ok("aaabbbb"));
        check(&[3, 1], "aabb", Ok("aaba"));
        check(&[58, 42], "aaaaabbbbb", Ok("aaaaabbbbb"));
        check(&[60, 40], "aaaaabbbbb", Ok("aaaaabbbba"));
        check(&[1, 1, 1], "aaaabbbbcc", Ok("aaaabbbccc"));
        check(&[1, 1], "ac", Ok("ac"));
        check(&[1, 1, 1], "abca", Err(NoHints::Overload(4, 3)));
        check(&[1, 1, 1], "ab", Err(NoHints::TooFewEndpoints(2, 3)));
        check(&[1], "aa", Err(NoHints::NodeInformation));
    }
}
