//! A device plugin for tests. It names the last available devices as its preferred allocation, asks for `PreStartContainer` calls, and
//! registers again when its socket is removed.

use std::path::Path;

use anyhow::Result;
use futures::stream::{BoxStream, StreamExt};
use tonic::transport::{Endpoint, Server};
use tonic::{Request, Response, Status};
use xebec_proto::deviceplugin as pb;
use xebec_proto::deviceplugin::device_plugin_server::{DevicePlugin, DevicePluginServer};
use xebec_proto::deviceplugin::registration_client::RegistrationClient;

use crate::{Data, POLL, listen};

const SOCKET: &str = "device-driver.sock";
const OPTIONS: pb::DevicePluginOptions =
    pb::DevicePluginOptions { pre_start_required: true, get_preferred_allocation_available: true };

pub async fn run(resource: &str, data: Data, kubelet: &Path) -> Result<()> {
    let directory = kubelet.join("device-plugins");
    let socket = directory.join(SOCKET);
    loop {
        let service = DevicePluginServer::new(Plugin(data.clone()));
        let server = tokio::spawn(Server::builder().serve_with_incoming(service, listen(&socket)?));
        let mut is_registered = false;
        while socket.exists() {
            if !is_registered {
                match register(resource, &directory).await {
                    Ok(()) => is_registered = true,
                    Err(error) => eprintln!("cannot register: {error:#}"),
                }
            }
            tokio::time::sleep(POLL).await;
        }
        server.abort();
    }
}

async fn register(resource: &str, directory: &Path) -> Result<()> {
    let address = format!("unix:{}", directory.join("kubelet.sock").display());
    let channel = Endpoint::from_shared(address)?.connect().await?;
    let request = pb::RegisterRequest {
        version: "v1beta1".into(),
        endpoint: SOCKET.into(),
        resource_name: resource.into(),
        options: Some(OPTIONS),
    };
    RegistrationClient::new(channel).register(request).await?;
    Ok(())
}

struct Plugin(Data);

#[tonic::async_trait]
impl DevicePlugin for Plugin {
    type ListAndWatchStream = BoxStream<'static, Result<pb::ListAndWatchResponse, Status>>;

    async fn get_device_plugin_options(
        &self,
        _: Request<pb::Empty>,
    ) -> Result<Response<pb::DevicePluginOptions>, Status> {
        Ok(Response::new(OPTIONS))
    }

    async fn list_and_watch(&self, _: Request<pb::Empty>) -> Result<Response<Self::ListAndWatchStream>, Status> {
        self.0.note("ListAndWatch");
        let device = |(id, is_healthy)| pb::Device {
            id,
            health: if is_healthy { "Healthy" } else { "Unhealthy" }.into(),
            topology: None,
        };
        let lists =
            self.0.watch().map(move |all| pb::ListAndWatchResponse { devices: all.into_iter().map(device).collect() });
        Ok(Response::new(lists.map(Ok).boxed()))
    }

    async fn get_preferred_allocation(
        &self,
        request: Request<pb::PreferredAllocationRequest>,
    ) -> Result<Response<pb::PreferredAllocationResponse>, Status> {
        let prefer = |request: pb::ContainerPreferredAllocationRequest| {
            let mut device_ids = request.must_include_device_ids;
            let mut others = request.available_device_ids;
            others.retain(|id| !device_ids.contains(id));
            others.sort();
            device_ids.extend(others.into_iter().rev());
            device_ids.truncate(usize::try_from(request.allocation_size).unwrap_or(0));
            pb::ContainerPreferredAllocationResponse { device_ids }
        };
        let requests = request.into_inner().container_requests;
        Ok(Response::new(pb::PreferredAllocationResponse {
            container_responses: requests.into_iter().map(prefer).collect(),
        }))
    }

    async fn allocate(&self, request: Request<pb::AllocateRequest>) -> Result<Response<pb::AllocateResponse>, Status> {
        let allocate = |request: pb::ContainerAllocateRequest| {
            let names = request.devices_ids.join(",");
            self.0.note(&format!("Allocate {names}"));
            let node = |id: &String| pb::DeviceSpec {
                container_path: format!("/dev/{id}"),
                host_path: "/dev/zero".into(),
                permissions: "rw".into(),
            };
            pb::ContainerAllocateResponse {
                envs: [("DEVICES".into(), names)].into(),
                devices: request.devices_ids.iter().map(node).collect(),
                mounts: vec![pb::Mount {
                    container_path: "/driver".into(),
                    host_path: self.0.0.display().to_string(),
                    read_only: true,
                }],
                ..Default::default()
            }
        };
        let requests = request.into_inner().container_requests;
        Ok(Response::new(pb::AllocateResponse { container_responses: requests.into_iter().map(allocate).collect() }))
    }

    async fn pre_start_container(
        &self,
        request: Request<pb::PreStartContainerRequest>,
    ) -> Result<Response<pb::PreStartContainerResponse>, Status> {
        let names = request.get_ref().devices_ids.join(",");
        self.0.note(&format!("PreStartContainer {names}"));
        Ok(Response::new(pb::PreStartContainerResponse {}))
    }
}
