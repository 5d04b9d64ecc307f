//! The registration of device plugins: by a call at `device-plugins/kubelet.sock`, or through the plugin manager. A plugin counts as
//! connected while its `ListAndWatch` stream is open.
//!
//! Upstream: `pkg/kubelet/cm/devicemanager/plugin/v1beta1`.

use std::path::{Component, Path};
use std::sync::Arc;

use corev1_helpers::is_extended_resource_name;
use dyn_async::dyn_async;
use node_core::metrics;
use node_runtime::cri::describe;
use node_runtime::plugin_manager;
use node_runtime::plugin_manager::{Handler, HandlerError, PluginInfo, Registered, socket};
use node_volumes::KubeletDir;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tonic::{Request, Response, Status};
use xebec_proto::deviceplugin as pb;
use xebec_proto::deviceplugin::registration_server::{Registration, RegistrationServer};

use super::DevicePlugins;
use super::endpoint::Endpoint;

const SOCKET: &str = "kubelet.sock";
const VERSION: &str = "v1beta1";

/// The reason why a plugin's registration is rejected, in the kubelet's words.
#[derive(Debug, thiserror::Error)]
enum RegisterError {
    #[error("requested API version {0:?} is not supported by kubelet. Supported version is [\"v1beta1\"]")]
    Version(String),
    #[error("the ResourceName {0:?} is invalid")]
    ResourceName(String),
    #[error("the endpoint {0:?} is not a socket in the device plugin directory")]
    Endpoint(String),
    #[error("failed to dial device plugin: {}", describe(.0))]
    Dial(Box<Status>),
}

#[derive(Clone)]
pub(in crate::devices) struct Registry {
    plugins: Arc<DevicePlugins>,
    directory: KubeletDir,
    stop: CancellationToken,
}

/// A device plugin that has registered with the agent.
struct Plugin {
    plugins: Arc<DevicePlugins>,
    endpoint: Arc<Endpoint>,
}

impl Registry {
    pub(in crate::devices) fn new(
        plugins: &Arc<DevicePlugins>,
        directory: &KubeletDir,
        stop: &CancellationToken,
    ) -> Registry {
        Registry { plugins: plugins.clone(), directory: directory.clone(), stop: stop.clone() }
    }

    /// Serves the registration socket for device plugins. Returns only if the socket fails or is removed.
    pub(in crate::devices) async fn serve(self) {
        let directory = self.directory.device_plugins();
        // This tells the plugins to register again.
        for socket in plugin_manager::sockets(&directory).keys() {
            let _ = std::fs::remove_file(socket);
        }
        let routes = Routes::new(RegistrationServer::new(self));
        if let Err(error) = socket::serve(&directory.join(SOCKET), routes).await {
            tracing::warn!(%error, path = %directory.display(), "failed to serve the device plugin socket");
        }
    }

    async fn connect(&self, resource: &str, socket: &Path) -> Result<Plugin, RegisterError> {
        metrics::devices::registered(resource);
        let endpoint = Endpoint::connect(resource, socket).await;
        let endpoint = Arc::new(endpoint.map_err(|status| RegisterError::Dial(status.into()))?);
        self.plugins.connected(&endpoint);
        tracing::info!(resource, "registered device plugin");
        Ok(Plugin { plugins: self.plugins.clone(), endpoint })
    }

    async fn accept(&self, request: pb::RegisterRequest) -> Result<(), RegisterError> {
        validate(&request.resource_name, &[request.version])?;
        let name = Path::new(request.endpoint.trim_start_matches('/'));
        if name.file_name().is_none() || name.components().any(|c| c == Component::ParentDir) {
            return Err(RegisterError::Endpoint(request.endpoint));
        }
        let socket = self.directory.device_plugins().join(name);
        let plugin = self.connect(&request.resource_name, &socket).await?;
        tokio::spawn(self.stop.clone().run_until_cancelled_owned(async move {
            let replaced = &plugin.endpoint.replaced;
            replaced.run_until_cancelled(plugin.run()).await;
            plugin.deregister().await;
        }));
        Ok(())
    }
}

#[tonic::async_trait]
impl Registration for Registry {
    async fn register(&self, request: Request<pb::RegisterRequest>) -> Result<Response<pb::Empty>, Status> {
        match self.accept(request.into_inner()).await {
            Ok(()) => Ok(Response::new(pb::Empty {})),
            Err(error) => {
                tracing::warn!(%error, "device plugin registration failed");
                Err(Status::unknown(error.to_string()))
            }
        }
    }
}

#[dyn_async]
impl Handler for Registry {
    fn plugin_type(&self) -> &'static str {
        "DevicePlugin"
    }

    async fn register(self: Arc<Self>, plugin: PluginInfo) -> Result<Box<dyn Registered>, HandlerError> {
        let valid = validate(&plugin.name, &plugin.versions);
        valid.map_err(|error| HandlerError::Validation(error.into()))?;
        let (socket, _) = self.directory.resolve(&plugin.endpoint);
        let plugin = self.connect(&plugin.name, &socket).await;
        let plugin = plugin.map_err(|error| HandlerError::Registration(error.into()))?;
        Ok(Box::new(plugin))
    }
}

impl Plugin {
    async fn watch(&self) -> Result<(), Status> {
        let mut lists = self.endpoint.list_and_watch().await?;
        while let Some(list) = lists.message().await? {
            self.plugins.listed(&self.endpoint, list.devices);
        }
        Ok(())
    }
}

#[dyn_async]
impl Registered for Plugin {
    async fn run(&self) {
        let error = self.watch().await.err().map(|status| describe(&status));
        let resource = &self.endpoint.resource;
        tracing::info!(resource, error, "the device plugin has disconnected");
    }

    async fn deregister(&self) {
        self.plugins.disconnected(&self.endpoint);
    }
}

fn validate(resource: &str, versions: &[String]) -> Result<(), RegisterError> {
    if !versions.iter().any(|version| version == VERSION) {
        return Err(RegisterError::Version(versions.join(", ")));
    }
    if !is_extended_resource_name(resource) {
        return Err(RegisterError::ResourceName(resource.into()));
    }
    Ok(())
}
