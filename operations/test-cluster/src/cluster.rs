//! Starts and stops the control plane of a test cluster.

use std::net::{IpAddr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use admission::DefaultTolerations;
use anyhow::{Context, Result};
use api_client::Client;
use api_machinery::ObjectExt;
use api_server::{AuditConfig, Entry, InflightLimits, MemoryStore, Op, SecurityOptions, Store, Txn};
use control_plane::{ControlPlane, ControlPlaneConfig, ControllerList, Isolation, TestConfig};
use file_util::atomic_file;
use health::Health;
use k8s_openapi::api::core::v1::{Namespace, Node, ServiceAccount};
use pki::KeyPairFiles;
use raft_store::limits::MAX_REQUEST_BYTES;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use crate::state::{Header, State, WEBHOOKS};
use crate::temp_dir::TempDir;
use crate::{envtest, simulation};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The limit on the number of terminated pods, equal to the default of `xebec server`.
const TERMINATED_PODS_LIMIT: usize = 12_500;

/// The options with which a test cluster is started. [`ControlPlaneConfig`] documents the fields that both have.
pub struct Options {
    /// The listening sockets of the test cluster's API server, which all have the same port. The kubeconfig has the address of the first.
    pub listeners: Vec<TcpListener>,
    pub advertise_address: IpAddr,
    pub is_api_only: bool,
    /// Whether the API server connects only to loopback and to the cluster's own nodes. It then refuses to connect to any other address
    /// that an API object names.
    pub is_isolated: bool,
    pub local_storage: bool,
    pub controllers: ControllerList,
    pub security: SecurityOptions,
    pub audit: Option<AuditConfig>,
    pub inflight: InflightLimits,
    pub default_tolerations: DefaultTolerations,
    pub node_lifecycle: control_plane::NodeLifecycleOptions,
    pub serving_certificate: Option<KeyPairFiles>,
    pub client_ca: Option<PathBuf>,
}

/// A running test cluster.
pub struct Cluster {
    tasks: Vec<AbortOnDropHandle<()>>,
    control_plane: ControlPlane,
    client: Client,
    controllers: ControllerList,
    store: MemoryStore,
    header: Header,
    /// The admission webhook configurations from the saved state that the cluster was started with. They are not stored until the start has
    /// finished, because their servers do not run yet and they would block the start.
    webhooks: Vec<Entry>,
    /// A guard that keeps the scheduler and the controllers running for as long as it exists.
    _leadership: Box<dyn Send>,
    directory: TempDir,
}

impl Cluster {
    /// Starts a test cluster with the objects of a `State`, and returns once the API is served.
    pub async fn start(options: Options, State { header, objects }: State) -> Result<Self> {
        let directory = TempDir::create("/tmp")?;
        // Syncing the certificates would take longer than the rest of the start.
        atomic_file::set_sync(false);
        let config = config(&options, &header, &directory.path)?;
        let pki = control_plane::certificates(&config)?;
        if let Some(files) = &options.serving_certificate {
            pki.serve_with(files).context("--cert-dir or --tls-cert-file")?;
        }
        if let Some(file) = &options.client_ca {
            pki.trust_clients_of(file).context("--client-ca-file")?;
        }
        let (webhooks, objects) = objects
            .into_iter()
            .partition(|entry| WEBHOOKS.iter().any(|prefix| entry.key.starts_with(prefix.as_bytes())));
        let store = MemoryStore::with_entries(header.revision, objects, MAX_REQUEST_BYTES);
        let (leadership, leads) = watch::channel(Some("test".into()));
        let api = SocketAddr::new(options.advertise_address, config.listen.port());
        let masters = watch::channel([(config.node_name.clone(), api)].into()).1;
        let control_plane =
            ControlPlane::start(config, pki.clone(), Arc::new(store.clone()), leads, masters, Vec::new()).await?;
        let mut cluster = Self {
            tasks: Vec::new(),
            client: control_plane.admin(),
            control_plane,
            controllers: options.controllers,
            store,
            header,
            webhooks,
            _leadership: Box::new(leadership),
            directory,
        };
        pki.write_admin_kubeconfig(
            &cluster.kubeconfig(),
            &format!("https://{}", cluster.control_plane.local_address()),
        )?;
        if options.is_api_only && cluster.controllers.runs("namespace-controller") {
            cluster.spawn(envtest::finish_pod_deletions(cluster.client.clone()));
        }
        Ok(cluster)
    }

    fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.push(AbortOnDropHandle::new(tokio::spawn(task)));
    }

    /// Returns the path of the administrator's kubeconfig.
    pub fn kubeconfig(&self) -> PathBuf {
        self.directory.path.join("kubeconfig")
    }

    /// Creates `count` simulated Nodes and returns their names. It also acts as the agent of these Nodes and of all others that have the
    /// simulation label, whose heartbeats keep within `grace_period`.
    pub async fn simulate_nodes(&mut self, count: u16, grace_period: Duration) -> Result<Vec<String>> {
        let settings = &self.header.settings;
        self.spawn(simulation::run(
            self.client.clone(),
            settings.cluster_cidrs.clone(),
            settings.features(),
            grace_period,
        ));
        simulation::create(&self.client, count).await.context("cannot create the simulated nodes")
    }

    /// Waits until pods can be created in the namespace `default` and `nodes` are ready for them. Then it stores the admission webhook
    /// configurations of the saved cluster state that was loaded, which activates them. While it waits, `awaited` describes what is
    /// missing.
    pub async fn finish_start(&mut self, nodes: &[String], awaited: &mut String) -> Result<()> {
        *awaited = "the ServiceAccount default/default does not exist".into();
        while self.controllers.runs("serviceaccount-controller")
            && self.client.get::<ServiceAccount>(Some("default"), "default").await.is_err()
        {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        for name in nodes {
            while let Some(problem) = self.node_problem(name).await {
                *awaited = format!("the Node {name} is not ready: {problem}");
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        for Entry { key, value, .. } in self.webhooks.drain(..) {
            self.store.txn(Txn { then: vec![Op::Put { key, value, lease: 0 }], ..Txn::default() }).await?;
        }
        // A read waits for the caches, from which admission learns of them.
        self.client.get::<Namespace>(None, "default").await?;
        Ok(())
    }

    async fn node_problem(&self, name: &str) -> Option<String> {
        let node = match self.client.get::<Node>(None, name).await {
            Ok(node) => serde_json::json!(node),
            Err(status) => return Some(status.to_string()),
        };
        let ready = simulation::condition(&node["status"], "Ready");
        if ready["status"] != "True" {
            return Some(ready.text(&["message"]).to_owned());
        }
        let is_tainted =
            node.list(&["spec", "taints"]).iter().any(|taint| taint["key"] == "node.kubernetes.io/not-ready");
        (is_tainted && self.controllers.runs("node-lifecycle-controller"))
            .then(|| "it still has the not-ready taint".into())
    }

    /// Stops the test cluster after its running requests have ended, and removes its files. Returns the objects that its store held.
    pub async fn stop(self) -> State {
        drop(self.tasks);
        self.control_plane.shutdown().await;
        let (revision, objects) = self.store.entries();
        State { header: Header { revision, ..self.header }, objects }
    }
}

fn config(options: &Options, header: &Header, directory: &Path) -> Result<ControlPlaneConfig> {
    let mut listeners = Vec::new();
    for listener in &options.listeners {
        listener.set_nonblocking(true)?;
        listeners.push(Arc::new(tokio::net::TcpListener::from_std(listener.try_clone()?)?));
    }
    let is_isolated = options.is_isolated;
    Ok(ControlPlaneConfig {
        directory: directory.join("server"),
        listen: listeners.first().context("the API has no socket")?.local_addr()?,
        root_keys: None,
        test: Some(TestConfig { listeners, is_api_only: options.is_api_only }),
        component_ports: Vec::new(),
        own_ports: Vec::new(),
        advertise_address: options.advertise_address,
        own_address: options.advertise_address,
        node_name: "test-cluster".into(),
        settings: watch::channel(header.settings.clone()).1,
        inflight: options.inflight,
        request_timeout: api_server::DEFAULT_REQUEST_TIMEOUT,
        min_tls: pki::TlsVersion::default(),
        tls_sans: Vec::new(),
        audit: options.audit.clone(),
        security: options.security.clone(),
        write_kubeconfig: None,
        terminated_pod_gc_threshold: TERMINATED_PODS_LIMIT,
        signing_duration: control_plane::DEFAULT_SIGNING_DURATION,
        controllers: options.controllers.clone(),
        scheduler: Default::default(),
        local_storage: options.local_storage,
        autoscaling: Default::default(),
        node_lifecycle: options.node_lifecycle,
        default_tolerations: options.default_tolerations,
        features: header.settings.features(),
        store_cluster_id: 1,
        isolation: Isolation::when(move || is_isolated),
        health: Health::default(),
    })
}
