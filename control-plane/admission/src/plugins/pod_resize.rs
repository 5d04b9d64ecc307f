//! PodResizeValidator: a pod does not grow beyond what its node has.
//!
//! Upstream: `plugin/pkg/admission/podresize`.

use std::sync::Arc;

use api_client::ObjectReader;
use api_machinery::{ObjectExt, Quantity, Status, StatusCause, go_quote};
use component_helpers::resource::{Options, ResourceList, pod_requests, quantities};
use dyn_async::dyn_async;
use serde_json::Value;

use super::forbid;
use crate::interfaces::{Admission, Attributes, Operation};

pub(super) struct PodResizeValidator {
    pub(super) reader: Arc<dyn ObjectReader>,
}

#[dyn_async]
impl Admission for PodResizeValidator {
    fn name(&self) -> &'static str {
        "PodResizeValidator"
    }

    fn handles(&self, attributes: &Attributes) -> bool {
        attributes.is("", "pods/resize") && attributes.operation == Operation::Update
    }

    async fn validate(&self, attributes: &Attributes) -> Result<(), Status> {
        let (Some(pod), Some(old)) = (&attributes.object, &attributes.old) else {
            return Ok(());
        };
        let name = pod.text(&["spec", "nodeName"]);
        if name.is_empty() || pod.generation() == old.generation() {
            return Ok(());
        }
        let quoted = go_quote(name);
        let Some(node) = self.reader.get("", "nodes", "", name) else {
            return Err(forbid(attributes, format!("node {quoted} not found")));
        };
        let refuse = |cause: &'static str, reason: String| {
            let cause = StatusCause { cause_type: cause.into(), message: String::new(), field: String::new() };
            Err(forbid(attributes, reason).with_cause(cause))
        };
        let system = node.text(&["metadata", "labels", "kubernetes.io/os"]);
        if !matches!(system, "" | "linux") {
            let system = go_quote(system);
            let reason = format!("pod resize is only supported on linux nodes, node {quoted} is {system}");
            return refuse("UnsupportedPlatform", reason);
        }
        match insufficient_resources(pod, &node) {
            Some(reason) => refuse("NodeCapacity", reason),
            None => Ok(()),
        }
    }
}

/// A function that converts a quantity to the unit in which an error message shows it: millicores for CPU, and bytes for memory.
type Unit = fn(Quantity) -> i64;

/// Returns an error message if the pod requests more CPU or memory than its node's allocatable resources.
fn insufficient_resources(pod: &Value, node: &Value) -> Option<String> {
    let (asked, there) = (pod_requests(pod, Options::default()), quantities(node.field(&["status", "allocatable"])));
    let units: [(&str, Unit); 2] = [("cpu", Quantity::milli_value), ("memory", Quantity::value)];
    let of = |list: &ResourceList, name: &str| list.get(name).copied().unwrap_or(Quantity::ZERO);
    let lacking = units.iter().filter_map(|(name, unit)| {
        let (asked, there) = (of(&asked, name), of(&there, name));
        (asked > there).then(|| format!("{name}, requested: {}, allocatable: {}", unit(asked), unit(there)))
    });
    let lacking: Vec<String> = lacking.collect();
    (!lacking.is_empty()).then(|| format!("node didn't have enough allocatable resources: {}", lacking.join("; ")))
}
