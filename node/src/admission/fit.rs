//! Whether the pod fits on the node beside the others: resources, node affinity, ports, taints. Pure.
//!
//! Upstream: `pkg/kubelet/lifecycle/predicate.go`.

use std::collections::BTreeSet;

use corev1_helpers::{pod_matches_node, pod_tolerates};
use k8s_openapi::api::core::v1::{ContainerPort, Pod, ResourceRequirements};

use super::{AdmitAttributes, Rejection};
use crate::pod::spec;
use crate::resources::{amount, requested};

pub(super) const AFFINITY: &str = "NodeAffinity";
pub(super) const TAINTS: &str = "TaintToleration";

pub(super) fn check(pod: &Pod, attributes: &AdmitAttributes<'_>) -> Result<(), Rejection> {
    let others = attributes.others;
    let pods = i64::try_from(others.len()).unwrap_or(i64::MAX);
    check_resource("pods", 1, pods, attributes)?;
    for name in names(pod) {
        let used = others.iter().map(|other| requested(other, &name));
        let used = used.fold(0, i64::saturating_add);
        check_resource(&name, requested(pod, &name), used, attributes)?;
    }
    let failed = |name: &str, why: &str| {
        let message = format!("Predicate {name} failed: node(s) {why}");
        Err(Rejection::new(name, message))
    };
    if pod
        .spec
        .as_ref()
        .is_some_and(|spec| !pod_matches_node(spec, attributes.node))
    {
        return failed(AFFINITY, "didn't match Pod's node affinity/selector");
    }
    let taken: Vec<&ContainerPort> = others.iter().flat_map(|other| host_ports(other)).collect();
    if host_ports(pod).any(|port| taken.iter().any(|other| collide(port, other))) {
        return failed(
            "NodePorts",
            "didn't have free ports for the requested pod ports",
        );
    }
    let taints = attributes.node.spec.iter();
    let mut taints = taints.flat_map(|s| s.taints.iter().flatten());
    if taints.any(|taint| taint.effect == "NoExecute" && !pod_tolerates(pod, taint)) {
        return failed(TAINTS, "had taints that the pod didn't tolerate");
    }
    Ok(())
}

/// Resources that the pod asks for: the usual ones first, in the kubelet's order.
fn names(pod: &Pod) -> Vec<String> {
    const STANDARD_RESOURCES: [&str; 3] = ["cpu", "memory", "ephemeral-storage"];
    let asked = |resources: Option<&ResourceRequirements>| {
        let requests = resources.and_then(|r| r.requests.clone());
        requests.unwrap_or_default().into_keys()
    };
    let of_pod = asked(pod.spec.as_ref().and_then(|s| s.resources.as_ref()));
    let of_containers = spec::all_containers(pod).flat_map(|c| asked(c.resources.as_ref()));
    let others: BTreeSet<String> = of_pod.chain(of_containers).collect();
    let others = others
        .into_iter()
        .filter(|n| !STANDARD_RESOURCES.contains(&n.as_str()));
    STANDARD_RESOURCES
        .map(str::to_string)
        .into_iter()
        .chain(others)
        .collect()
}

fn check_resource(
    name: &str,
    requested: i64,
    used: i64,
    attributes: &AdmitAttributes<'_>,
) -> Result<(), Rejection> {
    let order = || {
        let all = attributes.node.status.as_ref()?.allocatable.as_ref()?;
        Some(amount(name, all.get(name)?))
    };
    let own = attributes.allocatable.get(name).copied();
    // What no node knows belongs to the cluster, and its scheduler has counted it.
    let of_cluster = name.contains('/') && !name.contains("kubernetes.io/");
    let capacity = match own.or_else(order) {
        Some(capacity) => capacity,
        None if of_cluster => return Ok(()),
        None => 0,
    };
    if requested == 0 || requested <= capacity.saturating_sub(used) {
        return Ok(());
    }
    let message = format!(
        "Node didn't have enough resource: {name}, requested: {requested}, used: {used}, capacity: {capacity}"
    );
    Err(Rejection::new(&format!("OutOf{name}"), message))
}

/// Ports of the node that the pod has as long as it runs.
fn host_ports(pod: &Pod) -> impl Iterator<Item = &ContainerPort> {
    let sidecars = spec::init_containers(pod)
        .iter()
        .filter(|c| spec::is_sidecar(c));
    let all = sidecars.chain(spec::containers(pod));
    all.flat_map(|c| c.ports.iter().flatten())
        .filter(|p| p.host_port.is_some_and(|port| port > 0))
}

fn collide(a: &ContainerPort, b: &ContainerPort) -> bool {
    let protocol = |p: &ContainerPort| p.protocol.clone().unwrap_or_else(|| "TCP".into());
    let any = |ip: &str| ip.is_empty() || ip == "0.0.0.0";
    let ip = |p: &ContainerPort| p.host_ip.clone().unwrap_or_default();
    a.host_port == b.host_port
        && protocol(a) == protocol(b)
        && (any(&ip(a)) || any(&ip(b)) || ip(a) == ip(b))
}
