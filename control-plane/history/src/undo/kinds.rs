//! Special handling of some kinds when a deleted object is restored. It does no I/O.

use std::collections::HashSet;

use api_machinery::{ObjectExt, ObjectMutExt, Timestamp, controller_of};
use component_helpers::is_pod_terminal;
use serde_json::Value;

use super::decision::Decision;
use crate::api::Effect;
use crate::journal::{CRDS, ENDPOINTS, Entry, NAMESPACES};
use crate::record::TOKEN_ACCOUNT;

pub(super) const PODS: (&str, &str) = ("", "pods");
pub(super) const SERVICES: (&str, &str) = ("", "services");
pub(super) const ACCOUNTS: (&str, &str) = ("", "serviceaccounts");

/// The stages in which deleted objects are restored, in order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    Container,
    /// The stage of an undo that restores ServiceAccounts, Roles and ClusterRoles. It comes before the tokens and role bindings that refer
    /// to them.
    Identity,
    /// The stage of an undo that restores the objects that pods need in order to run, and the objects that impose restrictions on pods.
    Configuration,
    /// The stage of an undo that restores ResourceQuotas and LimitRanges. It comes after the stage for Secrets and PersistentVolumeClaims,
    /// so that a namespace that was over its limits still gets them back.
    Quota,
    Workload,
    /// The stage of an undo that restores Endpoints and all kinds that no earlier stage covers. It comes after the workloads, because a
    /// workload may run an admission webhook that these kinds need.
    Rest,
}

pub(super) fn stage(entry: &Entry) -> Stage {
    match entry.change.group_resource() {
        NAMESPACES | CRDS => Stage::Container,
        ACCOUNTS | ("rbac.authorization.k8s.io", "roles" | "clusterroles") => Stage::Identity,
        ("", "resourcequotas" | "limitranges") => Stage::Quota,
        PODS | ("", "replicationcontrollers") | ("apps" | "batch", _) => Stage::Workload,
        ENDPOINTS => Stage::Rest,
        ("" | "rbac.authorization.k8s.io" | "resource.k8s.io", _)
        | ("scheduling.k8s.io", "priorityclasses")
        | ("node.k8s.io", "runtimeclasses")
        | ("networking.k8s.io", "networkpolicies") => Stage::Configuration,
        _ => Stage::Rest,
    }
}

/// Returns whether the entry is a ReplicaSet or ControllerRevision deleted with its owner. Its controller can do without it, so it never
/// blocks an undo.
pub(super) fn is_rollout_history(entry: &Entry) -> bool {
    matches!(entry.change.group_resource(), ("apps", "replicasets" | "controllerrevisions"))
        && entry.change.cascade
        && !entry.owners.is_empty()
}

/// Returns the reason why an undo should not restore a deleted object, or `None` if it should. `is_root` says that the object was deleted
/// directly, and not along with another object. An object that was owned by a pod is restored only in that case.
pub(super) fn reason_to_skip(entry: &Entry, object: &Value, is_root: bool) -> Option<&'static str> {
    let belonged_to_pod = object.owner_references().iter().any(|owner| owner.kind() == "Pod");
    match entry.change.group_resource() {
        PODS if controller_of(object).is_some() => Some("its controller replaces it"),
        PODS if is_pod_terminal(object) => Some("it had finished"),
        ("", "nodes") => Some("a node registers itself when its agent restarts"),
        _ if belonged_to_pod && !is_root => Some("it belonged to a pod"),
        _ => None,
    }
}

/// Returns whether the object is a `default` ServiceAccount exactly as its controller creates it. Such an account holds nothing that could
/// be lost.
pub(super) fn is_blank_account(entry: &Entry, content: &Value) -> bool {
    entry.change.group_resource() == ACCOUNTS
        && entry.change.name == "default"
        && *content == serde_json::json!({"metadata": {}})
}

/// Prepares a deleted pod to be restored with a new UID, because a node never restarts the containers of a UID once it has stopped them.
pub(super) fn pod(mut decision: Decision) -> Decision {
    let pod = &mut decision.body;
    let managers = pod.list(&["metadata", "managedFields"]);
    if !managers.iter().any(|manager| manager.field(&["fieldsV1", "f:spec", "f:nodeName"]).is_some()) {
        pod.remove_field(&["spec", "nodeName"]);
    }
    pod.remove_field(&["spec", "ephemeralContainers"]);
    // Admission sets these from the pod's classes, and rejects values that differ from what the classes say now.
    for field in ["priority", "preemptionPolicy", "overhead"] {
        pod.remove_field(&["spec", field]);
    }
    for field in ["/spec/affinity", "/spec/topologySpreadConstraints"] {
        if let Some(terms) = pod.pointer_mut(field) {
            remove_merged_label_keys(terms);
        }
    }
    Decision::write(Effect::Restore, decision.body).noted("it starts again, with a new UID")
}

/// Removes the label selector expressions that the API server derived from a pod's `matchLabelKeys`. Creating the pod again would add those
/// expressions a second time, and the duplicates would be rejected.
fn remove_merged_label_keys(value: &mut Value) {
    let keys = value.list(&["matchLabelKeys"]).to_vec();
    if let Some(Value::Array(expressions)) = value.pointer_mut("/labelSelector/matchExpressions") {
        expressions.retain(|one| one["operator"] != "In" || !keys.contains(&one["key"]));
    }
    match value {
        Value::Array(items) => items.iter_mut().for_each(remove_merged_label_keys),
        Value::Object(fields) => fields.values_mut().for_each(remove_merged_label_keys),
        _ => {}
    }
}

/// Extends the restore of a StatefulSet to include `status.currentRevision`. Only that field says which revision the pods below the rolling
/// update's partition run. Without it, a canary revision would roll out to all pods.
pub(super) fn stateful_set(mut decision: Decision) -> Decision {
    let revision = decision.body.field(&["status", "currentRevision"]);
    decision.marks.status =
        revision.map(|name| serde_json::json!({"replicas": 0, "currentRevision": name, "availableReplicas": 0}));
    decision
}

/// The UID of the ServiceAccount whose token the Secret holds.
pub(super) fn token_account(secret: &Value) -> Option<&str> {
    let uid = secret.text(TOKEN_ACCOUNT);
    (secret["type"] == "kubernetes.io/service-account-token" && !uid.is_empty()).then_some(uid)
}

/// Decides how to restore a Job. A finished Job is restored too, because otherwise the next apply or `helm upgrade` would create and run it
/// again.
pub(super) fn job(mut decision: Decision, deleted: Timestamp) -> Decision {
    let is_verdict = |condition: &&Value| {
        condition["status"] == "True"
            && matches!(condition.text(&["type"]), "Complete" | "Failed" | "SuccessCriteriaMet" | "FailureTarget")
    };
    let Some(verdict) = decision.body.list(&["status", "conditions"]).iter().find(is_verdict) else {
        return decision.noted("it had not finished, and starts from the beginning");
    };
    // A namespace loses its pods first.
    let was_interrupted = verdict.text(&["type"]).starts_with("Fail")
        && verdict
            .text(&["lastTransitionTime"])
            .parse()
            .is_ok_and(|time: Timestamp| time.as_second() >= deleted.as_second());
    decision.marks.status = decision.body.get("status").cloned();
    decision.noted(if was_interrupted {
        "the deletion made it fail, and it does not run again"
    } else {
        "it had finished, and does not run again"
    })
}

/// Makes the restore of a CronJob keep `status.active`, which its concurrency policy needs. The time of its last run is left out, because
/// the CronJob would otherwise catch up on missed runs.
pub(super) fn cron_job(mut decision: Decision) -> Decision {
    decision.marks.status =
        decision.body.field(&["status", "active"]).map(|active| serde_json::json!({"active": active}));
    decision
}

fn cluster_ips(service: &Value) -> impl Iterator<Item = &Value> {
    service.list(&["spec", "clusterIPs"]).iter().filter(|address| *address != "None")
}

fn balancer_ips(service: &Value) -> impl Iterator<Item = &Value> {
    service.list(&["status", "loadBalancer", "ingress"]).iter().filter_map(|ingress| ingress.get("ip"))
}

/// Returns the cluster IPs, load balancer IPs and node ports that are allocated to a Service, each serialized as JSON text.
pub(super) fn service_addresses(service: &Value) -> Vec<String> {
    let ports = service.list(&["spec", "ports"]).iter().filter_map(|port| port.get("nodePort"));
    let ports = ports.chain(service.field(&["spec", "healthCheckNodePort"]));
    cluster_ips(service).chain(balancer_ips(service)).chain(ports).map(Value::to_string).collect()
}

/// Adjusts the restore of a Service, so that it gets back only those of its cluster IPs and node ports that are not in `taken`.
pub(super) fn service(mut decision: Decision, taken: &HashSet<String>) -> Decision {
    let service = &mut decision.body;
    let is_taken = |address: &&Value| taken.contains(&address.to_string());
    let mut lost = Vec::from_iter(cluster_ips(service).filter(is_taken).cloned());
    if !lost.is_empty() {
        service.remove_field(&["spec", "clusterIP"]);
        service.remove_field(&["spec", "clusterIPs"]);
    }
    let mut release = |holder: &mut Value, field: &str| {
        if holder.get(field).as_ref().is_some_and(is_taken) {
            lost.extend(holder.remove_field(&[field]));
        }
    };
    release(&mut service["spec"], "healthCheckNodePort");
    for port in service.pointer_mut("/spec/ports").and_then(Value::as_array_mut).into_iter().flatten() {
        release(port, "nodePort");
    }
    // The controller of the address pool leaves a Service the address that its status names.
    if service.list(&["status", "conditions"]).iter().any(|condition| condition["reason"] == "PoolAddress") {
        match balancer_ips(service).find(is_taken) {
            Some(address) => lost.push(address.clone()),
            None => decision.marks.status = service.get("status").cloned(),
        }
    }
    let lost = Vec::from_iter(lost.iter().map(|address| address.to_string().replace('"', "")));
    if lost.is_empty() {
        decision
    } else {
        decision.noted(format!("another Service has {} now, so it gets a new one", lost.join(" and ")))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Builds a journal entry for the resource `name`, written as `RESOURCE` or `RESOURCE.GROUP`.
    fn entry(name: &str) -> Entry {
        let (resource, group) = name.split_once('.').unwrap_or((name, ""));
        let mut entry = Entry::default();
        (entry.change.resource, entry.change.group) = (resource.into(), group.into());
        entry
    }

    #[test]
    fn objects_are_restored_after_the_objects_that_they_depend_on() {
        for (earlier, later) in [
            ("namespaces", "serviceaccounts"),
            ("customresourcedefinitions.apiextensions.k8s.io", "widgets.example.com"),
            ("serviceaccounts", "secrets"),
            ("roles.rbac.authorization.k8s.io", "rolebindings.rbac.authorization.k8s.io"),
            ("persistentvolumeclaims", "resourcequotas"),
            ("resourcequotas", "pods"),
            ("networkpolicies.networking.k8s.io", "deployments.apps"),
            ("deployments.apps", "widgets.example.com"),
        ] {
            assert!(stage(&entry(earlier)) < stage(&entry(later)), "{earlier}, {later}");
        }
    }

    #[test]
    fn undo_skips_objects_that_the_cluster_recreates_or_no_longer_needs() {
        let owned = |kind: &str| json!({"metadata": {"ownerReferences": [{"kind": kind, "controller": true}]}});
        let in_phase = |phase: &str| json!({"status": {"phase": phase}});
        for (resource, object, is_root, stays_deleted) in [
            ("pods", in_phase("Running"), false, false),
            ("pods", in_phase("Succeeded"), true, true),
            ("pods", owned("ReplicaSet"), true, true),
            ("nodes", json!({}), true, true),
            ("persistentvolumeclaims", owned("Pod"), false, true),
            ("persistentvolumeclaims", owned("Pod"), true, false),
            ("persistentvolumeclaims", owned("StatefulSet"), false, false),
        ] {
            let reason = reason_to_skip(&entry(resource), &object, is_root);
            assert_eq!(reason.is_some(), stays_deleted, "{resource}: {object}");
        }
    }

    #[test]
    fn restored_pod_loses_only_the_expressions_that_came_from_match_label_keys() {
        let expression = |key: &str, operator: &str| json!({"key": key, "operator": operator, "values": ["a"]});
        let all = [expression("app", "In"), expression("hash", "NotIn"), expression("hash", "In")];
        let mut terms = json!([{"matchLabelKeys": ["hash"], "labelSelector": {"matchExpressions": all}}]);
        remove_merged_label_keys(&mut terms);
        assert_eq!(terms[0].list(&["labelSelector", "matchExpressions"]), &all[..2]);
    }

    #[test]
    fn addresses_of_a_service_include_those_of_its_load_balancer() {
        let service = json!({"spec": {"clusterIPs": ["10.43.0.9"], "ports": [{"nodePort": 30080}]},
            "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}, {"hostname": "example.com"}]}}});
        assert_eq!(service_addresses(&service).join(" "), r#""10.43.0.9" "192.0.2.1" 30080"#);
    }
}
