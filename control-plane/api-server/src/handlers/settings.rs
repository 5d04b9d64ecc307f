//! The settings of the API server that its request handlers read.

use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use features::Features;
use flow_control::InflightLimits;
use parking_lot::RwLock;

/// The settings of this API server that request handlers apply or report, such as its limits, Service ranges and version.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The limits on concurrent requests.
    pub inflight: InflightLimits,
    /// The longest time that a request may take, unless it is a stream.
    pub request_timeout: Duration,
    /// The address at which clients reach this API server. The discovery document at `/api` reports it.
    pub advertise_address: SocketAddr,
    /// The Service CIDR of the primary IP family, as its network address and prefix length.
    pub service_cidr: (IpAddr, u8),
    /// The Service CIDR of the secondary IP family, and the range of node ports. Both may change while the server runs.
    pub service_ranges: SharedServiceRanges,
    /// The value of the `gitCommit` field in the response of `/version`.
    pub commit: String,
    /// The Kubernetes version and feature gates of the cluster.
    pub features: Features,
}

/// A shared handle to the [`ServiceRanges`]. The code that started the server uses it to replace them at runtime.
pub type SharedServiceRanges = Arc<RwLock<ServiceRanges>>;

/// The Service address and port ranges that can be changed while the cluster runs.
#[derive(Clone, Debug)]
pub struct ServiceRanges {
    /// The Service range of the secondary IP family, in a dual-stack cluster.
    pub secondary_cidr: Option<(IpAddr, u8)>,
    /// The range of node ports that Services may use.
    pub node_ports: RangeInclusive<u16>,
}

impl Default for ServiceRanges {
    fn default() -> Self {
        Self { secondary_cidr: None, node_ports: 30000..=32767 }
    }
}

/// A function that returns the current content of a JSON document that the server serves at a fixed path.
pub type Document = Box<dyn Fn() -> serde_json::Value + Send + Sync>;
