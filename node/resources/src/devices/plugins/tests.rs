//! Tests of the device manager with a plugin behind a real socket, across restarts, reboots and failures.

use std::sync::atomic::{AtomicUsize, Ordering};

use futures::stream::{self, BoxStream, StreamExt};
use node_runtime::plugin_manager::socket;
use node_volumes::KubeletDir;
use serde_json::json;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tonic::{Request, Response};
use xebec_proto::deviceplugin::device_plugin_server::{DevicePlugin, DevicePluginServer};
use xebec_proto::deviceplugin::registration_client::RegistrationClient;

use super::*;

const GPU: &str = "example.com/gpu";

type Reply<T> = Result<Response<T>, Status>;

#[derive(Clone, Default)]
struct Fake {
    ids: &'static [&'static str],
    allocations: Arc<AtomicUsize>,
}

#[tonic::async_trait]
impl DevicePlugin for Fake {
    type ListAndWatchStream = BoxStream<'static, Result<pb::ListAndWatchResponse, Status>>;

    async fn get_device_plugin_options(&self, _: Request<pb::Empty>) -> Reply<pb::DevicePluginOptions> {
        Ok(Response::new(pb::DevicePluginOptions::default()))
    }

    async fn list_and_watch(&self, _: Request<pb::Empty>) -> Reply<Self::ListAndWatchStream> {
        let device = |id: &&str| pb::Device { id: id.to_string(), health: HEALTHY.into(), topology: None };
        let devices = self.ids.iter().map(device).collect();
        let first = stream::iter([Ok(pb::ListAndWatchResponse { devices })]);
        Ok(Response::new(first.chain(stream::pending()).boxed()))
    }

    async fn get_preferred_allocation(
        &self,
        _: Request<pb::PreferredAllocationRequest>,
    ) -> Reply<pb::PreferredAllocationResponse> {
        Err(Status::unimplemented("not offered"))
    }

    async fn allocate(&self, _: Request<pb::AllocateRequest>) -> Reply<pb::AllocateResponse> {
        self.allocations.fetch_add(1, Ordering::Relaxed);
        let container_responses = vec![pb::ContainerAllocateResponse::default()];
        Ok(Response::new(pb::AllocateResponse { container_responses }))
    }

    async fn pre_start_container(
        &self,
        _: Request<pb::PreStartContainerRequest>,
    ) -> Reply<pb::PreStartContainerResponse> {
        Err(Status::unimplemented("not offered"))
    }
}

struct Agent {
    plugins: Arc<DevicePlugins>,
    sockets: std::path::PathBuf,
    server: JoinHandle<()>,
}

impl Agent {
    fn start(directory: &Path, boot_id: &str) -> Agent {
        let plugins = DevicePlugins::load(directory, boot_id, watch::Sender::new(()));
        // Longer than a socket's address can be.
        let kubelet_dir = KubeletDir::at(&directory.join("long".repeat(30)));
        let plugins = Arc::new(plugins);
        let registry = Registry::new(&plugins, &kubelet_dir, &CancellationToken::new());
        Agent { plugins, sockets: kubelet_dir.device_plugins(), server: tokio::spawn(registry.serve()) }
    }

    async fn register(&self, version: &str, resource: &str, endpoint: &str) -> Reply<pb::Empty> {
        let channel = loop {
            tokio::task::yield_now().await;
            if let Ok(channel) = socket::connect(&self.sockets.join("kubelet.sock")).await {
                break channel;
            }
        };
        let request = pb::RegisterRequest {
            version: version.into(),
            endpoint: endpoint.into(),
            resource_name: resource.into(),
            options: None,
        };
        RegistrationClient::new(channel).register(request).await
    }

    /// Starts and registers a fake device plugin, and waits until the device manager knows its devices.
    async fn plug(&self, name: &str, plugin: &Fake) -> JoinHandle<()> {
        let routes = Routes::new(DevicePluginServer::new(plugin.clone()));
        let path = self.sockets.join(name);
        let server = tokio::spawn(async move { socket::serve(&path, routes).await.unwrap() });
        self.register("v1beta1", GPU, name).await.unwrap();
        self.has_healthy(plugin.ids.len()).await;
        server
    }

    async fn has_healthy(&self, count: usize) {
        let mut capacities = self.plugins.capacities();
        let has = capacities.wait_for(|all| all[GPU].healthy == count);
        has.await.unwrap();
    }

    async fn allocate(&self, uid: &str) -> String {
        match self.plugins.allocate(&pod(uid)).await {
            Ok(()) => self.plugins.device_ids(uid, "app")[GPU].iter().cloned().collect(),
            Err(error) => error.to_string(),
        }
    }

    async fn stop(self) {
        self.server.abort();
        let _ = self.server.await;
    }
}

fn pod(uid: &str) -> Pod {
    let limits = json!({GPU: "1", "example.com/without-plugin": "1"});
    let spec = json!({"containers": [{"name": "app", "resources": {"limits": limits}}]});
    serde_json::from_value(json!({"metadata": {"uid": uid}, "spec": spec})).unwrap()
}

fn fake(ids: &'static [&'static str]) -> Fake {
    Fake { ids, ..Fake::default() }
}

#[tokio::test]
async fn device_allocation_survives_an_agent_restart_but_needs_the_plugin_again_after_a_reboot() {
    let (directory, plugin) = (tempfile::tempdir().unwrap(), fake(&["a", "b"]));
    let agent = Agent::start(directory.path(), "boot");
    agent.plug("first.sock", &plugin).await;
    assert_eq!(agent.allocate("1").await, "a");
    assert_eq!(agent.allocate("2").await, "b");
    assert!(agent.allocate("3").await.contains("Requested: 1, Available: 0"));
    agent.plugins.release("1");
    agent.stop().await;

    let agent = Agent::start(directory.path(), "boot");
    assert_eq!(agent.allocate("2").await, "b");
    assert_eq!(plugin.allocations.load(Ordering::Relaxed), 2);
    agent.stop().await;

    let agent = Agent::start(directory.path(), "next boot");
    let unregistered = "cannot allocate unregistered device example.com/gpu";
    assert_eq!(agent.allocate("2").await, unregistered);
    agent.plug("second.sock", &plugin).await;
    assert!(!agent.sockets.join("first.sock").exists());
    assert_eq!(agent.allocate("2").await, "b");
    assert_eq!(plugin.allocations.load(Ordering::Relaxed), 3);
    assert_eq!(agent.allocate("3").await, "a");
}

#[tokio::test]
async fn no_device_is_handed_out_before_it_is_checkpointed() {
    let directory = tempfile::tempdir().unwrap();
    let blocked = directory.path().join(CHECKPOINT);
    std::fs::create_dir_all(blocked.join("in the way")).unwrap();
    let agent = Agent::start(directory.path(), "boot");
    agent.plug("plugin.sock", &fake(&["a"])).await;
    for _ in 0..2 {
        assert!(agent.allocate("1").await.starts_with("failed to write checkpoint"));
    }
    std::fs::remove_dir_all(blocked).unwrap();
    assert_eq!(agent.allocate("1").await, "a");
}

#[tokio::test]
async fn newest_device_plugin_is_used_and_its_resource_expires_after_all_plugins_disconnect() {
    let directory = tempfile::tempdir().unwrap();
    let agent = Agent::start(directory.path(), "boot");
    let old = agent.plug("old.sock", &fake(&["a"])).await;
    let new = agent.plug("new.sock", &fake(&["b", "c"])).await;
    old.abort();
    assert_eq!(agent.allocate("1").await, "b");
    new.abort();
    agent.has_healthy(0).await;
    assert!(!agent.plugins.has_waited_too_long(&pod("2"), true));

    let total_after = |shown: &str| {
        let node = serde_json::from_value(json!({"status": {"capacity": {GPU: shown}}})).unwrap();
        agent.plugins.update(|state| state.expire(&node));
        let capacities = agent.plugins.capacities.borrow();
        capacities.get(GPU).map(|capacity| capacity.total)
    };
    assert_eq!(total_after("2"), Some(2));
    tokio::time::pause();
    tokio::time::advance(GRACE_PERIOD).await;
    assert!(agent.plugins.has_waited_too_long(&pod("2"), true));
    assert_eq!(total_after("0"), Some(0), "a pod has one");
    agent.plugins.release("1");
    assert_eq!(total_after("2"), Some(0), "the Node does not know yet");
    assert_eq!(total_after("0"), None);
}

#[tokio::test]
async fn invalid_device_plugin_registration_is_rejected_with_the_reason() {
    let directory = tempfile::tempdir().unwrap();
    let agent = Agent::start(directory.path(), "boot");
    let names = ["gpu", "kubernetes.io/gpu", "requests.a/b", "a/b/c", "A/b", "a/"];
    let names = names.map(|name| ("v1beta1", name, "a.sock", "the ResourceName"));
    let others = [
        ("v1alpha", GPU, "a.sock", "requested API version \"v1alpha\""),
        ("v1beta1", GPU, "../a.sock", "the endpoint \"../a.sock\""),
        ("v1beta1", GPU, "", "the endpoint \"\""),
    ];
    for (version, resource, endpoint, expect) in names.into_iter().chain(others) {
        let status = agent.register(version, resource, endpoint).await.unwrap_err();
        assert!(status.message().starts_with(expect), "{status}");
    }
    assert!(agent.plugins.capacities.borrow().is_empty());
}
