//! The kinds of `scheduling.k8s.io`, `node.k8s.io`, `coordination.k8s.io` and `resource.k8s.io`.

use features::{Features, Gate, KubernetesVersion};

use super::row::{cluster, namespaced};
use crate::kind::Kind;

const RESOURCE: &str = "resource.k8s.io";

pub(super) fn kinds(features: Features) -> Vec<Kind> {
    vec![
        cluster("scheduling.k8s.io", "PriorityClass", "priorityclasses").short(&["pc"]).keeps_generation(),
        cluster("node.k8s.io", "RuntimeClass", "runtimeclasses"),
        namespaced("coordination.k8s.io", "Lease", "leases"),
        cluster(RESOURCE, "DeviceClass", "deviceclasses").keeps_generation(),
        cluster(RESOURCE, "DeviceTaintRule", "devicetaintrules")
            .behind(Gate::DRADeviceTaintRules)
            .hashed_as("v1beta2")
            .keeps_generation()
            .status(),
        namespaced(RESOURCE, "ResourceClaim", "resourceclaims").status(),
        namespaced(RESOURCE, "ResourceClaimTemplate", "resourceclaimtemplates"),
        cluster(RESOURCE, "ResourceSlice", "resourceslices")
            .keeps_generation()
            .field("spec.nodeName")
            .field("spec.driver")
            .when(features.version() >= KubernetesVersion::V1_37, |kind| kind.field("spec.pool.name")),
    ]
}
