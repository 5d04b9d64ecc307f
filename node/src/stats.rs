//! The resource usage of the node, its pods and their containers: what `/stats/summary`, the metrics and eviction read.
//!
//! Nothing is measured until somebody asks.
//!
//! Upstream: `pkg/kubelet/stats`.

pub(crate) mod group;
pub(crate) mod host;
mod pressure;
mod process;
mod running;
pub(crate) mod samples;
mod usage;
pub(crate) mod volumes;

use std::sync::Arc;

use crate::dispatch::Pods;
use crate::shared::Shared;

pub(crate) use pressure::Pressure;
pub(crate) use running::{Container, Pod, running};
pub(crate) use usage::Usage;

/// Where statistics come from, and what is remembered from one request to the next.
#[derive(Clone)]
pub(crate) struct Provider {
    shared: Arc<Shared>,
    pods: Arc<Pods>,
    samples: Arc<samples::Samples>,
    sizes: volumes::Sizes,
}

impl Provider {
    pub(crate) fn new(shared: Arc<Shared>, pods: Arc<Pods>) -> Provider {
        Provider {
            shared,
            pods,
            samples: Arc::default(),
            sizes: volumes::Sizes::default(),
        }
    }
}
