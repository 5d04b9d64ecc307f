//! The node agent: what a kubelet, kube-proxy and CoreDNS do on a node, in one process that speaks only HTTPS to the API and CRI
//! to the container runtime. It must not know the store or the control plane's code.
//!
//! # Design
//!
//! This crate enrols the node, keeps its Node object, and connects the crates below `node/`, where the modules named here are.
//!
//! Each pod has a worker, driven by the difference between its spec and the runtime's state; `pod::decide` is pure. A restarted
//! agent finds its containers by their labels and restarts none. A resize takes effect once it fits beside all other pods
//! (`allocation`, `pod::resize`).
//!
//! The agent trusts the kernel, the runtime and the API, not its memory. It starts from what is on disk, without a master
//! (`agent`). `containerd::supervisor` restarts a containerd that exits, hangs or is outdated, and `images::layers` repairs layers
//! after a power cut (ADR 0067). `enroll` checks the cluster's CA against the token's hash, then requests and renews certificates
//! like a kubelet. A key in the data directory ties a Node to one machine (ADR 0065). With `--self-fence` an isolated node ends its
//! own pods in time (`self_fence`), and the pod garbage collector relies on that.
//!
//! Upstream: `pkg/kubelet`.

mod agent;
mod enroll;
mod halt;
mod known_servers;
mod master_client;
mod node;
mod node_key;
mod offline;
mod preflight;
mod reconnect;
mod runtime_class;
mod unknown_pods;

pub use node_core::config::{
    AgentConfig, CgroupDriver, CpuManagerPolicy, CpuManagerPolicyOptions, DEFAULT_HEALTHZ_PORT, DEFAULT_KUBELET_PORT,
    DEFAULT_PROXY_HEALTHZ_PORT, Identity, KubeletConfig, NodeTaint, Pem, PriorityGracePeriod, Reserved, RuntimeConfig,
    SecondAddress,
};
pub use node_core::error::{AgentError, NameTaken};
pub use node_core::removal::remove_tree;
pub use node_core::shutdown::Shutdown;
pub use node_core::sysctls::{UnsafeSysctls, is_safe_only_after};
pub use node_core::thresholds::{MinimumReclaim, Signal, Thresholds};
pub use node_pods::fence::{COMMAND as FENCE_WATCHDOG_COMMAND, run as fence_watchdog};
pub use node_runtime::containerd::{RegistryFindings, check_labels, check_registries, client_environment};
pub use node_runtime::images::has_imported_archives;
pub use node_runtime::images::node_credentials::check_credential_providers;
pub use node_server::healthz::serve_healthz;
pub use node_volumes::outside_volumes;

pub use agent::run;
pub use enroll::{
    CertificateError, CertificateSummary, EnrollConfig, EnrollError, EnrollToken, Enrolled, TokenClient, TokenExchange,
    TokenSource, cluster_ca, enroll, enrolled_name, key_hash, known_masters, pem_der, pem_key_hash, saved_settings,
};
pub use halt::{halt, has_running_runtime, wipe};
pub use master_client::{UNAVAILABLE_FIX, is_unavailable, master_client};
pub use node::{NETWORK_CHECKS, RUNTIME_CHECKS, declared_features};
pub use node_io::find_program;
pub use node_key::NodeKey;
pub use node_network::{
    CLUSTER_DNS_COMMAND, DnsError, NodePortAddresses, POOL_STANDBY_COMMAND, ProxyMode, VirtualIp, pool_standby,
    serve_cluster_dns,
};
pub use offline::has_stored_pods;
pub use preflight::{PreflightFailure, check_kernel, check_programs, check_resources};
pub use reconnect::reconnect;
