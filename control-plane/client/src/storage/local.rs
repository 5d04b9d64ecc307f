//! Reads the built-in local volumes from API objects: the node of a PersistentVolume, and the annotations in which agents report capacity
//! and volumes on their Node.

use k8s_openapi::api::core::v1::{Node, PersistentVolume};

use super::annotation;
use crate::ObjectKey;

/// The name of the driver for local volumes, which is built into every node agent.
pub const DRIVER: &str = "local.xebec.io";
/// The node label that a local volume's node affinity uses to select the volume's node.
pub const HOSTNAME: &str = "kubernetes.io/hostname";
/// A Node annotation with the number of bytes that are available on the node for new local volumes.
pub const CAPACITY: &str = "local.xebec.io/room";
/// A Node annotation that lists the node's local volumes that have been used by any pod, as comma-separated `HANDLE=NAMESPACE/CLAIM`.
pub const USED: &str = "local.xebec.io/used-volumes";
/// A Node annotation that lists the deleted volumes that the node keeps, as comma-separated `NAMESPACE/CLAIM/UID=UNTIL`.
pub const KEPT: &str = "local.xebec.io/kept-volumes";
/// An annotation on a PersistentVolume or its StorageClass that sets how long a node keeps a deleted volume.
pub const KEEP_DELETED: &str = "local.xebec.io/keep-deleted";

/// The node that has the volume, if it is a local one.
pub fn node_of(volume: &PersistentVolume) -> Option<&str> {
    let spec = volume.spec.as_ref()?;
    spec.csi.as_ref().filter(|csi| csi.driver == DRIVER)?;
    let required = spec.node_affinity.as_ref()?.required.as_ref()?;
    let terms = required.node_selector_terms.iter();
    let mut all = terms.flat_map(|term| term.match_expressions.iter().flatten());
    let hostname = all.find(|expression| expression.key == HOSTNAME)?;
    hostname.values.as_ref()?.first().map(String::as_str)
}

fn entries<'a>(node: &'a Node, name: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
    let all = annotation(&node.metadata, name).unwrap_or_default();
    all.split(',').filter_map(|entry| entry.split_once('='))
}

/// Returns whether the Node reports that it has the local volume with the CSI handle `handle`, and that a pod has used that volume.
pub fn has_used(node: &Node, handle: &str) -> bool {
    entries(node, USED).any(|(known, _)| known == handle)
}

/// Returns the time, in RFC 3339, until which the node keeps the deleted volume of the claim with this UID.
pub fn kept_until<'a>(node: &'a Node, uid: &str) -> Option<&'a str> {
    let found = entries(node, KEPT).filter(|(claim, _)| claim.rsplit('/').next() == Some(uid));
    found.map(|(_, until)| until).max()
}

/// Returns the keys of the claims whose volumes were deleted, but whose data the node still retains.
pub fn kept_claims(node: &Node) -> impl Iterator<Item = ObjectKey> {
    entries(node, KEPT).filter_map(|(claim, _)| {
        let mut parts = claim.split('/');
        Some(ObjectKey::new(parts.next()?, parts.next()?))
    })
}
