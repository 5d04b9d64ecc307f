//! The device manager: the resources that device plugins advertise, and the allocation of their devices to containers.
//!
//! Upstream: `pkg/kubelet/cm/devicemanager/manager.go`.

mod assignments;
mod endpoint;
mod registry;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use corev1_helpers::quantity::value;
use k8s_openapi::api::core::v1::{Container, Node, Pod, ResourceHealth, ResourceStatus};
use node_core::spec;
use node_runtime::cri::describe;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::Status;
use xebec_proto::deviceplugin as pb;

use super::checkpoint::{Checkpoint, CheckpointError};
use super::{RunOptions, is_backed_by_dra};
use assignments::{Assignment, Assignments, Ids, Request, Unavailable};
use endpoint::Endpoint;
pub(super) use registry::Registry;

const CHECKPOINT: &str = "device-plugins.json";
const HEALTHY: &str = "Healthy";
/// How long a device plugin may be absent before its devices are removed from the Node's capacity. The value is the same as the kubelet's.
/// A pod waits equally long for its devices.
const GRACE_PERIOD: Duration = Duration::from_secs(300);
/// How often the grace periods of plugins that are gone are checked.
const EXPIRY_PERIOD: Duration = Duration::from_secs(10);

/// The number of devices that a device plugin provides for one resource, in total and healthy.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Capacity {
    pub total: usize,
    pub healthy: usize,
    /// Whether the device plugin for this extended resource is connected and has listed its devices.
    pub registered: bool,
}

/// The capacity of each extended resource, keyed by its name.
pub type Capacities = BTreeMap<String, Capacity>;

/// The reason why a device plugin's devices cannot be allocated to a container. The messages match the kubelet's.
#[derive(Debug, thiserror::Error)]
pub enum AllocateError {
    #[error("cannot allocate unregistered device {0}")]
    Unregistered(String),
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
    #[error("device plugin {method} rpc failed with err: {}", describe(status))]
    Rpc { method: &'static str, status: Box<Status> },
    #[error("no containers return in allocation response")]
    EmptyResponse,
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
}

/// One extended resource that a device plugin provides. The checkpoint stores only the resource's name. After a restart of the agent, that
/// name makes pods which request the resource wait for its plugin.
#[derive(Serialize, Deserialize)]
struct Resource {
    #[serde(skip)]
    endpoint: Option<Arc<Endpoint>>,
    /// The devices as the plugin last listed them, keyed by ID.
    #[serde(skip)]
    devices: BTreeMap<String, pb::Device>,
    /// The time since which this resource has had no device plugin that lists its devices, or `None` while it has one.
    #[serde(skip, default = "just_now")]
    gone_since: Option<Instant>,
}

fn just_now() -> Option<Instant> {
    Some(Instant::now())
}

impl Default for Resource {
    fn default() -> Self {
        Resource { endpoint: None, devices: BTreeMap::new(), gone_since: just_now() }
    }
}

impl Resource {
    fn healthy(&self) -> Ids {
        let listed = self.devices.values().filter(|_| self.gone_since.is_none());
        let healthy = listed.filter(|device| device.health == HEALTHY);
        healthy.map(|device| device.id.clone()).collect()
    }

    fn health(&self, id: &str) -> &'static str {
        match self.devices.get(id).filter(|_| self.gone_since.is_none()) {
            Some(device) if device.health == HEALTHY => HEALTHY,
            Some(_) => "Unhealthy",
            None => "Unknown",
        }
    }

    fn is_served_by(&self, endpoint: &Arc<Endpoint>) -> bool {
        let own = self.endpoint.as_ref();
        own.is_some_and(|own| Arc::ptr_eq(own, endpoint))
    }
}

#[derive(Default, Serialize, Deserialize)]
struct State {
    resources: BTreeMap<String, Resource>,
    assignments: Assignments,
    /// The time since which each pod has been waiting for devices, keyed by UID.
    #[serde(skip)]
    waiting: HashMap<String, Instant>,
}

impl State {
    fn capacities(&self) -> Capacities {
        let capacity = |(name, resource): (&String, &Resource)| {
            let capacity = Capacity {
                total: resource.devices.len(),
                healthy: resource.healthy().len(),
                registered: resource.gone_since.is_none(),
            };
            (name.clone(), capacity)
        };
        self.resources.iter().map(capacity).collect()
    }

    /// Returns the endpoint of the device plugin for the resource `name`, and the ids of its healthy devices. Fails if no plugin is
    /// registered for the resource.
    fn registered(&self, name: &str) -> Result<(Arc<Endpoint>, Ids), AllocateError> {
        let resource = self.resources.get(name).filter(|r| r.gone_since.is_none());
        let found = resource.and_then(|r| Some((r.endpoint.clone()?, r.healthy())));
        found.ok_or_else(|| AllocateError::Unregistered(name.into()))
    }

    /// Returns a device request for each of the container's resource limits that a device plugin serves. The requests are also recorded, so
    /// that the agent keeps tracking the requested resource names while the pod waits for devices.
    fn requests<'a>(&mut self, pod: &'a Pod, container: &'a Container) -> Vec<Request<'a>> {
        let limits = container.resources.iter().flat_map(|r| &r.limits);
        let mut requests = Vec::new();
        for (resource, quantity) in limits.flatten() {
            let count = usize::try_from(value(quantity)).unwrap_or(0);
            let is_ours = self.resources.contains_key(resource) && !is_backed_by_dra(pod, resource);
            if is_ours && count > 0 {
                let request = Request { pod, container: &container.name, resource, count };
                self.assignments.of_request(request);
                requests.push(request);
            }
        }
        requests
    }

    /// Removes all devices of each resource whose plugin has been gone for the whole grace period. Forgets such a resource entirely once
    /// the Node shows no capacity for it and no pod requests it.
    fn expire(&mut self, node: &Node) {
        let shown = node.status.as_ref().and_then(|s| s.capacity.as_ref());
        self.resources.retain(|name, resource| {
            let is_over = |since: Instant| since.elapsed() >= GRACE_PERIOD;
            if resource.endpoint.is_some() || !resource.gone_since.is_some_and(is_over) {
                return true;
            }
            resource.devices.clear();
            let is_empty = shown.is_some_and(|all| all.get(name).is_none_or(|q| value(q) == 0));
            !is_empty || self.assignments.is_requested(name)
        });
    }
}

/// All device plugins of the node.
pub(super) struct DevicePlugins {
    state: Mutex<State>,
    checkpoint: Checkpoint,
    capacities: watch::Sender<Capacities>,
    changes: watch::Sender<()>,
}

impl DevicePlugins {
    pub(super) fn load(directory: &Path, boot_id: &str, changes: watch::Sender<()>) -> Self {
        let checkpoint = Checkpoint { path: directory.join(CHECKPOINT), boot_id: boot_id.into() };
        let state = checkpoint.load(|state: &mut State| state.assignments.forget_responses());
        DevicePlugins {
            capacities: watch::Sender::new(state.capacities()),
            state: Mutex::new(state),
            checkpoint,
            changes,
        }
    }

    pub(super) fn capacities(&self) -> watch::Receiver<Capacities> {
        self.capacities.subscribe()
    }

    /// Applies `change` to the device manager's state, and publishes the resulting number of devices of each extended resource.
    fn update(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.state.lock();
        change(&mut state);
        let capacities = state.capacities();
        if !capacities.keys().eq(self.capacities.borrow().keys()) {
            self.checkpoint.save_or_warn(&*state);
        }
        if capacities != *self.capacities.borrow() {
            self.capacities.send_replace(capacities);
        }
    }

    /// Records that a device plugin has connected. It replaces any other plugin for the same extended resource.
    fn connected(&self, endpoint: &Arc<Endpoint>) {
        self.update(|state| {
            let resource = state.resources.entry(endpoint.resource.clone());
            if let Some(old) = resource.or_default().endpoint.replace(endpoint.clone()) {
                old.replaced.cancel();
            }
        });
    }

    /// Applies an update from a device plugin to the extended resource that it provides. Does nothing if another plugin has replaced it.
    fn update_resource(&self, endpoint: &Arc<Endpoint>, change: impl FnOnce(&mut Resource)) {
        self.update(|state| {
            let resource = state.resources.get_mut(&endpoint.resource);
            if let Some(resource) = resource.filter(|r| r.is_served_by(endpoint)) {
                change(resource);
            }
        });
    }

    fn listed(&self, endpoint: &Arc<Endpoint>, devices: Vec<pb::Device>) {
        let devices: BTreeMap<_, _> = devices.into_iter().map(|d| (d.id.clone(), d)).collect();
        self.update_resource(endpoint, |resource| {
            // Some plugins repeat their list every second.
            if resource.gone_since.take().is_some() || resource.devices != devices {
                resource.devices = devices;
                self.changes.send_replace(());
            }
        });
    }

    fn disconnected(&self, endpoint: &Arc<Endpoint>) {
        self.update_resource(endpoint, |resource| {
            (resource.endpoint, resource.gone_since) = (None, just_now());
            self.changes.send_replace(());
        });
    }

    /// Removes from the Node's capacity the devices of plugins that have been gone for the whole grace period. Never returns.
    pub(super) async fn expire(&self, node: watch::Receiver<Arc<Node>>) {
        let mut capacities = self.capacities();
        loop {
            let is_any_gone = |all: &Capacities| all.values().any(|c| !c.registered);
            let _ = capacities.wait_for(is_any_gone).await.map(drop);
            tokio::time::sleep(EXPIRY_PERIOD).await;
            let node = node.borrow().clone();
            self.update(|state| state.expire(&node));
        }
    }

    /// Records that a device plugin provides the extended resource `name`.
    pub(super) fn add_resource(&self, name: &str) {
        self.update(|state| {
            state.resources.entry(name.into()).or_default();
        });
    }

    /// Records that an already running container has the devices `ids` of the device plugin for `resource`.
    pub(super) fn adopt(&self, uid: &str, container: &str, resource: &str, ids: Ids) {
        let mut state = self.state.lock();
        let assignment = state.assignments.entry(uid, container, resource);
        if assignment.ids != ids {
            *assignment = Assignment { ids, options: None };
            self.checkpoint.save_or_warn(&*state);
            self.changes.send_replace(());
        }
    }

    /// Allocates devices for all containers of the pod, in the order in which the containers start.
    pub(super) async fn allocate(&self, pod: &Pod) -> Result<(), AllocateError> {
        let mut requests = Vec::new();
        for container in spec::all_containers(pod) {
            requests.extend(self.state.lock().requests(pod, container));
        }
        for request in requests {
            self.allocate_request(request).await?;
        }
        Ok(())
    }

    /// Records whether the pod still waits for devices, and returns whether it has waited for the whole grace period.
    pub(super) fn has_waited_too_long(&self, pod: &Pod, waits: bool) -> bool {
        let waiting = &mut self.state.lock().waiting;
        if !waits {
            waiting.remove(spec::uid(pod));
            return false;
        }
        let since = waiting.entry(spec::uid(pod).into());
        since.or_insert_with(Instant::now).elapsed() >= GRACE_PERIOD
    }

    async fn allocate_request(&self, request: Request<'_>) -> Result<RunOptions, AllocateError> {
        let known = self.state.lock().assignments.of_request(request).clone();
        let options = match known.options {
            Some(options) => options,
            None => self.call_allocate(request).await?,
        };
        let mut state = self.state.lock();
        state.assignments.of_request(request).options = Some(options.clone());
        self.checkpoint.save(&*state)?;
        Ok(options)
    }

    async fn call_allocate(&self, request: Request<'_>) -> Result<RunOptions, AllocateError> {
        let (endpoint, _) = self.state.lock().registered(request.resource)?;
        let _one_at_a_time = endpoint.allocating.lock().await;
        let candidates = {
            let state = self.state.lock();
            let (_, healthy) = state.registered(request.resource)?;
            state.assignments.candidates(request, &healthy)?
        };
        let preferred = endpoint.preferred(candidates, request.count).await?;
        let ids = {
            let mut state = self.state.lock();
            let (_, healthy) = state.registered(request.resource)?;
            state.assignments.assign(request, &healthy, &preferred)?
        };
        endpoint.allocate(ids).await
    }

    /// Returns the settings that the device plugins add to a container that is about to start. As with a kubelet, a container can restart
    /// even while its plugin is not running.
    pub(super) async fn pre_start(&self, pod: &Pod, container: &Container) -> Result<RunOptions, AllocateError> {
        let mut options = RunOptions::default();
        let requests = self.state.lock().requests(pod, container);
        for request in requests {
            options.merge(self.allocate_request(request).await?);
            let (plugin, ids) = {
                let mut state = self.state.lock();
                let ids = state.assignments.of_request(request).ids.clone();
                (state.registered(request.resource), ids)
            };
            if let Ok((endpoint, _)) = plugin {
                endpoint.pre_start(ids).await?;
            }
        }
        Ok(options)
    }

    pub(super) fn release(&self, uid: &str) {
        let mut state = self.state.lock();
        state.waiting.remove(uid);
        if state.assignments.release(uid) {
            self.checkpoint.save_or_warn(&*state);
        }
    }

    pub(super) fn owners(&self) -> Vec<String> {
        self.state.lock().assignments.owners()
    }

    /// Returns the ids of the devices that are assigned to a container, keyed by resource name.
    pub(super) fn device_ids(&self, uid: &str, container: &str) -> BTreeMap<String, BTreeSet<String>> {
        let state = self.state.lock();
        let all = state.assignments.of_container(uid, container);
        let all = all.into_iter().flatten().filter(|(_, a)| !a.ids.is_empty());
        all.map(|(name, a)| (name.clone(), a.ids.clone())).collect()
    }

    /// Returns the IDs of all healthy devices of device plugins, keyed by resource name.
    pub(super) fn allocatable(&self) -> BTreeMap<String, BTreeSet<String>> {
        let state = self.state.lock();
        let all = state.resources.iter();
        all.map(|(name, r)| (name.clone(), r.healthy())).collect()
    }

    pub(super) fn numa_nodes(&self, resource: &str, id: &str) -> Vec<i64> {
        let state = self.state.lock();
        let device = state.resources.get(resource).and_then(|r| r.devices.get(id));
        let topology = device.and_then(|device| device.topology.as_ref());
        let nodes = topology.into_iter().flat_map(|topology| &topology.nodes);
        nodes.map(|node| node.id).collect()
    }

    pub(super) fn health(&self, pod: &Pod, container: &Container) -> Vec<ResourceStatus> {
        let all = self.device_ids(spec::uid(pod), &container.name);
        let state = self.state.lock();
        let status = |(name, ids): (String, Ids)| {
            let resource = state.resources.get(&name);
            let health = |id: String| ResourceHealth {
                health: Some(resource.map_or("Unknown", |r| r.health(&id)).into()),
                message: None,
                resource_id: id,
            };
            let resources = Some(ids.into_iter().map(health).collect());
            ResourceStatus { name, resources }
        };
        all.into_iter().map(status).collect()
    }
}
