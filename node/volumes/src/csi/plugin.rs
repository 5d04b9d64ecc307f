//! Implements the trait `Driver` for a CSI plugin behind a socket, by calling the plugin's CSI node service. This module only translates
//! the calls, and makes no decisions.
//!
//! Upstream: `pkg/volume/csi/csi_client.go`.

use std::future::Future;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use dyn_async::dyn_async;
use node_core::metrics;
use node_runtime::plugin_manager::socket;
use node_runtime::plugin_manager::socket::connect;
use tonic::transport::Channel;
use tonic::{Code, Response, Status};
use xebec_proto::csi as pb;
use xebec_proto::csi::node_client::NodeClient;
use xebec_proto::csi::node_service_capability::{Type as Capability, rpc};

use super::calls;
use crate::driver::{Capabilities, Driver, NodeInfo, Result, Target, Usage, VolumeUse};
use crate::kubelet_dir::KubeletDir;

/// How long a driver may take for one call, as with the kubelet.
const CALL_TIMEOUT: Duration = Duration::from_secs(120);

/// A registered CSI plugin's node service.
pub(super) struct Plugin {
    name: String,
    kubelet_dir: KubeletDir,
    socket: PathBuf,
    /// The path under which the driver sees the agent's kubelet directory.
    root: PathBuf,
}

impl Plugin {
    /// Creates a client for the driver whose socket is at `endpoint`, a path as the driver knows it.
    pub(super) fn new(name: &str, kubelet_dir: &KubeletDir, endpoint: &str) -> Plugin {
        let (socket, root) = kubelet_dir.resolve(endpoint);
        Plugin { name: name.into(), kubelet_dir: kubelet_dir.clone(), socket, root }
    }

    fn path(&self, path: &Path) -> String {
        self.kubelet_dir.shown(path, &self.root).display().to_string()
    }

    fn staging(&self, target: &Target) -> String {
        let staging = target.staging.as_deref();
        staging.map_or_else(String::new, |path| self.path(path))
    }

    /// Makes one call to the driver, with a timeout.
    async fn call<T, F>(&self, method: &'static str, call: impl FnOnce(NodeClient<Channel>) -> F) -> Result<T>
    where
        F: Future<Output = Result<Response<T>>>,
    {
        let begun = Instant::now();
        let response = async { call(NodeClient::new(connect(&self.socket).await?)).await };
        let response = socket::call(CALL_TIMEOUT, response).await;
        let code = response.as_ref().err().map_or(Code::Ok, Status::code);
        metrics::driver_called(&self.name, method, code, begun.elapsed());
        response
    }
}

#[dyn_async]
impl Driver for Plugin {
    async fn info(&self) -> Result<NodeInfo> {
        let request = pb::NodeGetInfoRequest {};
        let call = |mut node: NodeClient<Channel>| async move { node.node_get_info(request).await };
        let info = self.call("NodeGetInfo", call).await?;
        Ok(NodeInfo {
            node_id: info.node_id,
            max_volumes: i32::try_from(info.max_volumes_per_node.min(i32::MAX.into())).ok().filter(|limit| *limit > 0),
            topology: info.accessible_topology.unwrap_or_default().segments,
        })
    }

    async fn capabilities(&self) -> Result<Capabilities> {
        let request = pb::NodeGetCapabilitiesRequest {};
        let call = |mut node: NodeClient<Channel>| async move { node.node_get_capabilities(request).await };
        let response = self.call("NodeGetCapabilities", call).await?;
        let mut capabilities = Capabilities::default();
        for capability in response.capabilities {
            let Some(Capability::Rpc(rpc_capability)) = capability.r#type else {
                continue;
            };
            match rpc_capability.r#type() {
                rpc::Type::StageUnstageVolume => capabilities.stage = true,
                rpc::Type::GetVolumeStats => capabilities.usage = true,
                rpc::Type::ExpandVolume => capabilities.expand = true,
                rpc::Type::VolumeCondition => capabilities.condition = true,
                rpc::Type::SingleNodeMultiWriter => capabilities.single_writer = true,
                rpc::Type::VolumeMountGroup => capabilities.mount_group = true,
                rpc::Type::Unknown => {}
            }
        }
        Ok(capabilities)
    }

    async fn stage(&self, volume: &VolumeUse, staging: &Path) -> Result<()> {
        let request = pb::NodeStageVolumeRequest {
            volume_id: volume.handle.clone(),
            publish_context: volume.publish_context.clone(),
            staging_target_path: self.path(staging),
            volume_capability: Some(calls::capability(volume, self.capabilities().await?)),
            secrets: volume.secrets.clone(),
            volume_context: volume.context.clone(),
        };
        let call = |mut node: NodeClient<Channel>| async move { node.node_stage_volume(request).await };
        self.call("NodeStageVolume", call).await.map(|_| ())
    }

    async fn unstage(&self, handle: &str, staging: &Path) -> Result<()> {
        let request =
            pb::NodeUnstageVolumeRequest { volume_id: handle.into(), staging_target_path: self.path(staging) };
        let call = |mut node: NodeClient<Channel>| async move { node.node_unstage_volume(request).await };
        self.call("NodeUnstageVolume", call).await.map(|_| ())
    }

    async fn publish(&self, volume: &VolumeUse, target: &Target) -> Result<()> {
        let request = pb::NodePublishVolumeRequest {
            volume_id: volume.handle.clone(),
            publish_context: volume.publish_context.clone(),
            staging_target_path: self.staging(target),
            target_path: self.path(&target.path),
            volume_capability: Some(calls::capability(volume, self.capabilities().await?)),
            readonly: target.read_only,
            secrets: volume.secrets.clone(),
            volume_context: volume.context.clone(),
        };
        let call = |mut node: NodeClient<Channel>| async move { node.node_publish_volume(request).await };
        self.call("NodePublishVolume", call).await.map(|_| ())
    }

    async fn unpublish(&self, handle: &str, path: &Path) -> Result<()> {
        let request = pb::NodeUnpublishVolumeRequest { volume_id: handle.into(), target_path: self.path(path) };
        let call = |mut node: NodeClient<Channel>| async move { node.node_unpublish_volume(request).await };
        self.call("NodeUnpublishVolume", call).await.map(|_| ())
    }

    async fn expand(&self, volume: &VolumeUse, target: &Target, bytes: i64) -> Result<i64> {
        let request = pb::NodeExpandVolumeRequest {
            volume_id: volume.handle.clone(),
            volume_path: self.path(&target.path),
            capacity_range: Some(pb::CapacityRange { required_bytes: bytes, limit_bytes: 0 }),
            staging_target_path: self.staging(target),
            volume_capability: Some(calls::capability(volume, self.capabilities().await?)),
            secrets: volume.secrets.clone(),
        };
        let call = |mut node: NodeClient<Channel>| async move { node.node_expand_volume(request).await };
        let response = self.call("NodeExpandVolume", call).await?;
        Ok(response.capacity_bytes)
    }

    async fn usage(&self, handle: &str, target: &Target) -> Result<Usage> {
        let request = pb::NodeGetVolumeStatsRequest {
            volume_id: handle.into(),
            volume_path: self.path(&target.path),
            staging_target_path: self.staging(target),
        };
        let call = |mut node: NodeClient<Channel>| async move { node.node_get_volume_stats(request).await };
        let response = self.call("NodeGetVolumeStats", call).await?;
        Ok(calls::usage(response))
    }
}
