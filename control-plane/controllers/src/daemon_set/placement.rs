//! Decides whether a node should run a daemon set's pod, and pins the pod to its node. It does no I/O.

use corev1_helpers::pod_matches_node;
use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::{
    Node, NodeAffinity, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, Pod, PodSpec, Toleration,
};

use crate::support::{Meta, node_name, taints, tolerates_all};

const NAME_FIELD: &str = "metadata.name";

/// Whether a daemon set's pod should run on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Placement {
    /// The node should run a pod of the DaemonSet.
    Run,
    /// The node gets no new pod of the DaemonSet, but an existing one may stay.
    Keep,
    /// The node must not run a pod of the DaemonSet.
    Avoid,
}

pub(super) fn placement(set: &DaemonSet, node: &Node) -> Placement {
    let mut spec = set.spec.template.spec.clone().unwrap_or_default();
    let name = node.metadata.name.as_deref().unwrap_or_default();
    let elsewhere = spec.node_name.as_deref().is_some_and(|wanted| !wanted.is_empty() && wanted != name);
    if elsewhere || !pod_matches_node(&spec, node) {
        return Placement::Avoid;
    }
    add_tolerations(&mut spec);
    let tolerations = spec.tolerations.unwrap_or_default();
    if tolerates_all(&tolerations, taints(node), &["NoSchedule", "NoExecute"]) {
        Placement::Run
    } else if tolerates_all(&tolerations, taints(node), &["NoExecute"]) {
        Placement::Keep
    } else {
        Placement::Avoid
    }
}

/// Returns whether two versions of a Node have the same labels and taints. If so, the update does not change which DaemonSets run a pod on
/// that node.
///
/// Upstream: `shouldIgnoreNodeUpdate`.
pub(super) fn places_alike(old: &Node, new: &Node) -> bool {
    old.labels() == new.labels() && taints(old) == taints(new)
}

/// Adds the tolerations that keep daemon pods on unhealthy nodes: they may be what repairs the node, and they could run nowhere else.
pub(super) fn add_tolerations(spec: &mut PodSpec) {
    let mut wanted = vec![
        ("node.kubernetes.io/not-ready", "NoExecute"),
        ("node.kubernetes.io/unreachable", "NoExecute"),
        ("node.kubernetes.io/disk-pressure", "NoSchedule"),
        ("node.kubernetes.io/memory-pressure", "NoSchedule"),
        ("node.kubernetes.io/pid-pressure", "NoSchedule"),
        ("node.kubernetes.io/unschedulable", "NoSchedule"),
    ];
    if spec.host_network == Some(true) {
        wanted.push(("node.kubernetes.io/network-unavailable", "NoSchedule"));
    }
    let tolerations = spec.tolerations.get_or_insert_default();
    for (key, effect) in wanted {
        let toleration = Toleration {
            key: Some(key.into()),
            operator: Some("Exists".into()),
            effect: Some(effect.into()),
            ..Toleration::default()
        };
        // The template's own toleration of this taint loses its time limit.
        for own in tolerations.iter_mut() {
            let has_no_value = own.value.as_deref().unwrap_or_default().is_empty();
            let is_same = own.key == toleration.key && own.effect == toleration.effect;
            if is_same && own.operator == toleration.operator && has_no_value {
                *own = toleration.clone();
            }
        }
        if !tolerations.contains(&toleration) {
            tolerations.push(toleration);
        }
    }
}

/// Replaces the pod's required node affinity with one for the node of this name.
pub(super) fn pin_to_node(spec: &mut PodSpec, node: &str) {
    let term = NodeSelectorTerm {
        match_expressions: None,
        match_fields: Some(vec![NodeSelectorRequirement {
            key: NAME_FIELD.into(),
            operator: "In".into(),
            values: Some(vec![node.into()]),
        }]),
    };
    let affinity: &mut NodeAffinity = spec.affinity.get_or_insert_default().node_affinity.get_or_insert_default();
    affinity.required_during_scheduling_ignored_during_execution =
        Some(NodeSelector { node_selector_terms: vec![term] });
}

/// Returns the name of the node that a pod is scheduled to or, if it is not scheduled yet, the node that it is pinned to.
pub(super) fn target_node(pod: &Pod) -> Option<&str> {
    if !node_name(pod).is_empty() {
        return Some(node_name(pod));
    }
    let affinity = pod.spec.as_ref()?.affinity.as_ref()?.node_affinity.as_ref()?;
    let terms = &affinity.required_during_scheduling_ignored_during_execution.as_ref()?.node_selector_terms;
    let mut fields = terms.iter().flat_map(|term| term.match_fields.iter().flatten());
    let field = fields.find(|field| field.key == NAME_FIELD && field.operator == "In")?;
    field.values.as_ref()?.first().map(String::as_str)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn set(spec: serde_json::Value) -> DaemonSet {
        serde_json::from_value(json!({"spec": {"selector": {}, "template": {"spec": spec}}})).expect("a daemon set")
    }

    #[test]
    fn daemon_pod_placement_follows_node_selectors_and_taints() {
        let check = |spec: serde_json::Value, taints: serde_json::Value, expect| {
            let node = json!({"metadata": {"name": "n", "labels": {"disk": "ssd"}}, "spec": {"taints": taints}});
            let node: Node = serde_json::from_value(node).expect("a node");
            assert_eq!(placement(&set(spec), &node), expect);
        };
        let plain = json!({"containers": []});
        check(plain.clone(), json!([]), Placement::Run);
        check(
            plain.clone(),
            json!([{"key": "node.kubernetes.io/unschedulable", "effect": "NoSchedule"}]),
            Placement::Run,
        );
        check(plain.clone(), json!([{"key": "node.kubernetes.io/unreachable", "effect": "NoExecute"}]), Placement::Run);
        check(plain.clone(), json!([{"key": "gpu", "effect": "NoSchedule"}]), Placement::Keep);
        check(plain, json!([{"key": "gpu", "effect": "NoExecute"}]), Placement::Avoid);
        check(json!({"containers": [], "nodeSelector": {"disk": "hdd"}}), json!([]), Placement::Avoid);
        check(json!({"containers": [], "nodeName": "other"}), json!([]), Placement::Avoid);
    }

    #[test]
    fn only_changes_of_a_nodes_labels_or_taints_affect_whether_daemon_pods_run_on_it() {
        for (node, expected) in [
            (json!({"status": {"phase": "Running"}}), true),
            (json!({"metadata": {"labels": {"a": "b"}}}), false),
            (json!({"spec": {"taints": [{"key": "a", "effect": "NoSchedule"}]}}), false),
        ] {
            let node: Node = serde_json::from_value(node).expect("a node");
            assert_eq!(places_alike(&Node::default(), &node), expected, "{node:?}");
        }
    }

    #[test]
    fn target_node_of_a_daemon_pod_is_read_from_its_node_affinity() {
        let mut spec = PodSpec::default();
        pin_to_node(&mut spec, "n7");
        let pod = Pod { spec: Some(spec), ..Pod::default() };
        assert_eq!(target_node(&pod), Some("n7"));
    }

    #[test]
    fn default_daemon_pod_tolerations_replace_the_time_limited_ones_of_the_pod_template() {
        let limited = json!({"key": "node.kubernetes.io/unreachable", "operator": "Exists", "effect": "NoExecute",
            "tolerationSeconds": 5});
        let spec = json!({"containers": [], "tolerations": [limited]});
        let mut spec: PodSpec = serde_json::from_value(spec).expect("a spec");
        add_tolerations(&mut spec);
        let all = spec.tolerations.expect("some");
        assert_eq!((all.len(), all[0].toleration_seconds), (6, None));
    }
}
