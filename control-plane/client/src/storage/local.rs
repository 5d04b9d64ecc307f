//! What the API says about the built-in local volumes: which node has one, and what agents report on their Node.

use k8s_openapi::api::core::v1::{Node, PersistentVolume};

use super::annotation;
use crate::ObjectKey;

/// The driver that every node has built in.
pub const DRIVER: &str = "local.xebec.io";
/// The label by which a volume names its node.
pub const HOSTNAME: &str = "kubernetes.io/hostname";
/// On a Node: how many bytes new volumes may take.
pub const CAPACITY: &str = "local.xebec.io/room";
/// On a Node: the volumes that a pod has had, as `HANDLE=NAMESPACE/CLAIM`, joined by commas.
pub const USED: &str = "local.xebec.io/used-volumes";
/// On a Node: the deleted volumes that it keeps, as `NAMESPACE/CLAIM/UID=UNTIL`, joined by commas.
pub const KEPT: &str = "local.xebec.io/kept-volumes";
/// On a PersistentVolume or its StorageClass: how long a node keeps a deleted volume.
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

/// Whether the node has that volume, and a pod has had it.
pub fn has_used(node: &Node, handle: &str) -> bool {
    entries(node, USED).any(|(known, _)| known == handle)
}

/// Until when the node keeps the deleted volume of the claim with that UID, in RFC 3339.
pub fn kept_until<'a>(node: &'a Node, uid: &str) -> Option<&'a str> {
    let found = entries(node, KEPT).filter(|(claim, _)| claim.rsplit('/').next() == Some(uid));
    found.map(|(_, until)| until).max()
}

/// The claims whose deleted volumes the node keeps.
pub fn kept_claims(node: &Node) -> impl Iterator<Item = ObjectKey> {
    entries(node, KEPT).filter_map(|(claim, _)| {
        let mut parts = claim.split('/');
        Some(ObjectKey::new(parts.next()?, parts.next()?))
    })
}
