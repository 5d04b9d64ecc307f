//! Nodes that run real containers.

mod agent;
mod basics;
mod everyday;
mod proxy;
mod self_fence;
mod tunnel;
