//! test-cluster: clusters that exist for one test, behind `xebec envtest` and `xebec run` (ADR 0115, ADR 0116).
//!
//! A [`Cluster`] is a master's control plane on a store in memory, with a CA of its own. It may start from a [`State`], and may have
//! simulated nodes or a [`RealNode`]. This crate must not know the command line. Its errors are messages for a developer, so they
//! are `anyhow` chains.

mod cluster;
pub mod command;
pub mod envtest;
pub mod real_node;
mod reconcile;
mod simulation;
mod state;
mod temp_dir;

pub use cluster::{Cluster, Options};
pub use real_node::RealNode;
pub use state::State;
