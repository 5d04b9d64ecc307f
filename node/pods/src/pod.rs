//! One pod on this node: its observed state, the next actions, and the task that performs them.
//!
//! `decide` and `status` are pure; `worker`, `effects` and `terminate` have side effects. Nothing here knows how pods reach the node.
//!
//! Upstream: `pkg/kubelet/pod_workers.go`, `pkg/kubelet/kuberuntime`.

mod actions;
pub mod checkpoint;
mod conditions;
mod containers;
mod decide;
mod desired;
mod devices;
mod effects;
pub mod ephemeral;
mod fencing;
mod hooks;
mod init;
mod intents;
mod kill;
mod observe;
mod phase;
mod resize;
mod restart_all;
mod retry;
mod sandbox;
mod start;
pub mod status;
mod status_writer;
mod terminate;
mod volume_task;
mod worker;

pub(crate) use desired::{Desired, Progress, Wakers};
pub(crate) use worker::Worker;
