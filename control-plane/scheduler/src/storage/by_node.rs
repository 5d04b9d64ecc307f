//! An index of objects that only some nodes can reach, looked up by a node's labels.
//!
//! A cluster may have a free disk or a storage pool for each node, and a pod is evaluated on hundreds of nodes, so a lookup must not scan
//! all objects. Each object is indexed under one label that its nodes must have. That label only narrows the search: the caller still
//! checks the full condition.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use corev1_helpers::Labels;
use k8s_openapi::api::core::v1::{NodeSelector, NodeSelectorTerm};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;

/// A label key with a list of values, one of which a node must have to reach a storage object such as a volume. The object is indexed under
/// this key and these values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Anchor<'a> {
    label: &'a str,
    values: &'a [String],
}

/// An index of storage objects, such as volumes, by the labels that a node must have to access them.
#[derive(Debug)]
pub struct ByNode<T> {
    /// The storage objects, such as volumes, that are not indexed under a node label and so may be accessible from any node. They are keyed
    /// by name.
    anywhere: BTreeMap<String, Arc<T>>,
    /// The storage objects, such as volumes, that only nodes with a certain label can access. They are keyed by the label's key, then by
    /// the label's value, then by the object's name.
    anchored: HashMap<String, HashMap<String, BTreeMap<String, Arc<T>>>>,
}

impl<T> Default for ByNode<T> {
    fn default() -> Self {
        Self { anywhere: BTreeMap::new(), anchored: HashMap::new() }
    }
}

impl<T> ByNode<T> {
    /// Inserts the object `thing`, and indexes it under `anchors`: the labels, with their acceptable values, that a node must have to reach
    /// the object. If `anchors` is empty, the object is a candidate for every node.
    pub fn insert(&mut self, name: &str, anchors: &[Anchor<'_>], thing: &Arc<T>) {
        if anchors.is_empty() {
            self.anywhere.insert(name.to_owned(), thing.clone());
        }
        for anchor in anchors {
            let by_value = self.anchored.entry(anchor.label.to_owned()).or_default();
            for value in anchor.values {
                let things = by_value.entry(value.clone()).or_default();
                things.insert(name.to_owned(), thing.clone());
            }
        }
    }

    /// Removes the object called `name` from the index. `anchors` are the node labels under which it is indexed, and must be those that
    /// were passed to [`insert`](Self::insert).
    pub fn remove(&mut self, name: &str, anchors: &[Anchor<'_>]) {
        if anchors.is_empty() {
            self.anywhere.remove(name);
        }
        for anchor in anchors {
            let Some(by_value) = self.anchored.get_mut(anchor.label) else {
                continue;
            };
            for value in anchor.values {
                if let Some(things) = by_value.get_mut(value) {
                    things.remove(name);
                    if things.is_empty() {
                        by_value.remove(value);
                    }
                }
            }
            if by_value.is_empty() {
                self.anchored.remove(anchor.label);
            }
        }
    }

    pub fn is_empty(&self) -> bool {
        self.anywhere.is_empty() && self.anchored.is_empty()
    }

    /// Returns the storage objects, such as volumes, that are not indexed under a node label and so may be accessible from any node.
    pub fn anywhere(&self) -> impl Iterator<Item = &T> {
        self.anywhere.values().map(Arc::as_ref)
    }

    /// Returns the storage objects, such as volumes, that are indexed under one of a node's `labels`. An object that is indexed under
    /// several of them may appear more than once.
    pub fn anchored(&self, labels: &Labels) -> impl Iterator<Item = &T> {
        let here = self.anchored.iter().filter_map(|(label, by_value)| by_value.get(labels.get(label)?));
        here.flat_map(BTreeMap::values).map(Arc::as_ref)
    }
}

/// Returns the node labels under which an object with this node selector is indexed: for each term, the key and values of its first `In`
/// expression. Returns an empty list if any term has no `In` expression.
pub fn anchors_of_nodes(selector: Option<&NodeSelector>) -> Vec<Anchor<'_>> {
    let terms = selector.into_iter().flat_map(|selector| &selector.node_selector_terms);
    let anchors: Option<Vec<_>> = terms.map(anchor_of_term).collect();
    anchors.unwrap_or_default()
}

fn anchor_of_term(term: &NodeSelectorTerm) -> Option<Anchor<'_>> {
    let mut expressions = term.match_expressions.iter().flatten();
    let among = expressions.find(|e| e.operator == "In")?;
    Some(Anchor { label: &among.key, values: among.values.as_deref().unwrap_or_default() })
}

/// Returns the node label under which a storage object with this selector is indexed: the first key for which the selector requires one of
/// a list of values, with those values. Returns `None` if the selector has no such requirement.
pub fn anchor_of_labels(selector: &LabelSelector) -> Option<Anchor<'_>> {
    if let Some((label, value)) = selector.match_labels.iter().flatten().next() {
        let values = std::slice::from_ref(value);
        return Some(Anchor { label, values });
    }
    let mut expressions = selector.match_expressions.iter().flatten();
    let among = expressions.find(|e| e.operator == "In")?;
    Some(Anchor { label: &among.key, values: among.values.as_deref().unwrap_or_default() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn found(things: &ByNode<&'static str>, labels: Value) -> Vec<&'static str> {
        let labels: Labels = serde_json::from_value(labels).unwrap();
        let mut found: Vec<_> = things.anywhere().copied().collect();
        found.extend(things.anchored(&labels).copied());
        found.sort_unstable();
        found
    }

    #[test]
    fn storage_index_finds_the_objects_whose_node_selector_may_match_a_nodes_labels() {
        let within = |label: &str, values: &[&str]| json!({"matchExpressions": [{"key": label, "operator": "In", "values": values}]});
        let terms = |terms: Value| json!({"nodeSelectorTerms": terms});
        let selectors = [
            ("on n1", terms(json!([within("host", &["n1"])]))),
            ("in a or b", terms(json!([within("zone", &["a", "b"])]))),
            ("n2 or c", terms(json!([within("host", &["n2"]), within("zone", &["c"])]))),
            ("no host", terms(json!([{"matchExpressions": [{"key": "host", "operator": "DoesNotExist"}]}]))),
        ];
        let selectors = selectors.map(|(name, selector)| {
            let selector: NodeSelector = serde_json::from_value(selector).unwrap();
            (name, selector)
        });
        let mut things = ByNode::default();
        for (name, selector) in &selectors {
            things.insert(name, &anchors_of_nodes(Some(selector)), &Arc::new(*name));
        }
        things.insert("everywhere", &anchors_of_nodes(None), &Arc::new("everywhere"));
        assert_eq!(found(&things, json!({"host": "n1", "zone": "a"})), ["everywhere", "in a or b", "no host", "on n1"]);
        assert_eq!(found(&things, json!({"host": "n2", "zone": "c"})), ["everywhere", "n2 or c", "n2 or c", "no host"]);
        assert_eq!(found(&things, json!({})), ["everywhere", "no host"]);
        for (name, selector) in &selectors {
            things.remove(name, &anchors_of_nodes(Some(selector)));
        }
        things.remove("everywhere", &[]);
        assert!(things.is_empty(), "{things:?}");
    }
}
