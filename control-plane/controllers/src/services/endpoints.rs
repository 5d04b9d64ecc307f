//! Endpoints objects: the older form of endpoint slices, one object per Service, for clients that still read them.
//!
//! Upstream: `pkg/controller/endpoint`.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;

use api_client::{Change, Client, EventRecorder, EventType, Informer, ObjectKey, Summaries, is_not_found};
use api_machinery::scan;
use dyn_async::dyn_async;
use k8s_openapi::api::core::v1::{EndpointAddress, EndpointPort, EndpointSubset, Endpoints, Service};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use parking_lot::Mutex;

use super::trigger_time::{TriggerTimes, annotate};
use super::{
    HEADLESS, belongs, hostname, is_headless, ports, publishes_not_ready, route, selected_pods, selector, target_port,
};
use crate::context::{Context, Controller, Queue};
use crate::error::{Error, Outcome};
use crate::support::{Meta, PodSummary, is_namespace_terminating};

const MANAGED_BY: &str = "endpoints.kubernetes.io/managed-by";
const CONTROLLER: &str = "endpoint-controller";
const OVER_CAPACITY: &str = "endpoints.kubernetes.io/over-capacity";
/// The maximum number of addresses in one Endpoints object. Further addresses are left out, and an annotation marks the object as
/// truncated.
const MAX_ADDRESSES: usize = 1000;

pub(crate) fn start(context: &Context, queue: &Queue) -> Arc<dyn Controller> {
    route(context, queue);
    let endpoints = context.informer::<Endpoints>();
    let keys = queue.clone();
    endpoints.on_change(move |change| {
        if let Change::Deleted(gone) = change {
            keys.add(ObjectKey::of(gone.as_ref()));
        }
    });
    let (all, keys) = (endpoints.clone(), queue.clone());
    context.keep_running("endpoints-leftovers", move || enqueue_leftovers(all.clone(), keys.clone()));
    Arc::new(EndpointsController {
        client: context.client.clone(),
        recorder: context.recorder.clone(),
        services: context.informer(),
        pods: context.pod_summaries(),
        endpoints,
        replaced: Mutex::default(),
        trigger_times: TriggerTimes::default(),
    })
}

/// Queues all Endpoints that the controller has written, once per leadership term, because their Services may have been deleted while there
/// was no leader.
async fn enqueue_leftovers(endpoints: Informer<Endpoints>, queue: Queue) -> Result<(), Infallible> {
    endpoints.wait_synced().await;
    for one in endpoints.iter() {
        if one.labels().get(MANAGED_BY).is_some_and(|by| by == CONTROLLER) {
            queue.add(ObjectKey::of(one.as_ref()));
        }
    }
    std::future::pending().await
}

struct EndpointsController {
    client: Client,
    recorder: EventRecorder,
    services: Informer<Service>,
    pods: Summaries<PodSummary>,
    endpoints: Informer<Endpoints>,
    /// For each Endpoints object, the resourceVersion that it had before this controller last updated it. The entry is kept until the
    /// informer shows a different resourceVersion.
    replaced: Mutex<HashMap<ObjectKey, String>>,
    trigger_times: TriggerTimes,
}

#[dyn_async]
impl Controller for EndpointsController {
    async fn reconcile(&self, key: &ObjectKey) -> Outcome {
        let Some(service) = self.services.get(key) else {
            return self.remove(key).await;
        };
        let Some(selector) = selector(&service) else {
            return Ok(());
        };
        let pods = selected_pods(&self.pods, &service, selector);
        let current = self.endpoints.get(key);
        self.check_not_replaced(key, current.as_deref())?;
        let trigger_time = self.trigger_times.observe(&service, &pods);
        let Some(mut wanted) = corrected(&service, current.as_deref(), subsets(&service, &pods)) else {
            return Ok(());
        };
        annotate(&mut wanted.metadata, trigger_time);
        let (result, event) = match current {
            None => (
                self.client.post::<Endpoints>(key.namespace(), "", "", &wanted).await,
                ("FailedToCreateEndpoint", format!("Failed to create endpoint for service {key}")),
            ),
            Some(_) => (
                self.client.replace(&wanted, "").await,
                ("FailedToUpdateEndpoint", format!("Failed to update endpoint {key}")),
            ),
        };
        match result {
            Err(status) if is_namespace_terminating(&status) => Ok(()),
            Err(status) => {
                let error = Error::from(status);
                if !error.is_routine() {
                    let (reason, message) = event;
                    let message = format!("{message}: {error}");
                    self.recorder.record_for(&wanted, EventType::Warning, reason, message);
                }
                Err(error)
            }
            Ok(written) => {
                let version = scan::metadata_text(&written, "resourceVersion");
                if let Some(old) = wanted.metadata.resource_version
                    && version.is_some_and(|new| new != old)
                {
                    self.replaced.lock().insert(key.clone(), old);
                }
                Ok(())
            }
        }
    }
}

impl EndpointsController {
    /// Fails if the informer still shows the Endpoints object as it was before this controller's last update. That stale copy may look
    /// correct although the stored object is not. The failure causes a retry, which is needed because an update of Endpoints does not
    /// requeue the key.
    fn check_not_replaced(&self, key: &ObjectKey, current: Option<&Endpoints>) -> Outcome {
        let version = current.and_then(|current| current.metadata.resource_version.as_ref());
        let mut replaced = self.replaced.lock();
        if version.is_some() && replaced.get(key) == version {
            return Err(Error::NotReady(format!(
                "the informer does not show the last update of the Endpoints {key} yet"
            )));
        }
        replaced.remove(key);
        Ok(())
    }

    async fn remove(&self, key: &ObjectKey) -> Outcome {
        // The informer may not show yet what was created for the Service.
        if self.trigger_times.has_observed(key) || self.endpoints.get(key).is_some() {
            match self.client.delete::<Endpoints>(key.namespace(), &key.name, &Default::default()).await {
                Err(status) if !is_not_found(&status) => return Err(status.into()),
                _ => {}
            }
        }
        self.trigger_times.forget(key);
        self.replaced.lock().remove(key);
        Ok(())
    }
}

/// Returns the desired Endpoints object, or `None` if `current` is up to date.
fn corrected(service: &Service, current: Option<&Endpoints>, subsets: Vec<EndpointSubset>) -> Option<Endpoints> {
    let mut wanted = current.cloned().unwrap_or_else(|| Endpoints {
        metadata: ObjectMeta {
            name: service.metadata.name.clone(),
            namespace: service.metadata.namespace.clone(),
            ..ObjectMeta::default()
        },
        subsets: None,
    });
    let mut labels: BTreeMap<String, String> = service.labels().clone();
    labels.remove(HEADLESS);
    if is_headless(service) {
        labels.insert(HEADLESS.into(), String::new());
    }
    labels.insert(MANAGED_BY.into(), CONTROLLER.into());
    wanted.metadata.labels = Some(labels);
    let (subsets, truncated) = truncated(subsets);
    wanted.subsets = Some(subsets).filter(|all| !all.is_empty());
    if truncated {
        wanted.metadata.annotations.get_or_insert_default().insert(OVER_CAPACITY.into(), "truncated".into());
    } else if let Some(annotations) = &mut wanted.metadata.annotations {
        annotations.remove(OVER_CAPACITY);
    }
    (current != Some(&wanted)).then_some(wanted)
}

/// Drops the addresses beyond `MAX_ADDRESSES`, unready ones first. Subsets lose addresses in proportion to their sizes. Returns the
/// remaining subsets, and whether any address was dropped.
fn truncated(mut subsets: Vec<EndpointSubset>) -> (Vec<EndpointSubset>, bool) {
    let ready = subsets.iter_mut().map(|subset| &mut subset.addresses);
    let ready = shorten(ready.collect(), MAX_ADDRESSES);
    let unready = subsets.iter_mut().map(|s| &mut s.not_ready_addresses);
    let unready = shorten(unready.collect(), MAX_ADDRESSES.saturating_sub(ready));
    subsets.retain(|s| s.addresses.is_some() || s.not_ready_addresses.is_some());
    (subsets, ready + unready > MAX_ADDRESSES)
}

/// Truncates the lists to `limit` addresses in total. Returns how many there were before.
fn shorten(lists: Vec<&mut Option<Vec<EndpointAddress>>>, limit: usize) -> usize {
    let total: usize = lists.iter().flat_map(|list| list.iter()).map(Vec::len).sum();
    let mut free = limit;
    for list in lists {
        if let Some(all) = list {
            all.truncate((all.len() * limit).div_ceil(total.max(1)).min(free));
            free -= all.len();
        }
        list.take_if(|all| all.is_empty());
    }
    total
}

/// The sort key of an address: its IP, then its pod.
type AddressKey = (String, String);

/// Builds the Endpoints subsets from the pods' addresses. Ports that have the same addresses share a subset.
fn subsets(service: &Service, pods: &[Arc<PodSummary>]) -> Vec<EndpointSubset> {
    let publish = publishes_not_ready(service);
    let mut by_key: BTreeMap<AddressKey, EndpointAddress> = BTreeMap::new();
    // Ports (none for a headless service without ports) with the ready and the other addresses.
    type SubsetAddresses = (BTreeSet<AddressKey>, BTreeSet<AddressKey>);
    let mut by_port: Vec<(Option<EndpointPort>, SubsetAddresses)> = Vec::new();
    for pod in pods.iter().filter(|pod| belongs(pod, publish)) {
        let Some(address) = address(service, pod) else {
            continue;
        };
        let key = (address.ip.clone(), pod.uid().to_owned());
        by_key.insert(key.clone(), address);
        for port in endpoint_ports(service, pod) {
            let at = by_port.iter().position(|(known, _)| *known == port).unwrap_or_else(|| {
                by_port.push((port, SubsetAddresses::default()));
                by_port.len() - 1
            });
            let (ready, other) = &mut by_port[at].1;
            if publish || pod.readiness.is_ready {
                ready.insert(key.clone())
            } else {
                other.insert(key.clone())
            };
        }
    }
    let mut by_addresses: BTreeMap<SubsetAddresses, Vec<EndpointPort>> = BTreeMap::new();
    for (port, ends) in by_port {
        by_addresses.entry(ends).or_default().extend(port);
    }
    let list = |keys: BTreeSet<AddressKey>| {
        let all: Vec<EndpointAddress> = keys.iter().filter_map(|key| by_key.get(key).cloned()).collect();
        Some(all).filter(|all| !all.is_empty())
    };
    let subset = |((ready, other), mut ports): (SubsetAddresses, Vec<EndpointPort>)| {
        ports.sort_by(|a, b| (&a.name, a.port, &a.protocol).cmp(&(&b.name, b.port, &b.protocol)));
        let ports = Some(ports).filter(|ports| !ports.is_empty());
        EndpointSubset { addresses: list(ready), not_ready_addresses: list(other), ports }
    };
    by_addresses.into_iter().map(subset).collect()
}

fn endpoint_ports(service: &Service, pod: &PodSummary) -> Vec<Option<EndpointPort>> {
    if ports(service).is_empty() {
        return if is_headless(service) { vec![None] } else { Vec::new() };
    }
    let all = ports(service).iter();
    all.filter_map(|port| {
        Some(Some(EndpointPort {
            name: port.name.clone(),
            port: target_port(pod, port)?,
            protocol: Some(port.protocol.clone().unwrap_or_else(|| "TCP".into())),
            app_protocol: port.app_protocol.clone(),
        }))
    })
    .collect()
}

/// Returns the Endpoints address for a pod, using the pod's IP in the Service's primary IP family. Returns `None` if the pod has no such
/// IP.
fn address(service: &Service, pod: &PodSummary) -> Option<EndpointAddress> {
    let spec = service.spec.as_ref()?;
    let family = spec.ip_families.as_ref().and_then(|f| f.first()).map(|family| family == "IPv6");
    let ipv6 = family.unwrap_or_else(|| {
        spec.cluster_ip.as_ref().and_then(|ip| ip.parse::<IpAddr>().ok()).is_some_and(|ip| ip.is_ipv6())
    });
    let ip = pod.addresses.iter().find(|ip| ip.is_ipv6() == ipv6)?;
    Some(EndpointAddress {
        ip: ip.to_string(),
        hostname: hostname(pod, service),
        node_name: Some(pod.node.to_string()).filter(|name| !name.is_empty()),
        target_ref: Some(pod.reference()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn pod(name: &str, ip: &str, ready: bool, named: bool) -> Arc<PodSummary> {
        let ports = if named { json!([{"name": "admin", "containerPort": 9000}]) } else { json!([]) };
        let value = json!({
            "metadata": {"name": name, "namespace": "ns", "uid": name},
            "spec": {"nodeName": "n", "containers": [{"name": "c", "ports": ports}]},
            "status": {"podIP": ip, "phase": "Running",
                "conditions": [{"type": "Ready", "status": if ready { "True" } else { "False" }}]},
        });
        PodSummary::of(&serde_json::from_value(value).expect("a pod"))
    }

    fn service() -> Service {
        serde_json::from_value(json!({
            "metadata": {"name": "web", "namespace": "ns"},
            "spec": {"clusterIP": "10.1.0.1", "ports": [
                {"name": "web", "port": 80, "targetPort": 8080, "protocol": "TCP"},
                {"name": "admin", "port": 81, "targetPort": "admin", "protocol": "TCP"}]},
        }))
        .expect("a service")
    }

    fn text(subsets: &[EndpointSubset]) -> Vec<String> {
        let list = |all: &Option<Vec<EndpointAddress>>| -> String {
            all.iter().flatten().map(|a| a.ip.as_str()).collect::<Vec<_>>().join(",")
        };
        let ports = |s: &EndpointSubset| -> String {
            s.ports.iter().flatten().map(|p| p.port.to_string()).collect::<Vec<_>>().join(",")
        };
        subsets
            .iter()
            .map(|s| format!("[{}] [{}] :{}", list(&s.addresses), list(&s.not_ready_addresses), ports(s)))
            .collect()
    }

    #[test]
    fn service_ports_with_the_same_addresses_share_one_endpoints_subset() {
        let pods = [pod("a", "10.0.0.1", true, true), pod("b", "10.0.0.2", false, true)];
        assert_eq!(text(&subsets(&service(), &pods)), ["[10.0.0.1] [10.0.0.2] :9000,8080"]);
        let pods = [pod("a", "10.0.0.1", true, true), pod("b", "10.0.0.2", true, false)];
        assert_eq!(text(&subsets(&service(), &pods)), ["[10.0.0.1] [] :9000", "[10.0.0.1,10.0.0.2] [] :8080"]);
    }

    #[test]
    fn addresses_beyond_the_limit_are_dropped_and_the_endpoints_are_annotated_as_truncated() {
        let ready = |n: usize| EndpointAddress { ip: n.to_string(), ..EndpointAddress::default() };
        let subset = EndpointSubset {
            addresses: Some((0..900).map(ready).collect()),
            not_ready_addresses: Some((0..200).map(ready).collect()),
            ports: None,
        };
        let endpoints = corrected(&service(), None, vec![subset]).expect("new");
        let subset = &endpoints.subsets.as_ref().expect("subsets")[0];
        let counts = [&subset.addresses, &subset.not_ready_addresses].map(|a| a.as_ref().map_or(0, Vec::len));
        assert_eq!(counts, [900, 100]);
        assert_eq!(endpoints.annotation(OVER_CAPACITY), Some("truncated"));
        assert_eq!(corrected(&service(), Some(&endpoints), endpoints.subsets.clone().expect("subsets")), {
            let mut within = endpoints.clone();
            within.metadata.annotations.as_mut().expect("annotations").clear();
            Some(within)
        });
    }

    #[test]
    fn truncating_an_endpoints_object_removes_addresses_from_each_subset_in_proportion_to_its_size() {
        // The numbers of ready and of other addresses in each subset.
        let check = |sizes: &[(usize, usize)], expected: &[(usize, usize)]| {
            let list = |length| Some(vec![EndpointAddress::default(); length]);
            let subsets = sizes.iter().map(|(ready, unready)| EndpointSubset {
                addresses: list(*ready),
                not_ready_addresses: list(*unready),
                ports: None,
            });
            let (kept, is_over) = truncated(subsets.collect());
            let length = |list: &Option<Vec<_>>| list.as_ref().map_or(0, Vec::len);
            let found = kept.iter().map(|s| (length(&s.addresses), length(&s.not_ready_addresses)));
            assert_eq!(Vec::from_iter(found), expected);
            assert_eq!(is_over, sizes != expected);
        };
        check(&[(500, 100), (300, 100)], &[(500, 100), (300, 100)]);
        check(&[(1500, 7), (500, 7)], &[(750, 0), (250, 0)]);
        check(&[(500, 300), (300, 100)], &[(500, 150), (300, 50)]);
        check(&[(1000, 0); 3], &[(334, 0), (334, 0), (332, 0)]);
    }
}
