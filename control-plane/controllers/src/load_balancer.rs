//! Assigns addresses to Services of type LoadBalancer: either the nodes' own addresses, or an address from a pool, which a node then
//! announces.
//!
//! Services compete for ports and addresses, so all of them are reconciled together, under one queue key. The more Services there are, the
//! longer changes are collected before a reconciliation, so the work per second is bounded.
//!
//! A Service that another controller serves is left to that controller. In that case all other Services without a load balancer class are
//! left to it too, because two default controllers would overwrite each other.
//!
//! Upstream: `staging/src/k8s.io/cloud-provider/controllers/service`.

mod assign;
mod inputs;
mod metallb;
mod migration;
mod node_ports;
mod status;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use api_client::{Change, EventType, Informer, ObjectKey, Patch, is_not_found};
use dyn_async::dyn_async;
use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::context::{Context, Controller, Queue};
use crate::error::Outcome;
use crate::support::Meta;
use assign::{Assignment, Request, Supply, Unassigned};
use metallb::MetalLb;
use node_ports::{ExternalUsers, NodePorts};
use status::{Desired, Owner};

const FINALIZER: &str = "service.kubernetes.io/load-balancer-cleanup";
/// The maximum number of times that a Service's addresses are written again after another party has removed them.
const MAX_REWRITES: u32 = 2;
/// The time per Service for which the load balancer controller collects changes before it reconciles. It is multiplied by the number of
/// Services in the last reconciliation, so 5,000 Services give one second.
const BATCH_PER_SERVICE: Duration = Duration::from_micros(200);
/// The name of the index of Services that are, or were, of type LoadBalancer.
const CONCERNED: &str = "load balancers";

pub(crate) fn start(context: &Context, queue: &Queue) -> Arc<dyn Controller> {
    let services = context.informer::<Service>();
    services.add_index(CONCERNED, |service| Vec::from_iter(is_concerned(service).then(String::new)));
    let (nodes, slices) = (context.informer::<Node>(), context.informer::<EndpointSlice>());
    let count = Arc::new(AtomicU32::new(0));
    let wake = waker(queue.clone(), count.clone());
    let node_ports = NodePorts::start(context, wake.clone());
    let metallb = MetalLb::start(context, wake.clone());
    let on_service = wake.clone();
    services.on_change(move |change| {
        if is_concerned(change.object()) {
            on_service();
        }
    });
    let on_node = wake.clone();
    nodes.on_change(move |change| match change {
        Change::Applied { old: Some(old), new }
            if inputs::serving_addresses(old) == inputs::serving_addresses(new)
                && inputs::turns_selection_on(old) == inputs::turns_selection_on(new)
                && inputs::announced(old) == inputs::announced(new)
                && inputs::unusable(old) == inputs::unusable(new) => {}
        _ => on_node(),
    });
    let known = services.clone();
    slices.on_change(move |change| {
        let slice = change.object();
        let name = slice.labels().get(inputs::SERVICE_NAME);
        let service = name.and_then(|name| known.get(&ObjectKey::new(slice.namespace(), name)));
        if service.is_some_and(|service| is_concerned(&service) && inputs::is_local(&service)) {
            wake();
        }
    });
    Arc::new(LoadBalancers {
        context: context.clone(),
        services,
        count,
        nodes,
        slices,
        metallb,
        abandoned: Mutex::default(),
        node_ports,
        warned: Mutex::default(),
        written: Mutex::default(),
        rewrites: Mutex::default(),
    })
}

/// Returns a function that queues a reconciliation of all Services. `count` is the number of Services in the last reconciliation: the
/// higher it is, the longer such requests are batched.
fn waker(queue: Queue, count: Arc<AtomicU32>) -> impl Fn() + Clone + Send + Sync + 'static {
    move || {
        let period = BATCH_PER_SERVICE * count.load(Ordering::Relaxed);
        queue.add_batched(ObjectKey::new("", "all"), period);
    }
}

fn is_concerned(service: &Service) -> bool {
    status::is_load_balancer(service) || status::condition(service).is_some()
}

fn revision(service: &Service) -> Option<u64> {
    service.metadata.resource_version.as_ref()?.parse().ok()
}

struct LoadBalancers {
    context: Context,
    services: Informer<Service>,
    /// The number of Services that the load balancer controller handled in its last reconciliation.
    count: Arc<AtomicU32>,
    nodes: Informer<Node>,
    slices: Informer<EndpointSlice>,
    metallb: MetalLb,
    /// The UIDs of the Services that an uninstalled MetalLB left behind, and for which an Event has already reported that.
    abandoned: Mutex<HashSet<String>>,
    node_ports: NodePorts,
    /// The load balancer warnings that applied at the last reconciliation, and for which an Event was already recorded. Each is a pair of
    /// an object's UID and the message.
    warned: Mutex<HashSet<(String, String)>>,
    /// The Services as the load balancer controller last wrote them, by UID, as long as the informer may not show those writes. Without
    /// them, an address that was just assigned would seem free.
    written: Mutex<HashMap<String, Arc<Service>>>,
    /// The number of times that the controller has rewritten a Service's load balancer addresses after another party removed them, by
    /// Service UID.
    rewrites: Mutex<HashMap<String, u32>>,
}

#[dyn_async]
impl Controller for LoadBalancers {
    async fn reconcile(&self, _: &ObjectKey) -> Outcome {
        let services = self.current();
        let count = u32::try_from(services.len()).unwrap_or(u32::MAX);
        self.count.store(count, Ordering::Relaxed);
        if services.is_empty() {
            return Ok(());
        }
        let mut outcome = Ok(());
        for (service, desired) in self.decide(&services) {
            // One Service whose write is rejected must not hold up the others.
            let written = match desired {
                Some(desired) => self.serve(service, &desired).await,
                None => self.release(service).await,
            };
            outcome = outcome.and(written);
        }
        outcome
    }
}

impl LoadBalancers {
    /// Returns the Services that this controller must reconcile, oldest first. If the informer does not show the controller's last write of
    /// a Service yet, the written version is returned.
    fn current(&self) -> Vec<Arc<Service>> {
        let mut all = self.services.by_index(CONCERNED, "");
        let mut written = self.written.lock();
        let mut before = std::mem::take(&mut *written);
        for service in &mut all {
            if let Some((uid, own)) = before.remove_entry(service.uid())
                && revision(&own) > revision(service)
            {
                written.insert(uid, own.clone());
                *service = own;
            }
        }
        let uids: HashSet<&str> = all.iter().map(|service| service.uid()).collect();
        self.rewrites.lock().retain(|uid, _| uids.contains(uid.as_str()));
        all.sort_by_cached_key(|service| (service.metadata.creation_timestamp.clone(), service.uid().to_owned()));
        all
    }

    /// Returns the desired status of each Service, or `None` for Services that this controller does not serve.
    fn decide<'a>(&self, services: &'a [Arc<Service>]) -> Vec<(&'a Arc<Service>, Option<Desired>)> {
        let mut supply = self.supply();
        let holders = self.holders();
        // Where the election's broadcasts are lost, nodes take the holder for another host.
        supply.unusable.retain(|address| !holders.contains_key(address));
        let other_default = self.served_by_another_default(services);
        let (mut decided, mut ours) = (Vec::new(), Vec::new());
        for service in services {
            let is_unclaimed = status::class(service).is_none() && !status::has_ingress(service);
            match (status::owner(service), other_default) {
                _ if !self.context.options.service_lb => decided.push((service, None)),
                (Owner::Nobody | Owner::Other, _) => {
                    supply.in_use.extend(status::addresses(service));
                    decided.push((service, None));
                }
                (_, Some(example)) if is_unclaimed => decided.push((service, Some(Desired::left_to_other(example)))),
                (Owner::Cleared, _) if self.may_rewrite(service) => ours.push(service),
                (Owner::Cleared | Owner::Contested, _) => decided.push((service, Some(Desired::contested()))),
                (Owner::Us, _) => ours.push(service),
            }
        }
        let mut external = ExternalUsers::default();
        let requests: Vec<_> = ours.iter().map(|service| self.request(service, &supply, &mut external)).collect();
        let results = assign::assign(&requests, &supply);
        self.warn(&ours, &requests, &results, &supply);
        let desired =
            requests.iter().zip(results).map(|(request, result)| Some(Desired::of(request, result, &holders)));
        decided.extend(ours.into_iter().zip(desired));
        decided
    }

    /// Returns a Service that has no `loadBalancerClass` and is served by another load balancer controller, if there is one. Services that
    /// an uninstalled MetalLB left behind do not count: they get an Event and keep their addresses, because MetalLB may be installed again.
    fn served_by_another_default<'a>(&self, services: &'a [Arc<Service>]) -> Option<&'a Arc<Service>> {
        let is_removed = self.context.options.service_lb && !self.metallb.is_running();
        let (abandoned, served): (Vec<_>, Vec<_>) = services
            .iter()
            .filter(|service| status::owner(service) == Owner::Other && status::class(service).is_none())
            .partition(|service| is_removed && migration::is_from_metallb(service));
        let uids = abandoned.iter().map(|service| service.uid().to_owned()).collect();
        let before = std::mem::replace(&mut *self.abandoned.lock(), uids);
        for service in abandoned.into_iter().filter(|service| !before.contains(service.uid())) {
            let message = format!(
                "its address is from MetalLB, which does not run. To have Xebec serve it, run: {}",
                status::clear_command(service)
            );
            self.context.recorder.record(service, EventType::Warning, "StaleAddress", message);
        }
        served.first().copied()
    }

    fn request(&self, service: &Service, supply: &Supply, external: &mut ExternalUsers) -> Request {
        let mut request = inputs::request(service, supply, || self.slices_of(service.namespace(), service.name()));
        // What it has at a pool address, it does not have on the nodes.
        let is_pooled = status::condition(service).is_some_and(|c| c.reason == status::POOL_ADDRESS);
        let new = request.ports.iter().filter(|port| is_pooled || !request.granted.contains(port));
        request.occupied = new
            .filter_map(|port| {
                let user = self.node_ports.user(&request, port, supply, external)?;
                Some((port.clone(), user))
            })
            .collect();
        request
    }

    fn holders(&self) -> BTreeMap<IpAddr, Vec<String>> {
        let mut holders = BTreeMap::<_, Vec<_>>::new();
        for node in self.nodes.list() {
            for address in inputs::announced(&node) {
                holders.entry(address).or_default().push(node.name().to_owned());
            }
        }
        holders
    }

    /// Records one warning Event for each setting of a LoadBalancer Service that the API accepted but that has no effect.
    fn warn(
        &self,
        services: &[&Arc<Service>],
        requests: &[Request],
        results: &[Result<Assignment, Unassigned>],
        supply: &Supply,
    ) {
        let (recorder, mut warned) = (&self.context.recorder, self.warned.lock());
        let before = std::mem::take(&mut *warned);
        let mut is_new = |uid: &str, message: &str| {
            let key = (uid.to_owned(), message.to_owned());
            warned.insert(key.clone()) && !before.contains(&key)
        };
        for ((service, request), result) in services.iter().zip(requests).zip(results) {
            let mut ignored = migration::ignored(service, !request.requested.is_empty());
            if let Ok(assigned) = result {
                ignored.extend(migration::unmet(service, &assigned.addresses));
                let selector = request.node_selector_text().filter(|_| assigned.place.is_pool());
                ignored.extend(
                    selector.map(|labels| format!("Nodes without k3s' labels {labels} announce pool addresses too")),
                );
            }
            let unserved = result.iter().flat_map(|assigned| assigned.ports.values().flatten()).take(1);
            let unserved = unserved.map(|error| (error.reason(), error.to_string()));
            for (reason, message) in unserved.chain(ignored.into_iter().map(|text| ("SettingIgnored", text))) {
                if is_new(service.uid(), &message) {
                    recorder.record(service, EventType::Warning, reason, message);
                }
            }
            let on_nodes = result.iter().filter(|assigned| !assigned.place.is_pool());
            for (port, _) in on_nodes.flat_map(|assigned| &assigned.ports).filter(|(_, error)| error.is_none()) {
                for pod in self.node_ports.pods(request, port, supply) {
                    let message = format!(
                        "hostPort {}/{} gets no traffic: Service {}/{} had that port of the nodes first",
                        port.1, port.0, request.namespace, request.name
                    );
                    if is_new(pod.uid(), &message) {
                        recorder.record(&pod, EventType::Warning, "PortUnavailable", message);
                    }
                }
            }
        }
    }

    fn may_rewrite(&self, service: &Service) -> bool {
        let mut rewrites = self.rewrites.lock();
        let count = rewrites.entry(service.uid().to_owned()).or_default();
        *count += 1;
        *count <= MAX_REWRITES
    }

    fn supply(&self) -> Supply {
        let nodes = self.nodes.list();
        let serving = |node: &Arc<Node>| Some((node.name().to_owned(), inputs::serving_addresses(node)?));
        Supply {
            pool: self.context.options.load_balancer_pool.clone(),
            nodes: nodes.iter().filter_map(serving).collect(),
            selects_nodes: nodes.iter().any(|node| inputs::turns_selection_on(node)),
            in_use: nodes.iter().flat_map(|node| inputs::node_addresses(node, "InternalIP")).collect(),
            unusable: nodes.iter().flat_map(|node| inputs::unusable(node)).collect(),
            reserved_ports: inputs::reserved_ports(
                &nodes,
                &self.slices_of("default", "kubernetes"),
                &self.context.options.reserved_ports,
            ),
        }
    }

    fn slices_of(&self, namespace: &str, service: &str) -> Vec<Arc<EndpointSlice>> {
        self.slices.select(namespace, &[(inputs::SERVICE_NAME, service)], |slice| {
            let name = slice.labels.get(inputs::SERVICE_NAME);
            name.is_some_and(|name| name == service)
        })
    }

    /// Writes a LoadBalancer Service's desired status and its finalizer. The finalizer is added after this controller's status condition is
    /// set, and removed before the condition is cleared. The order matters because that condition shows that the finalizer belongs to this
    /// controller and not to a cloud provider.
    async fn serve(&self, service: &Arc<Service>, desired: &Desired) -> Outcome {
        let mut service = service.clone();
        if let Some(status) = desired.patch(&service, self.context.now()) {
            let was_served = status::condition(&service).is_some_and(|c| c.status == "True");
            if was_served && desired.addresses.is_empty() {
                service = self.set_finalizer(&service, false).await?;
            }
            service = self.patch_status(&service, json!({"status": status})).await?;
            let (kind, reason) = if desired.addresses.is_empty() {
                (EventType::Warning, desired.reason)
            } else {
                (EventType::Normal, "EnsuredLoadBalancer")
            };
            self.context.recorder.record(&service, kind, reason, desired.event_message());
        }
        if let Some(status) = desired.holders_patch(&service, self.context.now()) {
            service = self.patch_status(&service, json!({"status": status})).await?;
            if let Some(holders) = desired.holders.clone() {
                self.context.recorder.record(&service, EventType::Normal, "Announced", holders);
            }
        }
        if !desired.addresses.is_empty() {
            self.set_finalizer(&service, true).await?;
        }
        Ok(())
    }

    async fn release(&self, service: &Arc<Service>) -> Outcome {
        let Some(condition) = status::condition(service) else {
            return Ok(());
        };
        let mut service = service.clone();
        if condition.status == "True" {
            service = self.set_finalizer(&service, false).await?;
        }
        let status = json!({"status": status::release(&service)});
        self.patch_status(&service, status).await.map(drop)
    }

    async fn set_finalizer(&self, service: &Arc<Service>, present: bool) -> Outcome<Arc<Service>> {
        if service.has_finalizer(FINALIZER) == present {
            return Ok(service.clone());
        }
        let field = if present { "finalizers" } else { "$deleteFromPrimitiveList/finalizers" };
        // Kubernetes' role for this controller allows only the status, which takes metadata too.
        self.patch_status(service, json!({"metadata": {field: [FINALIZER]}})).await
    }

    /// Patches a Service's status. Fails if the Service has changed since it was read.
    async fn patch_status(&self, service: &Arc<Service>, mut patch: Value) -> Outcome<Arc<Service>> {
        patch["metadata"]["resourceVersion"] = json!(service.metadata.resource_version);
        let (client, patch) = (&self.context.client, Patch::Strategic(patch));
        match client.patch::<Service>(Some(service.namespace()), service.name(), "status", &patch).await {
            Ok(new) => {
                let new = Arc::new(new);
                self.written.lock().insert(new.uid().to_owned(), new.clone());
                Ok(new)
            }
            Err(status) if is_not_found(&status) => Ok(service.clone()),
            Err(status) => Err(status.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn load_balancer_reconciliation_work_per_second_does_not_grow_with_the_service_count() {
        for count in [500, 5000] {
            let queue = Queue::new();
            let wake = waker(queue.clone(), Arc::new(AtomicU32::new(count)));
            let mut decisions = 0;
            // Ten seconds, with a change every 10 ms.
            for _ in 0..1000 {
                wake();
                while let Some(Some(key)) = queue.next().now_or_never() {
                    decisions += count;
                    queue.done(&key);
                }
                tokio::time::advance(Duration::from_millis(10)).await;
            }
            assert!((30_000..=50_000).contains(&decisions), "{count}: {decisions}");
        }
    }
}
