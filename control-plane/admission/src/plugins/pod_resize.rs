//! PodResizeValidator: a pod does not grow beyond what its node has.
//!
//! Upstream: `plugin/pkg/admission/podresize`.

use std::sync::Arc;

use api_client::ObjectReader;
use api_machinery::{ObjectExt, Quantity, Status, StatusCause, go_quote};
use component_helpers::resource::{Options, ResourceList, pod_requests, quantities};
use dyn_async::dyn_async;
use features::KubernetesVersion;
use serde_json::Value;

use super::forbid;
use crate::interfaces::{Admission, Attributes, Operation};

/// The feature that a node declares if it can resize a volume in memory.
const RESIZES_VOLUMES: &str = "InPlacePodVerticalScalingMemoryBackedVolumes";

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
        let is_declared = node.list(&["status", "declaredFeatures"]).iter().any(|name| name == RESIZES_VOLUMES);
        if !is_declared && pod["spec"]["volumes"] != old["spec"]["volumes"] {
            let reason =
                format!("pod update requires features {RESIZES_VOLUMES} which are not available on node {quoted}");
            return Err(forbid(attributes, reason));
        }
        // A pod that is larger than its node may still change its limits and volumes.
        let asks_for_the_same = attributes.features.since(KubernetesVersion::V1_38) && requests(pod).eq(requests(old));
        match insufficient_resources(pod, &node).filter(|_| !asks_for_the_same) {
            Some(reason) => refuse("NodeCapacity", reason),
            None => Ok(()),
        }
    }
}

/// Returns the requests of the pod as a whole, and of each of its containers.
fn requests(pod: &Value) -> impl Iterator<Item = ResourceList> {
    let containers = ["initContainers", "containers"].into_iter().flat_map(|list| pod.list(&["spec", list]));
    containers.chain([&pod["spec"]]).map(|holder| quantities(holder.field(&["resources", "requests"])))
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

#[cfg(test)]
mod tests {
    use api_client::fake::Objects;
    use features::Features;
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn volume_is_resized_only_on_a_node_that_declares_it() {
        let objects = Arc::new(Objects::default());
        let pod = |size: u8| json!({"metadata": {"generation": size}, "spec": {"nodeName": "n", "volumes": [{"emptyDir": {"sizeLimit": size}}]}});
        for (declared, is_allowed) in [(json!([]), false), (json!([RESIZES_VOLUMES]), true)] {
            objects.put("", "nodes", json!({"metadata": {"name": "n"}, "status": {"declaredFeatures": declared}}));
            let resize = Attributes { object: Some(pod(2)), old: Some(pod(1).into()), ..Attributes::default() };
            assert_eq!(PodResizeValidator { reader: objects.clone() }.validate(&resize).await.is_ok(), is_allowed);
        }
    }

    #[tokio::test]
    async fn pod_that_exceeds_its_node_may_change_its_limits_since_1_38() {
        let objects = Arc::new(Objects::default());
        objects.put("", "nodes", json!({"metadata": {"name": "n"}, "status": {"allocatable": {"cpu": "1"}}}));
        let pod = |generation: u8, request: &str, limit: &str| {
            let resources = json!({"requests": {"cpu": request}, "limits": {"cpu": limit}});
            json!({"metadata": {"generation": generation}, "spec": {"nodeName": "n", "containers": [{"resources": resources}]}})
        };
        for (version, request, is_allowed) in [
            (KubernetesVersion::V1_37, "2", false),
            (KubernetesVersion::V1_38, "2", true),
            (KubernetesVersion::V1_38, "3", false),
        ] {
            let (object, old) = (Some(pod(2, request, "5")), Some(pod(1, "2", "4").into()));
            let resize = Attributes { object, old, features: Features::of(version), ..Attributes::default() };
            let outcome = PodResizeValidator { reader: objects.clone() }.validate(&resize).await;
            assert_eq!(outcome.is_ok(), is_allowed, "{version} {request}");
        }
    }
}
