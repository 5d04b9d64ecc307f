//! Mirrors Endpoints that somebody made by hand (for a Service without a selector) into endpoint slices, which is what
//! service proxies read.
//!
//! Upstream: `pkg/controller/endpointslicemirroring`.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use api_client::{EventRecorder, EventType, Informer, ObjectKey};
use dyn_async::dyn_async;
use k8s_openapi::api::core::v1::{EndpointAddress, EndpointSubset, Endpoints, Service};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointConditions, EndpointPort, EndpointSlice};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::allocation::{Actions, Desired, allocate};
use super::managed::ManagedSlices;
use super::slices::{MANAGED_BY, SERVICE_NAME};
use crate::context::{Context, Controller, Queue, enqueue_on_change};
use crate::error::Outcome;
use crate::support::{Batcher, Meta, SHORT_BATCH, owner_reference};

const CONTROLLER: &str = "endpointslicemirroring-controller.k8s.io";
const SKIP: &str = "endpointslice.kubernetes.io/skip-mirror";
const LEADER_ELECTION: &str = "control-plane.alpha.kubernetes.io/leader";
/// The annotations that describe the Endpoints object itself, and are therefore not copied to its slices.
const NOT_COPIED: [&str; 2] = ["kubectl.kubernetes.io/last-applied-configuration", super::trigger_time::TRIGGER_TIME];
/// The maximum number of addresses of one subset that are mirrored, which is also the capacity of one slice.
const MAX_ADDRESSES: usize = 1000;

/// Starts the mirroring controller. Its queue holds the keys of Services, which equal the keys of their Endpoints.
pub(crate) fn start(context: &Context, queue: &Queue) -> Arc<dyn Controller> {
    let (services, endpoints) = (context.informer::<Service>(), context.informer::<Endpoints>());
    enqueue_on_change(&services, queue);
    enqueue_on_change(&endpoints, queue);
    let batcher = Batcher::new(context, queue, SHORT_BATCH);
    Arc::new(Mirroring {
        recorder: context.recorder.clone(),
        services,
        endpoints,
        slices: ManagedSlices::new::<Endpoints>(context, &batcher, CONTROLLER),
    })
}

struct Mirroring {
    recorder: EventRecorder,
    services: Informer<Service>,
    endpoints: Informer<Endpoints>,
    slices: ManagedSlices,
}

#[dyn_async]
impl Controller for Mirroring {
    async fn reconcile(&self, key: &ObjectKey) -> Outcome {
        let Some(existing) = self.slices.of(key) else {
            return Ok(());
        };
        let actions = match (self.services.get(key), self.endpoints.get(key)) {
            (Some(service), Some(endpoints)) if is_mirrored(&service, &endpoints) => {
                let (actions, skipped) = plan(&endpoints, existing);
                if skipped > 0 {
                    let message = format!(
                        "A max of {MAX_ADDRESSES} addresses can be mirrored to EndpointSlices per Endpoints subset. \
                         {skipped} addresses were skipped"
                    );
                    let reason = "TooManyAddressesToMirror";
                    self.recorder.record(&endpoints, EventType::Warning, reason, message);
                }
                actions
            }
            _ => Actions { delete: existing, ..Actions::default() },
        };
        self.slices.write(key, actions).await
    }
}

fn is_mirrored(service: &Service, endpoints: &Endpoints) -> bool {
    let selects = service.spec.as_ref().is_some_and(|s| s.selector.is_some());
    let skipped = endpoints.labels().get(SKIP).is_some_and(|value| value == "true");
    // The API server keeps its own service's slice itself.
    let own = service.namespace() == "default" && service.name() == "kubernetes";
    !selects && !skipped && !own && endpoints.annotation(LEADER_ELECTION).is_none()
}

/// Returns the slice writes that mirror the Endpoints, and the number of addresses that exceed the limit.
fn plan(endpoints: &Endpoints, existing: Vec<EndpointSlice>) -> (Actions, usize) {
    let (desired, skipped) = mirrored(endpoints.subsets.as_deref().unwrap_or_default());
    let mut families: Vec<String> = desired.iter().map(|d| d.address_type.clone()).collect();
    families.sort_unstable();
    families.dedup();
    let template = template(endpoints);
    let mut actions = allocate(&template, &families, desired, existing, MAX_ADDRESSES);
    // A deletion in the foreground waits until no slice is left.
    if endpoints.is_deleting() {
        actions.create.clear();
    }
    (actions, skipped)
}

fn template(endpoints: &Endpoints) -> EndpointSlice {
    let mut labels: BTreeMap<String, String> = endpoints.labels().clone();
    labels.insert(SERVICE_NAME.into(), endpoints.name().into());
    labels.insert(MANAGED_BY.into(), CONTROLLER.into());
    let mut annotations = endpoints.metadata.annotations.clone().unwrap_or_default();
    annotations.retain(|key, _| !NOT_COPIED.contains(&key.as_str()));
    EndpointSlice {
        metadata: ObjectMeta {
            generate_name: Some(format!("{}-", endpoints.name())),
            namespace: endpoints.metadata.namespace.clone(),
            owner_references: Some(vec![owner_reference(endpoints)]),
            labels: Some(labels),
            annotations: Some(annotations),
            ..ObjectMeta::default()
        },
        address_type: String::new(),
        endpoints: Some(Vec::new()),
        ports: None,
    }
}

/// Converts the `subsets` of an Endpoints object to EndpointSlice endpoints. Also returns how many addresses were left out because of the
/// size limit, which drops unready addresses first. Each address appears once for each of its ports, however many subsets name it. Ports
/// with the same addresses share slices.
///
/// Upstream: `RepackSubsets`.
fn mirrored(subsets: &[EndpointSubset]) -> (Vec<Desired>, usize) {
    // Addresses are numbered by their first mention. A subset without ports has the port `None`.
    let (mut addresses, mut numbers) = (Vec::new(), BTreeMap::new());
    let mut readiness: BTreeMap<_, BTreeMap<usize, bool>> = BTreeMap::new();
    for subset in subsets {
        let ports = subset.ports.iter().flatten();
        let mut ports: Vec<_> = ports.map(|p| Some((&p.name, p.port, &p.protocol, &p.app_protocol))).collect();
        if ports.is_empty() {
            ports.push(None);
        }
        let ready = subset.addresses.iter().flatten().map(|address| (address, true));
        let other = subset.not_ready_addresses.iter().flatten().map(|address| (address, false));
        for (address, is_ready) in ready.chain(other) {
            let uid = address.target_ref.as_ref().and_then(|target| target.uid.as_ref());
            let number = *numbers.entry((&address.ip, uid)).or_insert_with(|| {
                addresses.push(address);
                addresses.len() - 1
            });
            for port in &ports {
                *readiness.entry(*port).or_default().entry(number).or_insert(true) &= is_ready;
            }
        }
    }
    let mut ports_of: BTreeMap<_, Vec<EndpointPort>> = BTreeMap::new();
    for (port, members) in readiness {
        let port = port.map(|(name, port, protocol, app_protocol)| EndpointPort {
            name: Some(name.clone().unwrap_or_default()),
            port: Some(port),
            protocol: Some(protocol.clone().unwrap_or_else(|| "TCP".into())),
            app_protocol: app_protocol.clone(),
        });
        ports_of.entry(members).or_default().extend(port);
    }
    let (mut all, mut skipped) = (Vec::new(), 0);
    for (members, ports) in ports_of {
        let mut members = Vec::from_iter(members);
        members.sort_by_key(|(_, is_ready)| !is_ready);
        skipped += members.len().saturating_sub(MAX_ADDRESSES);
        let kept = members.into_iter().take(MAX_ADDRESSES);
        all.extend(kept.filter_map(|(at, ready)| desired(addresses[at], ready, &ports)));
    }
    (all, skipped)
}

/// Converts an Endpoints address to a slice endpoint. Returns `None` if its IP is invalid.
fn desired(address: &EndpointAddress, ready: bool, ports: &[EndpointPort]) -> Option<Desired> {
    let ip: IpAddr = address.ip.parse().ok()?;
    Some(Desired {
        address_type: if ip.is_ipv4() { "IPv4" } else { "IPv6" }.into(),
        ports: ports.to_vec(),
        endpoint: Endpoint {
            addresses: vec![ip.to_string()],
            conditions: Some(EndpointConditions { ready: Some(ready), ..EndpointConditions::default() }),
            hostname: address.hostname.clone(),
            node_name: address.node_name.clone(),
            target_ref: address.target_ref.clone(),
            ..Endpoint::default()
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn endpoints_of_a_service_without_a_selector_are_mirrored_to_endpoint_slices() {
        let service = |selector: serde_json::Value| -> Service {
            let value = json!({"metadata": {"name": "db", "namespace": "ns"}, "spec": {"selector": selector}});
            serde_json::from_value(value).expect("a service")
        };
        let endpoints: Endpoints = serde_json::from_value(json!({"metadata": {"name": "db", "namespace": "ns", "uid": "e"},
            "subsets": [{"addresses": [{"ip": "10.0.0.1"}, {"ip": "fd00::1"}], "notReadyAddresses": [{"ip": "10.0.0.2"}],
                "ports": [{"port": 5432}]}]}))
        .expect("endpoints");
        assert!(is_mirrored(&service(json!(null)), &endpoints));
        assert!(!is_mirrored(&service(json!({"app": "db"})), &endpoints));
        let (actions, _) = plan(&endpoints, Vec::new());
        let text: Vec<String> = actions
            .create
            .iter()
            .map(|slice| {
                let all = slice.endpoints.iter().flatten();
                let ready = all.map(|e| (e.addresses[0].clone(), e.conditions.as_ref().and_then(|c| c.ready)));
                format!("{} {:?}", slice.address_type, ready.collect::<Vec<_>>())
            })
            .collect();
        assert_eq!(
            text,
            [r#"IPv4 [("10.0.0.1", Some(true)), ("10.0.0.2", Some(false))]"#, r#"IPv6 [("fd00::1", Some(true))]"#]
        );
        let none = Endpoints { subsets: None, ..endpoints };
        assert_eq!(plan(&none, actions.create.clone()).0.delete.len(), 2);
    }

    #[test]
    fn address_in_two_subsets_of_an_endpoints_object_is_mirrored_to_endpoint_slices_only_once() {
        let (a, b) = (serde_json::json!({"ip": "192.0.2.1"}), serde_json::json!({"ip": "192.0.2.2"}));
        let subsets = serde_json::json!([
            {"addresses": [a, b], "ports": [{"name": "x", "port": 1}]},
            {"addresses": [a], "notReadyAddresses": [b], "ports": [{"name": "x", "port": 1}, {"name": "y", "port": 2}]},
        ]);
        let subsets: Vec<EndpointSubset> = serde_json::from_value(subsets).expect("subsets");
        let show = |d: &Desired| (d.endpoint.conditions.as_ref().and_then(|c| c.ready), d.ports.len());
        let found: Vec<_> = mirrored(&subsets).0.iter().map(show).collect();
        assert_eq!(found, [(Some(true), 2), (Some(false), 2)]);
    }

    fn endpoints(metadata: serde_json::Value, ready: usize, unready: usize) -> Endpoints {
        let all = (0..ready + unready).map(|n| json!({"ip": format!("10.0.{}.{}", n / 250, n % 250)}));
        let all = Vec::from_iter(all);
        let subset = json!({"notReadyAddresses": all[..unready], "addresses": all[unready..]});
        serde_json::from_value(json!({"metadata": metadata, "subsets": [subset]})).expect("endpoints")
    }

    #[test]
    fn endpoints_subset_is_mirrored_to_one_slice_with_at_most_a_thousand_addresses() {
        for (ready, unready, expected) in [(250, 0, (250, 0)), (1001, 0, (1000, 1)), (999, 5, (999, 4))] {
            let (actions, skipped) = plan(&endpoints(json!({}), ready, unready), Vec::new());
            assert_eq!(actions.create.len(), 1);
            let all = actions.create[0].endpoints.iter().flatten();
            let ready = all.filter(|e| e.conditions.as_ref().and_then(|c| c.ready) == Some(true));
            assert_eq!((ready.count(), skipped), expected);
        }
    }

    #[test]
    fn mirrored_slices_are_updated_when_the_annotations_of_their_endpoints_change() {
        let annotated = |value: &str| json!({"annotations": {"a": value}});
        let existing = plan(&endpoints(annotated("old"), 1, 0), Vec::new()).0.create;
        // The annotations of the slices that are updated.
        for (metadata, expected) in [
            (annotated("old"), json!([])),
            (annotated("new"), json!([{"a": "new"}])),
            (json!({}), json!([null])),
            (json!({"annotations": {"a": "old", NOT_COPIED[0]: "{}"}}), json!([])),
        ] {
            let (actions, _) = plan(&endpoints(metadata, 1, 0), existing.clone());
            let found = actions.update.iter().map(|slice| &slice.metadata.annotations);
            assert_eq!(json!(Vec::from_iter(found)), expected);
        }
        let deleted = endpoints(json!({"deletionTimestamp": "2026-01-01T00:00:00Z"}), 1, 0);
        assert_eq!(plan(&deleted, Vec::new()).0, Actions::default());
    }
}
