//! Cluster events that may make a pod schedulable. A set of them is a plugin's queueing hints.
//!
//! Upstream: `pkg/scheduler/framework/events.go`.

/// A set of kinds of cluster events.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ClusterEvents(u16);

impl ClusterEvents {
    pub const NONE: Self = Self(0);
    /// A node appeared.
    pub const NODE_ADDED: Self = Self(1);
    pub const NODE_LABELS: Self = Self(1 << 1);
    /// A node's taints or its `unschedulable` changed.
    pub const NODE_TAINTS: Self = Self(1 << 2);
    pub const NODE_ALLOCATABLE: Self = Self(1 << 3);
    /// Any event of a node: it was added, or its labels, taints or allocatable resources changed.
    pub const NODE: Self = Self(0b1111);
    /// A pod left a node, or now requests less of the node's resources.
    pub const POD_DELETED: Self = Self(1 << 4);
    /// A pod was assigned to a node.
    pub const POD_ASSIGNED: Self = Self(1 << 5);
    /// The labels of a pod on a node changed.
    pub const POD_LABELS: Self = Self(1 << 6);
    /// A claim, a volume, a storage class, or the volume capabilities of a node or driver changed.
    pub const STORAGE: Self = Self(1 << 7);
    /// The labels of a namespace changed.
    pub const NAMESPACE: Self = Self(1 << 8);
    /// A volume was detached from a node.
    pub const DETACHED: Self = Self(1 << 9);
    /// Devices were freed, or a ResourceSlice, a DeviceClass or one of the pod's ResourceClaims changed.
    pub const DEVICES: Self = Self(1 << 10);
    /// A node's declared features changed.
    pub const NODE_FEATURES: Self = Self(1 << 11);
    /// A node's annotations changed. No plugin reads them, but extenders may.
    pub const NODE_ANNOTATIONS: Self = Self(1 << 12);
    /// A node's `podPreemptionPolicy` changed.
    pub const NODE_PREEMPTION_POLICY: Self = Self(1 << 13);
    pub const ALL: Self = Self(u16::MAX);

    pub const fn or(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    pub const fn intersects(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }

    /// Returns the name under which the scheduler's metrics report the first cluster event in this set, such as `NodeAdd`.
    pub fn label(self) -> &'static str {
        const LABELS: [&str; 14] = [
            "NodeAdd",
            "NodeUpdateNodeLabel",
            "NodeUpdateNodeTaint",
            "NodeUpdateNodeAllocatable",
            "AssignedPodDelete",
            "AssignedPodAdd",
            "AssignedPodUpdate",
            "PersistentVolumeClaimUpdate",
            "NamespaceUpdate",
            "VolumeAttachmentDelete",
            "ResourceClaimUpdate",
            "NodeUpdateNodeDeclaredFeature",
            "NodeUpdateNodeAnnotation",
            "NodeUpdateNodePreemptionPolicy",
        ];
        LABELS.get(self.0.trailing_zeros() as usize).copied().unwrap_or_default()
    }

    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }
}
