//! Reads volumes and the pods that use them from the informers, and queues the nodes that a change affects for the attach/detach
//! controller.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use api_client::storage::{
    BY_CLAIM, claim_key, claim_keys, claim_names, claim_ref, is_bound, is_made_for, volume_name,
};
use api_client::{Change, Informer, ObjectKey};
use k8s_openapi::api::core::v1::{AttachedVolume, Node, PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::{CSIDriver, VolumeAttachment};

use super::names::{Attachable, is_attachment};
use super::plan::{DesiredVolume, OtherAttachment, has_spoken, is_managed};
use crate::context::{Context, Queue};
use crate::node_lifecycle::BY_NODE;
use crate::support::{Meta, is_ready_node, node_name, taints};
use crate::volumes::uses_volumes;

/// The name of the index that finds a PersistentVolume by its unique name, `kubernetes.io/csi/DRIVER^HANDLE`. A node's status lists volumes
/// under that name.
const BY_UNIQUE_NAME: &str = "by unique name";
/// The name of the index of VolumeAttachments by their volume.
const BY_VOLUME: &str = "by volume";
/// The name of the index of pods that have a claim, by their node.
const USERS_BY_NODE: &str = "with claims by node";

pub(super) struct Objects {
    pub(super) nodes: Informer<Node>,
    pub(super) attachments: Informer<VolumeAttachment>,
    pods: Informer<Pod>,
    claims: Informer<PersistentVolumeClaim>,
    volumes: Informer<PersistentVolume>,
    drivers: Informer<CSIDriver>,
}

impl Objects {
    pub(super) fn new(context: &Context) -> Self {
        let objects = Self {
            nodes: context.informer(),
            attachments: context.informer(),
            pods: context.informer(),
            claims: context.informer(),
            volumes: context.informer(),
            drivers: context.informer(),
        };
        objects.pods.add_index(BY_CLAIM, claim_keys);
        objects
            .pods
            .add_index(USERS_BY_NODE, |pod| Vec::from_iter(claim_names(pod).next().map(|_| node_name(pod).to_owned())));
        objects.volumes.add_index(BY_UNIQUE_NAME, |volume| {
            let volume = Attachable::of(volume);
            volume.iter().map(Attachable::unique_name).collect()
        });
        objects.attachments.add_index(BY_VOLUME, |attachment| {
            let source = attachment.spec.source.persistent_volume_name.as_ref();
            let ours = source.filter(|_| is_attachment(attachment.name()));
            ours.into_iter().cloned().collect()
        });
        objects.attachments.add_index(BY_NODE, |attachment| vec![attachment.spec.node_name.clone()]);
        objects
    }

    /// Registers the handlers that queue a node whenever its needed, attached or detachable volumes may have changed.
    pub(super) fn wake(self: &Arc<Self>, queue: &Queue) {
        let add = |queue: &Queue, node: &str| {
            if !node.is_empty() {
                queue.add(ObjectKey::new("", node));
            }
        };
        let keys = queue.clone();
        self.pods.on_change(move |change| {
            for node in affected_nodes(change) {
                add(&keys, node);
            }
        });
        let (keys, objects) = (queue.clone(), self.clone());
        self.claims.on_change(move |change| {
            let claim = change.object();
            let users = objects.users(claim.namespace(), claim.name());
            users.iter().for_each(|pod| add(&keys, node_name(pod)));
        });
        let (keys, objects) = (queue.clone(), self.clone());
        self.volumes.on_change(move |change| {
            let users = objects.users_of_handle(change.object());
            users.iter().for_each(|pod| add(&keys, node_name(pod)));
        });
        let (keys, objects) = (queue.clone(), self.clone());
        self.attachments.on_change(move |change| {
            let attachment = change.object();
            add(&keys, &attachment.spec.node_name);
            // Those who wait for the volume may have it now, or are told where it is.
            let name = attachment.spec.source.persistent_volume_name.as_deref();
            let volume = name.and_then(|name| objects.volumes.get(&ObjectKey::new("", name)));
            let users = volume.map(|volume| objects.users_of_handle(&volume));
            users.iter().flatten().for_each(|pod| add(&keys, node_name(pod)));
        });
        let keys = queue.clone();
        self.nodes.on_change(move |change| {
            let node = change.object();
            if !matches!(change, Change::Applied { old: Some(old), new } if is_like(old, new)) {
                add(&keys, node.name());
            }
        });
        let (keys, objects) = (queue.clone(), self.clone());
        self.drivers.on_change(move |change| {
            let needs = |driver: &CSIDriver| driver.spec.attach_required;
            if !matches!(change, Change::Applied { old: Some(old), new } if needs(old) == needs(new)) {
                objects.nodes.list().iter().for_each(|node| add(&keys, node.name()));
            }
        });
    }

    /// Returns this controller's attachments to a node. Attachments of volumes without a CSI driver were created by others, and are
    /// skipped.
    pub(super) fn attached_to(&self, node: &str) -> Vec<Arc<VolumeAttachment>> {
        let mut all = self.attachments.by_index(BY_NODE, node);
        all.retain(|attachment| {
            let volume = attachment.spec.source.persistent_volume_name.as_ref();
            let volume = volume.map(|name| self.volumes.get(&ObjectKey::new("", name)));
            let is_csi = volume.is_some_and(|v| v.is_none_or(|v| Attachable::of(&v).is_some()));
            is_csi && is_attachment(attachment.name())
        });
        all
    }

    /// Returns the volumes that must be attached to a node, keyed by the names of their VolumeAttachments.
    pub(super) fn needed_on(&self, node: &str) -> BTreeMap<String, DesiredVolume> {
        let mut needed: BTreeMap<String, DesiredVolume> = BTreeMap::new();
        let pods = self.pods.by_index(USERS_BY_NODE, node);
        for pod in pods.iter().filter(|pod| uses_volumes(pod)) {
            let volumes = claim_names(pod).filter_map(|(claim, is_own)| self.volume(pod, &claim, is_own));
            for volume in volumes.filter(|volume| self.is_attached(volume)) {
                let found = needed.entry(volume.attachment(node));
                let found = found.or_insert_with(|| DesiredVolume {
                    elsewhere: self.elsewhere(&volume, node),
                    volume,
                    pods: Vec::new(),
                });
                if !found.pods.iter().any(|other| Arc::ptr_eq(other, pod)) {
                    found.pods.push(pod.clone());
                }
            }
        }
        needed
    }

    /// Returns the UIDs of the node's pods that use a PersistentVolumeClaim for which no CSI volume is found, for example because it was
    /// deleted.
    pub(super) fn unresolved_on(&self, node: &str) -> HashSet<String> {
        let mut pods = self.pods.by_index(USERS_BY_NODE, node);
        pods.retain(|pod| {
            uses_volumes(pod) && claim_names(pod).any(|(claim, is_own)| self.volume(pod, &claim, is_own).is_none())
        });
        pods.iter().map(|pod| pod.uid().to_owned()).collect()
    }

    /// Returns the attachments of `volume` to nodes other than `node`. The result is empty unless the volume is exclusive, which means that
    /// it can be attached to only one node at a time.
    pub(super) fn elsewhere(&self, volume: &Attachable, node: &str) -> Vec<OtherAttachment> {
        if !volume.is_exclusive {
            return Vec::new();
        }
        let mut found = Vec::new();
        for volume in self.volumes.by_index(BY_UNIQUE_NAME, &volume.unique_name()) {
            let attachments = self.attachments.by_index(BY_VOLUME, volume.name());
            for attachment in attachments.iter().filter(|a| a.spec.node_name != node) {
                let mut pods = self.users_of(&volume);
                pods.retain(|pod| node_name(pod) == attachment.spec.node_name);
                let status = attachment.status.as_ref();
                found.push(OtherAttachment {
                    is_attached: status.is_some_and(|s| s.attached) && !attachment.is_deleting(),
                    pods,
                });
            }
        }
        found
    }

    /// Returns the attachable volume of the pod's claim, or `None` unless the claim and the volume are bound to each other. If `is_own` is
    /// set, the claim must also have been created for this pod.
    fn volume(&self, pod: &Pod, claim: &str, is_own: bool) -> Option<Attachable> {
        let claim = self.claims.get(&ObjectKey::new(pod.namespace(), claim))?;
        if !is_bound(&claim) || (is_own && !is_made_for(&claim, pod)) {
            return None;
        }
        let volume = self.volumes.get(&ObjectKey::new("", volume_name(&claim)?))?;
        let holder = claim_ref(&volume)?;
        (holder.uid == claim.metadata.uid).then(|| Attachable::of(&volume))?
    }

    /// Returns whether the volume's driver requires attaching. A driver without a CSIDriver object does.
    fn is_attached(&self, volume: &Attachable) -> bool {
        let driver = self.drivers.get(&ObjectKey::new("", &volume.driver));
        driver.is_none_or(|driver| driver.spec.attach_required != Some(false))
    }

    /// Returns the pods that use `volume`, and the pods that use other PersistentVolumes with the same CSI driver and volume handle. Such
    /// PersistentVolumes share their attachments to nodes.
    fn users_of_handle(&self, volume: &PersistentVolume) -> Vec<Arc<Pod>> {
        let mut users = self.users_of(volume);
        if let Some(attachable) = Attachable::of(volume) {
            let same = self.volumes.by_index(BY_UNIQUE_NAME, &attachable.unique_name());
            for other in same.iter().filter(|other| other.name() != volume.name()) {
                users.extend(self.users_of(other));
            }
        }
        users
    }

    fn users_of(&self, volume: &PersistentVolume) -> Vec<Arc<Pod>> {
        let claim = claim_key(volume);
        claim.map_or_else(Vec::new, |claim| self.users(&claim.namespace, &claim.name))
    }

    /// Returns the pods that are scheduled to any node and still use the claim.
    fn users(&self, namespace: &str, claim: &str) -> Vec<Arc<Pod>> {
        let mut pods = self.pods.by_index(BY_CLAIM, &format!("{namespace}/{claim}"));
        pods.retain(|pod| !node_name(pod).is_empty() && uses_volumes(pod));
        pods
    }
}

/// Returns the nodes on which a pod's change may change the set of volumes that must be attached. There can be two: after a broken watch, a
/// pod that was replaced appears as an update, and its predecessor may have run on another node.
fn affected_nodes(change: &Change<Pod>) -> Vec<&str> {
    let pod = change.object();
    let old = match change {
        Change::Applied { old, .. } => old.as_ref(),
        Change::Deleted(_) => None,
    };
    let is_same = old.is_some_and(|old| {
        old.uid() == pod.uid() && node_name(old) == node_name(pod) && uses_volumes(old) == uses_volumes(pod)
    });
    if is_same {
        return Vec::new();
    }
    let versions = old.into_iter().chain([pod]);
    let users = versions.filter(|pod| claim_names(pod).next().is_some());
    users.map(|pod| node_name(pod)).collect()
}

/// Returns whether two versions of a Node are the same in everything that affects its volumes.
fn is_like(old: &Node, new: &Node) -> bool {
    fn volumes(node: &Node) -> (&[AttachedVolume], &[String]) {
        let status = node.status.as_ref();
        let attached = status.and_then(|status| status.volumes_attached.as_deref());
        let in_use = status.and_then(|status| status.volumes_in_use.as_deref());
        (attached.unwrap_or_default(), in_use.unwrap_or_default())
    }
    old.uid() == new.uid()
        && is_ready_node(old) == is_ready_node(new)
        && has_spoken(old) == has_spoken(new)
        && is_managed(old) == is_managed(new)
        && taints(old) == taints(new)
        && volumes(old) == volumes(new)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn attach_detach_controller_queues_both_nodes_when_a_pod_is_recreated_on_another_node() {
        let pod = |uid: &str, node: &str, phase: &str| -> Arc<Pod> {
            let volume = json!({"name": "v", "persistentVolumeClaim": {"claimName": "c"}});
            let pod = json!({"metadata": {"uid": uid}, "status": {"phase": phase},
                "spec": {"containers": [], "nodeName": node, "volumes": [volume]}});
            Arc::new(serde_json::from_value(pod).expect("a pod"))
        };
        let first = pod("1", "a", "Pending");
        for (new, expect) in
            [(pod("1", "a", "Running"), ""), (pod("1", "a", "Failed"), "a a"), (pod("2", "b", "Pending"), "a b")]
        {
            let old = Some(first.clone());
            let change = Change::Applied { old, new };
            assert_eq!(affected_nodes(&change).join(" "), expect);
        }
        assert_eq!(affected_nodes(&Change::Deleted(first)), ["a"]);
    }
}
