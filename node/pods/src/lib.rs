//! Runs the pods of the node: admission, a worker for each pod, probes, static pods and graceful shutdown.
//!
//! The workers reach the runtime, the volumes, the API, the kernel and the clock only through the traits in `interfaces`. `host`
//! implements them for a real node, and `simulation` for seeded tests in virtual time (ADR 0100).
//!
//! Upstream: `pkg/kubelet`.

pub mod admission;
pub mod dispatch;
pub mod fence;
pub mod host;
pub mod host_ports;
pub mod interfaces;
pub mod kuberuntime;
mod observed;
mod planted;
pub mod pleg;
mod pod;
pub mod probes;
pub mod sandbox_health;
pub mod shutdown;
#[cfg(test)]
mod simulation;
pub mod static_pods;
pub mod tunnel_targets;
