//! The FlowSchemas and priority levels that every cluster has, and how they are kept up to date.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/apis/flowcontrol/bootstrap`, `pkg/registry/flowcontrol/ensurer`.

use api_machinery::{ObjectExt, ObjectMutExt};
use serde_json::{Value, json};

use crate::InflightLimits;

/// The annotation that says whether the API servers keep the `spec` of a default FlowSchema or PriorityLevelConfiguration up to date.
const AUTO_UPDATE: &str = "apf.kubernetes.io/autoupdate-spec";
const EXEMPT: &str = "exempt";
pub(crate) const CATCH_ALL: &str = "catch-all";
const EVERYBODY: &[&str] = &["system:unauthenticated", "system:authenticated"];
const ALL: &[&str] = &["*"];

/// The suggested priority levels, each as name, shares, lendable percent, number of queues and hand size.
const SUGGESTED_LEVELS: [(&str, u32, u32, u32, u32); 6] = [
    ("system", 30, 33, 64, 6),
    ("node-high", 40, 25, 64, 6),
    ("leader-election", 10, 0, 16, 4),
    ("workload-high", 40, 50, 128, 6),
    ("workload-low", 100, 90, 128, 6),
    ("global-default", 20, 50, 128, 6),
];

/// The default PriorityLevelConfigurations.
pub fn levels() -> Vec<Value> {
    let suggested = SUGGESTED_LEVELS.map(|(name, shares, lendable, queues, hand_size)| {
        let queuing = json!({"queues": queues, "handSize": hand_size, "queueLengthLimit": 50});
        limited(name, shares, lendable, &json!({"type": "Queue", "queuing": queuing}))
    });
    let mandatory = [exempt(EXEMPT), rejecting(CATCH_ALL, 5)];
    mandatory.into_iter().chain(suggested).collect()
}

/// The default FlowSchemas.
pub fn schemas() -> Vec<Value> {
    let user = |name: &str| json!({"kind": "User", "user": {"name": name}});
    let (manager, scheduler) = (user("system:kube-controller-manager"), user("system:kube-scheduler"));
    let kube_system = json!({"kind": "ServiceAccount", "serviceAccount": {"namespace": "kube-system", "name": "*"}});
    let leases = |verbs: &[&str]| json!({"verbs": verbs, "apiGroups": ["coordination.k8s.io"], "resources": ["leases"], "namespaces": ALL});
    let nodes = groups(&["system:nodes"]);
    let probes = json!({
        "subjects": groups(EVERYBODY),
        "nonResourceRules": [{"verbs": ["get"], "nonResourceURLs": ["/healthz", "/readyz", "/livez"]}],
    });
    let elections =
        json!({"subjects": [manager, scheduler, kube_system], "resourceRules": [leases(&["get", "create", "update"])]});
    let heartbeats = json!({"subjects": nodes, "resourceRules": [
        {"verbs": ALL, "apiGroups": [""], "resources": ["nodes", "nodes/status"], "namespaces": ALL, "clusterScope": true},
        leases(ALL),
    ]});
    let by_user = |name, level, precedence, rule| schema(name, level, precedence, Some("ByUser"), rule);
    let controllers = |name, precedence, subject: Value| {
        let rule = rule(&json!([subject]), ALL);
        schema(name, "workload-high", precedence, Some("ByNamespace"), rule)
    };
    let all_of = |names: &[&str]| rule(&groups(names), ALL);
    vec![
        schema(EXEMPT, EXEMPT, 1, None, all_of(&["system:masters"])),
        schema("probes", EXEMPT, 2, None, probes),
        by_user("system-leader-election", "leader-election", 100, elections),
        by_user("system-node-high", "node-high", 400, heartbeats),
        by_user("system-nodes", "system", 500, rule(&nodes, ALL)),
        controllers("kube-controller-manager", 800, manager),
        controllers("kube-scheduler", 800, scheduler),
        controllers("kube-system-service-accounts", 900, kube_system),
        by_user("service-accounts", "workload-low", 9000, all_of(&["system:serviceaccounts"])),
        by_user("global-default", "global-default", 9900, all_of(EVERYBODY)),
        by_user(CATCH_ALL, CATCH_ALL, 10_000, all_of(EVERYBODY)),
    ]
}

/// Returns the priority levels and FlowSchemas that implement the two max-in-flight limits of a server without priority and fairness.
pub(crate) fn max_in_flight(limits: InflightLimits) -> (Vec<Value>, Vec<Value>) {
    let levels = [("read-only", limits.read_only), (CATCH_ALL, limits.mutating)];
    let levels = levels.map(|(name, seats)| match seats {
        0 => exempt(name),
        _ => rejecting(name, seats),
    });
    let reads = rule(&groups(ALL), &["get", "list", "head", "options"]);
    let schemas = vec![
        schema("watches", EXEMPT, 2, None, rule(&groups(ALL), &["watch"])),
        schema("read-only", "read-only", 3, Some("ByUser"), reads),
    ];
    (levels.into(), schemas)
}

/// Returns whether the object is one of the mandatory FlowSchemas or priority levels, which are named `exempt` and `catch-all`. These are
/// in effect even while they are not stored.
pub(crate) fn is_mandatory(object: &Value) -> bool {
    [EXEMPT, CATCH_ALL].contains(&object.name())
}

/// A write that brings the stored FlowSchemas and PriorityLevelConfigurations in line with the default ones.
#[derive(Debug, PartialEq)]
pub enum Change {
    Create(Value),
    Update(Value),
    /// Deletes a flow control object that was a default in another version of Kubernetes, but is not one in this version.
    Delete(Value),
}

/// Returns the writes that bring the stored FlowSchemas or priority levels in line with `defaults`.
pub fn changes(defaults: Vec<Value>, stored: &[&Value]) -> Vec<Change> {
    let obsolete = stored
        .iter()
        .filter(|object| auto_update(object) == Some(true) && defaults.iter().all(|d| d.name() != object.name()));
    let mut changes: Vec<_> = obsolete.map(|o| Change::Delete(Value::clone(o))).collect();
    for default in defaults {
        changes.extend(match stored.iter().find(|o| o.name() == default.name()) {
            Some(object) => revised(object, &default).map(Change::Update),
            None => Some(Change::Create(default)),
        });
    }
    changes
}

fn revised(stored: &Value, default: &Value) -> Option<Value> {
    let is_ours = is_mandatory(stored) || auto_update(stored).unwrap_or(stored.generation() == 1);
    let mut object = stored.clone();
    // Validation fixes the exempt level except for its shares, which are the administrator's.
    if is_ours && stored.field(&["spec", "exempt"]).is_none() {
        object["spec"] = default["spec"].clone();
    }
    if auto_update(stored) != Some(is_ours) {
        object.set(&["metadata", "annotations", AUTO_UPDATE], is_ours.to_string());
    }
    (object != *stored).then_some(object)
}

fn auto_update(object: &Value) -> Option<bool> {
    api_machinery::parse_bool(object.annotation(AUTO_UPDATE)?)
}

fn object(kind: &str, name: &str, spec: &Value) -> Value {
    json!({
        "apiVersion": "flowcontrol.apiserver.k8s.io/v1", "kind": kind,
        "metadata": {"name": name, "annotations": {AUTO_UPDATE: "true"}}, "spec": spec,
    })
}

fn exempt(name: &str) -> Value {
    let spec = json!({"type": "Exempt", "exempt": {"nominalConcurrencyShares": 0, "lendablePercent": 0}});
    object("PriorityLevelConfiguration", name, &spec)
}

fn rejecting(name: &str, shares: u32) -> Value {
    limited(name, shares, 0, &json!({"type": "Reject"}))
}

fn limited(name: &str, shares: u32, lendable: u32, response: &Value) -> Value {
    let limited = json!({"nominalConcurrencyShares": shares, "lendablePercent": lendable, "limitResponse": response});
    let spec = json!({"type": "Limited", "limited": limited});
    object("PriorityLevelConfiguration", name, &spec)
}

fn schema(name: &str, level: &str, precedence: u32, method: Option<&str>, rule: Value) -> Value {
    let mut spec =
        json!({"priorityLevelConfiguration": {"name": level}, "matchingPrecedence": precedence, "rules": [rule]});
    if let Some(method) = method {
        spec["distinguisherMethod"] = json!({"type": method});
    }
    object("FlowSchema", name, &spec)
}

fn groups(names: &[&str]) -> Value {
    let subject = |name| json!({"kind": "Group", "group": {"name": name}});
    names.iter().map(subject).collect()
}

/// Builds a FlowSchema rule that matches the subjects and verbs for every resource and non-resource URL.
fn rule(subjects: &Value, verbs: &[&str]) -> Value {
    json!({
        "subjects": subjects,
        "resourceRules": [{"verbs": verbs, "apiGroups": ALL, "resources": ALL, "namespaces": ALL, "clusterScope": true}],
        "nonResourceRules": [{"verbs": verbs, "nonResourceURLs": ALL}],
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stored(name: &str, annotation: &str, generation: u32, shares: u32) -> Value {
        let mut object = rejecting(name, shares);
        object["metadata"]["annotations"][AUTO_UPDATE] = annotation.into();
        object["metadata"]["generation"] = generation.into();
        object
    }

    #[test]
    fn default_flow_control_spec_is_restored_unless_its_auto_update_is_turned_off() {
        for (name, annotation, generation, expect) in [
            ("a", "true", 2, Some(("true", 5))),
            ("a", "false", 1, None),
            ("a", "", 1, Some(("true", 5))),
            ("a", "", 2, Some(("false", 9))),
            (CATCH_ALL, "false", 2, Some(("true", 5))),
        ] {
            let default = rejecting(name, 5);
            let expect = expect.map(|(text, shares)| stored(name, text, generation, shares));
            assert_eq!(revised(&stored(name, annotation, generation, 9), &default), expect);
            assert_eq!(expect.and_then(|object| revised(&object, &default)), None);
        }
    }

    #[test]
    fn obsolete_default_flow_control_objects_are_deleted_but_those_created_by_users_are_kept() {
        let (former, users) = (stored("b", "true", 1, 1), stored("c", "", 1, 1));
        let found = changes(vec![rejecting("a", 5)], &[&former, &users]);
        assert_eq!(found, [Change::Delete(former), Change::Create(rejecting("a", 5))]);
    }
}
