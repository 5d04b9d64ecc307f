//! CSIStorageCapacities: how large a new volume of a class may be, and from which nodes it could be used.

use std::collections::HashMap;
use std::sync::Arc;

use api_client::ObjectKey;
use api_machinery::Quantity;
use corev1_helpers::{Labels, selector_matches};
use k8s_openapi::api::storage::v1::CSIStorageCapacity;

use super::by_node::{Anchor, ByNode, anchor_of_labels};

/// The CSIStorageCapacities that drivers have reported, by storage class.
#[derive(Debug, Default)]
pub struct StorageCapacities(HashMap<String, ByNode<CSIStorageCapacity>>);

impl StorageCapacities {
    pub fn set(&mut self, old: Option<&CSIStorageCapacity>, new: &Arc<CSIStorageCapacity>) {
        if let Some(old) = old {
            self.remove(old);
        }
        // One without a topology can be reached from nowhere.
        if new.node_topology.is_some() {
            let of_class = self.0.entry(new.storage_class_name.clone()).or_default();
            of_class.insert(&name_of(new), &anchors(new), new);
        }
    }

    pub fn remove(&mut self, pool: &CSIStorageCapacity) {
        if let Some(of_class) = self.0.get_mut(&pool.storage_class_name) {
            of_class.remove(&name_of(pool), &anchors(pool));
            if of_class.is_empty() {
                self.0.remove(&pool.storage_class_name);
            }
        }
    }

    /// Returns whether a node with these labels can reach a CSIStorageCapacity of the StorageClass `class` that has room for a volume of
    /// `size` bytes, after other volumes have taken `before` bytes.
    pub fn has_capacity(&self, class: &str, size: i64, before: i64, labels: &Labels) -> bool {
        let Some(capacities) = self.0.get(class) else {
            return false;
        };
        let mut reached = capacities.anchored(labels).chain(capacities.anywhere());
        reached.any(|pool| {
            largest_volume(pool).is_some_and(|largest| largest.value() >= size)
                && (before == 0
                    || total_capacity(pool).is_none_or(|capacity| capacity.value().saturating_sub(before) >= size))
                && selector_matches(pool.node_topology.as_ref(), labels)
        })
    }

    /// Returns the capacity of the largest storage pool of `class` that is accessible from a node with these labels and that can provide a
    /// volume of `size` bytes.
    pub fn largest_pool(&self, class: &str, size: i64, labels: &Labels) -> Option<i64> {
        let capacities = self.0.get(class)?;
        let suitable = capacities.anchored(labels).chain(capacities.anywhere()).filter(|pool| {
            largest_volume(pool).is_some_and(|largest| largest.value() >= size)
                && selector_matches(pool.node_topology.as_ref(), labels)
        });
        suitable.filter_map(total_capacity).map(|capacity| capacity.value()).max()
    }
}

/// Returns the size of the largest volume that can be created in the storage pool, or `None` if the driver has not reported it.
pub fn largest_volume(pool: &CSIStorageCapacity) -> Option<Quantity> {
    let reported = pool.maximum_volume_size.as_ref().or(pool.capacity.as_ref());
    Quantity::parse(&reported?.0).ok()
}

/// Returns the total capacity in bytes that the storage pool has for new volumes, or `None` if the CSI driver has reported none.
fn total_capacity(pool: &CSIStorageCapacity) -> Option<Quantity> {
    Quantity::parse(&pool.capacity.as_ref()?.0).ok()
}

fn name_of(pool: &CSIStorageCapacity) -> String {
    ObjectKey::of(pool).to_string()
}

fn anchors(pool: &CSIStorageCapacity) -> Vec<Anchor<'_>> {
    let topology = pool.node_topology.as_ref();
    topology.and_then(anchor_of_labels).into_iter().collect()
}
