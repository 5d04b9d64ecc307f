//! The one compact copy of Services and EndpointSlices, which the service proxy, the cluster DNS and pods' environments share.
//!
//! Upstream: `pkg/proxy/config`, `pkg/proxy/serviceport.go`, `pkg/proxy/endpointslicecache.go`.

mod cache;
mod local;
mod model;
mod state;

pub use cache::ServiceCache;
pub(crate) use cache::Trigger;
pub use local::LocalEndpoints;
pub(crate) use model::{Endpoint, Key, ServicePort, compact};
pub use model::{Protocol, ServiceInfo, SliceInfo};
pub(crate) use state::{Change, ServiceState, Snapshot};

/// The name of the file in which the agent saves the cluster's Services for its next start.
pub(crate) const CHECKPOINT: &str = "services.json";
