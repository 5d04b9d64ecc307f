//! Size limits that Xebec adds to those of Kubernetes. They apply to the parts of objects whose cost is multiplied by the number of nodes,
//! by the number of pods, or by the size of other such parts. `docs/tenants.md` lists them.

use api_machinery::{FieldError, FieldErrors, FieldPath, ObjectExt};
use serde_json::Value;

/// A size limit on a spec: the maximum, the name of what is counted, and the function that counts it.
type Limit = (usize, &'static str, fn(&Value) -> usize);

const POD: &[Limit] = &[
    (200, "imagePullSecrets, with those of its service account", |spec| lengths(spec, &["imagePullSecrets"])),
    (500, "containers and init containers", |spec| lengths(spec, &["containers", "initContainers"])),
    (1_000, "volumes and sources of projected volumes", |spec| {
        spec.list(&["volumes"]).iter().map(|volume| volume.list(&["projected", "sources"]).len().max(1)).sum()
    }),
    (5_000, "values in podAffinity, podAntiAffinity and topologySpreadConstraints", |spec| {
        values(&spec["affinity"]["podAffinity"])
            + values(&spec["affinity"]["podAntiAffinity"])
            + values(&spec["topologySpreadConstraints"])
    }),
    // In the scheduler and the controllers, a variable needs up to 30 times the memory of its JSON.
    (10_000, "environment variables in its containers and init containers", |spec| {
        let containers = spec.list(&["containers"]).iter().chain(spec.list(&["initContainers"]));
        containers.map(|container| lengths(container, &["env", "envFrom"])).sum()
    }),
    (20_000, "values in nodeAffinity and tolerations", |spec| {
        values(&spec["affinity"]["nodeAffinity"]) + values(&spec["tolerations"])
    }),
];

const NETWORK_POLICY: &[Limit] = &[
    (1_000, "ingress rules", |spec| lengths(spec, &["ingress"])),
    (1_000, "egress rules", |spec| lengths(spec, &["egress"])),
    (20_000, "peers, exceptions and ports", |spec| {
        spec.list(&["ingress"]).iter().chain(spec.list(&["egress"])).map(peers_and_ports).sum()
    }),
];

const SERVICE: &[Limit] = &[(100_000, "combinations of ports with externalIPs and loadBalancerSourceRanges", |spec| {
    lengths(spec, &["ports"]).saturating_mul(1 + lengths(spec, &["externalIPs", "loadBalancerSourceRanges"]))
})];

/// Returns the size limits for objects of a kind, and the path of the field that they apply to, such as a Deployment's
/// `spec.template.spec`.
fn limits_of(group: &str, kind: &str) -> (&'static [&'static str], &'static [Limit]) {
    match (group, kind) {
        ("", "Pod") => (&["spec"], POD),
        ("", "ReplicationController") | ("apps", _) | ("batch", "Job") => (&["spec", "template", "spec"], POD),
        ("batch", "CronJob") => (&["spec", "jobTemplate", "spec", "template", "spec"], POD),
        ("", "Service") => (&["spec"], SERVICE),
        ("networking.k8s.io", "NetworkPolicy") => (&["spec"], NETWORK_POLICY),
        _ => (&[], &[]),
    }
}

/// Rejects an object that exceeds a size limit. A stored object that already exceeds the limit may be updated, but may not grow.
pub fn check_size_limits(group: &str, kind: &str, object: &Value, old: Option<&Value>, errors: &mut FieldErrors) {
    let (path, limits) = limits_of(group, kind);
    for (most, what, count) in limits {
        let count = |object: &Value| object.field(path).map_or(0, count);
        let found = count(object);
        if found > *most && found > old.map_or(0, count) {
            let detail = format!("has {found} {what}, and the limit is {most}: use fewer, or split the object");
            errors.push(FieldError::forbidden(&FieldPath::root(&path.join(".")), detail));
        }
    }
}

fn lengths(parent: &Value, lists: &[&str]) -> usize {
    lists.iter().map(|name| parent.list(&[name]).len()).sum()
}

/// Counts the scalars, lists and maps in a JSON value.
fn values(value: &Value) -> usize {
    match value {
        Value::Null => 0,
        Value::Array(items) => 1 + items.iter().map(values).sum::<usize>(),
        Value::Object(fields) => 1 + fields.values().map(values).sum::<usize>(),
        _ => 1,
    }
}

fn peers_and_ports(rule: &Value) -> usize {
    let peers = rule.list(&["from"]).iter().chain(rule.list(&["to"]));
    let exceptions: usize = peers.map(|peer| lengths(&peer["ipBlock"], &["except"])).sum();
    exceptions + lengths(rule, &["from", "to", "ports"])
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn variables_of_all_containers_count_towards_one_limit() {
        for (each, is_accepted) in [(5_000, true), (5_001, false)] {
            let containers = json!([{"env": vec![json!({}); each]}]);
            let pod = json!({"spec": {"containers": containers, "initContainers": containers}});
            let mut errors = FieldErrors::new();
            check_size_limits("", "Pod", &pod, None, &mut errors);
            assert_eq!(errors.is_empty(), is_accepted, "{each}");
        }
    }

    #[test]
    fn stored_object_over_a_size_limit_may_be_updated_but_not_grow() {
        let job = |count| json!({"spec": {"template": {"spec": {"containers": vec![json!({}); count]}}}});
        for (new, old, is_accepted) in
            [(500, None, true), (501, None, false), (600, Some(600), true), (601, Some(600), false)]
        {
            let mut errors = FieldErrors::new();
            check_size_limits("batch", "Job", &job(new), old.map(job).as_ref(), &mut errors);
            assert_eq!(errors.is_empty(), is_accepted, "{new} after {old:?}");
        }
    }
}
