//! PodTopologyLabels: when a pod is assigned to a node, copies the node's zone and region labels to the pod, so that the pod can read them
//! itself.
//!
//! Upstream: `plugin/pkg/admission/podtopologylabels`.

use std::sync::Arc;

use api_client::ObjectReader;
use api_machinery::{ObjectExt, Status};
use dyn_async::dyn_async;
use features::Gate;

use crate::interfaces::{Admission, Attributes, Operation};

const LABELS: [&str; 2] = ["topology.kubernetes.io/zone", "topology.kubernetes.io/region"];

pub(super) struct PodTopologyLabels {
    pub(super) reader: Arc<dyn ObjectReader>,
}

#[dyn_async]
impl Admission for PodTopologyLabels {
    fn name(&self) -> &'static str {
        "PodTopologyLabels"
    }

    fn handles(&self, attributes: &Attributes) -> bool {
        attributes.operation == Operation::Create
            && (attributes.is("", "pods") || attributes.is("", "pods/binding"))
            && attributes.features.enabled(Gate::PodTopologyLabelsAdmission)
    }

    async fn admit(&self, attributes: &mut Attributes) -> Result<(), Status> {
        // The pod takes over the labels of its binding.
        let node_name: &[&str] = match attributes.subresource.as_str() {
            "binding" => &["target", "name"],
            _ => &["spec", "nodeName"],
        };
        let Some(object) = &mut attributes.object else {
            return Ok(());
        };
        let name = object.text(node_name);
        let Some(node) = self.reader.get("", "nodes", "", name).filter(|_| !name.is_empty()) else {
            return Ok(());
        };
        for label in LABELS {
            if let Some(value) = node.field(&["metadata", "labels", label]) {
                object["metadata"]["labels"][label] = value.clone();
            }
        }
        Ok(())
    }
}
