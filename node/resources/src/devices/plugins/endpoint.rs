//! The gRPC calls to one device plugin. This module makes no allocation decisions.
//!
//! Upstream: `pkg/kubelet/cm/devicemanager/endpoint.go`.

use std::path::Path;
use std::time::{Duration, Instant};

use node_core::metrics;
use node_runtime::plugin_manager::socket::{call, connect};
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;
use tonic::{Status, Streaming};
use xebec_proto::deviceplugin as pb;
use xebec_proto::deviceplugin::device_plugin_client::DevicePluginClient;

use super::AllocateError;
use super::assignments::{Candidates, Ids};
use crate::devices::RunOptions;

/// The timeout for connecting to the socket of a device plugin that has just registered. The same timeout then applies to the plugin's
/// response.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const CONNECT_RETRY: Duration = Duration::from_millis(100);
/// The timeout of a device plugin's `Allocate` call. The kubelet has no such timeout, and admits no other pod while it waits for the call.
const ALLOCATE_TIMEOUT: Duration = Duration::from_secs(120);
const PRE_START_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct Endpoint {
    pub(super) resource: String,
    client: DevicePluginClient<Channel>,
    options: pb::DevicePluginOptions,
    /// The lock that serializes allocations. Plugins are written for a kubelet, which allocates for one container at a time.
    pub(super) allocating: Mutex<()>,
    /// The token that is cancelled when another device plugin registers for the same resource name.
    pub(super) replaced: CancellationToken,
}

fn failed(method: &'static str) -> impl FnOnce(Status) -> AllocateError {
    move |status| AllocateError::Rpc { method, status: Box::new(status) }
}

impl Endpoint {
    pub(super) async fn connect(resource: &str, socket: &Path) -> Result<Endpoint, Status> {
        let begun = Instant::now();
        let channel = loop {
            match connect(socket).await {
                Ok(channel) => break channel,
                Err(status) if begun.elapsed() >= CONNECT_TIMEOUT => return Err(status),
                Err(_) => tokio::time::sleep(CONNECT_RETRY).await,
            }
        };
        let mut client = DevicePluginClient::new(channel);
        let options = client.get_device_plugin_options(pb::Empty {});
        let options = call(CONNECT_TIMEOUT, options).await?;
        Ok(Endpoint {
            resource: resource.into(),
            client,
            options,
            allocating: Mutex::default(),
            replaced: CancellationToken::new(),
        })
    }

    pub(super) async fn list_and_watch(&self) -> Result<Streaming<pb::ListAndWatchResponse>, Status> {
        let response = self.client.clone().list_and_watch(pb::Empty {}).await?;
        Ok(response.into_inner())
    }

    /// Asks the plugin which devices it prefers. The result is empty if the plugin has no preference, or there is nothing to choose.
    pub(super) async fn preferred(&self, candidates: Candidates, count: usize) -> Result<Vec<String>, AllocateError> {
        let Candidates { reused, free } = candidates;
        if !self.options.get_preferred_allocation_available || reused.len() == count {
            return Ok(Vec::new());
        }
        let request = pb::PreferredAllocationRequest {
            container_requests: vec![pb::ContainerPreferredAllocationRequest {
                available_device_ids: free.union(&reused).cloned().collect(),
                must_include_device_ids: reused.into_iter().collect(),
                allocation_size: i32::try_from(count).unwrap_or(i32::MAX),
            }],
        };
        let mut client = self.client.clone();
        let response = call(ALLOCATE_TIMEOUT, client.get_preferred_allocation(request)).await;
        let response = response.map_err(failed("GetPreferredAllocation"))?;
        let first = response.container_responses.into_iter().next();
        Ok(first.unwrap_or_default().device_ids)
    }

    pub(super) async fn allocate(&self, ids: Ids) -> Result<RunOptions, AllocateError> {
        let devices_ids = ids.into_iter().collect();
        let request = pb::AllocateRequest { container_requests: vec![pb::ContainerAllocateRequest { devices_ids }] };
        let (mut client, begun) = (self.client.clone(), Instant::now());
        let response = call(ALLOCATE_TIMEOUT, client.allocate(request)).await;
        metrics::devices::allocated(&self.resource, begun.elapsed());
        let responses = response.map_err(failed("Allocate"))?.container_responses;
        let first = responses.into_iter().next().map(RunOptions::from);
        first.ok_or(AllocateError::EmptyResponse)
    }

    pub(super) async fn pre_start(&self, ids: Ids) -> Result<(), AllocateError> {
        if self.options.pre_start_required {
            let devices_ids = ids.into_iter().collect();
            let request = pb::PreStartContainerRequest { devices_ids };
            let mut client = self.client.clone();
            let response = call(PRE_START_TIMEOUT, client.pre_start_container(request)).await;
            response.map_err(failed("PreStartContainer"))?;
        }
        Ok(())
    }
}
