//! Removes everything from the objects of a saved cluster state that ties them to the machines and servers of their original cluster. It
//! does no I/O.

use api_client::storage::{BIND_COMPLETED, PROVISIONED_BY};
use api_machinery::ObjectExt;
use api_server::Entry;
use serde_json::{Value, json};

use crate::{real_node, simulation};

/// The storage keys of the objects in a saved cluster state that refer to the original cluster's API server. The test cluster's API server
/// creates them again.
const OF_THE_API_SERVER: [&str; 3] = [
    "/registry/services/endpoints/default/kubernetes",
    "/registry/configmaps/kube-public/cluster-info",
    "/registry/configmaps/kube-system/kubeadm-config",
];
const NODES: &str = "/registry/minions/";

/// Removes admission webhooks and aggregated APIs, and returns a note that lists them. Their servers do not run in the test cluster, so
/// they would block writes and the deletion of namespaces.
pub(super) fn remove_extensions(objects: &mut Vec<Entry>) -> Option<String> {
    let mut names = Vec::new();
    for prefix in super::WEBHOOKS.into_iter().chain(["/registry/apiregistration.k8s.io/apiservices/"]) {
        edit(objects, prefix, |object| {
            let has_server = object["webhooks"].is_array() || object["spec"]["service"].is_object();
            names.extend(has_server.then(|| object.name().to_owned()));
            !has_server
        });
    }
    // The API server may call loopback, where the original's webhook listens if this is one of its masters.
    edit(objects, "/registry/apiextensions.k8s.io/customresourcedefinitions/", |crd| {
        if let Some(url) = crd.pointer_mut("/spec/conversion/webhook/clientConfig/url") {
            *url = "https://webhook-of-the-original.invalid/".into();
        }
        true
    });
    (!names.is_empty())
        .then(|| format!("the snapshot's admission webhooks and aggregated APIs are left out: {}", names.join(", ")))
}

/// Removes the references to the original cluster's machines from the objects that a test cluster is started with. The Nodes are turned
/// into simulated nodes, or are removed if the test cluster has a real node.
pub(super) fn from_machines(objects: &mut Vec<Entry>, has_real_node: bool) {
    objects.retain(|entry| OF_THE_API_SERVER.iter().all(|key| entry.key != *key));
    edit(objects, "/registry/endpointslices/default/", |slice| {
        slice.label("kubernetes.io/service-name") != Some("kubernetes")
    });
    // The former key has signed these tokens. The controller issues new ones.
    edit(objects, "/registry/secrets/", |secret| {
        if secret["type"] == "kubernetes.io/service-account-token" {
            remove(secret, "/data", "token");
        }
        true
    });
    if has_real_node {
        return for_real_node(objects);
    }
    edit(objects, NODES, |node| {
        remove(node, "/status", "addresses");
        remove(node, "/metadata/annotations", "xebec.io/network-addresses");
        node["metadata"]["labels"][simulation::LABEL] = "true".into();
        true
    });
}

/// Adapts the saved objects to a test cluster with a real (not simulated) node. That node is a new machine on which no container runs yet,
/// so the saved Nodes are removed and unfinished pods are reset to Pending or removed.
fn for_real_node(objects: &mut Vec<Entry>) {
    unbind_local_volumes(objects);
    for prefix in [NODES, "/registry/csinodes/", "/registry/leases/kube-node-lease/"] {
        edit(objects, prefix, |_| false);
    }
    edit(objects, "/registry/pods/", |pod| {
        if simulation::has_ended(pod) || pod["spec"]["nodeName"].is_null() {
            return true;
        }
        pod["status"] = json!({"phase": "Pending", "qosClass": pod.text(&["status", "qosClass"])});
        pod["spec"]["nodeName"] == real_node::NAME
    });
}

/// Removes the local PersistentVolumes from `objects` and unbinds their claims, because the volumes' data was on a node of the cluster that
/// the objects came from. The claims then get new, empty volumes.
fn unbind_local_volumes(objects: &mut Vec<Entry>) {
    let mut lost = Vec::new();
    edit(objects, "/registry/persistentvolumes/", |volume| {
        let is_lost = volume.text(&["metadata", "annotations", PROVISIONED_BY]) == super::LOCAL_DRIVER;
        lost.extend(is_lost.then(|| json!(volume.name())));
        !is_lost
    });
    edit(objects, "/registry/persistentvolumeclaims/", |claim| {
        if lost.contains(&claim["spec"]["volumeName"]) {
            remove(claim, "/spec", "volumeName");
            remove(claim, "/metadata/annotations", BIND_COMPLETED);
            claim["status"] = json!({"phase": "Pending"});
        }
        true
    });
}

/// Lets `keep` change each object below `prefix`, and removes those for which it returns false.
fn edit(objects: &mut Vec<Entry>, prefix: &str, mut keep: impl FnMut(&mut Value) -> bool) {
    objects.retain_mut(|entry| {
        if !entry.key.starts_with(prefix.as_bytes()) {
            return true;
        }
        let Ok(mut object @ Value::Object(_)) = serde_json::from_slice(&entry.value) else {
            return true;
        };
        let is_kept = keep(&mut object);
        entry.value = object.to_string().into();
        is_kept
    });
}

fn remove(object: &mut Value, parent: &str, field: &str) {
    if let Some(parent) = object.pointer_mut(parent).and_then(Value::as_object_mut) {
        parent.shift_remove(field);
    }
}
