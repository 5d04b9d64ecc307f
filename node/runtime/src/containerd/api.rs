//! containerd's own gRPC API, for what CRI does not show. The messages have only the fields that are read here.

use std::collections::{HashMap, HashSet};

use futures::TryStreamExt;
use prost::Message;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};
use tonic_prost::ProstCodec;

use crate::containerd::NAMESPACE;
use crate::cri::{Cri, REQUEST_TIMEOUT};

/// The maximum size of a gRPC message, which is containerd's own limit.
const MAX_MESSAGE_BYTES: usize = 16 << 20;
const SNAPSHOT_COMMITTED: i32 = 3;
const TASK_STOPPED: i32 = 3;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Message)]
pub struct Time {
    #[prost(int64, tag = "1")]
    pub seconds: i64,
    #[prost(int32, tag = "2")]
    pub(crate) nanos: i32,
}

#[derive(Clone, PartialEq, Message)]
pub struct Snapshot {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(string, tag = "2")]
    pub parent: String,
    #[prost(int32, tag = "3")]
    pub kind: i32,
    #[prost(message, optional, tag = "4")]
    pub created_at: Option<Time>,
}

impl Snapshot {
    /// Returns whether this snapshot is an unpacked layer of an image, and not a container's own files or a view.
    pub(crate) fn is_layer(&self) -> bool {
        self.kind == SNAPSHOT_COMMITTED
    }
}

#[derive(Clone, PartialEq, Message)]
pub struct Image {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(map = "string, string", tag = "2")]
    pub labels: HashMap<String, String>,
    #[prost(message, optional, tag = "3")]
    pub target: Option<Descriptor>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Descriptor {
    #[prost(string, tag = "1")]
    pub media_type: String,
    #[prost(string, tag = "2")]
    pub digest: String,
    #[prost(uint64, tag = "3")]
    pub size: u64,
}

/// containerd's record of a container or a sandbox.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Container {
    #[prost(string, tag = "1")]
    pub(super) id: String,
    #[prost(map = "string, string", tag = "2")]
    pub(super) labels: HashMap<String, String>,
    #[prost(message, optional, tag = "8")]
    pub(super) created_at: Option<Time>,
    #[prost(map = "string, message", tag = "10")]
    pub(super) extensions: HashMap<String, Any>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Any {
    #[prost(bytes = "vec", tag = "2")]
    pub(super) value: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct Task {
    #[prost(string, tag = "2")]
    id: String,
    #[prost(int32, tag = "4")]
    status: i32,
}

/// A blob that containerd is still writing to its content store.
#[derive(Clone, PartialEq, Message)]
struct Ingest {
    #[prost(string, tag = "3")]
    reference: String,
}

/// The response of any of containerd's list calls, all of which have their items in field 1.
#[derive(Clone, PartialEq, Message)]
struct List {
    #[prost(bytes = "vec", repeated, tag = "1")]
    items: Vec<Vec<u8>>,
}

/// The request message of the calls that have at most two string fields.
#[derive(Clone, PartialEq, Message)]
struct Arguments {
    #[prost(string, tag = "1")]
    first: String,
    #[prost(string, tag = "2")]
    second: String,
}

#[derive(Clone, PartialEq, Message)]
struct CreateImage {
    #[prost(message, optional, tag = "1")]
    image: Option<Image>,
}

/// A client of containerd's API, in the containerd namespace that CRI uses.
#[derive(Clone)]
pub struct Api(Channel);

impl Api {
    pub fn new(cri: &Cri) -> Api {
        Api(cri.channel())
    }

    pub(super) async fn containers(&self) -> Result<Vec<Container>, Status> {
        self.call("containers.v1.Containers/ListStream", "", "").await
    }

    /// The ids of containers and sandboxes whose processes have not exited.
    pub(crate) async fn live_tasks(&self) -> Result<HashSet<String>, Status> {
        let tasks: Vec<Task> = self.call("tasks.v1.Tasks/List", "", "").await?;
        let live = tasks.into_iter().filter(|task| task.status != TASK_STOPPED);
        Ok(live.map(|task| task.id).collect())
    }

    pub async fn images(&self) -> Result<Vec<Image>, Status> {
        self.call("images.v1.Images/List", "", "").await
    }

    /// Gives the image `from` the further name `name`, unless another image has it.
    pub(crate) async fn tag(&self, from: &str, name: String) -> Result<(), Status> {
        let image = self.call::<Image>("images.v1.Images/Get", from, "").await?.pop();
        match self
            .send::<_, ()>("images.v1.Images/Create", CreateImage { image: image.map(|image| Image { name, ..image }) })
            .await
        {
            Err(status) if status.code() != Code::AlreadyExists => Err(status),
            _ => Ok(()),
        }
    }

    pub async fn snapshots(&self, snapshotter: &str) -> Result<Vec<Snapshot>, Status> {
        self.call("snapshots.v1.Snapshots/List", snapshotter, "").await
    }

    pub(crate) async fn remove_snapshot(&self, snapshotter: &str, key: &str) -> Result<(), Status> {
        self.remove("snapshots.v1.Snapshots/Remove", snapshotter, key).await
    }

    /// Drops the partly written blobs whose references begin with `prefix`. Otherwise the next pull or import would resume from their
    /// bytes.
    pub(crate) async fn abort_ingests(&self, prefix: &str) -> Result<(), Status> {
        let all: Vec<Ingest> = self.call("content.v1.Content/ListStatuses", "", "").await?;
        for ingest in all.iter().filter(|i| i.reference.starts_with(prefix)) {
            self.remove("content.v1.Content/Abort", &ingest.reference, "").await?;
        }
        Ok(())
    }

    async fn remove(&self, method: &str, first: &str, second: &str) -> Result<(), Status> {
        match self.call::<()>(method, first, second).await {
            Err(status) if status.code() != Code::NotFound => Err(status),
            _ => Ok(()),
        }
    }

    /// Calls a method whose request has the string fields `first` and `second`.
    async fn call<T: Message + Default>(&self, method: &str, first: &str, second: &str) -> Result<Vec<T>, Status> {
        self.send(method, Arguments { first: first.into(), second: second.into() }).await
    }

    /// Calls a method of containerd and returns the items of all responses. Unary methods work too, because on the wire a unary response
    /// is a stream of one message.
    async fn send<R: Message + 'static, T: Message + Default>(
        &self,
        method: &str,
        request: R,
    ) -> Result<Vec<T>, Status> {
        let path = PathAndQuery::try_from(format!("/containerd.services.{method}"));
        let path = path.map_err(|e| Status::internal(e.to_string()))?;
        let mut request = Request::new(request);
        request.set_timeout(REQUEST_TIMEOUT);
        let namespace = MetadataValue::from_static(NAMESPACE);
        let metadata = request.metadata_mut();
        metadata.insert("containerd-namespace", namespace);
        let mut client = Grpc::new(self.0.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES);
        let ready = client.ready().await;
        ready.map_err(|e| Status::unavailable(e.to_string()))?;
        let codec = ProstCodec::<R, List>::default();
        let stream = client.server_streaming(request, path, codec).await?;
        let lists: Vec<List> = stream.into_inner().try_collect().await?;
        let items = lists.iter().flat_map(|list| &list.items);
        items.map(|item| T::decode(item.as_slice()).map_err(|e| Status::internal(e.to_string()))).collect()
    }
}
