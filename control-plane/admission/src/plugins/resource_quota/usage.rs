//! Computes one object's usage of each quota resource.
//!
//! Upstream: `pkg/quota/v1/evaluator/core`.

use std::collections::{BTreeMap, BTreeSet};

use api_client::ObjectReader;
use api_machinery::{ObjectExt, Quantity, QuantityFormat};
use component_helpers::resource::{Options, ResourceList, pod_limits, pod_requests, quantities};
use component_helpers::{is_extended_resource_name, is_pod_terminal};
use features::{Features, KubernetesVersion};
use jiff::{SignedDuration, Timestamp};
use serde_json::Value;

use super::devices;

/// The resources whose object count a ResourceQuota can also limit under the plain resource name, such as `pods`, in addition to
/// `count/pods`.
const PLAIN_NAMES: [&str; 7] =
    ["configmaps", "persistentvolumeclaims", "pods", "replicationcontrollers", "resourcequotas", "secrets", "services"];
const COMPUTE: [&str; 9] = [
    "cpu",
    "memory",
    "ephemeral-storage",
    "requests.cpu",
    "requests.memory",
    "requests.ephemeral-storage",
    "limits.cpu",
    "limits.memory",
    "limits.ephemeral-storage",
];
/// The quota resources that every container must set if a quota tracks them.
const MUST_BE_SET: [&str; 6] = ["cpu", "memory", "requests.cpu", "requests.memory", "limits.cpu", "limits.memory"];
const DEVICE_CLASS_PREFIX: &str = "deviceclass.resource.kubernetes.io/";
const STORAGE_CLASS_SUFFIX: &str = ".storageclass.storage.k8s.io/";

fn one() -> Quantity {
    Quantity::from_integer(1, QuantityFormat::DecimalSi)
}

/// Returns the name of a resource's object count quota, `count/RESOURCE.GROUP`.
fn count_name(group: &str, resource: &str) -> String {
    if group.is_empty() { format!("count/{resource}") } else { format!("count/{resource}.{group}") }
}

/// Whether objects of a kind count towards the quota resource `name`.
pub(super) fn counts(group: &str, resource: &str, name: &str) -> bool {
    if name == count_name(group, resource) {
        return true;
    }
    if !group.is_empty() {
        return (group, resource) == (devices::GROUP, devices::CLAIMS) && devices::counts(name);
    }
    match resource {
        _ if PLAIN_NAMES.contains(&resource) && name == resource => true,
        "pods" => COMPUTE.contains(&name) || is_huge_pages(name) || is_extended_request(name),
        "services" => matches!(name, "services.loadbalancers" | "services.nodeports"),
        "persistentvolumeclaims" => name == "requests.storage" || name.contains(STORAGE_CLASS_SUFFIX),
        _ => false,
    }
}

pub(super) fn is_extended_request(name: &str) -> bool {
    name.strip_prefix("requests.").is_some_and(is_extended)
}

/// Returns whether `resource` names an extended resource. That includes the implicit extended resource that every DeviceClass has.
///
/// Upstream: `IsDRAExtendedResourceName`.
fn is_extended(resource: &str) -> bool {
    is_extended_resource_name(resource) || resource.starts_with(DEVICE_CLASS_PREFIX)
}

fn is_huge_pages(name: &str) -> bool {
    name.strip_prefix("requests.").unwrap_or(name).starts_with("hugepages-")
}

/// Returns whether an object's content decides about its usage or its scopes. Objects of other kinds are only counted.
pub(super) fn depends_on_content(group: &str, resource: &str) -> bool {
    matches!(
        (group, resource),
        ("", "pods" | "services" | "persistentvolumeclaims") | (devices::GROUP, devices::CLAIMS)
    )
}

/// Returns the usage that `number` objects of a kind have, whatever their content.
pub(super) fn of_number(group: &str, resource: &str, number: usize) -> ResourceList {
    let number = Quantity::from_integer(number as i64, QuantityFormat::DecimalSi);
    let mut usage = ResourceList::from([(count_name(group, resource), number)]);
    // A pod counts under its plain name only until it has terminated.
    if group.is_empty() && PLAIN_NAMES.contains(&resource) && resource != "pods" {
        usage.insert(resource.into(), number);
    }
    usage
}

/// Returns one object's usage of each quota resource.
pub(super) fn of(reader: &dyn ObjectReader, group: &str, resource: &str, object: &Value) -> ResourceList {
    let mut usage = of_number(group, resource, 1);
    match (group, resource) {
        ("", "pods") if !is_over(object) => usage.extend(of_pod(object)),
        ("", "services") => usage.extend(of_service(object)),
        ("", "persistentvolumeclaims") => usage.extend(of_claim(object)),
        (devices::GROUP, devices::CLAIMS) => usage.extend(devices::of_claim(reader, object)),
        _ => {}
    }
    usage
}

/// Returns whether the pod has terminated or its deletion grace period has passed, so that it no longer uses quota.
fn is_over(pod: &Value) -> bool {
    if is_pod_terminal(pod) {
        return true;
    }
    let deleted = pod.text(&["metadata", "deletionTimestamp"]).parse::<Timestamp>().ok();
    let grace = pod.number(&["metadata", "deletionGracePeriodSeconds"]);
    deleted
        .zip(grace)
        .and_then(|(at, grace)| at.checked_add(SignedDuration::from_secs(grace)).ok())
        .is_some_and(|end| end < Timestamp::now())
}

fn of_pod(pod: &Value) -> ResourceList {
    let options = Options { use_status_resources: true, ..Options::default() };
    let mut usage = compute(&pod_requests(pod, options), &pod_limits(pod, options));
    usage.insert("pods".into(), one());
    usage
}

fn compute(requests: &ResourceList, limits: &ResourceList) -> ResourceList {
    let mut usage = ResourceList::new();
    for (name, amount) in requests {
        let native = matches!(name.as_str(), "cpu" | "memory" | "ephemeral-storage") || is_huge_pages(name);
        if native {
            usage.insert(name.clone(), *amount);
        }
        if native || is_extended(name) {
            usage.insert(format!("requests.{name}"), *amount);
        }
    }
    for name in ["cpu", "memory", "ephemeral-storage"] {
        if let Some(amount) = limits.get(name) {
            usage.insert(format!("limits.{name}"), *amount);
        }
    }
    usage
}

fn of_service(service: &Value) -> ResourceList {
    let ports = service.list(&["spec", "ports"]);
    let balanced = service.text(&["spec", "type"]) == "LoadBalancer";
    let node_ports = match service.text(&["spec", "type"]) {
        "NodePort" => ports.len(),
        // Without node ports of its own it uses those that were asked for.
        "LoadBalancer" if service["spec"]["allocateLoadBalancerNodePorts"] == false => {
            ports.iter().filter(|p| p.number(&["nodePort"]).is_some_and(|n| n != 0)).count()
        }
        "LoadBalancer" => ports.len(),
        _ => 0,
    };
    let number = |n: i64| Quantity::from_integer(n, QuantityFormat::DecimalSi);
    ResourceList::from([
        ("services.nodeports".into(), number(node_ports as i64)),
        ("services.loadbalancers".into(), number(i64::from(balanced))),
    ])
}

fn of_claim(claim: &Value) -> ResourceList {
    let mut usage = ResourceList::new();
    const OLD_CLASS: &str = "volume.beta.kubernetes.io/storage-class";
    let class = match claim.text(&["metadata", "annotations", OLD_CLASS]) {
        "" => claim.text(&["spec", "storageClassName"]),
        class => class,
    };
    if !class.is_empty() {
        usage.insert(format!("{class}{STORAGE_CLASS_SUFFIX}persistentvolumeclaims"), one());
    }
    let size = |path: &[&str]| quantities(claim.field(path)).get("storage").copied();
    if let Some(asked) = size(&["spec", "resources", "requests"]) {
        // More may be taken already, where a larger size was asked for before.
        let allocated = size(&["status", "allocatedResources"]);
        let size = allocated.map_or(asked, |allocated| allocated.max(asked));
        let whole_bytes = Quantity::from_integer(size.value(), size.format());
        usage.insert("requests.storage".into(), whole_bytes);
        if !class.is_empty() {
            let name = format!("{class}{STORAGE_CLASS_SUFFIX}requests.storage");
            usage.insert(name, whole_bytes);
        }
    }
    usage
}

/// Returns an error message if the pod's containers do not set the requests or limits that a quota on `tracked` requires.
pub(super) fn missing_requests(pod: &Value, tracked: &[&String], features: Features) -> Option<String> {
    let amounts = |holder: &Value| {
        let of = |field| quantities(holder.field(&["resources", field]));
        compute(&of("requests"), &of("limits"))
    };
    // Before 1.38, any resource of the whole pod excuses all others.
    if !features.since(KubernetesVersion::V1_38) && pod["spec"]["resources"].as_object().is_some_and(|r| !r.is_empty())
    {
        return None;
    }
    let of_pod = amounts(&pod["spec"]);
    let required = tracked.iter().filter(|name| MUST_BE_SET.contains(&name.as_str()) && !of_pod.contains_key(**name));
    let mut missing: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for name in required {
        for container in ["containers", "initContainers"].iter().flat_map(|f| pod.list(&["spec", f])) {
            if !amounts(container).contains_key(*name) {
                missing.entry(name.as_str()).or_default().insert(container.text(&["name"]));
            }
        }
    }
    let parts: Vec<String> = missing
        .iter()
        .map(|(name, containers)| format!("{name} for: {}", containers.iter().copied().collect::<Vec<_>>().join(",")))
        .collect();
    (!parts.is_empty()).then(|| format!("must specify {}", parts.join("; ")))
}
