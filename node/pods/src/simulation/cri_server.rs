//! The fake runtime as a gRPC server on a stream in memory, so that the real CRI client runs in virtual time too.
//!
//! A failure that the world injects becomes an error status, a reset of the call's stream, or a call that never responds.

mod tests;

use std::collections::HashMap;
use std::convert::Infallible;
use std::future::{pending, ready};
use std::io;
use std::path::Path;
use std::time::Duration;

use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt};
use http::{HeaderMap, Request, Response, Uri};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Bytes, Frame, Incoming};
use hyper::server::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use k8s_cri::v1 as cri;
use node_runtime::cri::Cri;
use prost::Message;
use tokio_util::sync::CancellationToken;
use tonic::transport::Endpoint;
use tonic::{Code, Status};

use super::world::World;
use crate::host::containerd_events::exit_event;
use crate::interfaces::Runtime;

const BUFFER_BYTES: usize = 64 << 10;
/// The length of the prefix of each gRPC message: a flag and the message's length.
const PREFIX_BYTES: usize = 5;

type Reply = Response<StreamBody<BoxStream<'static, Result<Frame<Bytes>, Infallible>>>>;

/// The result of a gRPC call to the simulated CRI server: a stream of response messages, an error status, or a stream reset.
enum Outcome {
    Messages(BoxStream<'static, Vec<u8>>),
    Error(Status),
    Reset,
}

impl Outcome {
    fn message(encoded: Vec<u8>) -> Outcome {
        Outcome::Messages(stream::iter([encoded]).boxed())
    }

    fn into_reply(self) -> io::Result<Reply> {
        let (messages, status) = match self {
            Outcome::Messages(messages) => (messages, Status::ok("")),
            Outcome::Error(status) => (stream::empty().boxed(), status),
            Outcome::Reset => return Err(io::ErrorKind::ConnectionReset.into()),
        };
        let mut trailers = HeaderMap::new();
        status.add_header(&mut trailers).map_err(io::Error::other)?;
        let frames = messages.map(|message| {
            let length = (message.len() as u32).to_be_bytes();
            Frame::data(Bytes::from([&[0][..], &length, &message].concat()))
        });
        let frames = frames.chain(stream::iter([Frame::trailers(trailers)]));
        Ok(Response::new(StreamBody::new(frames.map(Ok).boxed())))
    }
}

/// Starts an in-memory CRI server that passes the method name and the message of each call to `handler`, and returns a client that is
/// connected to it.
fn serve<F>(handler: impl Fn(String, Bytes) -> F + Clone + Send + 'static) -> Cri
where
    F: Future<Output = Outcome> + Send + 'static,
{
    let service = hyper::service::service_fn(move |request: Request<Incoming>| {
        let handler = handler.clone();
        async move {
            let (head, body) = request.into_parts();
            let body = body.collect().await.map_err(io::Error::other)?.to_bytes();
            let method = head.uri.path().rsplit('/').next().unwrap_or_default();
            let call = handler(method.into(), body.slice(PREFIX_BYTES.min(body.len())..));
            call.await.into_reply()
        }
        .boxed()
    });
    let connector = tower::service_fn(move |_: Uri| {
        let (client, server) = tokio::io::duplex(BUFFER_BYTES);
        let builder = http2::Builder::new(TokioExecutor::new());
        tokio::spawn(builder.serve_connection(TokioIo::new(server), service.clone()));
        ready(io::Result::Ok(TokioIo::new(client)))
    });
    let channel = Endpoint::from_static("http://cri.invalid").connect_with_connector_lazy(connector);
    Cri::with_channel(Path::new(""), channel)
}

/// Returns a CRI client of the simulated runtime, for one run of the agent. Its calls are aborted when `killed` is cancelled.
pub(super) fn connect(world: World, killed: CancellationToken) -> Cri {
    serve(move |method, message| {
        let (world, killed) = (world.clone(), killed.clone());
        async move {
            tokio::select! {
                biased;
                () = killed.cancelled() => Outcome::Reset,
                outcome = handle(&world, &method, message) => outcome,
            }
        }
    })
}

async fn handle(world: &World, method: &str, message: Bytes) -> Outcome {
    let result = match method {
        "Subscribe" => {
            let exits = world.events().flat_map(stream::iter).filter_map(ready);
            return Outcome::Messages(exits.map(exit_event).boxed());
        }
        "Version" => Ok(version()),
        _ if method.contains("Sandbox") => sandbox_call(world, method, message).await,
        _ if method.starts_with("List") => list_call(world, method, message).await,
        _ => container_call(world, method, message).await,
    };
    match result {
        Ok(message) => Outcome::message(message),
        Err(status) if status.code() != Code::Unavailable => Outcome::Error(status),
        Err(status) => {
            let kind = world.state().pick(0..10);
            match kind {
                // A command that never ends is its container's fault.
                0 if method != "ExecSync" => {
                    world.state().log(format_args!("{method} hangs"));
                    pending().await
                }
                0..4 => Outcome::Reset,
                _ => Outcome::Error(status),
            }
        }
    }
}

fn version() -> Vec<u8> {
    let response = cri::VersionResponse { runtime_name: "containerd".into(), ..Default::default() };
    response.encode_to_vec()
}

fn decode<M: Message + Default>(message: Bytes) -> M {
    M::decode(message).expect("the client sends the method's request")
}

fn selector(labels: &HashMap<String, String>) -> Vec<(&str, &str)> {
    labels.iter().map(|(k, v)| (&**k, &**v)).collect()
}

async fn sandbox_call(world: &World, method: &str, message: Bytes) -> Result<Vec<u8>, Status> {
    match method {
        "ListPodSandbox" => {
            let filter = decode::<cri::ListPodSandboxRequest>(message).filter;
            let labels = filter.unwrap_or_default().label_selector;
            let items = world.list_sandboxes(&selector(&labels)).await?;
            Ok(cri::ListPodSandboxResponse { items }.encode_to_vec())
        }
        "PodSandboxStatus" => {
            let id = decode::<cri::PodSandboxStatusRequest>(message).pod_sandbox_id;
            let response =
                cri::PodSandboxStatusResponse { status: world.sandbox_status(&id).await?, ..Default::default() };
            Ok(response.encode_to_vec())
        }
        "RunPodSandbox" => {
            let request: cri::RunPodSandboxRequest = decode(message);
            let config = request.config.unwrap_or_default();
            let pod_sandbox_id = world.run_sandbox(config, request.runtime_handler).await?;
            Ok(cri::RunPodSandboxResponse { pod_sandbox_id }.encode_to_vec())
        }
        "StopPodSandbox" => {
            let id = decode::<cri::StopPodSandboxRequest>(message).pod_sandbox_id;
            world.stop_sandbox(&id).await?;
            let exists = world.state().sandboxes.contains_key(&id);
            exists.then(Vec::new).ok_or_else(|| Status::not_found(id))
        }
        "RemovePodSandbox" => {
            let id = decode::<cri::RemovePodSandboxRequest>(message).pod_sandbox_id;
            world.remove_sandbox(&id).await.map(|()| Vec::new())
        }
        _ => panic!("{method} is not simulated"),
    }
}

async fn list_call(world: &World, method: &str, message: Bytes) -> Result<Vec<u8>, Status> {
    match method {
        "ListContainers" => {
            let filter = decode::<cri::ListContainersRequest>(message).filter;
            let labels = filter.unwrap_or_default().label_selector;
            let containers = world.list_containers(&selector(&labels)).await?;
            Ok(cri::ListContainersResponse { containers }.encode_to_vec())
        }
        "ListContainerStats" => {
            let stats = world.list_container_stats(&[]).await?;
            Ok(cri::ListContainerStatsResponse { stats }.encode_to_vec())
        }
        _ => panic!("{method} is not simulated"),
    }
}

async fn container_call(world: &World, method: &str, message: Bytes) -> Result<Vec<u8>, Status> {
    match method {
        "ContainerStatus" => {
            let id = decode::<cri::ContainerStatusRequest>(message).container_id;
            let status = world.container_status(&id).await?;
            let response = cri::ContainerStatusResponse {
                status: Some(status.ok_or_else(|| Status::not_found(id))?.status),
                ..Default::default()
            };
            Ok(response.encode_to_vec())
        }
        "CreateContainer" => {
            let container_id = world.create_container(decode(message), None).await?;
            Ok(cri::CreateContainerResponse { container_id }.encode_to_vec())
        }
        "StartContainer" => {
            let id = decode::<cri::StartContainerRequest>(message).container_id;
            world.start_container(&id).await.map(|()| Vec::new())
        }
        "StopContainer" => {
            let request: cri::StopContainerRequest = decode(message);
            let id = request.container_id;
            world.stop_container(&id, request.timeout).await?;
            let exists = !world.state().process(&id).is_removed;
            exists.then(Vec::new).ok_or_else(|| Status::not_found(id))
        }
        "UpdateContainerResources" => {
            let request: cri::UpdateContainerResourcesRequest = decode(message);
            let resources = request.linux.unwrap_or_default();
            let updated = world.update_container(&request.container_id, resources);
            updated.await.map(|()| Vec::new())
        }
        "RemoveContainer" => {
            let id = decode::<cri::RemoveContainerRequest>(message).container_id;
            world.remove_container(&id).await.map(|()| Vec::new())
        }
        "ExecSync" => {
            let request: cri::ExecSyncRequest = decode(message);
            let limit = Duration::from_secs(request.timeout.unsigned_abs());
            let response = world.exec_sync(&request.container_id, request.cmd, limit);
            Ok(response.await?.encode_to_vec())
        }
        _ => panic!("{method} is not simulated"),
    }
}
