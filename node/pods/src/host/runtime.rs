//! Implements the pod workers' `Runtime` interface with the container runtime behind a CRI socket.

use std::time::Duration;

use dyn_async::dyn_async;
use futures::StreamExt;
use futures::stream::BoxStream;
use k8s_cri::v1 as cri;
use node_runtime::containerd;
use node_runtime::cri::{Cri, StatusWithSignal};
use tonic::Status;

use super::containerd_events;
use crate::interfaces::{Runtime, Trigger};

/// How often the containers are listed from a container runtime that sends no events.
const LIST_PERIOD: Duration = Duration::from_secs(1);
/// The maximum number of container runtime events that are batched into one relisting of the containers.
const MAX_EVENTS_PER_RELIST: usize = 256;

#[dyn_async]
impl Runtime for Cri {
    fn lists_are_complete(&self) -> bool {
        self.gate().lists_are_complete()
    }

    fn knows_all_pods(&self) -> bool {
        self.gate().knows_all_pods()
    }

    async fn ready(&self) -> Result<(), Status> {
        self.gate().pass().await
    }

    async fn ready_for_sandbox(&self) -> Result<(), Status> {
        self.gate().ready_for_sandbox().await
    }

    async fn network_error(&self) -> Option<String> {
        Cri::network_error(self).await
    }

    /// Returns the runtime's event stream. It is opened lazily when polled, since containerd sends no response before its first event.
    fn events(&self) -> BoxStream<'static, Vec<Trigger>> {
        futures::stream::once(events(self.clone())).flatten().boxed()
    }

    async fn list_sandboxes(&self, labels: &[(&str, &str)]) -> Result<Vec<cri::PodSandbox>, Status> {
        Cri::list_sandboxes(self, labels).await
    }

    async fn sandbox_status(&self, id: &str) -> Result<Option<cri::PodSandboxStatus>, Status> {
        Cri::sandbox_status(self, id).await
    }

    async fn run_sandbox(&self, config: cri::PodSandboxConfig, handler: String) -> Result<String, Status> {
        Cri::run_sandbox(self, config, handler).await
    }

    async fn stop_sandbox(&self, id: &str) -> Result<(), Status> {
        Cri::stop_sandbox(self, id).await
    }

    async fn remove_sandbox(&self, id: &str) -> Result<(), Status> {
        Cri::remove_sandbox(self, id).await
    }

    async fn list_containers(&self, labels: &[(&str, &str)]) -> Result<Vec<cri::Container>, Status> {
        Cri::list_containers(self, labels).await
    }

    async fn container_status(&self, id: &str) -> Result<Option<StatusWithSignal>, Status> {
        self.container_status_with_signal(id).await
    }

    async fn create_container(
        &self,
        request: cri::CreateContainerRequest,
        stop_signal: Option<&str>,
    ) -> Result<String, Status> {
        self.create_container_with_signal(request, stop_signal).await
    }

    async fn start_container(&self, id: &str) -> Result<(), Status> {
        Cri::start_container(self, id).await
    }

    async fn stop_container(&self, id: &str, grace_seconds: i64) -> Result<(), Status> {
        Cri::stop_container(self, id, grace_seconds).await
    }

    async fn update_container(&self, id: &str, resources: cri::LinuxContainerResources) -> Result<(), Status> {
        Cri::update_container(self, id, resources).await
    }

    async fn remove_container(&self, id: &str) -> Result<(), Status> {
        containerd::remove_container(self, id).await
    }

    async fn exec_sync(
        &self,
        id: &str,
        command: Vec<String>,
        limit: Duration,
    ) -> Result<cri::ExecSyncResponse, Status> {
        Cri::exec_sync(self, id, command, limit).await
    }

    async fn list_container_stats(&self, labels: &[(&str, &str)]) -> Result<Vec<cri::ContainerStats>, Status> {
        Cri::list_container_stats(self, labels).await
    }
}

/// Opens the stream of runtime events that trigger a relist. The stream ends when the connection does.
async fn events(cri: Cri) -> BoxStream<'static, Vec<Trigger>> {
    let Ok(version) = cri.version().await else {
        return futures::stream::empty().boxed();
    };
    let opened = if version.runtime_name == "containerd" {
        let stream = containerd_events::subscribe(cri.channel()).await;
        stream.map(|stream| stream.map(Some).boxed())
    } else {
        cri.container_events().await.map(|stream| {
            let events = stream.take_while(|event| futures::future::ready(event.is_ok()));
            events.map(|_| None).boxed()
        })
    };
    match opened {
        Ok(stream) => stream.ready_chunks(MAX_EVENTS_PER_RELIST).boxed(),
        Err(error) if error.code() == tonic::Code::Unimplemented => {
            tracing::info!(%error, "the container runtime has no event stream; relisting every second");
            let ticks = futures::stream::repeat(()).then(|()| tokio::time::sleep(LIST_PERIOD));
            ticks.map(|()| Vec::new()).boxed()
        }
        Err(_) => futures::stream::empty().boxed(),
    }
}
