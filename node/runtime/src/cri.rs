//! The CRI client, which makes typed calls over the container runtime's Unix socket and contains no decision logic.
//!
//! All access to containers goes through it. It must not know the API's Pod objects.
//!
//! Upstream: `staging/src/k8s.io/cri-client`.

mod gate;
mod image_removal;
pub mod runtime_features;
mod stop_signal;
mod torn_results;
pub(crate) mod transport;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use k8s_cri::v1 as cri;
use k8s_cri::v1::image_service_client::ImageServiceClient;
use k8s_cri::v1::runtime_service_client::RuntimeServiceClient;
use node_network::CNI_RESULTS;
use tokio::net::UnixStream;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint, Uri};
use tonic::{Code, Request, Status};

pub use gate::{Connection, Gate, Hold};
pub use stop_signal::StatusWithSignal;
use transport::Transport;

/// The largest response accepted from the runtime, in bytes; ExecSync may return 16 MiB per stream.
const MAX_MESSAGE_BYTES: usize = 40 << 20;
/// The timeout of an ordinary CRI call, the same as the kubelet's `runtimeRequestTimeout`.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
/// The maximum time to wait for a container to stop.
const MAX_GRACE_PERIOD: Duration = Duration::from_secs(365 * 24 * 3600);
/// How long the runtime may take to report that a command has timed out.
const EXEC_REPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout of creating a sandbox, which includes setting up its network.
const SANDBOX_TIMEOUT: Duration = Duration::from_secs(240);

/// The result of a CRI call.
pub type Result<T> = std::result::Result<T, Status>;

/// A client of a container runtime that implements CRI v1.
#[derive(Clone)]
pub struct Cri {
    socket: Arc<Path>,
    channel: Channel,
    gate: Gate,
    runtime: RuntimeServiceClient<Transport>,
    images: ImageServiceClient<Transport>,
}

/// Returns the socket path of a `unix://` endpoint.
pub(crate) fn socket_path(endpoint: &str) -> PathBuf {
    PathBuf::from(endpoint.strip_prefix("unix://").unwrap_or(endpoint))
}

fn timed<T>(message: T, limit: Duration) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(limit);
    request
}

impl Cri {
    /// A client of the runtime at `endpoint` (`unix:///path`); connects when first used, and again when the runtime restarts.
    pub fn new(endpoint: &str) -> Cri {
        let (path, gate) = (socket_path(endpoint), Gate::default());
        let noted = gate.clone();
        let connect = tower::service_fn(move |_: Uri| {
            let (path, gate) = (path.clone(), noted.clone());
            async move { UnixStream::connect(path).await.inspect(|_| gate.note_connection()).map(TokioIo::new) }
        });
        let channel = Endpoint::from_static("http://cri.invalid").connect_with_connector_lazy(connect);
        Cri { gate, ..Cri::with_channel(&socket_path(endpoint), channel) }
    }

    /// Creates a CRI client that uses `channel`, a connection that the caller has already made.
    pub fn with_channel(socket: &Path, channel: Channel) -> Cri {
        Cri {
            runtime: RuntimeServiceClient::new(transport::wrap(channel.clone()))
                .max_decoding_message_size(MAX_MESSAGE_BYTES),
            images: ImageServiceClient::new(transport::wrap(channel.clone()))
                .max_decoding_message_size(MAX_MESSAGE_BYTES),
            socket: socket.into(),
            channel,
            gate: Gate::default(),
        }
    }

    pub fn socket(&self) -> &Path {
        &self.socket
    }

    pub fn gate(&self) -> &Gate {
        &self.gate
    }

    /// Returns the gRPC channel, for calling the runtime's services other than CRI.
    pub fn channel(&self) -> Channel {
        self.channel.clone()
    }

    pub async fn version(&self) -> Result<cri::VersionResponse> {
        let message = cri::VersionRequest { version: "0.1.0".into() };
        Ok(self.runtime.clone().version(timed(message, REQUEST_TIMEOUT)).await?.into_inner())
    }

    pub async fn status(&self, verbose: bool) -> Result<cri::StatusResponse> {
        let message = cri::StatusRequest { verbose };
        let mut runtime = self.runtime.clone();
        let response = runtime.status(timed(message, REQUEST_TIMEOUT));
        let response = response.await?.into_inner();
        self.gate.note_network(&response);
        Ok(response)
    }

    /// Returns why the runtime's network plugin is not ready, or `None` if no such error is known. If the runtime's last status had such an
    /// error, the status is fetched again, so that no pod waits because of an outdated error.
    pub async fn network_error(&self) -> Option<String> {
        self.gate.network_error()?;
        self.status(false).await.ok()?;
        self.gate.network_error()
    }

    /// Returns the configuration that the runtime expects its caller to follow. A runtime that predates this CRI call does not implement
    /// it.
    pub async fn runtime_config(&self) -> Result<cri::RuntimeConfigResponse> {
        let message = cri::RuntimeConfigRequest {};
        let mut runtime = self.runtime.clone();
        let response = runtime.runtime_config(timed(message, REQUEST_TIMEOUT));
        Ok(response.await?.into_inner())
    }

    /// Creates a sandbox with one of the runtime's handlers; the empty name selects the default handler.
    pub async fn run_sandbox(&self, config: cri::PodSandboxConfig, runtime_handler: String) -> Result<String> {
        let _creating = self.gate.pass_sandbox().await?;
        let message = cri::RunPodSandboxRequest { config: Some(config), runtime_handler };
        let response = self.runtime.clone().run_pod_sandbox(timed(message, SANDBOX_TIMEOUT)).await?;
        Ok(response.into_inner().pod_sandbox_id)
    }

    pub async fn stop_sandbox(&self, id: &str) -> Result<()> {
        let message = cri::StopPodSandboxRequest { pod_sandbox_id: id.into() };
        ignore_not_found(self.runtime.clone().stop_pod_sandbox(timed(message, REQUEST_TIMEOUT)).await)
            .inspect_err(|_| torn_results::remove(Path::new(CNI_RESULTS), id))
    }

    pub async fn remove_sandbox(&self, id: &str) -> Result<()> {
        let message = cri::RemovePodSandboxRequest { pod_sandbox_id: id.into() };
        ignore_not_found(self.runtime.clone().remove_pod_sandbox(timed(message, REQUEST_TIMEOUT)).await)
            .inspect_err(|_| torn_results::remove(Path::new(CNI_RESULTS), id))
    }

    pub async fn sandbox_status(&self, id: &str) -> Result<Option<cri::PodSandboxStatus>> {
        let message = cri::PodSandboxStatusRequest { pod_sandbox_id: id.into(), verbose: false };
        match self.runtime.clone().pod_sandbox_status(timed(message, REQUEST_TIMEOUT)).await {
            Ok(response) => Ok(response.into_inner().status),
            Err(status) if status.code() == Code::NotFound => Ok(None),
            Err(status) => Err(status),
        }
    }

    /// The sandboxes that carry all `labels`; an empty list of labels means every sandbox.
    pub async fn list_sandboxes(&self, labels: &[(&str, &str)]) -> Result<Vec<cri::PodSandbox>> {
        let filter = cri::PodSandboxFilter { label_selector: owned(labels), ..Default::default() };
        let message = cri::ListPodSandboxRequest { filter: Some(filter) };
        Ok(self.runtime.clone().list_pod_sandbox(timed(message, REQUEST_TIMEOUT)).await?.into_inner().items)
    }

    /// The containers, running or not, that carry all `labels`.
    pub async fn list_containers(&self, labels: &[(&str, &str)]) -> Result<Vec<cri::Container>> {
        let filter = cri::ContainerFilter { label_selector: owned(labels), ..Default::default() };
        let message = cri::ListContainersRequest { filter: Some(filter) };
        Ok(self.runtime.clone().list_containers(timed(message, REQUEST_TIMEOUT)).await?.into_inner().containers)
    }

    pub async fn container_status(&self, id: &str) -> Result<Option<cri::ContainerStatus>> {
        Ok(self.container_status_with_signal(id).await?.map(|found| found.status))
    }

    pub async fn container_status_with_signal(&self, id: &str) -> Result<Option<StatusWithSignal>> {
        let message = cri::ContainerStatusRequest { container_id: id.into(), verbose: false };
        match self.call("/runtime.v1.RuntimeService/ContainerStatus", message).await {
            Ok(response) => stop_signal::ContainerStatusResponse::into_status(response),
            Err(status) if status.code() == Code::NotFound => Ok(None),
            Err(status) => Err(status),
        }
    }

    pub async fn create_container(&self, message: cri::CreateContainerRequest) -> Result<String> {
        self.create_container_with_signal(message, None).await
    }

    /// Creates a container that is stopped with `signal`, such as `SIGQUIT`, instead of its image's signal.
    pub async fn create_container_with_signal(
        &self,
        message: cri::CreateContainerRequest,
        signal: Option<&str>,
    ) -> Result<String> {
        self.gate.pass().await?;
        let message = stop_signal::CreateContainerRequest::new(message, signal);
        let response: cri::CreateContainerResponse =
            self.call("/runtime.v1.RuntimeService/CreateContainer", message).await?;
        Ok(response.container_id)
    }

    /// Calls a method whose messages have fields that `k8s-cri` lacks.
    async fn call<M, R>(&self, path: &'static str, message: M) -> Result<R>
    where
        M: prost::Message + 'static,
        R: prost::Message + Default + 'static,
    {
        let client = tonic::client::Grpc::new(transport::wrap(self.channel.clone()));
        let mut client = client.max_decoding_message_size(MAX_MESSAGE_BYTES);
        client.ready().await?;
        let (path, codec) = (PathAndQuery::from_static(path), tonic_prost::ProstCodec::default());
        Ok(client.unary(timed(message, REQUEST_TIMEOUT), path, codec).await?.into_inner())
    }

    pub async fn start_container(&self, id: &str) -> Result<()> {
        let message = cri::StartContainerRequest { container_id: id.into() };
        self.runtime.clone().start_container(timed(message, REQUEST_TIMEOUT)).await.map(|_| ())
    }

    /// Asks the container to end and kills it after `grace_seconds`.
    pub async fn stop_container(&self, id: &str, grace_seconds: i64) -> Result<()> {
        let message = cri::StopContainerRequest { container_id: id.into(), timeout: grace_seconds };
        // gRPC has no word for the longest grace periods that the API takes.
        let grace = Duration::from_secs(grace_seconds.max(0).unsigned_abs());
        let limit = REQUEST_TIMEOUT + grace.min(MAX_GRACE_PERIOD);
        ignore_not_found(self.runtime.clone().stop_container(timed(message, limit)).await)
    }

    /// Updates the resources of a running container.
    pub async fn update_container(&self, id: &str, resources: cri::LinuxContainerResources) -> Result<()> {
        let message = cri::UpdateContainerResourcesRequest {
            container_id: id.into(),
            linux: Some(resources),
            ..Default::default()
        };
        self.runtime.clone().update_container_resources(timed(message, REQUEST_TIMEOUT)).await.map(|_| ())
    }

    /// Removes a container through CRI. Prefer `containerd::remove_container`, which also handles a leaked task.
    pub(crate) async fn try_remove_container(&self, id: &str) -> Result<()> {
        let message = cri::RemoveContainerRequest { container_id: id.into() };
        ignore_not_found(self.runtime.clone().remove_container(timed(message, REQUEST_TIMEOUT)).await)
    }

    pub(crate) async fn reopen_log(&self, id: &str) -> Result<()> {
        let message = cri::ReopenContainerLogRequest { container_id: id.into() };
        self.runtime.clone().reopen_container_log(timed(message, REQUEST_TIMEOUT)).await.map(|_| ())
    }

    /// Runs a command in a container to completion, with the timeout `limit`. It returns `DeadlineExceeded` only if the runtime itself
    /// still responds, so that a stalled runtime does not make a liveness probe fail.
    pub async fn exec_sync(&self, id: &str, cmd: Vec<String>, limit: Duration) -> Result<cri::ExecSyncResponse> {
        let timeout = i64::try_from(limit.as_secs()).unwrap_or(i64::MAX);
        let message = cri::ExecSyncRequest { container_id: id.into(), cmd, timeout };
        // The runtime reports a timeout only once all processes have closed the command's output, which may be never.
        let overdue = async {
            tokio::time::sleep(limit).await;
            if let Err(status) = self.version().await {
                return transport::connection_broken(&status);
            }
            tokio::time::sleep(EXEC_REPORT_TIMEOUT).await;
            transport::deadline_exceeded()
        };
        let mut runtime = self.runtime.clone();
        tokio::select! {
            biased;
            response = runtime.exec_sync(message) => Ok(response?.into_inner()),
            status = overdue => Err(status),
        }
    }

    /// Asks the runtime to prepare an exec request, and returns the URL at which it serves the command's stdin, stdout and stderr.
    pub async fn exec_url(&self, request: cri::ExecRequest) -> Result<String> {
        Ok(self.runtime.clone().exec(timed(request, REQUEST_TIMEOUT)).await?.into_inner().url)
    }

    /// Returns the URL at which the runtime serves an attach to the container's standard input, output and error.
    pub async fn attach_url(&self, request: cri::AttachRequest) -> Result<String> {
        Ok(self.runtime.clone().attach(timed(request, REQUEST_TIMEOUT)).await?.into_inner().url)
    }

    /// Returns the URL at which the runtime serves port forwarding for a sandbox.
    pub async fn port_forward_url(&self, request: cri::PortForwardRequest) -> Result<String> {
        Ok(self.runtime.clone().port_forward(timed(request, REQUEST_TIMEOUT)).await?.into_inner().url)
    }

    /// Returns the resource usage of the containers that carry all `labels`; an empty list of labels means every container.
    pub async fn list_container_stats(&self, labels: &[(&str, &str)]) -> Result<Vec<cri::ContainerStats>> {
        let filter = cri::ContainerStatsFilter { label_selector: owned(labels), ..Default::default() };
        let message = cri::ListContainerStatsRequest { filter: Some(filter) };
        Ok(self.runtime.clone().list_container_stats(timed(message, REQUEST_TIMEOUT)).await?.into_inner().stats)
    }

    /// Sends the node's pod CIDR to the runtime.
    pub async fn update_pod_cidr(&self, pod_cidr: &str) -> Result<()> {
        let network_config = Some(cri::NetworkConfig { pod_cidr: pod_cidr.into() });
        let message = cri::UpdateRuntimeConfigRequest { runtime_config: Some(cri::RuntimeConfig { network_config }) };
        self.runtime.clone().update_runtime_config(timed(message, REQUEST_TIMEOUT)).await.map(|_| ())
    }

    pub async fn container_events(&self) -> Result<tonic::Streaming<cri::ContainerEventResponse>> {
        Ok(self.runtime.clone().get_container_events(cri::GetEventsRequest {}).await?.into_inner())
    }

    /// Returns the image if it is present on this node.
    pub(crate) async fn image_status(&self, image: &str) -> Result<Option<cri::Image>> {
        let image = Some(cri::ImageSpec { image: image.into(), ..Default::default() });
        let message = cri::ImageStatusRequest { image, verbose: false };
        Ok(self.images.clone().image_status(timed(message, REQUEST_TIMEOUT)).await?.into_inner().image)
    }

    /// Returns the status of an image, including the runtime's verbose information about it.
    pub async fn image_details(&self, image: &str) -> Result<cri::ImageStatusResponse> {
        let image = Some(cri::ImageSpec { image: image.into(), ..Default::default() });
        let message = cri::ImageStatusRequest { image, verbose: true };
        let mut images = self.images.clone();
        let response = images.image_status(timed(message, REQUEST_TIMEOUT));
        Ok(response.await?.into_inner())
    }

    /// Returns the number of bytes and the number of inodes that images use.
    pub async fn image_usage(&self) -> Result<(u64, u64)> {
        let message = timed(cri::ImageFsInfoRequest {}, REQUEST_TIMEOUT);
        let all = self.images.clone().image_fs_info(message).await?;
        let value = |value: Option<cri::UInt64Value>| value.map_or(0, |v| v.value);
        let all = all.into_inner().image_filesystems;
        Ok(all
            .into_iter()
            .fold((0, 0), |(bytes, inodes), one| (bytes + value(one.used_bytes), inodes + value(one.inodes_used))))
    }

    pub async fn list_images(&self) -> Result<Vec<cri::Image>> {
        let message = cri::ListImagesRequest { filter: None };
        Ok(self.images.clone().list_images(timed(message, REQUEST_TIMEOUT)).await?.into_inner().images)
    }

    /// Pulls an image. No timeout is set here, since the runtime itself ends a pull that makes no progress.
    pub(crate) async fn pull_image(
        &self,
        image: &str,
        auth: Option<cri::AuthConfig>,
        sandbox: cri::PodSandboxConfig,
    ) -> Result<String> {
        let image = Some(cri::ImageSpec { image: image.into(), ..Default::default() });
        let message = cri::PullImageRequest { image, auth, sandbox_config: Some(sandbox) };
        Ok(self.images.clone().pull_image(message).await?.into_inner().image_ref)
    }
}

/// Formats a gRPC error as Go's gRPC library does, so that the message matches the kubelet's.
pub fn describe(status: &Status) -> String {
    format!("rpc error: code = {:?} desc = {}", status.code(), status.message())
}

fn owned(labels: &[(&str, &str)]) -> std::collections::HashMap<String, String> {
    labels.iter().map(|(k, v)| (k.to_string(), v.to_string())).collect()
}

fn ignore_not_found<T>(response: std::result::Result<T, Status>) -> Result<()> {
    match response {
        Ok(_) => Ok(()),
        Err(status) if status.code() == Code::NotFound => Ok(()),
        Err(status) => Err(status),
    }
}
