//! The network of a node: the work of a CNI provider, kube-proxy and CoreDNS, done by tasks of the node agent.
//!
//! | Module | Does |
//! |---|---|
//! | `runtime` | starts each component as a supervised task with a health check, and is the only module that wires them together |
//! | `pod_network` | sets up the bridge, the CNI configuration, masquerading and sysctls, and probes them as pods use them |
//! | `routes` | maintains the routes to the pods of other nodes, direct or over VXLAN |
//! | `proxy` | implements Services and host ports as nftables or iptables rules |
//! | `announce` | announces addresses by ARP and NDP, each from one machine at a time |
//! | `policy` | enforces NetworkPolicies with nftables rules |
//! | `dns` | serves the cluster DNS, in a process of its own |
//! | `services`, `service_cidrs`, `local_node`, `checkpoint` | cache the needed fields of API objects, and save them on disk |
//! | `preflight` | checks for `xebec check` that the machine accepts the rules of all components |
//! | `kernel` | wraps netlink, conntrack, `iptables` and `nft`, and computes the differences between nftables rulesets |
//!
//! Each component computes its desired state with a pure function, and applies it through `kernel`. To add a component, add a module and a
//! line in [`start`]. This crate must not depend on containers or on how pods are run: it calls the agent only through [`NodeAgent`].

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
mod probe_directory;
mod proxy;
mod report;
mod routes;
mod runtime;
mod service_cidrs;
mod services;
#[cfg(any(test, feature = "testbed"))]
pub mod testbed;
mod watch_failures;

pub use agent::NodeAgent;
pub use announce::{AnnounceError, POOL_STANDBY_COMMAND, VirtualIp, pool_standby};
pub use config::{Backend, Config, InvalidNodePortAddresses, NodePortAddresses};
pub use dns::{
    COMMAND as CLUSTER_DNS_COMMAND, CustomDns, DnsError, cluster_dns_metrics, halt as stop_cluster_dns,
    host_resolv_conf, serve_cluster_dns,
};
pub use error::NetworkError;
pub use family::IpFamily;
pub use kernel::modules::missing_modules;
pub use kernel::netns::{DIRECTORY as NETNS_DIR, prepare as prepare_netns_dir};
pub use local_node::LocalNode;
pub use pod_network::{CNI_RESULTS, PROBE_LEASE_HOLDER, cni_conf_dir, final_drops, firewalld_command, passed_drops};
pub use policy::{Denied, NotEnforced, PolicyGate};
pub use preflight::{Preflight, PreflightProblem};
pub use proxy::{HostPort, ProxyMode};
pub use runtime::{Network, cleanup, start};
pub use services::{LocalEndpoints, Protocol, ServiceCache, ServiceInfo, SliceInfo};
