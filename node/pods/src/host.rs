//! Implements, for a real node, the traits of the module `interfaces` through which pod workers use the container runtime, volumes, the
//! network and the API. This module makes no decisions of its own.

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
