//! The resource usage of the node, its pods and their containers, which `/stats/summary`, the metrics and eviction read.
//!
//! Nothing is measured until it is requested.
//!
//! Upstream: `pkg/kubelet/stats`.

pub mod disk_usage;
pub mod group;
mod pressure;
mod process;
mod running;
pub mod samples;
mod usage;
pub mod volumes;

use std::sync::Arc;

use node_core::pod_set::PodSet;
use node_runtime::cri::Cri;
use node_volumes::Volumes;

use crate::cgroups::Cgroups;

pub use pressure::Pressure;
pub use running::{Container, Pod, running};
pub use usage::Usage;

/// The parts of the agent that the collection of statistics depends on.
pub struct Dependencies {
    pub cri: Cri,
    pub volumes: Arc<Volumes>,
    pub cgroups: Cgroups,
}

/// The provider of resource statistics, with the data that it caches between requests.
#[derive(Clone)]
pub struct Provider {
    deps: Arc<Dependencies>,
    pods: Arc<dyn PodSet>,
    samples: Arc<samples::Samples>,
}

impl Provider {
    pub fn new(deps: Arc<Dependencies>, pods: Arc<dyn PodSet>) -> Provider {
        Provider { deps, pods, samples: Arc::default() }
    }
}
