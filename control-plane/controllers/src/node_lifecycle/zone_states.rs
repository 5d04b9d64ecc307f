//! How many nodes of each zone are up and down, kept current with every change: a look at one node must not be a look at all,
//! least of all when many are down and each is looked at again and again.

use std::collections::HashMap;

use api_client::Change;
use k8s_openapi::api::core::v1::Node;

use super::health::ready_status;
use super::taints::zone;
use crate::support::Meta;

const EXCLUDED: &str = "node.kubernetes.io/exclude-disruption";

/// The nodes of one zone that count.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Zone {
    pub(super) members: usize,
    pub(super) down: usize,
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct ZoneStates {
    /// The zone of each node and whether it is up; none for nodes that do not count.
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

    /// There are nodes, and none is up.
    pub(super) fn all_are_down(&self) -> bool {
        self.up == 0 && !self.nodes.is_empty()
    }
}
