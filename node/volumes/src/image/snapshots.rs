//! A client for containerd's snapshots service, which is served on the same socket as CRI. It creates read-only views of the images that
//! containerd has unpacked.

use std::collections::HashMap;

use node_runtime::containerd::NAMESPACE;
use node_runtime::cri::REQUEST_TIMEOUT;
use prost::Message;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};
use tonic_prost::ProstCodec;

/// The label that protects an object from containerd's garbage collection even if nothing refers to it.
const GC_ROOT_LABEL: &str = "containerd.io/gc.root";

#[derive(Clone, PartialEq, Message)]
struct ViewRequest {
    #[prost(string, tag = "1")]
    snapshotter: String,
    #[prost(string, tag = "2")]
    key: String,
    #[prost(string, tag = "3")]
    parent: String,
    #[prost(map = "string, string", tag = "4")]
    labels: HashMap<String, String>,
}

/// A gRPC request to containerd that names an existing snapshot.
#[derive(Clone, PartialEq, Message)]
struct SnapshotRequest {
    #[prost(string, tag = "1")]
    snapshotter: String,
    #[prost(string, tag = "2")]
    key: String,
}

#[derive(Clone, PartialEq, Message)]
struct Mounts {
    #[prost(message, repeated, tag = "1")]
    mounts: Vec<Mount>,
}

/// The type, source and options with which a containerd snapshot is mounted, as in mount(8).
#[derive(Clone, PartialEq, Message)]
pub(super) struct Mount {
    #[prost(string, tag = "1")]
    pub(super) kind: String,
    #[prost(string, tag = "2")]
    pub(super) source: String,
    #[prost(string, repeated, tag = "4")]
    pub(super) options: Vec<String>,
}

/// Creates a read-only view of the snapshot `parent` under the name `key`, unless it exists, and returns the mount for it.
pub(super) async fn view(channel: &Channel, snapshotter: &str, key: &str, parent: &str) -> Result<Mount, Status> {
    let request = ViewRequest {
        snapshotter: snapshotter.into(),
        key: key.into(),
        parent: parent.into(),
        labels: HashMap::from([(GC_ROOT_LABEL.into(), "xebec".into())]),
    };
    let response: Mounts = match call(channel, "View", request).await {
        Err(status) if status.code() == Code::AlreadyExists => {
            call(channel, "Mounts", existing(snapshotter, key)).await?
        }
        other => other?,
    };
    match <[Mount; 1]>::try_from(response.mounts) {
        Ok([one]) => Ok(one),
        Err(many) => Err(Status::unimplemented(format!("a snapshot with {} mounts", many.len()))),
    }
}

/// Removes a snapshot view. It is not an error if the view does not exist.
pub(super) async fn remove(channel: &Channel, snapshotter: &str, key: &str) -> Result<(), Status> {
    let removed = call::<_, ()>(channel, "Remove", existing(snapshotter, key));
    match removed.await {
        Err(status) if status.code() != Code::NotFound => Err(status),
        _ => Ok(()),
    }
}

fn existing(snapshotter: &str, key: &str) -> SnapshotRequest {
    SnapshotRequest { snapshotter: snapshotter.into(), key: key.into() }
}

async fn call<Q, A>(channel: &Channel, method: &str, message: Q) -> Result<A, Status>
where
    Q: Message + 'static,
    A: Message + Default + 'static,
{
    let path = format!("/containerd.services.snapshots.v1.Snapshots/{method}");
    let path = PathAndQuery::try_from(path).map_err(|e| Status::internal(e.to_string()))?;
    let mut request = Request::new(message);
    request.set_timeout(REQUEST_TIMEOUT);
    let namespace = MetadataValue::from_static(NAMESPACE);
    let metadata = request.metadata_mut();
    metadata.insert("containerd-namespace", namespace);
    let mut client = tonic::client::Grpc::new(channel.clone());
    let ready = client.ready().await;
    ready.map_err(|e| Status::unavailable(e.to_string()))?;
    let response = client.unary(request, path, ProstCodec::<Q, A>::default());
    Ok(response.await?.into_inner())
}
