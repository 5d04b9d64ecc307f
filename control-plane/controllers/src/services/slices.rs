//! EndpointSlices: one or more per Service and address family, of at most a hundred endpoints each.
//!
//! Upstream: `pkg/controller/endpointslice`.

use std::collections::{BTreeMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;

use api_client::{EventRecorder, EventType, Informer, ObjectKey, Summaries};
use dyn_async::dyn_async;
use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::{
    Endpoint, EndpointConditions, EndpointHints, EndpointPort, EndpointSlice, ForNode, ForZone,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use parking_lot::Mutex;

use super::allocation::{Actions, Desired, MAX_ENDPOINTS, allocate};
use super::managed::ManagedSlices;
use super::metrics::{self, SliceMetrics};
use super::topology;
use super::trigger_time::{TriggerTimes, annotate};
use super::{
    HEADLESS, belongs, hostname, is_headless, pods_limit, ports, publishes_not_ready, route, selected_pods, selector,
    target_port,
};
use crate::context::{Context, Controller, Queue};
use crate::error::{Error, Outcome};
use crate::support::{Meta, PodSummary, is_controlled_by, owner_reference};

pub(super) const MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";
pub(super) const SERVICE_NAME: &str = "kubernetes.io/service-name";
const CONTROLLER: &str = "endpointslice-controller.k8s.io";
pub(super) const ZONE: &str = "topology.kubernetes.io/zone";

pub(crate) fn start(context: &Context, queue: &Queue) -> Arc<dyn Controller> {
    let batcher = route(context, queue);
    topology::route_nodes(context, queue);
    Arc::new(EndpointSlices {
        recorder: context.recorder.clone(),
        services: context.informer(),
        pods: context.pod_summaries(),
        nodes: context.informer(),
        slices: ManagedSlices::new::<Service>(context, &batcher, CONTROLLER),
        hinted: Mutex::default(),
        trigger_times: TriggerTimes::default(),
        metrics: SliceMetrics::default(),
    })
}

struct EndpointSlices {
    recorder: EventRecorder,
    services: Informer<Service>,
    pods: Summaries<PodSummary>,
    nodes: Informer<Node>,
    slices: ManagedSlices,
    /// The Services that got topology hints at their last reconciliation.
    hinted: Mutex<HashSet<ObjectKey>>,
    trigger_times: TriggerTimes,
    metrics: SliceMetrics,
}

#[dyn_async]
impl Controller for EndpointSlices {
    async fn reconcile(&self, key: &ObjectKey) -> Outcome {
        let Some(service) = self.services.get(key) else {
            // Its slices are the garbage collector's.
            self.slices.forget(key);
            self.hinted.lock().remove(key);
            self.trigger_times.forget(key);
            self.metrics.forget(key);
            return Ok(());
        };
        let Some(selector) = selector(&service) else {
            self.metrics.forget(key);
            return Ok(());
        };
        let Some(existing) = self.slices.of(key) else {
            return Ok(());
        };
        let pods = selected_pods(&self.pods, &service, selector);
        if pods.len() == pods_limit(&service) {
            let message = format!("With this many ports, only {} pods are endpoints: split the Service", pods.len());
            self.recorder.record(&service, EventType::Warning, "TooManyEndpoints", message);
        }
        let mut skipped = None;
        let mut desired = Vec::new();
        for pod in pods.iter().filter(|pod| belongs(pod, true)) {
            let node = self.nodes.get(&ObjectKey::new("", &*pod.node));
            if node.is_none() && !publishes_not_ready(&service) {
                skipped.get_or_insert(pod);
                continue;
            }
            desired.extend(endpoints_of(&service, pod, node.as_deref()));
        }
        self.add_topology_hints(key, &service, &mut desired);
        self.metrics.sync(key, &desired, &existing);
        let mut actions = plan(&service, desired, existing);
        let trigger_time = self.trigger_times.observe(&service, &pods);
        for slice in actions.create.iter_mut().chain(&mut actions.update) {
            annotate(&mut slice.metadata, trigger_time);
        }
        metrics::count(&actions);
        let error = match (self.slices.write(key, actions).await, skipped) {
            (Ok(()), None) => return Ok(()),
            (Err(error), _) if error.is_routine() => return Err(error),
            (Err(error), _) => error,
            (Ok(()), Some(pod)) => {
                Error::NotReady(format!("skipping Pod {} for Service {key}: Node {} Not Found", pod.name(), pod.node))
            }
        };
        let message = format!("Error updating Endpoint Slices for Service {key}: {error}");
        let reason = "FailedToUpdateEndpointSlices";
        self.recorder.record(&service, EventType::Warning, reason, message);
        Err(error)
    }
}

impl EndpointSlices {
    /// Adds topology hints to the endpoints, and records an Event when hints are enabled or disabled.
    fn add_topology_hints(&self, key: &ObjectKey, service: &Arc<Service>, desired: &mut [Desired]) {
        const DISABLED: &str = "TopologyAwareHintsDisabled";
        for address_type in address_types(service) {
            let record = |event_type, reason, what: &dyn std::fmt::Display| {
                let message = format!("{what}, addressType: {address_type}");
                self.recorder.record(service, event_type, reason, message);
            };
            if !topology::is_auto(service) {
                if self.hinted.lock().remove(key) {
                    let what = "Topology Aware Hints has been disabled";
                    record(EventType::Warning, DISABLED, &what);
                }
                return;
            }
            let family = desired.iter_mut().filter(|d| d.address_type == address_type);
            let endpoints = family.map(|d| &mut d.endpoint).collect();
            if let Err(why) = topology::add_hints(&self.nodes.list(), endpoints) {
                self.hinted.lock().remove(key);
                record(EventType::Warning, DISABLED, &why);
            } else if self.hinted.lock().insert(key.clone()) {
                let what = "Topology Aware Hints has been enabled";
                record(EventType::Normal, "TopologyAwareHintsEnabled", &what);
            }
        }
    }
}

/// Plans the writes of a Service's slices. A slice that is being deleted no longer counts, and a slice of an earlier Service of the same
/// name is replaced. A Service that is being deleted keeps its slices up to date, and gets no new ones.
fn plan(service: &Service, desired: Vec<Desired>, existing: Vec<EndpointSlice>) -> Actions {
    let living = existing.into_iter().filter(|slice| !slice.is_deleting());
    let (own, foreign): (Vec<_>, Vec<_>) = living.partition(|slice| is_controlled_by(slice, service));
    let families = address_types(service);
    let mut actions = allocate(&template(service), &families, desired, own, MAX_ENDPOINTS);
    actions.delete.extend(foreign);
    if service.is_deleting() {
        actions.create.clear();
    }
    actions
}

/// Returns a new EndpointSlice for the Service, with its metadata filled in but without endpoints.
fn template(service: &Service) -> EndpointSlice {
    let mut labels: BTreeMap<String, String> = service.labels().clone();
    labels.remove(HEADLESS);
    if is_headless(service) {
        labels.insert(HEADLESS.into(), String::new());
    }
    labels.insert(SERVICE_NAME.into(), service.name().into());
    labels.insert(MANAGED_BY.into(), CONTROLLER.into());
    EndpointSlice {
        metadata: ObjectMeta {
            generate_name: Some(format!("{}-", service.name())),
            namespace: service.metadata.namespace.clone(),
            owner_references: Some(vec![owner_reference(service)]),
            labels: Some(labels),
            ..ObjectMeta::default()
        },
        address_type: String::new(),
        endpoints: Some(Vec::new()),
        ports: None,
    }
}

/// Returns the Service's address types: `IPv4`, `IPv6` or both.
fn address_types(service: &Service) -> Vec<String> {
    let spec = service.spec.as_ref();
    let families = spec.and_then(|s| s.ip_families.clone()).unwrap_or_default();
    if !families.is_empty() {
        return families;
    }
    match spec.and_then(|s| s.cluster_ip.as_deref()).and_then(|ip| ip.parse::<IpAddr>().ok()) {
        Some(address) => vec![family(address).to_owned()],
        None => vec!["IPv4".to_owned(), "IPv6".to_owned()],
    }
}

fn family(address: IpAddr) -> &'static str {
    if address.is_ipv4() { "IPv4" } else { "IPv6" }
}

/// Returns one endpoint per address family of the pod, with the Service's ports resolved for that pod.
fn endpoints_of(service: &Service, pod: &PodSummary, node: Option<&Node>) -> Vec<Desired> {
    let ports: Vec<EndpointPort> = ports(service)
        .iter()
        .filter_map(|port| {
            Some(EndpointPort {
                name: Some(port.name.clone().unwrap_or_default()),
                port: Some(target_port(pod, port)?),
                protocol: Some(port.protocol.clone().unwrap_or_else(|| "TCP".into())),
                app_protocol: port.app_protocol.clone(),
            })
        })
        .collect();
    let mut by_family: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for &address in &pod.addresses {
        by_family.entry(family(address)).or_default().push(address.to_string());
    }
    let families = by_family.into_iter();
    families
        .map(|(address_type, addresses)| Desired {
            address_type: address_type.into(),
            ports: ports.clone(),
            endpoint: endpoint(service, pod, node, addresses),
        })
        .collect()
}

fn endpoint(service: &Service, pod: &PodSummary, node: Option<&Node>, addresses: Vec<String>) -> Endpoint {
    let (serving, terminating) = (pod.readiness.is_ready, pod.is_deleting);
    let ready = publishes_not_ready(service) || (serving && !terminating);
    let zone = node.and_then(|node| node.labels().get(ZONE)).filter(|zone| !zone.is_empty()).cloned();
    let node_name = Some(pod.node.to_string()).filter(|name| !name.is_empty());
    Endpoint {
        addresses,
        conditions: Some(EndpointConditions {
            ready: Some(ready),
            serving: Some(serving),
            terminating: Some(terminating),
        }),
        hints: (ready && !topology::is_auto(service))
            .then(|| hints(service, zone.as_deref(), node_name.as_deref()))
            .flatten(),
        hostname: hostname(pod, service),
        node_name,
        target_ref: Some(pod.reference()),
        zone,
        deprecated_topology: None,
    }
}

/// Returns an endpoint's zone and node hints, if the Service prefers nearby endpoints.
fn hints(service: &Service, zone: Option<&str>, node: Option<&str>) -> Option<EndpointHints> {
    let distribution = service.spec.as_ref()?.traffic_distribution.as_deref()?;
    let zones = || zone.map(|name| vec![ForZone { name: name.into() }]);
    match distribution {
        "PreferClose" | "PreferSameZone" => {
            zones().map(|zones| EndpointHints { for_zones: Some(zones), for_nodes: None })
        }
        "PreferSameNode" => {
            let nodes = node.map(|name| vec![ForNode { name: name.into() }]);
            (nodes.is_some() || zone.is_some()).then(|| EndpointHints { for_nodes: nodes, for_zones: zones() })
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::core::v1::Pod;
    use serde_json::json;

    fn text(publish: bool, ready: bool, terminating: bool) -> String {
        let service: Service = serde_json::from_value(json!({
            "metadata": {"name": "web", "namespace": "ns", "uid": "s"},
            "spec": {"publishNotReadyAddresses": publish, "ports": [{"port": 80, "targetPort": "web"}],
                "trafficDistribution": "PreferClose"},
        }))
        .expect("a service");
        let mut pod: Pod = serde_json::from_value(json!({
            "metadata": {"name": "a", "namespace": "ns", "uid": "p"},
            "spec": {"nodeName": "n", "hostname": "h", "subdomain": "web",
                "containers": [{"name": "c", "ports": [{"name": "web", "containerPort": 8080}]}]},
            "status": {"podIPs": [{"ip": "10.0.0.1"}, {"ip": "fd00::1"}],
                "conditions": [{"type": "Ready", "status": if ready { "True" } else { "False" }}]},
        }))
        .expect("a pod");
        if terminating {
            pod.metadata.deletion_timestamp = Some(k8s_openapi::apimachinery::pkg::apis::meta::v1::Time::from(
                k8s_openapi::jiff::Timestamp::UNIX_EPOCH,
            ));
        }
        let node: Node = serde_json::from_value(json!({"metadata": {"labels": {ZONE: "z1"}}})).expect("a node");
        let all = endpoints_of(&service, &PodSummary::of(&pod), Some(&node));
        let line = |d: &Desired| {
            let conditions = d.endpoint.conditions.as_ref().expect("conditions");
            let flag = |value: Option<bool>| if value == Some(true) { "1" } else { "0" };
            format!(
                "{} {}:{} {}{}{} {} {} hints={}",
                d.address_type,
                d.endpoint.addresses[0],
                d.ports[0].port.expect("a port"),
                flag(conditions.ready),
                flag(conditions.serving),
                flag(conditions.terminating),
                d.endpoint.zone.as_deref().unwrap_or("-"),
                d.endpoint.hostname.as_deref().unwrap_or("-"),
                d.endpoint.hints.is_some(),
            )
        };
        all.iter().map(line).collect::<Vec<_>>().join("\n")
    }

    #[test]
    fn slice_endpoints_carry_their_conditions_zone_and_hostname() {
        assert_eq!(
            text(false, true, false),
            "IPv4 10.0.0.1:8080 110 z1 h hints=true\nIPv6 fd00::1:8080 110 z1 h hints=true"
        );
        assert!(text(false, true, true).starts_with("IPv4 10.0.0.1:8080 011 z1 h hints=false"));
        assert!(text(false, false, false).starts_with("IPv4 10.0.0.1:8080 000"));
        assert!(text(true, false, true).starts_with("IPv4 10.0.0.1:8080 101"));
    }

    #[test]
    fn service_updates_only_its_own_endpoint_slices_that_are_not_terminating() {
        let service = |uid: &str, deleted: Option<&str>| -> Service {
            let metadata = json!({"name": "web", "uid": uid, "deletionTimestamp": deleted});
            let service = json!({"metadata": metadata, "spec": {"ipFamilies": ["IPv4"]}});
            serde_json::from_value(service).expect("a Service")
        };
        let desired = |address: &str| {
            let pod = json!({"status": {"podIP": address}});
            let pod = PodSummary::of(&serde_json::from_value(pod).expect("a pod"));
            endpoints_of(&service("s", None), &pod, None)
        };
        let deleted = Some("2026-01-01T00:00:00Z");
        let own = plan(&service("s", None), desired("10.0.0.1"), Vec::new()).create;
        let mut terminating = own.clone();
        terminating[0].metadata.deletion_timestamp = service("s", deleted).metadata.deletion_timestamp;
        // The numbers of creations, updates and deletions after the pod has changed.
        for (what, service, existing, expected) in [
            ("its own", service("s", None), &own[..], (0, 1, 0)),
            ("terminating", service("s", None), &terminating, (1, 0, 0)),
            ("a former Service's", service("new", None), &own, (1, 0, 1)),
            ("a deleted Service's", service("s", deleted), &own, (0, 1, 0)),
            ("none of a deleted Service", service("s", deleted), &[], (0, 0, 0)),
        ] {
            let actions = plan(&service, desired("10.0.0.2"), existing.to_vec());
            let found = (actions.create.len(), actions.update.len(), actions.delete.len());
            assert_eq!(found, expected, "{what}");
        }
    }
}
