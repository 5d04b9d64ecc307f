//! Counts the healthy and unhealthy nodes of each zone incrementally. Checking one node must not scan all nodes, least of all when many are
//! down and each is checked repeatedly.

use std::collections::HashMap;
use std::time::Duration;

use api_client::Change;
use k8s_openapi::api::core::v1::Node;

use super::health::ready_status;
use super::taints::zone;
use crate::options::NodeLifecycleOptions;
use crate::support::Meta;

const EXCLUDED: &str = "node.kubernetes.io/exclude-disruption";
/// The minimum number of unhealthy nodes for a zone to count as partly down.
const UNHEALTHY_ZONE_NODES: usize = 3;

/// The number of nodes in one zone, and how many of them are down. Nodes with the label `node.kubernetes.io/exclude-disruption` are not
/// counted.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Zone {
    pub(super) members: usize,
    pub(super) down: usize,
}

impl Zone {
    /// Returns the interval between the evictions of two nodes in this zone, or `None` while evictions are suspended.
    ///
    /// If most nodes of a zone are down, the fault is probably in the network between them and the masters, so evictions slow down or stop.
    /// If all are down, the zone is considered lost, and its pods move to other zones at the normal rate.
    ///
    /// Upstream: `ComputeZoneState` and `setLimiterInZone`.
    pub(super) fn eviction_pause(self, options: &NodeLifecycleOptions) -> Option<Duration> {
        let is_partly_down = (UNHEALTHY_ZONE_NODES..self.members).contains(&self.down)
            && self.down as f64 / self.members as f64 >= options.unhealthy_zone_threshold;
        let rate = if !is_partly_down {
            options.eviction_rate
        } else if self.members > options.large_cluster_size_threshold {
            options.secondary_eviction_rate
        } else {
            return None;
        };
        Duration::try_from_secs_f64(rate.recip()).ok()
    }
}

/// The numbers of healthy and unhealthy nodes in each zone, updated with every change of a node.
#[derive(Debug, Default)]
pub(super) struct ZoneStates {
    /// For each node by name, its zone and whether the node is up. The value is `None` if the node is excluded from the zones' counts of
    /// healthy nodes.
    nodes: HashMap<String, Option<(String, bool)>>,
    zones: HashMap<String, Zone>,
    up: usize,
}

impl ZoneStates {
    pub(super) fn apply(&mut self, change: &Change<Node>) {
        let node = change.object();
        if let Some(Some((zone, is_up))) = self.nodes.remove(node.name()) {
            self.up -= usize::from(is_up);
            if let Some(counts) = self.zones.get_mut(&zone) {
                counts.members -= 1;
                counts.down -= usize::from(!is_up);
                if counts.members == 0 {
                    self.zones.remove(&zone);
                }
            }
        }
        if !matches!(change, Change::Deleted(_)) {
            self.count(node);
        }
    }

    fn count(&mut self, node: &Node) {
        let name = node.name().to_owned();
        if node.labels().contains_key(EXCLUDED) {
            self.nodes.insert(name, None);
            return;
        }
        let (zone, is_up) = (zone(node), ready_status(node) == Some("True"));
        let counts = self.zones.entry(zone.clone()).or_default();
        counts.members += 1;
        counts.down += usize::from(!is_up);
        self.up += usize::from(is_up);
        self.nodes.insert(name, Some((zone, is_up)));
    }

    pub(super) fn zone(&self, name: &str) -> Zone {
        self.zones.get(name).copied().unwrap_or_default()
    }

    /// Returns whether all nodes are down. Nodes with the label `node.kubernetes.io/exclude-disruption` are ignored, and the result is
    /// false if the cluster has no nodes without that label.
    pub(super) fn all_are_down(&self) -> bool {
        self.up == 0 && !self.zones.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn rate_of_node_evictions_depends_on_how_many_nodes_of_the_zone_are_down() {
        // Nodes in the zone, those that are down, and the seconds between two evictions.
        let table = [
            (0, 0, Some(10)),
            (4, 1, Some(10)),
            (3, 2, Some(10)),
            (6, 3, Some(10)),
            (5, 3, None),
            (20, 11, None),
            (50, 49, None),
            (51, 28, Some(10)),
            (51, 29, Some(100)),
            (1, 1, Some(10)),
            (3, 3, Some(10)),
            (60, 60, Some(10)),
        ];
        let mut options = NodeLifecycleOptions::default();
        for (members, down, expected) in table {
            let pause = Zone { members, down }.eviction_pause(&options);
            assert_eq!(pause, expected.map(Duration::from_secs), "{down} of {members}");
        }
        options.eviction_rate = 0.0;
        assert_eq!(Zone::default().eviction_pause(&options), None);
    }

    fn states(nodes: &[(&str, &Value)]) -> ZoneStates {
        let mut states = ZoneStates::default();
        // A second change of a node does not count it twice.
        for (at, (ready, labels)) in nodes.iter().enumerate().chain(nodes.iter().enumerate()) {
            let node = json!({"metadata": {"name": at.to_string(), "labels": labels},
                "status": {"conditions": [{"type": "Ready", "status": ready}]}});
            let new = Arc::new(serde_json::from_value(node).expect("a node"));
            states.apply(&Change::Applied { old: None, new });
        }
        states
    }

    #[test]
    fn nodes_with_the_exclude_disruption_label_are_ignored_in_deciding_whether_all_nodes_are_down() {
        let (plain, excluded) = (&json!({}), &json!({EXCLUDED: ""}));
        assert!(states(&[("Unknown", plain), ("False", plain)]).all_are_down());
        assert!(states(&[("Unknown", plain), ("True", excluded)]).all_are_down());
        assert!(!states(&[("True", plain), ("Unknown", excluded)]).all_are_down());
        assert!(!states(&[("True", excluded), ("Unknown", excluded)]).all_are_down());
    }

    #[test]
    fn deprecated_failure_domain_zone_label_takes_precedence_over_the_topology_zone_label() {
        let new = &json!({"topology.kubernetes.io/zone": "a"});
        let old = &json!({"failure-domain.beta.kubernetes.io/zone": "a", "topology.kubernetes.io/zone": "b"});
        let Zone { members, down } = states(&[("True", new), ("False", old)]).zone(":a");
        assert_eq!((members, down), (2, 1));
    }
}
