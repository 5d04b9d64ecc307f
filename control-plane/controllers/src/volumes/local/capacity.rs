//! Publishes one CSIStorageCapacity object for each node and StorageClass, from which the scheduler learns where a claim fits.
//!
//! Agents report their free capacity in an annotation on their Node. The reconciliation of a node also detects local volumes on it that are
//! no longer needed.

use std::sync::Arc;

use api_client::storage::local::CAPACITY;
use api_client::{Client, DeleteOptions, Informer, ObjectKey, is_already_exists, is_not_found};
use dyn_async::dyn_async;
use k8s_openapi::api::core::v1::{Node, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::{CSIStorageCapacity, StorageClass};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};
use sha2::{Digest, Sha256};

use super::orphaned::Orphaned;
use super::{HOSTNAME, NAME, unused};
use crate::context::{Context, Controller, Queue, enqueue_on_change};
use crate::error::Outcome;
use crate::support::Meta;
use crate::volumes::provision::size;

const NAMESPACE: &str = "kube-system";
/// The label that names the driver of a CSIStorageCapacity, as external-provisioner sets it.
const DRIVER_LABEL: &str = "csi.storage.k8s.io/drivername";
/// The name of the informer index that finds the CSIStorageCapacity objects of local volumes by their node's host name.
const BY_HOST: &str = "local volumes by host name";

/// Starts the controller that publishes the CSIStorageCapacity objects for local volumes. Its queue holds the keys of nodes.
pub(crate) fn start(context: &Context, queue: &Queue) -> Arc<dyn Controller> {
    let nodes = context.informer::<Node>();
    let classes = context.informer::<StorageClass>();
    let capacities = context.informer::<CSIStorageCapacity>();
    capacities.add_index(BY_HOST, |capacity| {
        let ours = capacity.labels().get(DRIVER_LABEL).map(String::as_str) == Some(NAME);
        host(capacity).filter(|_| ours).into_iter().collect()
    });
    enqueue_on_change(&nodes, queue);
    let (keys, all) = (queue.clone(), nodes.clone());
    classes.on_change(move |change| {
        if change.object().provisioner == NAME {
            let nodes = all.list().into_iter();
            nodes.for_each(|node| keys.add(ObjectKey::of(node.as_ref())));
        }
    });
    let keys = queue.clone();
    capacities.on_change(move |change| {
        if let Some(host) = host(change.object()) {
            keys.add(ObjectKey::new("", host));
        }
    });
    Arc::new(Capacity {
        client: context.client.clone(),
        nodes,
        classes,
        capacities,
        claims: context.informer::<PersistentVolumeClaim>(),
        orphaned: Orphaned::new(context, queue),
    })
}

struct Capacity {
    client: Client,
    nodes: Informer<Node>,
    classes: Informer<StorageClass>,
    capacities: Informer<CSIStorageCapacity>,
    claims: Informer<PersistentVolumeClaim>,
    orphaned: Orphaned,
}

#[dyn_async]
impl Controller for Capacity {
    async fn reconcile(&self, key: &ObjectKey) -> Outcome {
        let node = self.nodes.get(key);
        self.orphaned.warn(key, node.as_ref());
        let wanted = node.as_ref().map(|node| self.wanted(node));
        let wanted = wanted.unwrap_or_default();
        let there = self.capacities.by_index(BY_HOST, &key.name);
        for capacity in &there {
            if !wanted.iter().any(|wanted| wanted.name() == capacity.name()) {
                let (namespace, name) = (Some(capacity.namespace()), capacity.name());
                let options = DeleteOptions::default();
                let deleted = self.client.delete::<CSIStorageCapacity>(namespace, name, &options);
                tolerate(deleted.await, is_not_found)?;
            }
        }
        for wanted in wanted {
            match there.iter().find(|there| there.name() == wanted.name()) {
                Some(there) if there.capacity == wanted.capacity => {}
                Some(there) => {
                    let mut changed = there.as_ref().clone();
                    changed.capacity = wanted.capacity;
                    tolerate(self.client.update(&changed).await, is_not_found)?;
                }
                None => {
                    let created = self.client.create(Some(NAMESPACE), &wanted).await;
                    tolerate(created, is_already_exists)?;
                }
            }
        }
        match node {
            Some(node) => unused::clear(&self.client, &node, &self.claims).await,
            None => Ok(()),
        }
    }
}

impl Capacity {
    fn wanted(&self, node: &Node) -> Vec<CSIStorageCapacity> {
        let classes = self.classes.list().into_iter();
        let ours = classes.filter(|class| class.provisioner == NAME && !class.is_deleting());
        ours.filter_map(|class| capacity(node, &class)).collect()
    }
}

fn tolerate<T>(result: Result<T, api_machinery::Status>, is_fine: fn(&api_machinery::Status) -> bool) -> Outcome {
    match result {
        Err(status) if !is_fine(&status) => Err(status.into()),
        _ => Ok(()),
    }
}

/// Returns the bytes available for new volumes on the node, or `None` if its agent creates no volumes.
pub(super) fn free_bytes(node: &Node) -> Option<u64> {
    node.annotation(CAPACITY)?.parse().ok()
}

fn host(capacity: &CSIStorageCapacity) -> Option<String> {
    let labels = capacity.node_topology.as_ref()?.match_labels.as_ref()?;
    labels.get(HOSTNAME).cloned()
}

fn capacity(node: &Node, class: &StorageClass) -> Option<CSIStorageCapacity> {
    let free_bytes = i64::try_from(free_bytes(node)?).ok()?;
    let own = hex::encode(Sha256::digest(format!("{}/{}", class.name(), node.name())));
    let host = (HOSTNAME.to_owned(), node.name().to_owned());
    Some(CSIStorageCapacity {
        metadata: ObjectMeta {
            name: Some(format!("csisc-{}", &own[..16])),
            namespace: Some(NAMESPACE.into()),
            labels: Some([(DRIVER_LABEL.to_owned(), NAME.to_owned())].into()),
            ..ObjectMeta::default()
        },
        storage_class_name: class.name().into(),
        capacity: Some(size(free_bytes)),
        node_topology: Some(LabelSelector { match_labels: Some([host].into()), ..LabelSelector::default() }),
        maximum_volume_size: None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_node_has_a_storage_capacity_only_if_its_agent_reports_one() {
        let check = |annotations: serde_json::Value, expect: Option<&str>| {
            let node = json!({"metadata": {"name": "n", "annotations": annotations}});
            let node = serde_json::from_value(node).expect("a node");
            let class = json!({"metadata": {"name": "local"}, "provisioner": NAME});
            let class = serde_json::from_value(class).expect("a class");
            let found = capacity(&node, &class);
            let amount = found.as_ref().and_then(|c| c.capacity.as_ref());
            assert_eq!(amount.map(|amount| amount.0.as_str()), expect);
            assert_eq!(found.as_ref().and_then(host).as_deref(), expect.map(|_| "n"));
        };
        check(json!({CAPACITY: "3221225472"}), Some("3Gi"));
        check(json!({CAPACITY: "0"}), Some("0"));
        check(json!({CAPACITY: "much"}), None);
        check(json!({}), None);
    }
}
