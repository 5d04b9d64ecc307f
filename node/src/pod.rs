//! One pod on this node: what is seen of it, what to do next, and the task that does it.
//!
//! `decide` and `status` are pure; `worker`, `effects` and `terminate` touch the world. Nothing here knows how pods reach the node.
//!
//! Upstream: `pkg/kubelet/pod_workers.go`, `pkg/kubelet/kuberuntime`.

mod actions;
pub(crate) mod backoff;
pub(crate) mod checkpoint;
mod conditions;
mod containers;
mod decide;
mod devices;
mod effects;
pub(crate) mod ephemeral;
mod error;
pub(crate) mod host_ports;
mod image_reference;
mod images;
mod init;
mod kill;
mod mounts;
mod nested_mounts;
mod observe;
pub(crate) mod observed;
mod phase;
mod resize;
mod restart_all;
mod sandbox;
pub(crate) mod spec;
pub(crate) mod status;
mod status_writer;
mod terminate;
pub(crate) mod termination;
mod volume_task;
mod worker;

pub(crate) use termination::{Disruption, Termination};
pub(crate) use worker::{Desired, Progress, Wakers, Worker};
