//! Translates a pod's spec for the container runtime: sandboxes and containers in CRI's terms, with their environment and mounts. When to
//! create or kill anything is decided in `pod`.
//!
//! Upstream: `pkg/kubelet/kuberuntime`.

pub(crate) mod container_config;
pub mod container_resources;
pub(crate) mod env;
pub(crate) mod error;
pub mod expand;
pub(crate) mod image_reference;
pub(crate) mod mounts;
mod nested_mounts;
pub mod resolv;
pub(crate) mod sandbox_config;
pub mod user_ids;
