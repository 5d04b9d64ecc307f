//! The controllers that build a Service's EndpointSlices and (older) Endpoints objects from its selector and pods.
//!
//! This file holds what both have in common: which pods count, on which ports, and which Services a pod's change affects. Services without
//! a selector are never touched, because their owners maintain their endpoints.

mod allocation;
mod endpoints;
mod managed;
mod metrics;
mod mirroring;
mod slices;
mod topology;
mod trigger_time;

use std::collections::BTreeMap;
use std::sync::Arc;

use api_client::{Change, ObjectKey, Summaries, label_pairs};
use k8s_openapi::api::core::v1::{Pod, PodIP, Service, ServicePort};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use crate::context::{Context, Queue, enqueue_on_change};
use crate::support::{
    Batcher, LONG_BATCH, Meta, PodSummary, Selector, Selectors, has_labels, is_ready, is_terminal, node_name,
};

pub(crate) use endpoints::start as start_endpoints;
pub(crate) use mirroring::start as start_mirroring;
pub(crate) use slices::start as start_slices;

/// The label on the EndpointSlices and Endpoints of headless Services, which have no cluster IP.
const HEADLESS: &str = "service.kubernetes.io/headless";

fn selector(service: &Service) -> Option<&BTreeMap<String, String>> {
    let spec = service.spec.as_ref()?;
    spec.selector.as_ref().filter(|_| spec.type_.as_deref() != Some("ExternalName"))
}

fn is_headless(service: &Service) -> bool {
    service.spec.as_ref().and_then(|s| s.cluster_ip.as_deref()) == Some("None")
}

fn publishes_not_ready(service: &Service) -> bool {
    service.spec.as_ref().and_then(|s| s.publish_not_ready_addresses).unwrap_or(false)
}

fn ports(service: &Service) -> &[ServicePort] {
    service.spec.as_ref().and_then(|s| s.ports.as_deref()).unwrap_or_default()
}

/// Returns whether the pod can receive traffic at all, even if only until its connections have drained.
fn belongs(pod: &PodSummary, include_terminating: bool) -> bool {
    !pod.is_terminal && !pod.addresses.is_empty() && (include_terminating || !pod.is_deleting)
}

/// Returns the pod's DNS host name under this Service: its `spec.hostname`, if its `spec.subdomain` is the Service's name.
fn hostname(pod: &PodSummary, service: &Service) -> Option<String> {
    let (name, subdomain) = pod.dns_name.as_deref()?;
    (subdomain == service.name() && !name.is_empty()).then(|| name.clone())
}

/// Resolves the `targetPort` of a Service port to a port number on the pod. Returns `None` if it is a name and the pod has no port of that
/// name.
fn target_port(pod: &PodSummary, port: &ServicePort) -> Option<i32> {
    let name = match &port.target_port {
        None => return Some(port.port),
        Some(IntOrString::Int(number)) => return Some(*number),
        Some(IntOrString::String(name)) => name,
    };
    let protocol = port.protocol.as_deref().unwrap_or("TCP");
    let first = pod.named_ports.partition_point(|p| (&*p.name, &*p.protocol) < (name.as_str(), protocol));
    let found = pod.named_ports.get(first)?;
    (*found.name == **name && *found.protocol == *protocol).then_some(found.number)
}

/// Returns the maximum number of pods for a Service. It is lower for a Service with more ports, because each pod gets its own list of ports
/// while the endpoints are computed.
fn pods_limit(service: &Service) -> usize {
    const PORTS_OF_ALL_PODS: usize = 500_000;
    PORTS_OF_ALL_PODS / ports(service).len().max(1)
}

/// Returns the pods that the Service's selector matches, sorted by name. The list is truncated to the limit from `pods_limit`, which is
/// lower for a Service with more ports.
fn selected_pods(
    pods: &Summaries<PodSummary>,
    service: &Service,
    selector: &BTreeMap<String, String>,
) -> Vec<Arc<PodSummary>> {
    let required = Vec::from_iter(label_pairs(selector));
    let mut selected = pods.select(service.namespace(), &required, |pod| has_labels(selector, &pod.labels));
    selected.truncate(pods_limit(service));
    selected
}

/// Registers the handlers that queue a Service whenever it changes or a pod changes in a way that affects it.
fn route(context: &Context, queue: &Queue) -> Batcher {
    let services = Selectors::<Service>::new(context, |service| match selector(service) {
        Some(labels) => Ok(Selector::of_labels(labels)),
        None => Selector::new(None),
    });
    enqueue_on_change(&context.informer::<Service>(), queue);
    let batcher = Batcher::new(context, queue, LONG_BATCH);
    let keys = batcher.clone();
    context.informer::<Pod>().on_change(move |change| {
        let former = match change {
            Change::Applied { old: Some(old), new } if is_alike(old, new) => return,
            Change::Applied { old, .. } => old.as_ref(),
            Change::Deleted(_) => None,
        };
        let versions = former.into_iter().chain([change.object()]);
        for pod in versions.filter(|pod| addresses(pod) != (None, None)) {
            for service in services.candidates(pod.namespace(), pod.labels()) {
                if selector(&service).is_some_and(|selector| has_labels(selector, pod.labels())) {
                    keys.add(ObjectKey::of(service.as_ref()));
                }
            }
        }
    });
    batcher
}

fn addresses(pod: &Pod) -> (Option<&String>, Option<&Vec<PodIP>>) {
    let status = pod.status.as_ref();
    status.map_or((None, None), |s| (s.pod_ip.as_ref(), s.pod_ips.as_ref()))
}

/// Returns whether two versions of a pod are equivalent for every Service.
fn is_alike(old: &Pod, new: &Pod) -> bool {
    let name = |pod: &Pod| pod.spec.as_ref().map(|s| (s.hostname.clone(), s.subdomain.clone()));
    old.uid() == new.uid()
        && old.labels() == new.labels()
        && addresses(old) == addresses(new)
        && is_ready(old) == is_ready(new)
        && is_terminal(old) == is_terminal(new)
        && old.is_deleting() == new.is_deleting()
        && node_name(old) == node_name(new)
        && name(old) == name(new)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn named_target_port_of_a_service_resolves_to_the_pod_port_with_that_name_and_protocol() {
        let pod: Pod = serde_json::from_value(json!({"spec": {"containers": [{"name": "c", "ports": [
            {"name": "dns", "containerPort": 53, "protocol": "UDP"}, {"name": "web", "containerPort": 8080}]}]}}))
        .expect("a pod");
        let check = |target: serde_json::Value, protocol: &str, expect| {
            let port = serde_json::from_value(json!({"port": 80, "targetPort": target, "protocol": protocol}));
            assert_eq!(target_port(&PodSummary::of(&pod), &port.expect("a port")), expect);
        };
        check(json!("web"), "TCP", Some(8080));
        check(json!("dns"), "UDP", Some(53));
        check(json!("dns"), "TCP", None);
        check(json!(9000), "TCP", Some(9000));
    }
}
