//! A table of which of upstream's gated features Xebec implements. The table is maintained by hand: whoever implements a feature updates
//! its row.

use crate::Gate;
use Verdict::*;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// Xebec implements the feature in the Kubernetes versions in which its feature gate is on by default. Users cannot turn the gate on or
    /// off.
    Has,
    /// The feature can be turned on and off. Xebec implements it, and all of that code obeys the feature gate in every Kubernetes version
    /// that has the gate.
    Switchable,
    /// Xebec implements the feature only in the Kubernetes versions where its gate is on by default, because earlier versions lack its
    /// kinds or fields. Where the gate is on by default, the user can switch it off, as with `Switchable`.
    SwitchableOff,
    Lacks,
    /// The feature gate only chooses between implementations in upstream's code, so clients see no difference.
    Internal,
}

/// For each feature gate that upstream enables in a supported Kubernetes version, whether and how Xebec supports the feature. The table is
/// sorted by gate name. Xebec does not implement the features of gates that are not listed.
#[rustfmt::skip]
const VERDICTS: &[(Gate, Verdict)] = &[
    (Gate::APIResponseCompression, Switchable),
    (Gate::APIServerIdentity, Lacks),
    (Gate::APIServerTracing, Lacks),
    (Gate::AggregatedDiscoveryRemoveBetaType, Has),
    (Gate::AllocatorPoolBufferCap, Internal),
    (Gate::AllowParsingUserUIDFromCertAuth, Lacks),
    (Gate::AllowServiceExternalIPs, Switchable),
    (Gate::AllowUnsafeMalformedObjectDeletion, Switchable),
    (Gate::AnonymousAuthConfigurableEndpoints, Has),
    (Gate::AnyVolumeDataSource, Has),
    (Gate::AtomicWriteVolumeUserFields, SwitchableOff),
    (Gate::AuthorizeNodeWithSelectors, Has),
    (Gate::AuthorizePodWebsocketUpgradeCreatePermission, Switchable),
    (Gate::AuthorizeWithSelectors, Has),
    (Gate::BtreeWatchCache, Internal),
    (Gate::CPUCFSQuotaPeriod, Lacks),
    (Gate::CPUManagerPolicyBetaOptions, Lacks),
    (Gate::CPUManagerPolicyOptions, Has),
    (Gate::CRDObservedGenerationTracking, Has),
    (Gate::CRDValidationRatcheting, Has),
    (Gate::CRIListStreaming, Internal),
    (Gate::CSIServiceAccountTokenSecrets, Has),
    (Gate::ClearingNominatedNodeNameAfterBinding, Has),
    (Gate::ClusterTrustBundle, SwitchableOff),
    (Gate::ClusterTrustBundleProjection, SwitchableOff),
    (Gate::ComponentFlagz, Lacks),
    (Gate::ComponentStatusz, Lacks),
    (Gate::ConcurrentWatchObjectDecode, Internal),
    (Gate::ConsistentGetFromCache, Internal),
    (Gate::ConsistentListFromCache, Has),
    (Gate::ConstrainedImpersonation, Has),
    (Gate::ContainerCheckpoint, Lacks),
    (Gate::ContainerRestartRules, Has),
    (Gate::ContainerStopSignals, SwitchableOff),
    (Gate::ContextualLogging, Internal),
    (Gate::CustomResourceFieldSelectors, Has),
    (Gate::DRAAdminAccess, Has),
    (Gate::DRAConsumableCapacity, Has),
    (Gate::DRADeviceBindingConditions, Has),
    (Gate::DRADeviceTaintRules, Has),
    (Gate::DRADeviceTaints, Has),
    (Gate::DRAExtendedResource, Has),
    (Gate::DRAFractionalCapacityRange, SwitchableOff),
    (Gate::DRAListTypeAttributes, SwitchableOff),
    (Gate::DRAOptionalNodeOperations, SwitchableOff),
    (Gate::DRAPartitionableDevices, Has),
    (Gate::DRAPrioritizedList, Has),
    (Gate::DRAResourceClaimDeviceStatus, Has),
    (Gate::DRAResourceClaimGranularStatusAuthorization, Has),
    (Gate::DRASchedulerFilterTimeout, Has),
    (Gate::DeclarativeValidation, Internal),
    (Gate::DeclarativeValidationBeta, Internal),
    (Gate::DefaultPodSysctls, SwitchableOff),
    (Gate::DeploymentReplicaSetTerminatingReplicas, Has),
    (Gate::DetectCacheInconsistency, Internal),
    (Gate::DisableAllocatorDualWrite, Internal),
    (Gate::DisableCPUQuotaWithExclusiveCPUs, Has),
    (Gate::DisableNodeKubeProxyVersion, Has),
    (Gate::DynamicResourceAllocation, Has),
    (Gate::EmptyDirVolumeMode, SwitchableOff),
    (Gate::EnvFiles, Has),
    (Gate::EtcdRangeStream, Internal),
    (Gate::ExcludeAdmissionWebhookVirtualResources, Switchable),
    (Gate::ExecProbeTimeout, Has),
    (Gate::ExtendWebSocketsToKubelet, Internal),
    (Gate::ExternalServiceAccountTokenSigner, Lacks),
    (Gate::GRPCContainerProbeTLS, SwitchableOff),
    (Gate::GracefulNodeShutdown, Has),
    (Gate::GracefulNodeShutdownBasedOnPodPriority, Has),
    (Gate::H2CContainerProbe, SwitchableOff),
    (Gate::HPAConfigurableTolerance, Has),
    (Gate::HPAGeneration, Switchable),
    (Gate::HPAOptimizedSelectorStore, Internal),
    (Gate::HPAScaleToZero, Switchable),
    (Gate::HostnameOverride, Has),
    (Gate::HugepageAwareEviction, Switchable),
    (Gate::ImageMaximumGCAge, Has),
    (Gate::ImageVolume, Has),
    (Gate::InPlacePodLevelResourcesVerticalScaling, Has),
    (Gate::InPlacePodVerticalScaling, Has),
    (Gate::InPlacePodVerticalScalingInitContainers, Has),
    (Gate::InPlacePodVerticalScalingMemoryBackedVolumes, SwitchableOff),
    (Gate::InPlacePodVerticalScalingSchedulerPreemption, SwitchableOff),
    (Gate::JobBackoffLimitPerIndex, Has),
    (Gate::JobManagedBy, Has),
    (Gate::JobPodReplacementPolicy, Has),
    (Gate::JobSuccessPolicy, Has),
    (Gate::KubeProxyIPVS, Lacks),
    (Gate::KubeProxyNFTablesLocalhostNodePorts, SwitchableOff),
    (Gate::KubeletCgroupDriverFromCRI, Has),
    (Gate::KubeletCrashLoopBackOffMax, Lacks),
    (Gate::KubeletEnsureSecretPulledImages, Has),
    (Gate::KubeletFineGrainedAuthz, Has),
    (Gate::KubeletInUserNamespace, SwitchableOff),
    (Gate::KubeletPSI, Has),
    (Gate::KubeletPodResourcesDynamicResources, Has),
    (Gate::KubeletPodResourcesGet, Has),
    (Gate::KubeletPodResourcesListUseActivePods, Has),
    (Gate::KubeletSeparateDiskGC, Lacks),
    (Gate::KubeletServiceAccountTokenForCredentialProviders, Has),
    (Gate::KubeletTracing, Lacks),
    (Gate::ListFromCacheSnapshot, Internal),
    (Gate::LogarithmicScaleDown, Has),
    (Gate::LoggingBetaOptions, Internal),
    (Gate::ManifestBasedAdmissionControlConfig, Switchable),
    (Gate::MatchLabelKeysInPodAffinity, Has),
    (Gate::MatchLabelKeysInPodTopologySpread, Has),
    (Gate::MatchLabelKeysInPodTopologySpreadSelectorMerge, Has),
    (Gate::MaxUnavailableStatefulSet, Switchable),
    (Gate::MemoryQoS, Switchable),
    (Gate::MultiCIDRServiceAllocator, Has),
    (Gate::MutableCSINodeAllocatableCount, Has),
    (Gate::MutablePodResourcesForSuspendedJobs, Has),
    (Gate::MutableSchedulingDirectivesForSuspendedJobs, Has),
    (Gate::MutatingAdmissionPolicy, Has),
    (Gate::NFTablesNetlink, Internal),
    (Gate::NFTablesProxyMode, Has),
    (Gate::NativeHistograms, Internal),
    (Gate::NodeControllerLeaseCircuitBreaker, Switchable),
    (Gate::NodeDeclaredFeatures, Has),
    (Gate::NodeInclusionPolicyInPodTopologySpread, Has),
    (Gate::NodeLogQuery, Lacks),
    (Gate::NodeSwap, Has),
    (Gate::NominatedNodeNameForExpectation, Has),
    (Gate::OpenAPIEnums, Has),
    (Gate::OpenAPIV2LazyBuild, Internal),
    (Gate::OpportunisticBatching, Internal),
    (Gate::OrderedNamespaceDeletion, Has),
    (Gate::PLEGOnDemandRelist, Internal),
    (Gate::PersistentVolumeClaimUnusedSinceTime, Switchable),
    (Gate::PodCertificateRequest, SwitchableOff),
    (Gate::PodDeletionCost, Switchable),
    (Gate::PodLevelResources, Has),
    (Gate::PodLevelResourcesFixDefaulting, Switchable),
    (Gate::PodLevelResourcesFixInitContainerLimits, SwitchableOff),
    (Gate::PodLevelResourcesFixKubeletQOSClass, Switchable),
    (Gate::PodLifecycleSleepAction, Has),
    (Gate::PodLifecycleSleepActionAllowZero, Has),
    (Gate::PodObservedGenerationTracking, Has),
    (Gate::PodReadyToStartContainersCondition, Has),
    (Gate::PodSchedulingReadiness, Has),
    (Gate::PodTopologyLabelsAdmission, Switchable),
    (Gate::PodsAPI, Switchable),
    (Gate::PortForwardWebsockets, Has),
    (Gate::PreferSameTrafficDistribution, Has),
    (Gate::PreventStaticPodAPIReferences, Has),
    (Gate::ProcMountType, Has),
    (Gate::RecoverVolumeExpansionFailure, Has),
    (Gate::RecursiveReadOnlyMounts, Has),
    (Gate::RelaxedDNSSearchValidation, Has),
    (Gate::RelaxedEnvironmentVariableValidation, Has),
    (Gate::RelaxedServiceNameValidation, Has),
    (Gate::ReloadKubeletClientCAFile, Has),
    (Gate::ReloadKubeletServerCertificateFile, Has),
    (Gate::RemoteRequestHeaderUID, Has),
    (Gate::ResilientWatchCacheInitialization, Internal),
    (Gate::ResourceHealthStatus, Has),
    (Gate::ResourceHealthStatusMessage, Has),
    (Gate::RestartAllContainersOnContainerExits, Has),
    (Gate::RetryGenerateName, Has),
    (Gate::RotateKubeletServerCertificate, Has),
    (Gate::SELinuxChangePolicy, Has),
    (Gate::SELinuxMount, Switchable),
    (Gate::SELinuxMountReadWriteOncePod, Has),
    (Gate::SchedulerAsyncPreemption, Internal),
    (Gate::SchedulerPopFromBackoffQ, Internal),
    (Gate::SchedulerPreQueueingHints, Internal),
    (Gate::SchedulerQueueingHints, Internal),
    (Gate::SeparateTaintEvictionController, Internal),
    (Gate::ServiceAccountNodeAudienceRestriction, Has),
    (Gate::ServiceAccountTokenJTI, Has),
    (Gate::ServiceAccountTokenNodeBinding, Has),
    (Gate::ServiceAccountTokenNodeBindingValidation, Has),
    (Gate::ServiceAccountTokenPodNodeInfo, Has),
    (Gate::ServiceCIDRStatusFieldWiping, Has),
    (Gate::ShardedListAndWatch, SwitchableOff),
    (Gate::SidecarContainers, Has),
    (Gate::SizeBasedListCostEstimate, Internal),
    (Gate::StaleControllerConsistencyDaemonSet, Internal),
    (Gate::StaleControllerConsistencyHPA, Switchable),
    (Gate::StaleControllerConsistencyJob, Internal),
    (Gate::StaleControllerConsistencyReplicaSet, Internal),
    (Gate::StaleControllerConsistencyStatefulSet, Internal),
    (Gate::StatefulSetRecreateStrategy, SwitchableOff),
    (Gate::StatefulSetSemanticRevisionComparison, Has),
    (Gate::StorageCapacityScoring, Switchable),
    (Gate::StorageNamespaceIndex, Internal),
    (Gate::StorageVersionHash, Has),
    (Gate::StorageVersionMigrator, SwitchableOff),
    (Gate::StreamingCollectionEncodingToJSON, Internal),
    (Gate::StreamingCollectionEncodingToProtobuf, Internal),
    (Gate::StrictIPCIDRValidation, Has),
    (Gate::StructuredAuthenticationConfiguration, Has),
    (Gate::StructuredAuthenticationConfigurationEgressSelector, Lacks),
    (Gate::StructuredAuthenticationConfigurationJWKSMetrics, Lacks),
    (Gate::SupplementalGroupsPolicy, Has),
    (Gate::SystemdWatchdog, Lacks),
    (Gate::TokenRequestServiceAccountUIDValidation, Has),
    (Gate::TopologyManagerPolicyBetaOptions, Lacks),
    (Gate::TopologyManagerPolicyOptions, Lacks),
    (Gate::TranslateStreamCloseWebsocketRequests, Has),
    (Gate::UnauthenticatedHTTP2DOSMitigation, Lacks),
    (Gate::UnknownVersionInteroperabilityProxy, Lacks),
    (Gate::UserNamespacesSupport, Has),
    (Gate::VolumeAttributesClass, Has),
    (Gate::VolumeLimitScaling, Switchable),
    (Gate::WatchCacheInitializationPostStartHook, Internal),
    (Gate::WatchCacheStallResume, Internal),
    (Gate::WatchFromStorageWithoutPrevKV, Internal),
    (Gate::WatchList, Has),
    (Gate::WatchListCompression, Switchable),
    (Gate::WebhookRoundTripLoadBalancing, Switchable),
    (Gate::WinDSR, Lacks),
    (Gate::WinOverlay, Lacks),
    (Gate::WindowsGracefulNodeShutdown, Lacks),
];

impl Gate {
    pub fn verdict(self) -> Verdict {
        let row = VERDICTS.iter().find(|(gate, _)| *gate == self);
        row.map_or(Lacks, |(_, verdict)| *verdict)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::KubernetesVersion;

    #[test]
    fn every_gate_that_is_on_by_default_has_exactly_one_row_in_the_support_table() {
        let rows = |gate: Gate| VERDICTS.iter().filter(|row| row.0 == gate).count();
        for gate in Gate::ALL.iter().copied() {
            let mut versions = KubernetesVersion::SUPPORTED.into_iter();
            let least = usize::from(versions.any(|version| gate.default_in(version)));
            assert!((least..=1).contains(&rows(gate)), "{gate:?} needs exactly one row in VERDICTS");
        }
    }

    #[test]
    fn each_gate_newly_on_by_default_can_be_switched_off_unless_upstream_locks_it() {
        let (old, new) = (KubernetesVersion::OLDEST, KubernetesVersion::NEWEST);
        for gate in Gate::ALL.iter().filter(|gate| gate.verdict() == Has) {
            let is_new = gate.default_in(new) && !gate.default_in(old);
            assert!(!is_new || gate.is_locked(new), "{gate:?} must be switchable");
        }
    }
}
