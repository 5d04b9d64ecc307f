//! The features that a node declares in its status. The scheduler and the admission of resizes check this list before a node is given a pod
//! that needs one of them.
//!
//! Upstream: `staging/src/k8s.io/component-helpers/nodedeclaredfeatures`.

use features::{Features, Gate, KubernetesVersion};

/// Returns the names of the features that the agent declares, sorted as the API requires.
pub fn declared_features(features: Features) -> Vec<&'static str> {
    let all = [
        ("DRAOptionalNodeOperations", features.enabled(Gate::DRAOptionalNodeOperations)),
        ("ExtendWebSocketsToKubelet", features.since(KubernetesVersion::V1_38)),
        ("InPlacePodLevelResourcesVerticalScaling", true),
        ("InPlacePodVerticalScalingInitContainers", true),
        (
            "InPlacePodVerticalScalingMemoryBackedVolumes",
            features.enabled(Gate::InPlacePodVerticalScalingMemoryBackedVolumes),
        ),
        ("RestartAllContainersOnContainerExits", true),
    ];
    all.into_iter().filter_map(|(name, is_declared)| is_declared.then_some(name)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn declared_features_are_sorted_and_follow_the_kubernetes_version() {
        let [old, new] = [KubernetesVersion::V1_37, KubernetesVersion::V1_38].map(Features::of).map(declared_features);
        assert!(new.is_sorted());
        assert_eq!(old.len(), 3);
        assert_eq!(
            Vec::from_iter(new.into_iter().filter(|name| !old.contains(name))),
            ["DRAOptionalNodeOperations", "ExtendWebSocketsToKubelet", "InPlacePodVerticalScalingMemoryBackedVolumes"]
        );
    }
}
