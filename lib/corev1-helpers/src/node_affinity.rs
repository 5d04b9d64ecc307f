//! Checks whether a node matches a pod's `nodeSelector` and required node affinity, or a volume's node affinity.
//!
//! Upstream: `staging/src/k8s.io/component-helpers/scheduling/corev1/nodeaffinity`.

use component_helpers::Operator;
use k8s_openapi::api::core::v1::{Node, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, PodSpec};

use crate::{Labels, has_labels};

fn requirement_matches(requirement: &NodeSelectorRequirement, value: Option<&str>) -> bool {
    let values = requirement.values.iter().flatten().map(String::as_str);
    Operator::of_node_selector(&requirement.operator).is_some_and(|o| o.matches(value, values))
}

/// Returns whether a node selector term matches the node with this name and these labels. All of the term's requirements must match. An
/// empty term matches no node.
pub fn node_term_matches(term: &NodeSelectorTerm, name: &str, labels: &Labels) -> bool {
    let expressions = term.match_expressions.as_deref().unwrap_or_default();
    let fields = term.match_fields.as_deref().unwrap_or_default();
    if expressions.is_empty() && fields.is_empty() {
        return false;
    }
    expressions.iter().all(|r| requirement_matches(r, labels.get(&r.key).map(String::as_str)))
        && fields.iter().all(|r| r.key == "metadata.name" && requirement_matches(r, Some(name)))
}

/// Returns whether a node with this name and these labels matches at least one term of the selector.
pub fn node_selector_matches(selector: &NodeSelector, name: &str, labels: &Labels) -> bool {
    let mut terms = selector.node_selector_terms.iter();
    terms.any(|term| node_term_matches(term, name, labels))
}

/// Returns the pod's required node affinity (`requiredDuringSchedulingIgnoredDuringExecution`), if it has one.
pub fn required_node_affinity(spec: &PodSpec) -> Option<&NodeSelector> {
    let affinity = spec.affinity.as_ref()?.node_affinity.as_ref()?;
    affinity.required_during_scheduling_ignored_during_execution.as_ref()
}

/// Whether both the `nodeSelector` and the required node affinity match a node with this name and these labels.
pub fn required_node_affinity_matches(spec: &PodSpec, name: &str, labels: &Labels) -> bool {
    let selector = spec.node_selector.as_ref();
    selector.is_none_or(|required| has_labels(required, labels))
        && required_node_affinity(spec).is_none_or(|required| node_selector_matches(required, name, labels))
}

/// Returns whether `node` satisfies the pod's node selector and required node affinity. It calls [`required_node_affinity_matches`] with
/// the node's name and labels.
pub fn pod_matches_node(spec: &PodSpec, node: &Node) -> bool {
    let (name, labels) = name_and_labels(node);
    required_node_affinity_matches(spec, name, labels)
}

/// Returns whether the selector matches the Node, by calling [`node_selector_matches`] with its name and labels.
pub fn selector_matches_node(selector: &NodeSelector, node: &Node) -> bool {
    let (name, labels) = name_and_labels(node);
    node_selector_matches(selector, name, labels)
}

fn name_and_labels(node: &Node) -> (&str, &Labels) {
    static NONE: Labels = Labels::new();
    let name = node.metadata.name.as_deref().unwrap_or_default();
    (name, node.metadata.labels.as_ref().unwrap_or(&NONE))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn node_selector_terms_match_node_labels_and_the_node_name() {
        let labels = Labels::from([("zone".into(), "a".into()), ("cores".into(), "8".into())]);
        let check = |term: Value, expect: bool| {
            let term: NodeSelectorTerm = serde_json::from_value(term).unwrap();
            assert_eq!(node_term_matches(&term, "n1", &labels), expect, "{term:?}");
        };
        check(json!({}), false);
        check(json!({"matchExpressions": [{"key": "zone", "operator": "In", "values": ["a", "b"]}]}), true);
        check(json!({"matchExpressions": [{"key": "zone", "operator": "NotIn", "values": ["a"]}]}), false);
        check(json!({"matchExpressions": [{"key": "gpu", "operator": "NotIn", "values": ["a"]}]}), true);
        check(json!({"matchExpressions": [{"key": "cores", "operator": "Gt", "values": ["4"]}]}), true);
        check(json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["n1"]}]}), true);
        check(json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["n2"]}]}), false);
    }

    #[test]
    fn required_node_affinity_matches_labels_and_the_name() {
        let node: Node =
            serde_json::from_value(json!({"metadata": {"name": "n1", "labels": {"zone": "a", "cores": "8"}}}))
                .expect("a node");
        let check = |term: Value, expect| {
            let spec: PodSpec = serde_json::from_value(json!({"containers": [], "affinity": {"nodeAffinity": {
                "requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}}}}))
            .expect("a spec");
            assert_eq!(pod_matches_node(&spec, &node), expect, "{term}");
        };
        let one = |key: &str, op: &str, value: &str| json!({"matchExpressions": [{"key": key, "operator": op, "values": [value]}]});
        check(one("zone", "In", "a"), true);
        check(one("zone", "NotIn", "a"), false);
        check(one("cores", "Gt", "4"), true);
        check(one("cores", "Lt", "4"), false);
        check(json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["n1"]}]}), true);
        check(json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["n2"]}]}), false);
        check(json!({}), false);
    }
}
