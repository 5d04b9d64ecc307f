//! The network of a node: what a CNI provider, kube-proxy and CoreDNS do, as tasks of the node agent.
//!
//! | Module | Does |
//! |---|---|
//! | `runtime` | starts each part as a supervised task with a health check; the one file where they meet |
//! | `pod_network` | bridge, CNI configuration, masquerade, sysctls |
//! | `routes` | routes to the pods of other nodes, direct or over VXLAN |
//! | `proxy` | Services and host ports as nftables or iptables rules |
//! | `announce` | addresses that one machine at a time announces by ARP and NDP |
//! | `policy` | NetworkPolicies as nftables rules |
//! | `dns` | the cluster DNS, in a process of its own |
//! | `services`, `service_cidrs`, `local_node`, `checkpoint` | the API's objects as the parts need them, and their copies on disk |
//! | `subprocess` | starts and finds the processes that outlive the agent |
//! | `preflight` | tries the rules of all parts for `xebec check` |
//! | `kernel` | netlink, conntrack, `iptables`, and `nft` with rulesets as data and their differences |
//!
//! A part computes a plan by a pure function and applies it through `kernel`. A new part is a module and a line in [`start`]. The crate
//! must not know containers or how pods are run: it reaches the agent only through [`NodeAgent`].

mod agent;
mod announce;
mod as_text;
mod checkpoint;
mod config;
mod dns;
mod error;
mod family;
mod kernel;
mod local_node;
mod pod_network;
mod policy;
mod preflight;
mod proxy;
mod report;
mod routes;
mod runtime;
mod service_cidrs;
mod services;
mod subprocess;
#[cfg(any(test, feature = "testbed"))]
pub mod testbed;
mod watch_failures;

pub use agent::NodeAgent;
pub use announce::{AnnounceError, POOL_STANDBY_COMMAND, VirtualIp, pool_standby};
pub use config::{Backend, Config};
pub use dns::{
    COMMAND as CLUSTER_DNS_COMMAND, DnsError, cluster_dns_metrics, halt as stop_cluster_dns,
    host_resolv_conf, serve_cluster_dns,
};
pub use error::NetworkError;
pub use family::IpFamily;
pub use kernel::iptables::iptables_drops_input;
pub use kernel::modules::missing_modules;
pub use kernel::netns::{DIRECTORY as NETNS_DIR, prepare as prepare_netns_dir};
pub use local_node::LocalNode;
pub use pod_network::{CNI_RESULTS, cni_conf_dir};
pub use policy::{Denied, NotEnforced, PolicyGate};
pub use preflight::{Preflight, PreflightProblem};
pub use proxy::{HostPort, ProxyMode};
pub use runtime::{Network, cleanup, start};
pub use services::{LocalEndpoints, Protocol, ServiceCache, ServiceInfo, SliceInfo};
