//! Between a pod's spec and the container runtime: sandboxes and containers in CRI's terms, their environment, hooks and logs, and
//! the connection to the runtime. When to create or kill anything is decided in `pod`.
//!
//! Upstream: `pkg/kubelet/kuberuntime`.

pub(crate) mod address_leases;
pub(crate) mod container_config;
pub(crate) mod container_resources;
pub(crate) mod container_runtime;
pub(crate) mod env;
pub(crate) mod expand;
pub(crate) mod fieldref;
pub(crate) mod hooks;
pub(crate) mod labels;
pub(crate) mod log_rotation;
pub(crate) mod logs;
pub(crate) mod resolv;
pub(crate) mod sandbox_config;
pub(crate) mod user_ids;
