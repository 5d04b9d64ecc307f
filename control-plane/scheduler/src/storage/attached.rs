//! Counts volumes for the volume limits of nodes: per driver, and each volume once, however many pods use it.

use std::collections::HashSet;

use api_client::ObjectKey;
use api_client::storage::{claim_class, volume_name};
use k8s_openapi::api::core::v1::PersistentVolume;

use super::{Storage, claims_of};
use crate::node_info::NodeInfo;

/// A volume that counts towards the maximum number of volumes that its CSI driver can attach to a node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Attached<'a> {
    pub driver: &'a str,
    volume: Volume<'a>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Volume<'a> {
    /// An existing volume, identified by the driver's volume handle.
    Handle(&'a str),
    /// A volume that does not exist yet, identified by the claim that it will be provisioned for.
    Of(ObjectKey),
}

impl Storage {
    /// Returns the volume that a pod with the claim `key` would attach to its node, or `None` if that volume does not count towards any
    /// driver's attachment limit.
    pub fn attached(&self, key: &ObjectKey) -> Option<Attached<'_>> {
        let claim = self.claim(key)?;
        if let Some(volume) = volume_name(claim).and_then(|name| self.volume(name)) {
            return of_driver(volume);
        }
        let class = self.class(claim_class(claim)?)?;
        Some(Attached { driver: &class.provisioner, volume: Volume::Of(key.clone()) })
    }

    /// Returns the volumes that are attached to the node or used by its pods, and that count towards a volume limit.
    pub fn attached_to(&self, node: &NodeInfo) -> HashSet<Attached<'_>> {
        let mut users: Vec<(ObjectKey, i64)> = Vec::new();
        for (change, pod) in node.changes() {
            users.extend(claims_of(&pod.pod).into_iter().map(|claim| (claim, *change)));
        }
        let mut in_use: HashSet<_> = HashSet::new();
        for (claim, pods) in self.in_use.on_node(&node.name) {
            let changes = users.iter().filter(|(changed, _)| changed == claim);
            if changes.map(|(_, change)| change).sum::<i64>() + pods as i64 > 0 {
                in_use.extend(self.attached(claim));
            }
        }
        let added = users.iter().filter(|(_, change)| *change > 0);
        in_use.extend(added.filter_map(|(claim, _)| self.attached(claim)));
        for attachment in self.in_use.attachments(&node.name) {
            let volume = attachment.spec.source.persistent_volume_name.as_deref();
            let volume = volume.and_then(|name| self.volume(name));
            in_use.extend(volume.and_then(of_driver));
        }
        in_use
    }

    /// Returns whether the driver has asked that pods with its volumes go only to nodes on which it is registered.
    pub fn is_required_on_nodes(&self, driver: &str) -> bool {
        self.drivers.get(driver).is_some_and(|driver| driver.spec.prevent_pod_scheduling_if_missing == Some(true))
    }

    pub fn is_registered(&self, node: &str, driver: &str) -> bool {
        self.csi_nodes.get(node).is_some_and(|node| node.spec.drivers.iter().any(|d| d.name == driver))
    }

    /// Returns the maximum number of the driver's volumes that the node can have, if there is a limit.
    pub fn limit(&self, node: &str, driver: &str) -> Option<i32> {
        let drivers = &self.csi_nodes.get(node)?.spec.drivers;
        let driver = drivers.iter().find(|d| d.name == driver)?;
        driver.allocatable.as_ref()?.count
    }
}

fn of_driver(volume: &PersistentVolume) -> Option<Attached<'_>> {
    let source = volume.spec.as_ref()?.csi.as_ref()?;
    Some(Attached { driver: &source.driver, volume: Volume::Handle(&source.volume_handle) })
}
