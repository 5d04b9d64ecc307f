//! Recognizes the volumes that keep their pods on one node. Such a pod cannot be replaced, so neither side acts on it.

use k8s_openapi::api::core::v1::{NodeSelectorRequirement, NodeSelectorTerm, PersistentVolume};

/// Returns whether the affinity of `volume` admits only the node `name`. The label of a storage driver, such as a zone or its own name for
/// a node, does not show that.
pub fn is_pinned_to(volume: &PersistentVolume, name: &str) -> bool {
    let names_it = |requirements: &Option<Vec<NodeSelectorRequirement>>, key: &str| {
        let mut of_key = requirements.iter().flatten().filter(|one| one.key == key && one.operator == "In");
        of_key.any(|one| one.values.as_ref().is_some_and(|values| values == &[name]))
    };
    let is_pinning = |term: &NodeSelectorTerm| {
        names_it(&term.match_expressions, "kubernetes.io/hostname") || names_it(&term.match_fields, "metadata.name")
    };
    let required = volume.spec.as_ref().and_then(|spec| spec.node_affinity.as_ref()?.required.as_ref());
    let terms = required.map_or(&[][..], |required| &required.node_selector_terms);
    !terms.is_empty() && terms.iter().all(is_pinning)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn volume_is_pinned_only_if_every_term_names_this_node_alone() {
        let term = |key: &str, operator: &str, values: Value| json!({"matchExpressions": [{"key": key, "operator": operator, "values": values}]});
        let host = |values| term("kubernetes.io/hostname", "In", values);
        let field = json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["a"]}]});
        for (terms, expected) in [
            (json!([host(json!(["a"]))]), true),
            (json!([host(json!(["a"])), field]), true),
            (json!([host(json!(["b"]))]), false),
            (json!([host(json!(["a", "b"]))]), false),
            (json!([host(json!(["a"])), host(json!(["b"]))]), false),
            (json!([term("kubernetes.io/hostname", "NotIn", json!(["a"]))]), false),
            (json!([term("topology.kubernetes.io/zone", "In", json!(["a"]))]), false),
            (json!([]), false),
        ] {
            let volume = json!({"spec": {"nodeAffinity": {"required": {"nodeSelectorTerms": terms}}}});
            assert_eq!(is_pinned_to(&serde_json::from_value(volume).expect("a volume"), "a"), expected, "{terms}");
        }
        assert!(!is_pinned_to(&PersistentVolume::default(), "a"));
    }
}
