//! Decides which nodes serve a LoadBalancer Service, by the labels `enablelb` and `lbpool` of k3s' ServiceLB.
//!
//! Upstream: `pkg/cloudprovider/servicelb.go` of k3s.

use crate::Labels;

const ENABLED: &str = "svccontroller.k3s.cattle.io/enablelb";
pub const POOL: &str = "svccontroller.k3s.cattle.io/lbpool";
/// With this prefix and the value `true`, a node can be in several pools.
const POOL_PREFIX: &str = "lbpool.svccontroller.k3s.cattle.io/";

/// Returns those of a node's labels that decide whether it [`serves`].
pub fn node_labels(all: &Labels) -> Labels {
    let chosen = all.iter().filter(|(key, _)| [ENABLED, POOL].contains(&key.as_str()) || key.starts_with(POOL_PREFIX));
    chosen.map(|(key, value)| (key.clone(), value.clone())).collect()
}

/// Returns whether a node with these labels turns the selection on for the whole cluster. The label's value does not matter.
pub fn turns_selection_on(node: &Labels) -> bool {
    node.contains_key(ENABLED)
}

/// Returns the labels that a node needs to serve the Service with the labels `service`. `is_on` tells whether [`turns_selection_on`] holds
/// for any node.
pub fn selector(is_on: bool, service: &Labels) -> Labels {
    let pool = service.get(POOL).filter(|pool| !pool.is_empty()).map(|pool| (POOL, pool.as_str()));
    let required = is_on.then_some((ENABLED, "true")).into_iter().chain(pool);
    required.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
}

/// Returns whether a node with these labels serves the Service with this [`selector`]. Either form of the pool's label will do.
pub fn serves(selector: &Labels, node: &Labels) -> bool {
    let is_in_pool = |pool| node.get(&format!("{POOL_PREFIX}{pool}")).is_some_and(|value| value == "true");
    selector.iter().all(|(key, value)| node.get(key) == Some(value) || (key == POOL && is_in_pool(value)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses `ENABLED/POOL/IS_IN_POOL_A`, in which `-` stands for a missing label.
    fn labels(text: &str) -> Labels {
        let pairs = [ENABLED, POOL, "lbpool.svccontroller.k3s.cattle.io/a"]
            .into_iter()
            .zip(text.split('/'))
            .filter(|(_, value)| *value != "-");
        pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
    }

    #[test]
    fn node_serves_if_it_is_enabled_where_any_node_is_and_in_the_pool_by_either_label() {
        for (nodes, service, expected) in [
            ("-/a -/b -/-", "-/a", "-/a"),
            ("-/b/true -/-/false -/a/false", "-/a", "-/b/true -/a/false"),
            ("true/-/true -/-/true", "-/a", "true/-/true"),
            ("true/- -/-", "-/-", "true/-"),
            ("false/- -/-", "-/-", ""),
            ("true/a true/b true/- -/a", "-/a", "true/a"),
            ("true/a true/-", "-/", "true/a true/-"),
        ] {
            let is_on = nodes.split(' ').any(|node| turns_selection_on(&labels(node)));
            let selector = selector(is_on, &labels(service));
            let serving = nodes.split(' ').filter(|node| serves(&selector, &node_labels(&labels(node))));
            assert_eq!(Vec::from_iter(serving).join(" "), expected, "{service} on {nodes}");
        }
    }
}
