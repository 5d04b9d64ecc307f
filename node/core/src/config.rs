//! The agent's configuration: one typed struct, which the binary fills from flags and files.
//!
//! The struct exists so that no other source file reads flags, environment variables or configuration files. This module must not depend on
//! what the values are used for.
//!
//! Upstream: `pkg/kubelet/apis/config`.

pub mod fixed;
mod kubelet;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use cluster_settings::ClusterSettings;
use features::Features;
use health::Health;
use ipnet::{IpNet, Ipv4Net};
use node_network::{Backend, NodePortAddresses, ProxyMode};
use tokio::sync::watch;

pub use self::kubelet::{
    CgroupDriver, CpuManagerPolicy, CpuManagerPolicyOptions, KubeletConfig, PriorityGracePeriod, Reserved,
    RuntimeConfig,
};
use crate::sysctls::UnsafeSysctls;

/// Port of the agent's TLS API, as the kubelet's.
pub const DEFAULT_KUBELET_PORT: u16 = 10250;
/// Port of the loopback health endpoint, as the kubelet's.
pub const DEFAULT_HEALTHZ_PORT: u16 = 10248;
/// The default port of the service proxy's health endpoint, the same as in kube-proxy.
pub const DEFAULT_PROXY_HEALTHZ_PORT: u16 = 10256;

/// PEM data, or a file that holds it. A file is read again whenever it is used, so a renewed certificate needs no restart.
#[derive(Clone)]
pub enum Pem {
    /// The path of a file that holds PEM certificates or a PEM key.
    Path(PathBuf),
    /// The PEM text itself.
    Inline(String),
}

impl Pem {
    /// Returns the PEM text, reading it from its file if it is not inline.
    pub fn read(&self) -> std::io::Result<Vec<u8>> {
        match self {
            Pem::Path(path) => {
                std::fs::read(path).map_err(|e| std::io::Error::new(e.kind(), format!("{}: {e}", path.display())))
            }
            Pem::Inline(text) => Ok(text.clone().into_bytes()),
        }
    }
}

impl std::fmt::Debug for Pem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Pem::Path(path) => write!(f, "Path({})", path.display()),
            Pem::Inline(_) => f.write_str("Inline(..)"),
        }
    }
}

/// A certificate chain and its private key.
#[derive(Debug, Clone)]
pub struct Identity {
    /// The certificate chain: the leaf certificate, followed by any intermediate certificates.
    pub cert: Pem,
    /// Private key (PKCS#8, PKCS#1 or SEC1).
    pub key: Pem,
}

/// A taint that the node registers with.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeTaint {
    /// Taint key.
    pub key: String,
    /// Taint value, may be empty.
    pub value: String,
    /// `NoSchedule`, `PreferNoSchedule` or `NoExecute`.
    pub effect: String,
}

impl std::fmt::Display for NodeTaint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let sign = if self.value.is_empty() { "" } else { "=" };
        write!(f, "{}{sign}{}:{}", self.key, self.value, self.effect)
    }
}

/// A function that reads a static pod's manifest from a file, and decodes, defaults and validates it. Its arguments are the file's path,
/// the node's name and the agent's features.
pub type ReadStaticPod = fn(
    &std::path::Path,
    &str,
    Features,
) -> Result<k8s_openapi::api::core::v1::Pod, Box<dyn std::error::Error + Send + Sync>>;

/// Encodes a pod as a protobuf message, without an envelope.
pub type EncodePod =
    fn(&k8s_openapi::api::core::v1::Pod, Features) -> Result<Vec<u8>, Box<dyn std::error::Error + Send + Sync>>;

/// The detection of the machine's address in the IP family that its first address does not have.
#[derive(Clone, Copy, Debug)]
pub struct SecondAddress {
    /// Finds it, given the first address.
    pub find: fn(IpAddr) -> Option<IpAddr>,
    /// Waits until the machine has a new one, given the first address and the second one that is in use.
    pub changed: fn(IpAddr, Option<IpAddr>, &Health) -> futures::future::BoxFuture<'static, ()>,
}

/// Everything an agent needs to run.
#[derive(Debug, Clone)]
pub struct AgentConfig {
    /// API servers, `https://HOST:PORT`, tried in turn; at least one.
    pub servers: Vec<String>,
    /// The cluster's CA, that signs the API servers' certificates.
    pub server_ca: Pem,
    /// The certificate and key with which the agent authenticates to the API (`system:node:NAME` in `system:nodes`).
    pub client_identity: Identity,
    /// The certificate of the listener on `kubelet_port`.
    pub serving_identity: Identity,
    /// The CA of the client certificates that the listener on `kubelet_port` accepts.
    pub client_ca: Pem,
    /// The Node object's name.
    pub node_name: String,
    /// The node's primary InternalIP; other nodes and the API server reach it there.
    pub node_ip: IpAddr,
    /// The node's InternalIPs: `node_ip`, then at most one address of the other family.
    pub node_ips: Vec<IpAddr>,
    /// Detects an InternalIP for the cluster's other IP family, unless `node_ips` has one.
    pub second_address: Option<SecondAddress>,
    /// The function that applies the API server's decoding, defaulting and validation to a static pod. This crate does not know those
    /// rules.
    pub read_static_pod: ReadStaticPod,
    /// The function that encodes a pod as protobuf for the node's pods API. The caller supplies it, because this crate does not know the
    /// protobuf field numbers of a pod.
    pub encode_pod: EncodePod,
    /// The cluster's settings, if this agent runs on a master. They override the other fields of this struct. It is `None` on a node that
    /// joined with a token, which reads the settings from the API instead.
    pub settings: Option<watch::Receiver<ClusterSettings>>,
    /// The features with which the master runs, if this agent runs on one. They lag behind `settings` until the master restarts.
    pub master_features: Option<watch::Receiver<Features>>,
    /// The Kubernetes version and feature gates. The agent sets them with the cluster's other settings, and restarts when they change.
    pub features: Features,
    /// The node's ExternalIPs.
    pub node_external_ips: Vec<IpAddr>,
    /// The name of the network interface through which other nodes are reached. If it is `None`, the interface that has the node's address
    /// is used.
    pub interface: Option<String>,
    /// The file that lists the resolvers for names outside the cluster, if it is not the host's.
    pub resolv_conf: Option<PathBuf>,
    /// The directory `DATA_DIR/agent`, which holds the pods' volumes, the container runtime's state and image archives.
    pub data_dir: PathBuf,
    /// The endpoint of an external CRI runtime, as `unix:///path`. If it is `None`, the agent starts and supervises its own containerd.
    pub container_runtime_endpoint: Option<String>,
    /// The port of the TLS listener that the API server connects to.
    pub kubelet_port: u16,
    /// The port of the loopback health listener. 0 turns it off.
    pub healthz_port: u16,
    /// The loopback port at which the node offers the API. 0 turns it off.
    pub lb_server_port: u16,
    /// The port of the plain HTTP listener for unauthenticated reads. 0 turns it off.
    pub read_only_port: u16,
    /// The port of the plain HTTP listener for container metrics. 0 turns it off.
    pub cadvisor_port: u16,
    /// The port of the plain HTTP listener for the service proxy's health. 0 turns it off.
    pub proxy_healthz_port: u16,
    /// Where the service proxy serves `/metrics` and `/proxyMode`.
    pub proxy_metrics_address: Option<SocketAddr>,
    /// The nameservers that pods get.
    pub cluster_dns: Vec<IpAddr>,
    /// DNS suffix of services and pods.
    pub cluster_domain: String,
    /// The address ranges of all pods, the primary family first.
    pub cluster_cidrs: Vec<IpNet>,
    /// The address ranges of all Services, the primary family first.
    pub service_cidrs: Vec<IpNet>,
    /// How packets reach the pods of other nodes.
    pub backend: Backend,
    /// Whether to take VXLAN packets only from the cluster's nodes.
    pub vxlan_filter: bool,
    /// Whether to run the service proxy.
    pub service_proxy: bool,
    /// Whether to enforce NetworkPolicies.
    pub network_policy: bool,
    /// Whether to share images with the other nodes.
    pub embedded_registry: bool,
    /// Whether to serve the cluster DNS.
    pub dns: bool,
    /// Whether to announce the addresses of LoadBalancer Services.
    pub load_balancer: bool,
    /// Whether to add rules for pods to the host's firewall.
    pub firewall_rules: bool,
    /// The packet filter, nftables or iptables, for which the service proxy writes its rules.
    pub proxy_mode: ProxyMode,
    /// The addresses at which NodePorts are open; all if it is empty.
    pub node_port_addresses: Vec<NodePortAddresses>,
    /// The settings that the agent has in common with a kubelet.
    pub kubelet: KubeletConfig,
    /// The container runtime and its registries.
    pub runtime: RuntimeConfig,
    /// The folder of new local volumes, if it is not in `data_dir`.
    pub local_storage_path: Option<PathBuf>,
    /// The agent's settings, expressed as the fields of a KubeletConfiguration. The endpoint `/configz` serves them.
    pub configz: serde_json::Map<String, serde_json::Value>,
    /// The sysctls that pods may set besides the safe ones.
    pub allowed_unsafe_sysctls: UnsafeSysctls,
    /// Whether the node stops its own pods when it is cut off from all masters. This applies to the pods that the cluster replaces
    /// elsewhere, once the time has passed after which the cluster would replace them.
    pub self_fence: bool,
    /// The file with the key that encrypts the API objects that `--offline-start` stores on disk. The agent starts pods from those objects
    /// after a reboot if no master is reachable.
    pub offline_key_file: Option<PathBuf>,
    /// Whether no master has responded for a while. The agent sets it.
    pub offline: tokio::sync::watch::Sender<bool>,
    /// The health checks to which the agent's parts report. `/healthz` shows them.
    pub health: Health,
    /// Whether the machine is shutting down.
    pub shutdown: crate::shutdown::Shutdown,
}

impl AgentConfig {
    /// Creates a configuration for an agent that connects to `server` as the node `node_name`. All settings that are not parameters have
    /// their defaults.
    pub fn new(
        server: impl Into<String>,
        server_ca: Pem,
        client_identity: Identity,
        serving_identity: Identity,
        node_name: impl Into<String>,
        node_ip: IpAddr,
        data_dir: impl Into<PathBuf>,
    ) -> Self {
        AgentConfig {
            servers: vec![server.into()],
            client_ca: server_ca.clone(),
            server_ca,
            client_identity,
            serving_identity,
            node_name: node_name.into(),
            node_ip,
            node_ips: vec![node_ip],
            second_address: None,
            read_static_pod: |_, _, _| Err("this program reads no manifests".into()),
            encode_pod: |_, _| Err("this program has no protobuf".into()),
            settings: None,
            master_features: None,
            features: Features::NEWEST,
            node_external_ips: Vec::new(),
            interface: None,
            resolv_conf: None,
            data_dir: data_dir.into(),
            container_runtime_endpoint: None,
            kubelet_port: DEFAULT_KUBELET_PORT,
            healthz_port: DEFAULT_HEALTHZ_PORT,
            lb_server_port: 0,
            read_only_port: 0,
            cadvisor_port: 0,
            proxy_healthz_port: DEFAULT_PROXY_HEALTHZ_PORT,
            proxy_metrics_address: None,
            cluster_dns: vec![IpAddr::from([10, 43, 0, 10])],
            cluster_domain: "cluster.local".into(),
            cluster_cidrs: vec![Ipv4Net::new_assert(Ipv4Addr::new(10, 42, 0, 0), 16).into()],
            service_cidrs: vec![Ipv4Net::new_assert(Ipv4Addr::new(10, 43, 0, 0), 16).into()],
            backend: Backend::default(),
            service_proxy: true,
            network_policy: true,
            vxlan_filter: false,
            embedded_registry: false,
            dns: true,
            load_balancer: true,
            firewall_rules: true,
            proxy_mode: ProxyMode::default(),
            node_port_addresses: Vec::new(),
            kubelet: KubeletConfig::default(),
            runtime: RuntimeConfig::default(),
            local_storage_path: None,
            configz: serde_json::Map::new(),
            allowed_unsafe_sysctls: UnsafeSysctls::default(),
            self_fence: false,
            offline_key_file: None,
            offline: Default::default(),
            health: Health::default(),
            shutdown: crate::shutdown::Shutdown::default(),
        }
    }
}
