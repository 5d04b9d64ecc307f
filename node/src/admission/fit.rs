//! Whether the pod fits on the node beside the others: resources, node affinity, ports, taints. Pure.

use std::collections::BTreeSet;

use corev1_helpers::{pod_matches_node, pod_tolerates};
use k8s_openapi::api::core::v1::{ContainerPort, Pod, ResourceRequirements};

use super::{Refusal, Situation};
use crate::pod::spec;
use crate::resources::{amount, requested};

pub(super) const AFFINITY: &str = "NodeAffinity";
pub(super) const TAINTS: &str = "TaintToleration";

pub(super) fn check(pod: &Pod, situation: &Situation<'_>) -> Result<(), Refusal> {
    let others = situation.others;
    let pods = i64::try_from(others.len()).unwrap_or(i64::MAX);
    enough("pods", 1, pods, situation)?;
    for name in names(pod) {
        let used = others.iter().map(|other| requested(other, &name));
        let used = used.fold(0, i64::saturating_add);
        enough(&name, requested(pod, &name), used, situation)?;
    }
    let failed = |name: &str, why: &str| {
        let message = format!("Predicate {name} failed: node(s) {why}");
        Err(Refusal::new(name, message))
    };
    if pod
        .spec
        .as_ref()
        .is_some_and(|spec| !pod_matches_node(spec, situation.node))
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
    let taints = situation.node.spec.iter();
    let mut taints = taints.flat_map(|s| s.taints.iter().flatten());
    if taints.any(|taint| taint.effect == "NoExecute" && !pod_tolerates(pod, taint)) {
        return failed(TAINTS, "had taints that the pod didn't tolerate");
    }
    Ok(())
}

/// Resources that the pod asks for: the usual ones first, as the kubelet tells them.
fn names(pod: &Pod) -> Vec<String> {
    const USUAL: [&str; 3] = ["cpu", "memory", "ephemeral-storage"];
    let asked = |resources: Option<&ResourceRequirements>| {
        let requests = resources.and_then(|r| r.requests.clone());
        requests.unwrap_or_default().into_keys()
    };
    let of_pod = asked(pod.spec.as_ref().and_then(|s| s.resources.as_ref()));
    let of_containers = spec::all_containers(pod).flat_map(|c| asked(c.resources.as_ref()));
    let others: BTreeSet<String> = of_pod.chain(of_containers).collect();
    let others = others.into_iter().filter(|n| !USUAL.contains(&n.as_str()));
    USUAL
        .map(str::to_string)
        .into_iter()
        .chain(others)
        .collect()
}

fn enough(name: &str, wanted: i64, used: i64, situation: &Situation<'_>) -> Result<(), Refusal> {
    let told = || {
        let all = situation.node.status.as_ref()?.allocatable.as_ref()?;
        Some(amount(name, all.get(name)?))
    };
    let own = situation.allocatable.get(name).copied();
    // What no node knows belongs to the cluster, and its scheduler has counted it.
    let of_cluster = name.contains('/') && !name.contains("kubernetes.io/");
    let capacity = match own.or_else(told) {
        Some(capacity) => capacity,
        None if of_cluster => return Ok(()),
        None => 0,
    };
    if wanted == 0 || wanted <= capacity.saturating_sub(used) {
        return Ok(());
    }
    let message = format!(
        "Node didn't have enough resource: {name}, requested: {wanted}, used: {used}, capacity: {capacity}"
    );
    Err(Refusal::new(&format!("OutOf{name}"), message))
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
