//! Handles `pods/binding`, which assigns a pod to a node. A pod can be bound only once.

use admission::Operation;
use api_machinery::{
    FieldError, FieldPath, ObjectExt, ObjectMutExt, Reason, Status, Timestamp, aggregate_message, dns_subdomain_errors,
    format_time, validate_meta_create,
};
use auth::RequestInfo;
use features::{Features, KubernetesVersion};
use serde_json::{Value, json};

use crate::endpoints::body::RequestBody;
use crate::endpoints::decoding::Expected;
use crate::endpoints::{Context, Response};
use crate::handlers::preconditions::{self, Field};
use crate::handlers::verbs::UpdatePath;
use crate::handlers::{Core, admission_chain, verbs, virtual_resources};
use crate::registry::{Resource, conditions, prepare};

const EXPECTED: Expected<'static> = Expected { api_version: "v1", kind: "Binding" };

pub(super) async fn run(core: &Core, cx: &Context, resource: &Resource, body: RequestBody) -> Result<Response, Status> {
    let binding = virtual_resources::body_of(cx, &EXPECTED, &body.read().await?)?;
    if binding.name() != cx.info.name {
        return Err(Status::bad_request("name in URL does not match name in Binding object"));
    }
    assign(core, cx, resource, binding).await
}

/// Handles `POST /api/v1/namespaces/N/bindings`, the legacy route for binding a pod to a node, from before pods had subresources. The pod's
/// name is taken from the Binding in the body.
pub(crate) async fn bind(core: &Core, cx: &Context, body: RequestBody) -> Result<Response, Status> {
    let binding = virtual_resources::body_of(cx, &EXPECTED, &body.read().await?)?;
    let pods = core.registry.preferred("", "pods");
    let pods = pods.ok_or_else(Status::no_such_path)?;
    let of_pod = cx.about(RequestInfo {
        resource: pods.kind.plural.to_string(),
        subresource: "binding".into(),
        name: binding.name().to_owned(),
        ..cx.info.clone()
    });
    assign(core, &of_pod, &pods, binding).await
}

async fn assign(core: &Core, cx: &Context, resource: &Resource, mut binding: Value) -> Result<Response, Status> {
    prepare::ensure_namespace(resource, &cx.info.namespace, &mut binding)?;
    let dry_run = cx.query.dry_run("CreateOptions")?;
    let (operation, object) = (Operation::Create, Some(binding));
    let mut attributes = admission_chain::attributes(cx, resource, operation, object, None, dry_run);
    core.admit(&mut attributes).await?;
    check(attributes.object.as_ref().unwrap_or(&Value::Null), cx.features)?;
    core.validate(&attributes).await?;
    let binding = attributes.object.unwrap_or_default();
    let change = |pod: &Value| bound(resource, pod, &binding);
    let pod =
        verbs::update_object(core, cx, resource, UpdatePath::Admitted, verbs::Change::Update(&change), dry_run).await?;
    super::created(cx, &pod)
}

/// Checks the target of a binding.
///
/// # Errors
///
/// Fails if the target is not a node, or if the pod would become invalid.
fn check(binding: &Value, features: Features) -> Result<(), Status> {
    let mut errors = Vec::new();
    let target = FieldPath::root("target");
    let kind = binding.text(&["target", "kind"]);
    if !matches!(kind, "" | "Node") {
        let supported = ["<empty>", "Node"];
        errors.push(FieldError::not_supported(&target.child("kind"), kind, &supported));
    }
    match binding.text(&["target", "name"]) {
        "" => errors.push(FieldError::required(&target.child("name"), "")),
        node if errors.is_empty() && features.since(KubernetesVersion::V1_37) => {
            let invalid = |why| FieldError::invalid(&target.child("name"), node, why);
            errors.extend(dns_subdomain_errors(node).into_iter().map(invalid));
            errors.extend(copied_metadata_errors(binding));
        }
        _ => {}
    }
    if errors.is_empty() {
        Ok(())
    } else {
        // Upstream does not make these a 422.
        Err(Status::new(500, Reason::Unknown, aggregate_message(&errors)))
    }
}

/// Validates the labels and annotations that a binding adds to its pod.
fn copied_metadata_errors(binding: &Value) -> Vec<FieldError> {
    let (labels, annotations) = (binding.labels(), binding.annotations());
    if labels.is_none() && annotations.is_none() {
        return Vec::new();
    }
    let copied = json!({"metadata": {"name": "pod", "labels": labels, "annotations": annotations}});
    validate_meta_create(&copied, false, |_| Vec::new()).to_vec()
}

fn bound(resource: &Resource, pod: &Value, binding: &Value) -> Result<Value, Status> {
    let name = pod.name();
    let refuse = |why: String| Err(Status::conflict("", "pods/binding", name, why));
    preconditions::check_stored(resource, binding, pod, Field::Uid)?;
    preconditions::check_stored(resource, binding, pod, Field::ResourceVersion)?;
    if pod.is_being_deleted() {
        return refuse(format!("pod {name} is being deleted, cannot be assigned to a host"));
    }
    let node = pod.text(&["spec", "nodeName"]);
    if !node.is_empty() {
        return refuse(format!("pod {name} is already assigned to node {node:?}"));
    }
    if !pod.list(&["spec", "schedulingGates"]).is_empty() {
        return refuse(format!("pod {name} has non-empty .spec.schedulingGates"));
    }
    let mut pod = pod.clone();
    pod.set(&["spec", "nodeName"], binding.text(&["target", "name"]));
    pod.remove_field(&["status", "nominatedNodeName"]);
    for field in ["annotations", "labels"] {
        for (key, value) in binding.map(&["metadata", field]).into_iter().flatten() {
            pod.set(&["metadata", field, key], value.clone());
        }
    }
    let condition = json!({"type": "PodScheduled", "status": "True", "lastProbeTime": null});
    conditions::set(&mut pod, condition, &format_time(Timestamp::now()));
    Ok(pod)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pod_binding_needs_a_valid_node_name_and_valid_labels() {
        for (node, label, expected) in [("n", "a", ""), ("N", "a", "target.name"), ("n", "a b", "metadata.labels")] {
            let binding = json!({"metadata": {"labels": {"l": label}}, "target": {"name": node}});
            let message = check(&binding, Features::NEWEST).err().map(|status| status.message).unwrap_or_default();
            assert_eq!(message.split(':').next(), Some(expected), "{message}");
        }
    }
}
