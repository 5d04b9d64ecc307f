//! The test CSI driver's Node service. It attaches image files as loop devices, creates file systems on them, and mounts them. It rejects
//! calls that arrive in an order that CSI forbids.

use std::collections::BTreeMap;
use std::path::Path;

use tonic::{Request, Response, Status};
use xebec_proto::csi::node_server::Node;
use xebec_proto::csi::node_service_capability::{self, Rpc, rpc};
use xebec_proto::csi::volume_capability::AccessType;
use xebec_proto::csi::*;

use crate::disks::size;
use crate::system::{device, mounts_at};
use crate::{Plugin, filesystem, run};

const CAPABILITIES: [rpc::Type; 5] = [
    rpc::Type::StageUnstageVolume,
    rpc::Type::GetVolumeStats,
    rpc::Type::ExpandVolume,
    rpc::Type::VolumeCondition,
    rpc::Type::SingleNodeMultiWriter,
];
/// The key in the volume context that marks an ephemeral inline volume, which exists for one pod only.
const EPHEMERAL: &str = "csi.storage.k8s.io/ephemeral";

fn violation(what: &str) -> Status {
    Status::failed_precondition(format!("violation: {what}"))
}

fn is_block(capability: Option<&VolumeCapability>) -> bool {
    let form = capability.and_then(|c| c.access_type.as_ref());
    matches!(form, Some(AccessType::Block(_)))
}

/// Writes the pod information that the agent passes in the volume context into files, one for each key.
fn write_context(folder: &Path, context: &BTreeMap<String, String>) -> Result<(), Status> {
    std::fs::create_dir_all(folder)?;
    for (key, value) in context {
        std::fs::write(folder.join(key.replace('/', "_")), value)?;
    }
    Ok(())
}

impl Plugin {
    async fn stage(&self, request: &NodeStageVolumeRequest) -> Result<(), Status> {
        let image = self.disks.volume(&request.volume_id)?;
        if !self.disks.nodes(&request.volume_id)?.contains(&self.node) {
            return Err(violation("staged on a node that it is not attached to"));
        }
        if request.publish_context.get("node") != Some(&self.node) {
            return Err(violation("staged without what its attachment told"));
        }
        let device = match device(&image).await? {
            Some(device) => device,
            None => run!("losetup", "--find", "--show", &image).await?,
        };
        let staging = Path::new(&request.staging_target_path);
        if is_block(request.volume_capability.as_ref()) || mounts_at(staging)? > 0 {
            return Ok(());
        }
        filesystem::mount(&device, size(&image)?, staging).await
    }

    async fn unstage(&self, request: &NodeUnstageVolumeRequest) -> Result<(), Status> {
        let staging = Path::new(&request.staging_target_path);
        if mounts_at(staging)? > 0 {
            run!("umount", staging).await?;
        }
        // The volume may be gone, if the node was given up while it was lost.
        let Ok(image) = self.disks.volume(&request.volume_id) else {
            return Ok(());
        };
        let Some(device) = device(&image).await? else {
            return Ok(());
        };
        // Other nodes of this machine have the same device.
        let agent = request.staging_target_path.split("/plugins/").next();
        let mounts = std::fs::read_to_string("/proc/self/mountinfo")?;
        let mut users = mounts.lines().filter_map(|line| {
            let is_on_device = line.contains(&format!(" {device} "));
            line.split(' ').nth(4).filter(|_| is_on_device)
        });
        if users.any(|point| agent.is_some_and(|agent| point.starts_with(agent))) {
            return Err(violation("unstaged while it is published"));
        }
        // It goes when its last user has gone.
        run!("losetup", "--detach", &device).await.map(drop)
    }

    async fn publish(&self, request: &NodePublishVolumeRequest) -> Result<(), Status> {
        let target = Path::new(&request.target_path);
        let context = &request.volume_context;
        let is_inline = context.get(EPHEMERAL).is_some_and(|value| value == "true");
        let is_block = is_block(request.volume_capability.as_ref());
        let source = if is_inline {
            let folder = self.disks.inline(&request.volume_id);
            write_context(&folder, context)?;
            folder
        } else {
            let staged = Path::new(&request.staging_target_path);
            let device = device(&self.disks.volume(&request.volume_id)?).await?;
            let device = device.ok_or_else(|| violation("published before it was staged"))?;
            if !is_block && mounts_at(staged)? != 1 {
                return Err(violation("published before it was mounted"));
            }
            if is_block { device.into() } else { staged.into() }
        };
        if mounts_at(target)? > 0 {
            return Ok(());
        }
        if is_block {
            drop(std::fs::File::create(target)?)
        } else {
            std::fs::create_dir_all(target)?
        }
        run!("mount", "--bind", &source, target).await?;
        if request.readonly {
            run!("mount", "-o", "remount,bind,ro", target).await?;
        }
        Ok(())
    }

    async fn unpublish(&self, request: &NodeUnpublishVolumeRequest) -> Result<(), Status> {
        let target = Path::new(&request.target_path);
        while mounts_at(target)? > 0 {
            run!("umount", target).await?;
        }
        if target.is_dir() {
            std::fs::remove_dir(target)?;
        } else if target.exists() {
            std::fs::remove_file(target)?;
        }
        let _ = std::fs::remove_dir_all(self.disks.inline(&request.volume_id));
        Ok(())
    }

    async fn expand(&self, request: &NodeExpandVolumeRequest) -> Result<i64, Status> {
        let image = self.disks.volume(&request.volume_id)?;
        let device = device(&image).await?;
        let device = device.ok_or_else(|| violation("expanded before it was staged"))?;
        run!("losetup", "--set-capacity", &device).await?;
        if !is_block(request.volume_capability.as_ref()) {
            filesystem::grow(&device).await?;
        }
        Ok(i64::try_from(size(&image)?).unwrap_or(i64::MAX))
    }

    async fn usage(&self, request: &NodeGetVolumeStatsRequest) -> Result<Vec<VolumeUsage>, Status> {
        let columns = "--output=size,used,avail,itotal,iused,iavail";
        let printed = run!("df", "--block-size=1", columns, &request.volume_path).await?;
        let numbers = printed.lines().last().unwrap_or_default().split_whitespace();
        let numbers: Vec<i64> = numbers.filter_map(|number| number.parse().ok()).collect();
        let units = [volume_usage::Unit::Bytes, volume_usage::Unit::Inodes];
        let usage = |(unit, amounts): (volume_usage::Unit, &[i64])| VolumeUsage {
            total: amounts[0],
            used: amounts[1],
            available: amounts[2],
            unit: unit.into(),
        };
        Ok(units.into_iter().zip(numbers.chunks_exact(3)).map(usage).collect())
    }
}

#[tonic::async_trait]
impl Node for Plugin {
    async fn node_stage_volume(
        &self,
        request: Request<NodeStageVolumeRequest>,
    ) -> Result<Response<NodeStageVolumeResponse>, Status> {
        let request = request.into_inner();
        let work = async {
            self.stage(&request).await?;
            Ok(NodeStageVolumeResponse {})
        };
        self.faults.around("NodeStageVolume", &request.volume_id, work).await
    }

    async fn node_unstage_volume(
        &self,
        request: Request<NodeUnstageVolumeRequest>,
    ) -> Result<Response<NodeUnstageVolumeResponse>, Status> {
        let request = request.into_inner();
        let work = async {
            self.unstage(&request).await?;
            Ok(NodeUnstageVolumeResponse {})
        };
        self.faults.around("NodeUnstageVolume", &request.volume_id, work).await
    }

    async fn node_publish_volume(
        &self,
        request: Request<NodePublishVolumeRequest>,
    ) -> Result<Response<NodePublishVolumeResponse>, Status> {
        let request = request.into_inner();
        let work = async {
            self.publish(&request).await?;
            Ok(NodePublishVolumeResponse {})
        };
        self.faults.around("NodePublishVolume", &request.volume_id, work).await
    }

    async fn node_unpublish_volume(
        &self,
        request: Request<NodeUnpublishVolumeRequest>,
    ) -> Result<Response<NodeUnpublishVolumeResponse>, Status> {
        let request = request.into_inner();
        let work = async {
            self.unpublish(&request).await?;
            Ok(NodeUnpublishVolumeResponse {})
        };
        self.faults.around("NodeUnpublishVolume", &request.volume_id, work).await
    }

    async fn node_expand_volume(
        &self,
        request: Request<NodeExpandVolumeRequest>,
    ) -> Result<Response<NodeExpandVolumeResponse>, Status> {
        let request = request.into_inner();
        let work = async {
            let capacity_bytes = self.expand(&request).await?;
            Ok(NodeExpandVolumeResponse { capacity_bytes })
        };
        self.faults.around("NodeExpandVolume", &request.volume_id, work).await
    }

    /// Reports a volume's statistics. A file `sick` in the driver's folder sets an abnormal condition for all volumes.
    async fn node_get_volume_stats(
        &self,
        request: Request<NodeGetVolumeStatsRequest>,
    ) -> Result<Response<NodeGetVolumeStatsResponse>, Status> {
        let request = request.into_inner();
        let work = async {
            let trouble = self.disks.trouble();
            Ok(NodeGetVolumeStatsResponse {
                usage: self.usage(&request).await?,
                volume_condition: Some(VolumeCondition {
                    abnormal: trouble.is_some(),
                    message: trouble.unwrap_or_default(),
                }),
            })
        };
        self.faults.around("NodeGetVolumeStats", &request.volume_id, work).await
    }

    async fn node_get_capabilities(
        &self,
        _: Request<NodeGetCapabilitiesRequest>,
    ) -> Result<Response<NodeGetCapabilitiesResponse>, Status> {
        let capability = |ability: rpc::Type| NodeServiceCapability {
            r#type: Some(node_service_capability::Type::Rpc(Rpc { r#type: ability.into() })),
        };
        Ok(Response::new(NodeGetCapabilitiesResponse { capabilities: CAPABILITIES.map(capability).into() }))
    }

    async fn node_get_info(&self, _: Request<NodeGetInfoRequest>) -> Result<Response<NodeGetInfoResponse>, Status> {
        Ok(Response::new(NodeGetInfoResponse {
            node_id: self.node.clone(),
            max_volumes_per_node: 16,
            accessible_topology: None,
        }))
    }
}
