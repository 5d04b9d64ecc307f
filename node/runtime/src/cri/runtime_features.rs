//! The optional features of the container runtime, from CRI's `Status`; refreshed with every node status update.
//!
//! Upstream: `pkg/kubelet/runtime.go`.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_cri::v1 as cri;
use parking_lot::RwLock;

/// The features of one of the runtime's handlers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HandlerFeatures {
    /// Whether this runtime handler, such as `runc`, supports user namespaces for pods.
    pub user_namespaces: bool,
    /// Whether this runtime handler, such as `runc`, supports recursive read-only mounts.
    pub recursive_read_only: bool,
}

/// The optional features that the runtime reports. A runtime that predates these CRI fields has none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RuntimeFeatures {
    /// The features of each handler, keyed by the name that RuntimeClasses use. The default handler has the empty name.
    pub handlers: BTreeMap<String, HandlerFeatures>,
    /// Whether the runtime supports `supplementalGroupsPolicy`, which can leave out the image's groups; `None` if it does not report that.
    pub supplemental_groups_policy: Option<bool>,
}

/// The runtime's latest reported features, shared with the pod workers.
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
