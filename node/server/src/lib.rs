//! The node's servers: the kubelet's API, the pods API, `/healthz`, and the tunnels to masters.

pub mod healthz;
pub mod pods_api;
pub mod server;
pub mod tunnel;
