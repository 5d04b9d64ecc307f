//! The node agent: what a kubelet, kube-proxy and CoreDNS do on a node, in one process that speaks only HTTPS to the API and CRI
//! to the container runtime. It must not know the store or the control plane's code.
//!
//! Upstream: `pkg/kubelet`.

mod address_leases;
mod admission;
mod allocation;
mod api;
mod cgroups;
mod config;
mod container_config;
mod container_resources;
mod container_runtime;
mod containerd;
mod cri;
mod dispatch;
mod enroll;
mod env;
mod error;
mod events;
mod expand;
mod fieldref;
mod grpc_health;
mod halt;
mod healthz;
mod hooks;
mod http_get;
mod images;
mod kernel_settings;
mod keyring;
mod known_servers;
mod labels;
mod log_rotation;
mod logs;
mod metrics;
mod node;
mod objects;
mod pleg;
mod pod;
mod preflight;
mod probes;
mod pull;
mod references;
mod resolv;
mod resources;
mod runtime;
mod runtime_features;
mod sandbox_config;
mod self_fence;
mod server;
mod shared;
mod tasks;
mod tls;
mod tunnel;
mod user_ids;
mod volumes;

pub use admission::UnsafeSysctls;
pub use config::{
    AgentConfig, DEFAULT_HEALTHZ_PORT, DEFAULT_KUBELET_PORT, DEFAULT_MAX_PODS,
    DEFAULT_PROXY_HEALTHZ_PORT, Identity, NodeTaint, Pem, Reserve,
};
pub use enroll::{
    CertificateError, EnrollConfig, EnrollError, EnrollToken, Enrolled, cluster_ca, enroll,
    key_hash, pem_der, pem_key_hash,
};
pub use error::AgentError;
pub use halt::{halt, wipe};
pub use healthz::serve_healthz;
pub use node::{EvictionHard, NameTaken, NodeKey};
pub use node_io::find_program;
pub use node_network::{CLUSTER_DNS_COMMAND, DnsError, ProxyMode, serve_cluster_dns};
pub use preflight::{PreflightFailure, check_kernel, check_programs};
pub use runtime::run;
pub use volumes::remove_tree;
