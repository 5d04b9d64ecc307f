//! Publishes this node's CSI drivers. They are listed in the node's CSINode object. The Node object gets each driver's topology labels, and
//! the id by which each driver knows the node.
//!
//! Upstream: `pkg/volume/csi/nodeinfomanager`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use health::Backoff;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::storage::v1::{CSINode, CSINodeDriver, CSINodeSpec, VolumeNodeResources};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use kube::Api;
use kube::api::{DeleteParams, Patch, PatchParams, PostParams};
use node_core::api;
use node_runtime::cri::describe;
use serde_json::json;
use tokio::sync::{Mutex, watch};
use tokio_util::sync::CancellationToken;
use tonic::Status;

use crate::driver::{Context, Drivers, NodeInfo};

/// The annotation with each driver's id for the node, as JSON, for clients that do not read CSINodes.
const NODE_IDS: &str = "csi.volume.kubernetes.io/nodeid";
/// The number of attempts for a write that conflicts with other writers.
const TRIES: u32 = 5;
/// The initial backoff after a failed write to the API; it doubles up to `LAST_RETRY`.
const FIRST_RETRY: Duration = Duration::from_millis(500);
const LAST_RETRY: Duration = Duration::from_secs(60);

/// Why a driver's node info cannot be published, in the kubelet's words.
#[derive(Debug, thiserror::Error)]
pub(super) enum NodeInfoError {
    #[error("{}", api::message(.0))]
    Api(#[source] Box<kube::Error>),
    #[error("{}", describe(.0))]
    GetInfo(#[source] Box<Status>),
    #[error("error adding CSI driver node info: driverNodeID must not be empty")]
    NoNodeId,
    #[error(
        "detected topology value collision: driver reported \"{key}\":\"{reported}\" but existing label is \"{key}\":\"{existing}\""
    )]
    TopologyCollision { key: String, reported: String, existing: String },
    #[error("error updating {kind} object with CSI driver node info: {source}")]
    Update { kind: &'static str, source: Box<NodeInfoError> },
}

impl From<kube::Error> for NodeInfoError {
    fn from(error: kube::Error) -> Self {
        Self::Api(Box::new(error))
    }
}

/// Writes this node's CSINode, and the drivers' labels and annotation on its Node.
pub struct CsiNode {
    client: kube::Client,
    node: watch::Receiver<Arc<Node>>,
    lock: Mutex<()>,
}

impl CsiNode {
    pub fn new(client: kube::Client, node: watch::Receiver<Arc<Node>>) -> CsiNode {
        CsiNode { client, node, lock: Mutex::default() }
    }

    /// Creates the CSINode and lists in it the drivers that are built into the agent, since those do not register as plugins.
    pub(crate) async fn begin(&self, drivers: &Drivers, stop: CancellationToken) {
        let mut backoff = Backoff::new(FIRST_RETRY, LAST_RETRY);
        while let Err(error) = self.initialize(drivers).await {
            tracing::info!(%error, "failed to initialize CSINode; retrying");
            tokio::select! {
                () = tokio::time::sleep(backoff.next_delay()) => {}
                () = stop.cancelled() => return,
            }
        }
        stop.cancelled().await;
    }

    async fn initialize(&self, drivers: &Drivers) -> Result<(), NodeInfoError> {
        self.change(|_| {}).await?;
        let all = drivers.watch().borrow().clone();
        for (name, driver) in all {
            let info = driver.info().await.map_err(|e| NodeInfoError::GetInfo(e.into()))?;
            // Some have no part in where volumes are.
            if !info.node_id.is_empty() {
                self.install(&name, &info).await?;
            }
        }
        Ok(())
    }

    /// Waits until this node's Node object has been read from the API. The wait is needed because the agent starts pods before any master
    /// has responded.
    pub(super) async fn node_is_known(&self) {
        let mut node = self.node.clone();
        let _ = node.wait_for(|node| node.metadata.uid.is_some()).await;
    }

    /// Adds a driver to the CSINode and to the Node's labels and annotation, or updates it there.
    pub(super) async fn install(&self, driver: &str, info: &NodeInfo) -> Result<(), NodeInfoError> {
        if info.node_id.is_empty() {
            return Err(NodeInfoError::NoNodeId);
        }
        let labelled = self.label(driver, Some(info)).await;
        labelled.map_err(|e| NodeInfoError::Update { kind: "Node", source: e.into() })?;
        let updated = self.change(|drivers| set(drivers, driver, info)).await;
        updated.map_err(|e| NodeInfoError::Update { kind: "CSINode", source: e.into() })
    }

    /// Removes a driver that is no longer on this node.
    pub(super) async fn uninstall(&self, driver: &str) -> Result<(), NodeInfoError> {
        self.change(|drivers| drivers.retain(|d| d.name != driver)).await?;
        self.label(driver, None).await
    }

    /// Applies `change` to the list of drivers in this node's CSINode. The CSINode is created if it does not exist.
    async fn change(&self, change: impl Fn(&mut Vec<CSINodeDriver>)) -> Result<(), NodeInfoError> {
        let _guard = self.lock.lock().await;
        for _ in 1..TRIES {
            match self.try_change(&change).await {
                Err(error) if api::is_conflict(&error) => {}
                result => return Ok(result?),
            }
        }
        Ok(self.try_change(&change).await?)
    }

    async fn try_change(&self, change: &impl Fn(&mut Vec<CSINodeDriver>)) -> Result<(), kube::Error> {
        let nodes: Api<CSINode> = Api::all(self.client.clone());
        let owner = self.node.borrow().metadata.clone();
        let name = owner.name.clone().unwrap_or_default();
        let mut found = nodes.get_opt(&name).await?;
        if found.as_ref().is_some_and(|node| !is_owned(node, &owner)) {
            // It is about another node that had this name.
            nodes.delete(&name, &DeleteParams::default()).await?;
            found = None;
        }
        let Some(mut node) = found else {
            let mut drivers = Vec::new();
            change(&mut drivers);
            let node = CSINode {
                status: None,
                metadata: ObjectMeta {
                    name: Some(name.clone()),
                    owner_references: Some(vec![OwnerReference {
                        api_version: "v1".into(),
                        kind: "Node".into(),
                        name,
                        uid: owner.uid.unwrap_or_default(),
                        ..OwnerReference::default()
                    }]),
                    ..ObjectMeta::default()
                },
                spec: CSINodeSpec { drivers },
            };
            nodes.create(&PostParams::default(), &node).await?;
            return Ok(());
        };
        let before = node.spec.drivers.clone();
        change(&mut node.spec.drivers);
        if node.spec.drivers != before {
            nodes.replace(&name, &PostParams::default(), &node).await?;
        }
        Ok(())
    }

    /// Updates the Node object with the CSI driver's topology labels and the driver's ID for this node. If `info` is `None`, the driver is
    /// gone and its ID is removed. As in the kubelet, the labels are then kept, because volumes may still be on this node.
    async fn label(&self, driver: &str, info: Option<&NodeInfo>) -> Result<(), NodeInfoError> {
        let _guard = self.lock.lock().await;
        let nodes: Api<Node> = Api::all(self.client.clone());
        let name = self.node.borrow().metadata.name.clone().unwrap_or_default();
        let metadata = nodes.get(&name).await?.metadata;
        let labels = metadata.labels.unwrap_or_default();
        let desired = info.map(|info| info.topology.clone()).unwrap_or_default();
        check_labels(&labels, &desired)?;
        let annotation = metadata.annotations.unwrap_or_default();
        let annotation = annotation.get(NODE_IDS).cloned();
        let mut ids: BTreeMap<String, String> = match &annotation {
            Some(text) => serde_json::from_str(text).unwrap_or_default(),
            None => BTreeMap::new(),
        };
        match info {
            Some(info) => ids.insert(driver.into(), info.node_id.clone()),
            None => ids.remove(driver),
        };
        let ids = (!ids.is_empty()).then(|| json!(ids).to_string());
        let has_labels = desired.iter().all(|(key, value)| labels.get(key) == Some(value));
        if has_labels && ids == annotation {
            return Ok(());
        }
        let patch = json!({"metadata": {"labels": desired, "annotations": {NODE_IDS: ids}}});
        let (parameters, patch) = (PatchParams::default(), Patch::Merge(patch));
        nodes.patch(&name, &parameters, &patch).await?;
        Ok(())
    }
}

fn is_owned(node: &CSINode, owner: &ObjectMeta) -> bool {
    let mut owners = node.metadata.owner_references.iter().flatten();
    owners.any(|o| o.kind == "Node" && Some(&o.uid) == owner.uid.as_ref())
}

/// Returns an error if a driver's topology labels conflict with the node's existing labels, since drivers must agree on the topology.
fn check_labels(labels: &Context, desired: &Context) -> Result<(), NodeInfoError> {
    let collision = desired.iter().find_map(|(key, value)| {
        let now = labels.get(key).filter(|now| *now != value)?;
        Some(NodeInfoError::TopologyCollision { key: key.clone(), reported: value.clone(), existing: now.clone() })
    });
    collision.map_or(Ok(()), Err)
}

/// Adds the driver to the CSINode's list or updates it. An entry that is already up to date keeps its position.
fn set(drivers: &mut Vec<CSINodeDriver>, name: &str, info: &NodeInfo) {
    let keys: Vec<String> = info.topology.keys().cloned().collect();
    let driver = CSINodeDriver {
        name: name.into(),
        node_id: info.node_id.clone(),
        topology_keys: (!keys.is_empty()).then_some(keys),
        allocatable: info.max_volumes.map(|count| VolumeNodeResources { count: Some(count) }),
    };
    if !drivers.contains(&driver) {
        drivers.retain(|other| other.name != name);
        drivers.push(driver);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn csi_node_object_lists_each_driver_once_with_its_latest_node_info() {
        let info = |node_id: &str, max_volumes| NodeInfo {
            node_id: node_id.into(),
            max_volumes,
            topology: [("zone".into(), "a".into())].into(),
        };
        let mut drivers = Vec::new();
        set(&mut drivers, "a", &info("n", None));
        set(&mut drivers, "b", &info("n", None));
        set(&mut drivers, "a", &info("n", None));
        assert_eq!([&*drivers[0].name, &*drivers[1].name], ["a", "b"]);
        set(&mut drivers, "a", &info("n", Some(3)));
        let count = drivers[1].allocatable.as_ref().and_then(|a| a.count);
        assert_eq!((drivers.len(), &*drivers[1].name, count), (2, "a", Some(3)));
    }

    #[test]
    fn csi_topology_label_is_rejected_if_the_node_has_that_label_with_another_value() {
        let labels = |value: &str| Context::from([("zone".to_string(), value.to_string())]);
        assert!(check_labels(&labels("a"), &labels("a")).is_ok());
        assert!(check_labels(&Context::new(), &labels("a")).is_ok());
        assert!(check_labels(&labels("b"), &labels("a")).is_err());
    }
}
