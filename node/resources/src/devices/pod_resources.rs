//! The pod-resources API at `pod-resources/kubelet.sock`: monitoring agents and CNI plugins ask which container has which devices and CPUs.
//!
//! Upstream: `pkg/kubelet/apis/podresources/server_v1.go`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Container, Pod};
use node_core::pod_set::PodSet;
use node_core::{metrics, spec};
use node_runtime::plugin_manager::rate_limit::RateLimit;
use node_runtime::plugin_manager::socket;
use tonic::service::Routes;
use tonic::{Request, Response, Status};
use xebec_proto::podresources as pb;
use xebec_proto::podresources::pod_resources_lister_server::{PodResourcesLister, PodResourcesListerServer};

use crate::devices::Dependencies;

const SOCKET: &str = "kubelet.sock";

struct Lister {
    deps: Arc<Dependencies>,
    pods: Arc<dyn PodSet>,
    rate_limit: RateLimit,
}

/// Serves the pod-resources API. Returns only if the socket fails or is removed.
pub(super) async fn serve(deps: Arc<Dependencies>, pods: Arc<dyn PodSet>) {
    let path = deps.volumes.kubelet_dir().pod_resources().join(SOCKET);
    let routes = Routes::new(PodResourcesListerServer::new(Lister { deps, pods, rate_limit: RateLimit::default() }));
    if let Err(error) = socket::serve(&path, routes).await {
        tracing::warn!(%error, path = %path.display(), "failed to serve the pod-resources socket");
    }
}

impl Lister {
    fn admit(&self) -> Result<(), Status> {
        self.rate_limit.admit()?;
        metrics::devices::pod_resources_requested();
        Ok(())
    }

    /// Returns a pod's entry in the pod-resources API. Init containers that run to completion are left out, since their devices go to the
    /// other containers.
    fn pod(&self, pod: &Pod) -> pb::PodResources {
        let init = spec::init_containers(pod).iter();
        let sidecars = init.filter(|container| spec::is_sidecar(container));
        let containers = sidecars.chain(spec::containers(pod));
        pb::PodResources {
            name: spec::name(pod).into(),
            namespace: spec::namespace(pod).into(),
            containers: containers.map(|c| self.container(pod, c)).collect(),
        }
    }

    fn container(&self, pod: &Pod, container: &Container) -> pb::ContainerResources {
        let (uid, name) = (spec::uid(pod), &container.name);
        let cpus = &self.deps.allocations.cpu_manager;
        pb::ContainerResources {
            name: name.clone(),
            devices: self.devices(self.deps.devices.plugins.device_ids(uid, name)),
            cpu_ids: cpus.exclusive_cpus(uid, name),
            memory: Vec::new(),
            dynamic_resources: self.claims(pod, container),
        }
    }

    /// Converts device IDs by resource to the API's format, with one entry for each device.
    fn devices(&self, all: BTreeMap<String, BTreeSet<String>>) -> Vec<pb::ContainerDevices> {
        let mut devices = Vec::new();
        for (resource, ids) in all {
            for id in ids {
                let nodes = self.deps.devices.plugins.numa_nodes(&resource, &id);
                let nodes: Vec<_> = nodes.into_iter().map(|id| pb::NumaNode { id }).collect();
                devices.push(pb::ContainerDevices {
                    resource_name: resource.clone(),
                    device_ids: vec![id],
                    topology: (!nodes.is_empty()).then_some(pb::TopologyInfo { nodes }),
                });
            }
        }
        devices
    }

    /// Returns a container's DRA resources: one entry for each claim, with the devices that the container has from it.
    fn claims(&self, pod: &Pod, container: &Container) -> Vec<pb::DynamicResource> {
        let mut claims: BTreeMap<&str, Vec<pb::ClaimResource>> = BTreeMap::new();
        for (used, devices) in self.deps.devices.dra.devices(pod, container) {
            let resources = claims.entry(used.claim).or_default();
            for (driver_name, device) in devices {
                let cdi_ids = device.cdi_ids.into_iter();
                let resource = pb::ClaimResource {
                    cdi_devices: cdi_ids.map(|name| pb::CdiDevice { name }).collect(),
                    driver_name,
                    pool_name: device.pool,
                    device_name: device.name,
                    share_id: device.share_id,
                };
                if !resources.contains(&resource) {
                    resources.push(resource);
                }
            }
        }
        let claim = |(name, claim_resources): (&str, _)| pb::DynamicResource {
            claim_name: name.into(),
            claim_namespace: spec::namespace(pod).into(),
            claim_resources,
        };
        claims.into_iter().map(claim).collect()
    }
}

#[tonic::async_trait]
impl PodResourcesLister for Lister {
    async fn list(
        &self,
        _: Request<pb::ListPodResourcesRequest>,
    ) -> Result<Response<pb::ListPodResourcesResponse>, Status> {
        self.admit()?;
        let pod_resources = self.pods.active().iter().map(|p| self.pod(p)).collect();
        Ok(Response::new(pb::ListPodResourcesResponse { pod_resources }))
    }

    async fn get_allocatable_resources(
        &self,
        _: Request<pb::AllocatableResourcesRequest>,
    ) -> Result<Response<pb::AllocatableResourcesResponse>, Status> {
        self.admit()?;
        Ok(Response::new(pb::AllocatableResourcesResponse {
            devices: self.devices(self.deps.devices.plugins.allocatable()),
            cpu_ids: self.deps.allocations.cpu_manager.allocatable_cpus(),
            memory: Vec::new(),
        }))
    }

    async fn get(
        &self,
        request: Request<pb::GetPodResourcesRequest>,
    ) -> Result<Response<pb::GetPodResourcesResponse>, Status> {
        self.admit()?;
        let (name, namespace) = (&request.get_ref().pod_name, &request.get_ref().pod_namespace);
        let Some(pod) = self.pods.find(namespace, name) else {
            let message = format!("pod {name} in namespace {namespace} not found");
            return Err(Status::unknown(message));
        };
        let pod_resources = Some(self.pod(&pod));
        Ok(Response::new(pb::GetPodResourcesResponse { pod_resources }))
    }
}
