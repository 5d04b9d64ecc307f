//! The keys under which the node's offline store saves the API objects that a pod needs in order to start without a master.

use k8s_openapi::api::core::v1::Pod;
use node_core::objects::references;
use node_core::spec;
use node_offline::{Store, TRUST_BUNDLES};

/// The key under which the node's offline store saves the Node's labels. The node affinity of PersistentVolumes is checked against them.
pub(super) const NODE_LABELS: &str = "node-labels";
/// The prefix of the keys under which the node's offline store saves pods. The pod's uid follows the prefix.
pub(super) const PODS: &str = "pods/";

/// Returns the paths of the objects without which the pod cannot start. The path of a PersistentVolume is known only once its claim is
/// stored.
pub(super) fn needed_by(pod: &Pod, store: &Store) -> Vec<String> {
    let (found, namespace) = (references(pod), spec::namespace(pod));
    let path = |resource, name| format!("/api/v1/namespaces/{namespace}/{resource}/{name}");
    let mut keys = Vec::new();
    keys.extend(found.config_maps.iter().map(|name| path("configmaps", name)));
    keys.extend(found.secrets.iter().map(|name| path("secrets", name)));
    for name in &found.claims {
        let key = path("persistentvolumeclaims", name);
        let claim = store.get(&key).unwrap_or_default();
        let volume = claim["spec"]["volumeName"].as_str();
        keys.extend(volume.map(|name| format!("/api/v1/persistentvolumes/{name}")));
        keys.push(key);
    }
    keys.extend(found.has_trust_bundles.then(|| TRUST_BUNDLES.to_owned()));
    let class = pod.spec.as_ref().and_then(|spec| spec.runtime_class_name.as_ref());
    keys.extend(class.map(|name| format!("/apis/node.k8s.io/v1/runtimeclasses/{name}")));
    keys
}
