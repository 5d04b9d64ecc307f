//! `kubernetes_feature_enabled`. Xebec has no feature gates: this tells which of Kubernetes' gated features it has.
//!
//! Upstream: `pkg/features/kube_features.go`.

use component_metrics::{Kind, Page};

/// The feature gates in groups: their stage (empty for GA), whether Xebec has the features, and the gates' names. Gates for upstream's
/// internals are left out.
const GATES: [(&str, bool, &str); 4] = [
    (
        "",
        true,
        "CRDValidationRatcheting ConsistentListFromCache CustomResourceFieldSelectors DRAAdminAccess DRAPrioritizedList \
         DynamicResourceAllocation ImageVolume InPlacePodVerticalScaling JobBackoffLimitPerIndex JobManagedBy JobPodReplacementPolicy \
         JobSuccessPolicy KubeletFineGrainedAuthz KubeletPSI MutatingAdmissionPolicy NFTablesProxyMode NodeSwap \
         PodSchedulingReadiness PreferSameTrafficDistribution SidecarContainers UserNamespacesSupport VolumeAttributesClass",
    ),
    (
        "BETA",
        true,
        "APIResponseCompression ContainerRestartRules DRAConsumableCapacity DRADeviceBindingConditions DRADeviceTaints \
         DRAExtendedResource DRAPartitionableDevices GracefulNodeShutdown GracefulNodeShutdownBasedOnPodPriority \
         HPAConfigurableTolerance KubeletEnsureSecretPulledImages PodLevelResources RestartAllContainersOnContainerExits \
         RotateKubeletServerCertificate WatchList",
    ),
    (
        "",
        false,
        "APIServerTracing ExternalServiceAccountTokenSigner KubeletTracing NodeLogQuery TopologyManagerPolicyOptions",
    ),
    (
        "BETA",
        false,
        "ComponentFlagz ComponentStatusz ContainerCheckpoint KubeletServiceAccountTokenForCredentialProviders",
    ),
];

pub(crate) fn write(page: &mut Page) {
    let metric = "kubernetes_feature_enabled";
    page.family(metric, Kind::Gauge, "Whether a feature of Kubernetes works");
    for (stage, enabled, names) in GATES {
        for name in names.split(' ') {
            page.series(
                metric,
                &[("name", name), ("stage", stage)],
                enabled.into(),
                None,
            );
        }
    }
}
