//! Implements the traits of `interfaces` for a real node. It makes no decisions of its own.

mod api;
pub(crate) mod containerd_events;
mod images;
mod launcher;
mod network;
mod resources;
mod runtime;
mod volumes;

use k8s_openapi::jiff::Timestamp;

use crate::interfaces::Clock;
pub use api::ApiClient;
pub use launcher::HostLauncher;
pub use network::HostNetwork;
pub use resources::HostResources;
pub use volumes::HostVolumes;

pub struct SystemClock;

impl Clock for SystemClock {
    fn now(&self) -> Timestamp {
        Timestamp::now()
    }
}
