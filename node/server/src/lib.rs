//! The node's servers: the kubelet's API, `/healthz`, and the tunnels to masters.

pub mod healthz;
pub mod server;
pub mod tunnel;
