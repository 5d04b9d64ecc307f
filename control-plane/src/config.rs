//! The configuration of a control plane. The binary fills it from flags; nothing here reads flags or the environment.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use admission::DefaultTolerations;
use api_server::{AuditConfig, SecurityOptions};
use cluster_settings::ClusterSettings;
use controllers::{AutoscalingOptions, ControllerList, NodeLifecycleOptions};
use features::Features;
use health::Health;
use tokio::net::TcpListener;
use tokio::sync::watch;

/// Settings of a control plane.
#[derive(Clone, Debug)]
pub struct ControlPlaneConfig {
    /// The directory `DATA_DIR/server`, which holds the certificates and the admin kubeconfig.
    pub directory: PathBuf,
    /// The address on which the API server listens. Port 0 selects a free port.
    pub listen: SocketAddr,
    /// The settings of a test cluster. Set only in a cluster that exists for one test.
    pub test: Option<TestConfig>,
    /// The root keys that encrypt Secrets. A test cluster has none, and stores them as plain text.
    pub root_keys: Option<std::sync::Arc<dyn api_server::RootKeys>>,
    /// The additional ports on which components serve their metrics, at the same address as the API. Each entry holds the component and its
    /// port number.
    pub component_ports: Vec<(api_server::ComponentPort, u16)>,
    /// The TCP ports of this master's store and node, which LoadBalancer Services must not take.
    pub own_ports: Vec<u16>,
    /// The address that others reach this master at.
    pub advertise_address: IpAddr,
    /// The address of this machine that its store and its admin kubeconfig use. It differs from the advertised one behind NAT.
    pub own_address: IpAddr,
    /// The name of this machine's node, for its certificates.
    pub node_name: String,
    /// A receiver of the cluster's current settings, such as its address ranges and its network.
    pub settings: watch::Receiver<ClusterSettings>,
    /// The API server's limits on concurrent requests.
    pub inflight: api_server::InflightLimits,
    /// The longest time that a request may take, unless it is a stream.
    pub request_timeout: Duration,
    /// The oldest version of TLS that the API's port and the `component_ports` accept.
    pub min_tls: pki::TlsVersion,
    /// Further names and addresses in the API's certificate.
    pub tls_sans: Vec<String>,
    /// The audit log's configuration, or `None` to disable auditing.
    pub audit: Option<AuditConfig>,
    /// The options for authentication, authorization and admission.
    pub security: SecurityOptions,
    /// Where to write a copy of the admin kubeconfig, if anywhere.
    pub write_kubeconfig: Option<pki::KubeconfigFile>,
    /// The number of terminated pods to keep. 0 keeps all.
    pub terminated_pod_gc_threshold: usize,
    /// The longest lifetime of a certificate that is signed for a CertificateSigningRequest.
    pub signing_duration: Duration,
    /// The controllers that run while this master leads.
    pub controllers: ControllerList,
    /// The scheduler's configuration.
    pub scheduler: scheduler::Configuration,
    /// Whether the built-in local storage is enabled. It provisions volumes on the nodes' disks, without a driver having to be installed.
    pub local_storage: bool,
    /// Settings of the HorizontalPodAutoscaler controller.
    pub autoscaling: AutoscalingOptions,
    /// When nodes count as lost, and how fast their pods are evicted.
    pub node_lifecycle: NodeLifecycleOptions,
    /// The default tolerations, which say how long pods stay on a node that is lost.
    pub default_tolerations: DefaultTolerations,
    /// The Kubernetes version and feature gates with which the control plane runs. Those in `settings` may change, but take effect only
    /// at the next start.
    pub features: Features,
    /// The cluster id of the store, which every restore and reset changes; 0 before the store is open.
    pub store_cluster_id: u64,
    /// The network isolation that keeps a restored copy of a cluster from calling the original's webhooks and pods.
    pub isolation: dialer::Isolation,
    /// The health checks of this master. Its node has separate ones.
    pub health: Health,
}

/// The settings in which a test cluster differs from a real master. A test cluster also does not encrypt Secrets, since its store is in
/// memory.
#[derive(Clone, Debug)]
pub struct TestConfig {
    /// The API's sockets, used instead of `listen`. They are served only once the bootstrap objects exist, so any response means that the
    /// server is ready.
    pub listeners: Vec<Arc<TcpListener>>,
    /// Whether to run like a standalone kube-apiserver: without a scheduler, and without the objects that an installer would create.
    pub is_api_only: bool,
}

impl ControlPlaneConfig {
    pub(crate) fn is_api_only(&self) -> bool {
        self.test.as_ref().is_some_and(|test| test.is_api_only)
    }

    pub(crate) fn reserved_ports(&self) -> Vec<(&'static str, u16)> {
        use cluster_settings::ports::{PROBES, VXLAN};
        let components = self.component_ports.iter().map(|(_, port)| port);
        let tcp = components.chain(&self.own_ports).map(|port| ("TCP", *port));
        // Other CNI providers use VXLAN's port too.
        let udp = BTreeSet::from_iter([VXLAN, PROBES].into_iter().chain(self.settings().backend.tunnel_port()));
        tcp.chain(udp.into_iter().map(|port| ("UDP", port))).collect()
    }

    /// The cluster's settings as they are now.
    pub(crate) fn settings(&self) -> ClusterSettings {
        self.settings.borrow().clone()
    }
}
