//! The optional features of the container runtime, from CRI's `Status`; refreshed with every node status update.
//!
//! Upstream: `pkg/kubelet/runtime.go`.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_cri::v1 as cri;
use parking_lot::RwLock;

/// What one of the runtime's handlers can do.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HandlerFeatures {
    /// Gives pods user ids of their own.
    pub user_namespaces: bool,
    /// Makes what is mounted below a read-only volume read-only, too.
    pub recursive_read_only: bool,
}

/// What the runtime reports. One that predates these CRI fields has no features.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RuntimeFeatures {
    /// By the name that RuntimeClasses use; the runtime's own choice is the empty name.
    pub handlers: BTreeMap<String, HandlerFeatures>,
    /// Whether groups of the image can be left out; None if it does not say.
    pub supplemental_groups_policy: Option<bool>,
}

/// The latest report, shared with the pod workers.
pub type SharedFeatures = Arc<RwLock<RuntimeFeatures>>;

impl RuntimeFeatures {
    pub fn of(status: &cri::StatusResponse) -> RuntimeFeatures {
        let one = |handler: &cri::RuntimeHandler| {
            let features = handler.features.unwrap_or_default();
            let found = HandlerFeatures {
                user_namespaces: features.user_namespaces,
                recursive_read_only: features.recursive_read_only_mounts,
            };
            (handler.name.clone(), found)
        };
        RuntimeFeatures {
            handlers: status.runtime_handlers.iter().map(one).collect(),
            supplemental_groups_policy: status.features.map(|f| f.supplemental_groups_policy),
        }
    }
}
