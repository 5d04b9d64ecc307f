//! CSI's controller service, which creates, attaches, expands, copies and deletes image files.

use std::collections::BTreeMap;

use tonic::{Request, Response, Status};
use xebec_proto::csi::controller_server::Controller;
use xebec_proto::csi::controller_service_capability::{self, Rpc, rpc};
use xebec_proto::csi::volume_capability::access_mode::Mode;
use xebec_proto::csi::volume_content_source::Type as Source;
use xebec_proto::csi::*;

use crate::Plugin;
use crate::disks::size;

/// The size of the smallest volume that can hold a file system, in bytes.
const LEAST: u64 = 16 << 20;

const CAPABILITIES: [rpc::Type; 6] = [
    rpc::Type::CreateDeleteVolume,
    rpc::Type::PublishUnpublishVolume,
    rpc::Type::CreateDeleteSnapshot,
    rpc::Type::CloneVolume,
    rpc::Type::ExpandVolume,
    rpc::Type::SingleNodeMultiWriter,
];

fn wanted(range: Option<&CapacityRange>) -> u64 {
    let bytes = range.map_or(0, |range| range.required_bytes);
    u64::try_from(bytes).unwrap_or(0).max(LEAST)
}

fn bytes(size: u64) -> i64 {
    i64::try_from(size).unwrap_or(i64::MAX)
}

fn is_exclusive(capability: Option<&VolumeCapability>) -> bool {
    let mode = capability.and_then(|c| c.access_mode).map(|mode| mode.mode());
    !matches!(mode, Some(Mode::MultiNodeReaderOnly | Mode::MultiNodeSingleWriter | Mode::MultiNodeMultiWriter))
}

#[tonic::async_trait]
impl Controller for Plugin {
    async fn create_volume(
        &self,
        request: Request<CreateVolumeRequest>,
    ) -> Result<Response<CreateVolumeResponse>, Status> {
        let request = request.into_inner();
        let work = async {
            let source = request.volume_content_source.as_ref();
            let image = match source.and_then(|source| source.r#type.as_ref()) {
                Some(Source::Snapshot(from)) => Some(self.disks.snapshot(&from.snapshot_id)?),
                Some(Source::Volume(from)) => Some(self.disks.volume(&from.volume_id)?),
                None => None,
            };
            let size = wanted(request.capacity_range.as_ref());
            self.disks.create(&request.name, size, image.as_deref()).await?;
            let volume = Volume {
                capacity_bytes: bytes(size),
                volume_id: request.name.clone(),
                volume_context: BTreeMap::from([("made-by".into(), self.name.clone())]),
                content_source: request.volume_content_source.clone(),
                ..Default::default()
            };
            Ok(CreateVolumeResponse { volume: Some(volume) })
        };
        self.faults.around("CreateVolume", &request.name, work).await
    }

    async fn delete_volume(
        &self,
        request: Request<DeleteVolumeRequest>,
    ) -> Result<Response<DeleteVolumeResponse>, Status> {
        let id = request.into_inner().volume_id;
        let work = async { self.disks.delete(&id).map(|()| DeleteVolumeResponse {}) };
        self.faults.around("DeleteVolume", &id, work).await
    }

    async fn controller_publish_volume(
        &self,
        request: Request<ControllerPublishVolumeRequest>,
    ) -> Result<Response<ControllerPublishVolumeResponse>, Status> {
        let request = request.into_inner();
        let (id, node) = (&request.volume_id, &request.node_id);
        let work = async {
            let is_exclusive = is_exclusive(request.volume_capability.as_ref());
            self.disks.attach(id, node, is_exclusive)?;
            // The node wants to see it.
            let publish_context = BTreeMap::from([("node".into(), node.clone())]);
            Ok(ControllerPublishVolumeResponse { publish_context })
        };
        self.faults.around("ControllerPublishVolume", id, work).await
    }

    async fn controller_unpublish_volume(
        &self,
        request: Request<ControllerUnpublishVolumeRequest>,
    ) -> Result<Response<ControllerUnpublishVolumeResponse>, Status> {
        let request = request.into_inner();
        let id = &request.volume_id;
        let work = async {
            self.disks.detach(id, &request.node_id)?;
            Ok(ControllerUnpublishVolumeResponse {})
        };
        self.faults.around("ControllerUnpublishVolume", id, work).await
    }

    async fn controller_expand_volume(
        &self,
        request: Request<ControllerExpandVolumeRequest>,
    ) -> Result<Response<ControllerExpandVolumeResponse>, Status> {
        let request = request.into_inner();
        let id = &request.volume_id;
        let work = async {
            let size = self.disks.grow(id, wanted(request.capacity_range.as_ref()))?;
            Ok(ControllerExpandVolumeResponse { capacity_bytes: bytes(size), node_expansion_required: true })
        };
        self.faults.around("ControllerExpandVolume", id, work).await
    }

    async fn create_snapshot(
        &self,
        request: Request<CreateSnapshotRequest>,
    ) -> Result<Response<CreateSnapshotResponse>, Status> {
        let request = request.into_inner();
        let work = async {
            let volume = &request.source_volume_id;
            let size = self.disks.take_snapshot(&request.name, volume).await?;
            let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
            let seconds = now.map_or(0, |now| now.as_secs().cast_signed());
            let snapshot = Snapshot {
                size_bytes: bytes(size),
                snapshot_id: request.name.clone(),
                source_volume_id: volume.clone(),
                creation_time: Some(Timestamp { seconds, nanos: 0 }),
                ready_to_use: true,
                ..Default::default()
            };
            Ok(CreateSnapshotResponse { snapshot: Some(snapshot) })
        };
        self.faults.around("CreateSnapshot", &request.name, work).await
    }

    async fn delete_snapshot(
        &self,
        request: Request<DeleteSnapshotRequest>,
    ) -> Result<Response<DeleteSnapshotResponse>, Status> {
        let id = request.into_inner().snapshot_id;
        let work = async {
            self.disks.delete_snapshot(&id)?;
            Ok(DeleteSnapshotResponse {})
        };
        self.faults.around("DeleteSnapshot", &id, work).await
    }

    async fn controller_get_capabilities(
        &self,
        _: Request<ControllerGetCapabilitiesRequest>,
    ) -> Result<Response<ControllerGetCapabilitiesResponse>, Status> {
        let capability = |ability: rpc::Type| ControllerServiceCapability {
            r#type: Some(controller_service_capability::Type::Rpc(Rpc { r#type: ability.into() })),
        };
        Ok(Response::new(ControllerGetCapabilitiesResponse { capabilities: CAPABILITIES.map(capability).into() }))
    }

    async fn controller_get_volume(
        &self,
        request: Request<ControllerGetVolumeRequest>,
    ) -> Result<Response<ControllerGetVolumeResponse>, Status> {
        let id = request.into_inner().volume_id;
        let volume = Volume {
            capacity_bytes: bytes(size(&self.disks.volume(&id)?)?),
            volume_id: id.clone(),
            ..Default::default()
        };
        let status = controller_get_volume_response::VolumeStatus {
            published_node_ids: self.disks.nodes(&id)?,
            volume_condition: None,
        };
        Ok(Response::new(ControllerGetVolumeResponse { volume: Some(volume), status: Some(status) }))
    }

    async fn validate_volume_capabilities(
        &self,
        _: Request<ValidateVolumeCapabilitiesRequest>,
    ) -> Result<Response<ValidateVolumeCapabilitiesResponse>, Status> {
        Err(Status::unimplemented("not needed"))
    }

    async fn list_volumes(&self, _: Request<ListVolumesRequest>) -> Result<Response<ListVolumesResponse>, Status> {
        Err(Status::unimplemented("not needed"))
    }

    async fn get_capacity(&self, _: Request<GetCapacityRequest>) -> Result<Response<GetCapacityResponse>, Status> {
        Err(Status::unimplemented("not needed"))
    }

    async fn list_snapshots(
        &self,
        _: Request<ListSnapshotsRequest>,
    ) -> Result<Response<ListSnapshotsResponse>, Status> {
        Err(Status::unimplemented("not needed"))
    }

    async fn get_snapshot(&self, _: Request<GetSnapshotRequest>) -> Result<Response<GetSnapshotResponse>, Status> {
        Err(Status::unimplemented("not needed"))
    }

    async fn controller_modify_volume(
        &self,
        _: Request<ControllerModifyVolumeRequest>,
    ) -> Result<Response<ControllerModifyVolumeResponse>, Status> {
        Err(Status::unimplemented("not needed"))
    }
}
