//! Builds the identity of a StatefulSet's pod from its ordinal: name, labels, host name and volumes. It does no I/O.

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{PersistentVolumeClaimVolumeSource, Pod, PodTemplateSpec, Volume};

use super::claims;
use crate::support::{Meta, owner_reference, pod_from_template};

const POD_NAME: &str = "statefulset.kubernetes.io/pod-name";
const POD_INDEX: &str = "apps.kubernetes.io/pod-index";

/// Returns the ordinal in the pod's name, or `None` if the name does not have the form `SET-ORDINAL` for this StatefulSet.
pub(super) fn ordinal(set: &StatefulSet, pod: &Pod) -> Option<i32> {
    let digits = pod.name().strip_prefix(set.name())?.strip_prefix('-')?;
    let is_canonical = digits.bytes().all(|b| b.is_ascii_digit()) && (digits == "0" || !digits.starts_with('0'));
    is_canonical.then(|| digits.parse().ok()).flatten()
}

pub(super) fn new_pod(set: &StatefulSet, template: &PodTemplateSpec, ordinal: i32) -> Pod {
    let mut pod = pod_from_template(template, set.namespace(), owner_reference(set));
    let name = format!("{}-{ordinal}", set.name());
    let spec = pod.spec.get_or_insert_default();
    spec.hostname = Some(name.clone());
    spec.subdomain = set.spec.service_name.clone().filter(|name| !name.is_empty());
    pod.metadata.name = Some(name);
    // Service meshes and monitoring agents derive the name of the workload from it.
    pod.metadata.generate_name = Some(format!("{}-", set.name()));
    label(&mut pod, ordinal);
    mount_claims(set, &mut pod, ordinal);
    pod
}

/// Sets the labels that hold the pod's name and its ordinal index. The rest of a StatefulSet pod's identity cannot be changed once the pod
/// exists.
pub(super) fn label(pod: &mut Pod, ordinal: i32) {
    let name = pod.name().to_owned();
    let labels = pod.metadata.labels.get_or_insert_default();
    labels.insert(POD_NAME.into(), name);
    labels.insert(POD_INDEX.into(), ordinal.to_string());
}

fn mount_claims(set: &StatefulSet, pod: &mut Pod, ordinal: i32) {
    let templates: Vec<String> = claims::templates(set).iter().map(|t| t.name().to_owned()).collect();
    let spec = pod.spec.get_or_insert_default();
    let mut volumes: Vec<Volume> = templates
        .iter()
        .map(|template| Volume {
            name: template.clone(),
            persistent_volume_claim: Some(PersistentVolumeClaimVolumeSource {
                claim_name: claims::name(set, template, ordinal),
                read_only: None,
            }),
            ..Volume::default()
        })
        .collect();
    let others = spec.volumes.take().unwrap_or_default();
    volumes.extend(others.into_iter().filter(|volume| !templates.contains(&volume.name)));
    spec.volumes = Some(volumes).filter(|all| !all.is_empty());
}

/// Returns whether a StatefulSet pod's label `statefulset.kubernetes.io/pod-name` equals the pod's name.
///
/// Upstream: `identityMatches`.
pub(super) fn matches(pod: &Pod) -> bool {
    pod.labels().get(POD_NAME).map(String::as_str) == Some(pod.name())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn repairing_the_identity_of_an_existing_stateful_set_pod_changes_only_its_labels() {
        let set = json!({"metadata": {"name": "db"}, "spec": {"selector": {}, "template": {},
            "volumeClaimTemplates": [{"metadata": {"name": "data"}}, {"metadata": {"name": "logs"}}]}});
        let set: StatefulSet = serde_json::from_value(set).expect("a stateful set");
        let mut pod = new_pod(&set, &PodTemplateSpec::default(), 2);
        assert_eq!(pod.metadata.generate_name.as_deref(), Some("db-"));
        // Upstream mounts the claims in any order.
        let volumes = &mut pod.spec.get_or_insert_default().volumes;
        volumes.get_or_insert_default().reverse();
        let whole = pod.clone();
        pod.metadata.labels.get_or_insert_default().remove(POD_INDEX);
        assert!(matches(&pod));
        pod.metadata.labels = None;
        assert!(!matches(&pod));
        label(&mut pod, 2);
        assert_eq!(pod, whole);
    }

    #[test]
    fn pod_whose_ordinal_has_a_leading_zero_is_no_member() {
        let set = json!({"metadata": {"name": "db"}, "spec": {"selector": {}, "template": {}}});
        let set: StatefulSet = serde_json::from_value(set).expect("a stateful set");
        for (name, expected) in [("db-0", Some(0)), ("db-10", Some(10)), ("db-01", None), ("db-00", None)] {
            let pod = serde_json::from_value(json!({"metadata": {"name": name}})).expect("a pod");
            assert_eq!(ordinal(&set, &pod), expected, "{name}");
        }
    }
}
