//! Checks whether a pod fits on the node together with the other pods, by its resources, node affinity, host ports and tolerated taints. It
//! does no I/O.
//!
//! Upstream: `pkg/kubelet/lifecycle/predicate.go`.

use std::collections::BTreeSet;

use corev1_helpers::{is_extended_resource_name, pod_matches_node, pod_tolerates};
use k8s_openapi::api::core::v1::{ContainerPort, Pod, ResourceRequirements};
use node_core::requirements::{amount, requested};
use node_core::spec;
use node_resources::devices::is_backed_by_dra;

use super::{AdmitAttributes, Rejection};

pub(super) const AFFINITY: &str = "NodeAffinity";
pub(super) const TAINTS: &str = "TaintToleration";

pub(super) fn check(pod: &Pod, attributes: &AdmitAttributes<'_>) -> Result<(), Rejection> {
    let others = attributes.others;
    if !spec::is_critical(pod)
        && let Some(short) = shortfalls(pod, attributes).next()
    {
        let message = format!(
            "Node didn't have enough resource: {}, requested: {}, used: {}, capacity: {}",
            short.name, short.requested, short.used, short.capacity
        );
        return Err(Rejection::new(&format!("OutOf{}", short.name), message));
    }
    let failed = |name: &str, why: &str| {
        let message = format!("Predicate {name} failed: node(s) {why}");
        Err(Rejection::new(name, message))
    };
    // A static pod may come before the Node, and its labels, are known.
    let is_known = attributes.node.metadata.name.is_some();
    let matches = |spec| pod_matches_node(spec, attributes.node);
    if is_known && !pod.spec.as_ref().is_none_or(matches) {
        return failed(AFFINITY, "didn't match Pod's node affinity/selector");
    }
    let taken: Vec<&ContainerPort> = others.iter().flat_map(|other| host_ports(other)).collect();
    if host_ports(pod).any(|port| taken.iter().any(|other| collide(port, other))) {
        return failed("NodePorts", "didn't have free ports for the requested pod ports");
    }
    let taints = attributes.node.spec.iter();
    let mut taints = taints.flat_map(|s| s.taints.iter().flatten());
    let is_tainted = taints.any(|taint| taint.effect == "NoExecute" && !pod_tolerates(pod, taint));
    if is_tainted && !spec::is_static(pod) {
        return failed(TAINTS, "had taints that the pod didn't tolerate");
    }
    Ok(())
}

/// Returns the names of the resources to check for a pod: the standard resources first, in the kubelet's order, then the others that it
/// requests.
fn names(pod: &Pod) -> Vec<String> {
    const STANDARD_RESOURCES: [&str; 3] = ["cpu", "memory", "ephemeral-storage"];
    let asked = |resources: Option<&ResourceRequirements>| {
        let requests = resources.and_then(|r| r.requests.clone());
        requests.unwrap_or_default().into_keys()
    };
    let of_pod = asked(pod.spec.as_ref().and_then(|s| s.resources.as_ref()));
    let of_containers = spec::all_containers(pod).flat_map(|c| asked(c.resources.as_ref()));
    let others: BTreeSet<String> = of_pod.chain(of_containers).collect();
    let others = others.into_iter().filter(|n| !STANDARD_RESOURCES.contains(&n.as_str()));
    STANDARD_RESOURCES.map(str::to_string).into_iter().chain(others).collect()
}

/// A resource of which the node has too little.
pub(super) struct Shortfall {
    pub(super) name: String,
    pub(super) requested: i64,
    pub(super) used: i64,
    pub(super) capacity: i64,
}

/// Returns the amount of the node's resource `name` that a pod uses.
pub(super) fn share(pod: &Pod, name: &str) -> i64 {
    match name {
        "pods" => 1,
        _ if is_backed_by_dra(pod, name) => 0,
        _ => requested(pod, name),
    }
}

/// Returns the resources of which the node has too little for the pod, in the kubelet's order.
pub(super) fn shortfalls(pod: &Pod, attributes: &AdmitAttributes<'_>) -> impl Iterator<Item = Shortfall> {
    let names = ["pods".to_owned()].into_iter().chain(names(pod));
    names.filter_map(move |name| {
        let used = attributes.others.iter().map(|other| share(other, &name));
        let used = used.fold(0, i64::saturating_add);
        let (requested, capacity) = (share(pod, &name), capacity(&name, attributes)?);
        (requested > 0 && requested > capacity.saturating_sub(used)).then_some(Shortfall {
            name,
            requested,
            used,
            capacity,
        })
    })
}

/// Returns the node's capacity of the resource `name`, or `None` if the node does not account for that resource.
fn capacity(name: &str, attributes: &AdmitAttributes<'_>) -> Option<i64> {
    if let Some(devices) = attributes.devices.get(name) {
        // Without its plugin, the pod waits for it.
        let healthy = i64::try_from(devices.healthy).unwrap_or(i64::MAX);
        return devices.registered.then_some(healthy);
    }
    let of_object = || {
        let all = attributes.node.status.as_ref()?.allocatable.as_ref()?;
        Some(amount(name, all.get(name)?))
    };
    let own = attributes.allocatable.get(name).copied();
    // What no node knows belongs to the cluster, and its scheduler has counted it.
    let of_cluster = is_extended_resource_name(name);
    own.or_else(of_object).or((!of_cluster).then_some(0))
}

fn host_ports(pod: &Pod) -> impl Iterator<Item = &ContainerPort> {
    pod.spec.iter().flat_map(corev1_helpers::host_ports).map(|(_, port)| port)
}

fn collide(a: &ContainerPort, b: &ContainerPort) -> bool {
    let protocol = |p: &ContainerPort| p.protocol.clone().unwrap_or_else(|| "TCP".into());
    let any = |ip: &str| ip.is_empty() || ip == "0.0.0.0";
    let ip = |p: &ContainerPort| p.host_ip.clone().unwrap_or_default();
    a.host_port == b.host_port && protocol(a) == protocol(b) && (any(&ip(a)) || any(&ip(b)) || ip(a) == ip(b))
}
