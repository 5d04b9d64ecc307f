//! Decides which nodes serve a LoadBalancer Service, by the labels `enablelb` and `lbpool` of k3s' ServiceLB.
//!
//! Upstream: `pkg/cloudprovider/servicelb.go` of k3s.

use crate::Labels;

const ENABLED: &str = "svccontroller.k3s.cattle.io/enablelb";
const POOL: &str = "svccontroller.k3s.cattle.io/lbpool";

/// Returns those of a node's labels that a [`selector`] can name.
pub fn node_labels(all: &Labels) -> Labels {
    [ENABLED, POOL].into_iter().filter_map(|key| Some((key.to_owned(), all.get(key)?.clone()))).collect()
}

/// Returns whether a node with these labels turns the selection on for the whole cluster. The label's value does not matter.
pub fn turns_selection_on(node: &Labels) -> bool {
    node.contains_key(ENABLED)
}

/// Returns the labels that a node needs to serve the Service with the labels `service`. `is_on` tells whether [`turns_selection_on`] holds
/// for any node. If not, every node serves, whatever its pool is.
pub fn selector(is_on: bool, service: &Labels) -> Labels {
    let pool = service.get(POOL).filter(|pool| !pool.is_empty()).map(|pool| (POOL, pool.as_str()));
    let required = [(ENABLED, "true")].into_iter().chain(pool).filter(|_| is_on);
    required.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::has_labels;

    /// Parses `ENABLED/POOL`, in which `-` stands for a missing label.
    fn labels(text: &str) -> Labels {
        let pairs = [ENABLED, POOL].into_iter().zip(text.split('/')).filter(|(_, value)| *value != "-");
        pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
    }

    #[test]
    fn pools_count_only_once_a_node_has_the_label_enablelb() {
        for (nodes, service, expected) in [
            ("-/a -/b -/-", "-/a", "-/a -/b -/-"),
            ("true/- -/-", "-/-", "true/-"),
            ("false/- -/-", "-/-", ""),
            ("true/a true/b true/- -/a", "-/a", "true/a"),
            ("true/a true/-", "-/", "true/a true/-"),
        ] {
            let is_on = nodes.split(' ').any(|node| turns_selection_on(&labels(node)));
            let selector = selector(is_on, &labels(service));
            let serving = nodes.split(' ').filter(|node| has_labels(&selector, &node_labels(&labels(node))));
            assert_eq!(Vec::from_iter(serving).join(" "), expected, "{service} on {nodes}");
        }
    }
}
