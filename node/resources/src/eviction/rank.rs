//! Chooses the pod to evict when the node is short of a resource, and builds the eviction's message. It does no I/O.
//!
//! Upstream: `pkg/kubelet/eviction/helpers.go`.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use node_core::requirements::{amount, request, requested};
use node_core::spec;
use node_core::thresholds::{Resource, quantity};

use super::rules::{Kind, Shortage};

/// A candidate for eviction: a pod, with its usage of the scarce resource.
#[derive(Debug, Clone)]
pub(super) struct Candidate {
    pub(super) pod: Arc<Pod>,
    pub(super) used: u64,
    /// How much of the scarce resource each of the pod's containers uses, keyed by container name. Containers whose usage is unknown are
    /// missing.
    pub(super) containers: BTreeMap<String, u64>,
}

impl Candidate {
    pub(super) fn new(pod: Arc<Pod>, used: u64) -> Candidate {
        Candidate { pod, used, containers: BTreeMap::new() }
    }
}

/// Returns the amount of `resource` below which a pod's usage is too small to matter for eviction.
pub(super) fn negligible(resource: Resource) -> u64 {
    match resource {
        Resource::Memory | Resource::Disk => 1 << 20,
        Resource::Inodes | Resource::Processes => 100,
    }
}

/// Chooses the pod to evict: pods that use more than they request come first, then those of lower priority, then the pod that is furthest
/// above its request. Critical and static pods are never chosen.
pub(super) fn victim(shortage: &Shortage, candidates: Vec<Candidate>) -> Option<Candidate> {
    let resource = shortage.signal.resource();
    let is_spared = |candidate: &Candidate| {
        spec::is_critical(&candidate.pod) || shortage.kind == Kind::Store && candidate.used < negligible(resource)
    };
    let rank = |Candidate { pod, used, .. }: &Candidate| {
        let excess = i128::from(*used) - i128::from(requested(pod, resource.name()));
        let is_within_request = excess <= 0 && resource != Resource::Processes;
        let priority = pod.spec.as_ref().and_then(|spec| spec.priority);
        (is_within_request, priority.unwrap_or(0), Reverse(excess))
    };
    let candidates = candidates.into_iter().filter(|c| !is_spared(c));
    candidates.min_by_key(rank)
}

/// Explains the eviction of `victim`. Returns the message for the pod's status and Event, and the annotations for the Event.
pub(super) fn explain(shortage: &Shortage, victim: &Candidate) -> (String, BTreeMap<String, String>) {
    let resource = shortage.signal.resource();
    let (name, show) = (resource.name(), |units| quantity(resource, units));
    let mut message = format!(
        "The node was low on resource: {name}. Threshold quantity: {}, available: {}. ",
        show(shortage.threshold),
        show(shortage.available)
    );
    let mut blame = |who: String, used: u64, request: &str| {
        message += &format!("{who} was using {}, request is {request}, has larger consumption of {name}. ", show(used));
    };
    let mut annotations = vec![("starved_resource", name.to_owned())];
    let pod = &victim.pod;
    let of_pod = pod.spec.as_ref().and_then(|spec| spec.resources.as_ref());
    if let Some(request) = of_pod.and_then(|own| own.requests.as_ref()?.get(name)) {
        blame(format!("Pod {}", spec::name(pod)), victim.used, &request.0);
        annotations.push(("offending_pod", spec::name(pod).to_owned()));
        annotations.push(("offending_pod_usage", show(victim.used)));
    }
    let (mut names, mut usages) = (Vec::new(), Vec::new());
    for container in spec::all_containers(pod).filter(|_| resource != Resource::Inodes) {
        let used = victim.containers.get(&container.name).copied().unwrap_or(0);
        let request = request(container, name);
        let units = request.as_ref().map_or(0, |q| amount(name, q));
        if i128::from(used) > i128::from(units) {
            let request = request.as_ref().map_or("0", |q| q.0.as_str());
            blame(format!("Container {}", container.name), used, request);
            names.push(container.name.as_str());
            usages.push(show(used));
        }
    }
    annotations.push(("offending_containers", names.join(",")));
    annotations.push(("offending_containers_usage", usages.join(",")));
    let annotations = annotations.into_iter().map(|(k, v)| (k.to_owned(), v));
    (message, annotations.collect())
}
