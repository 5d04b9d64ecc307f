//! LimitRanger: a namespace's LimitRanges set default requests and limits on containers, and reject values that are out of bounds.
//!
//! The work grows with ranges times containers, so both the defaults added to a pod and the violations reported for it are limited.
//!
//! Upstream: `plugin/pkg/admission/limitranger`.

use std::sync::Arc;

use api_client::{AdminKind, ObjectReader};
use api_machinery::{ObjectExt, Quantity, Status};
use component_helpers::resource::{Field, Options, ResourceList, pod_total, quantities};
use dyn_async::dyn_async;
use features::KubernetesVersion;
use serde_json::{Value, json};

use super::{aggregate, forbid};
use crate::interfaces::{Admission, Attributes, Operation};

const ANNOTATION: &str = "kubernetes.io/limit-ranger";
/// The maximum total size, in bytes, of the resource names and quantities that LimitRanges may add to one pod. A pod that holds more could
/// not be stored.
const MAX_ADDED_BYTES: usize = 1024 * 1024;
/// The maximum number of violations that are reported for one object.
const MAX_VIOLATIONS: usize = 500;
/// The largest quantity that is compared in milli-units. Larger quantities are compared in whole units.
const MAX_MILLI_VALUE: i64 = i64::MAX / 1000;

pub(super) struct LimitRanger {
    pub(super) reader: Arc<dyn ObjectReader>,
}

#[dyn_async]
impl Admission for LimitRanger {
    fn name(&self) -> &'static str {
        "LimitRanger"
    }

    fn handles(&self, attributes: &Attributes) -> bool {
        match attributes.operation {
            Operation::Create => attributes.is("", "pods") || attributes.is("", "persistentvolumeclaims"),
            Operation::Update => attributes.is("", "pods/resize") || attributes.is("", "persistentvolumeclaims"),
            _ => false,
        }
    }

    async fn admit(&self, attributes: &mut Attributes) -> Result<(), Status> {
        if attributes.resource == "pods" {
            let ranges = self.reader.list(AdminKind::LIMIT_RANGES, Some(&attributes.namespace));
            let mut budget = MAX_ADDED_BYTES;
            let set = attributes.object.as_mut().map_or(Ok(()), |pod| {
                let mut ranges = ranges.iter();
                ranges.try_for_each(|range| set_defaults(pod, range, &mut budget))
            });
            return set.map_err(|reason| forbid(attributes, reason));
        }
        Ok(())
    }

    async fn validate(&self, attributes: &Attributes) -> Result<(), Status> {
        let Some(object) = &attributes.object else {
            return Ok(());
        };
        if attributes.old.as_ref().is_some_and(|old| !old["metadata"]["deletionTimestamp"].is_null()) {
            return Ok(());
        }
        // An update is not rejected for values that it leaves alone.
        let old = attributes.old.as_deref();
        let old = old.filter(|_| attributes.features.since(KubernetesVersion::V1_37));
        for range in self.reader.list(AdminKind::LIMIT_RANGES, Some(&attributes.namespace)) {
            let mut errors = Vec::new();
            for limit in range.list(&["spec", "limits"]) {
                match attributes.resource.as_str() {
                    "pods" => check_pod(limit, object, old, &mut errors),
                    _ => errors.extend(check_claim(limit, object, old)),
                }
            }
            if let Some(reason) = aggregate(errors) {
                return Err(forbid(attributes, reason));
            }
        }
        Ok(())
    }
}

/// Returns the `default` and `defaultRequest` of a LimitRange's container limits. Missing values are derived from `max` and `min`.
fn defaults(range: &Value) -> (serde_json::Map<String, Value>, serde_json::Map<String, Value>) {
    let (mut limits, mut requests) = (serde_json::Map::new(), serde_json::Map::new());
    for item in range.list(&["spec", "limits"]).iter().filter(|l| l.text(&["type"]) == "Container") {
        let of = |field: &str| item.map(&[field]).cloned().unwrap_or_default();
        let mut default = of("default");
        for (resource, amount) in of("max") {
            default.entry(resource).or_insert(amount);
        }
        let mut request = of("defaultRequest");
        for (resource, amount) in default.clone().into_iter().chain(of("min")) {
            request.entry(resource).or_insert(amount);
        }
        limits.extend(default);
        requests.extend(request);
    }
    (limits, requests)
}

/// Sets the LimitRange's defaults on the pod's containers. `budget` is the number of bytes that may still be added.
fn set_defaults(pod: &mut Value, range: &Value, budget: &mut usize) -> Result<(), String> {
    let (limits, requests) = defaults(range);
    let mut said = Vec::new();
    for (field, what) in [("containers", "container"), ("initContainers", "init container")] {
        for container in pod["spec"].get_mut(field).and_then(Value::as_array_mut).into_iter().flatten() {
            let name = container.text(&["name"]).to_owned();
            for (kind, list, word) in [("requests", &requests, "request"), ("limits", &limits, "limit")] {
                let mut set = Vec::new();
                for (resource, amount) in list {
                    if container.field(&["resources", kind, resource]).is_none() {
                        let added = resource.len() + amount.as_str().map_or(0, str::len);
                        *budget = budget.checked_sub(added).ok_or_else(|| {
                            let name = range.name();
                            format!("the defaults of LimitRange {name:?} add more than {MAX_ADDED_BYTES} bytes to its containers")
                        })?;
                        container["resources"][kind][resource] = amount.clone();
                        set.push(resource.as_str());
                    }
                }
                if !set.is_empty() {
                    set.sort_unstable();
                    said.push(format!("{} {word} for {what} {name}", set.join(", ")));
                }
            }
        }
    }
    if !said.is_empty() {
        pod["metadata"]["annotations"][ANNOTATION] = json!(format!("LimitRanger plugin set: {}", said.join("; ")));
    }
    Ok(())
}

/// The requests and the limits of a container or a pod.
type Amounts = [ResourceList; 2];

/// Checks the pod's requests and limits against one item of a LimitRange. For a resize, `old` is the pod before it, and only the amounts
/// that have changed are checked.
fn check_pod(limit: &Value, pod: &Value, old: Option<&Value>, errors: &mut Vec<String>) {
    let what = limit.text(&["type"]);
    let bounds = bounds(limit);
    match what {
        "Container" => {
            let amounts = |container: &Value| {
                ["requests", "limits"].map(|kind| quantities(container.field(&["resources", kind])))
            };
            for list in ["containers", "initContainers"] {
                for (index, container) in pod.list(&["spec", list]).iter().enumerate() {
                    let before = old.and_then(|old| old.list(&["spec", list]).get(index));
                    check(&bounds, what, &amounts(container), before.map(amounts).as_ref(), errors);
                    if errors.len() >= MAX_VIOLATIONS {
                        return;
                    }
                }
            }
        }
        "Pod" => {
            let options = Options { exclude_overhead: true, ..Options::default() };
            let amounts = |pod: &Value| [Field::Requests, Field::Limits].map(|field| pod_total(pod, field, options));
            check(&bounds, what, &amounts(pod), old.map(amounts).as_ref(), errors);
        }
        _ => {}
    }
}

fn check_claim(limit: &Value, claim: &Value, old: Option<&Value>) -> Vec<String> {
    const TYPE: &str = "PersistentVolumeClaim";
    if limit.text(&["type"]) != TYPE {
        return Vec::new();
    }
    let of = |claim: &Value| quantities(claim.field(&["spec", "resources", "requests"]));
    let (requests, before, none) = (of(claim), old.map(of), ResourceList::new());
    let is_changed =
        |(name, _): &(String, Quantity)| before.as_ref().is_none_or(|before| before.get(name) != requests.get(name));
    let [min, max] = ["min", "max"].map(|bound| quantities(limit.get(bound)).into_iter().filter(is_changed));
    min.filter_map(|(resource, enforced)| minimum(TYPE, &resource, enforced, &requests, &none))
        .chain(max.filter_map(|(resource, enforced)| match requests.get(&resource) {
            None => Some(format!("maximum {resource} usage per {TYPE} is {enforced}.  No request is specified")),
            Some(request) if *request > enforced => {
                Some(format!("maximum {resource} usage per {TYPE} is {enforced}, but request is {request}"))
            }
            Some(_) => None,
        }))
        .collect()
}

type Check = fn(&str, &str, Quantity, &ResourceList, &ResourceList) -> Option<String>;

/// Returns the `min`, `max` and `maxLimitRequestRatio` of one item of a LimitRange, each with the function that checks it.
fn bounds(limit: &Value) -> [(ResourceList, Check); 3] {
    let of = |field: &str| quantities(limit.get(field));
    [(of("min"), minimum), (of("max"), maximum), (of("maxLimitRequestRatio"), ratio)]
}

fn check(
    bounds: &[(ResourceList, Check)],
    what: &str,
    [requests, limits]: &Amounts,
    before: Option<&Amounts>,
    errors: &mut Vec<String>,
) {
    let is_changed = |name: &str| {
        before.is_none_or(|[old_requests, old_limits]| {
            old_requests.get(name) != requests.get(name) || old_limits.get(name) != limits.get(name)
        })
    };
    let enforced =
        bounds.iter().flat_map(|(list, check)| list.iter().map(move |(name, amount)| (name, *amount, check)));
    let enforced = enforced.filter(|(name, ..)| is_changed(name));
    let violations = enforced.filter_map(|(name, amount, check)| check(what, name, amount, requests, limits));
    errors.extend(violations.take(MAX_VIOLATIONS.saturating_sub(errors.len())));
}

fn minimum(
    what: &str,
    resource: &str,
    enforced: Quantity,
    requests: &ResourceList,
    limits: &ResourceList,
) -> Option<String> {
    let usage = format!("minimum {resource} usage per {what} is {enforced}");
    match (requests.get(resource), limits.get(resource)) {
        (None, _) => Some(format!("{usage}.  No request is specified")),
        (Some(request), _) if *request < enforced => Some(format!("{usage}, but request is {request}")),
        (_, Some(limit)) if *limit < enforced => Some(format!("{usage}, but limit is {limit}")),
        _ => None,
    }
}

fn maximum(
    what: &str,
    resource: &str,
    enforced: Quantity,
    requests: &ResourceList,
    limits: &ResourceList,
) -> Option<String> {
    let usage = format!("maximum {resource} usage per {what} is {enforced}");
    match (requests.get(resource), limits.get(resource)) {
        (_, None) => Some(format!("{usage}.  No limit is specified")),
        (_, Some(limit)) if *limit > enforced => Some(format!("{usage}, but limit is {limit}")),
        (Some(request), _) if *request > enforced => Some(format!("{usage}, but request is {request}")),
        _ => None,
    }
}

fn ratio(
    what: &str,
    resource: &str,
    enforced: Quantity,
    requests: &ResourceList,
    limits: &ResourceList,
) -> Option<String> {
    let usage = format!("{resource} max limit to request ratio per {what} is {enforced}");
    let some = |list: &ResourceList| list.get(resource).copied().filter(|q| !q.is_zero());
    let Some(request) = some(requests) else {
        return Some(format!("{usage}, but no request is specified or request is 0"));
    };
    let Some(limit) = some(limits) else {
        return Some(format!("{usage}, but no limit is specified or limit is 0"));
    };
    let milli = request.value() <= MAX_MILLI_VALUE && limit.value() <= MAX_MILLI_VALUE;
    let units = |q: Quantity| {
        if milli { q.milli_value() as f64 } else { q.approximate() }
    };
    let provided = units(limit) / units(request);
    let allowed = enforced.milli_value() as f64 / 1000.0;
    (provided > allowed).then(|| format!("{usage}, but provided ratio is {provided:.6}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(n: usize, item: impl Fn(usize) -> Value) -> Value {
        (0..n).map(item).collect()
    }

    #[test]
    fn added_defaults_and_reported_violations_are_capped_for_huge_limit_ranges() {
        let amounts: Value =
            (0..8000).map(|n| (format!("example.com/r{n}"), json!("1"))).collect::<serde_json::Map<_, _>>().into();
        let limit = json!({"type": "Container", "default": amounts, "min": amounts, "max": amounts});
        let range = json!({"metadata": {"name": "wide"}, "spec": {"limits": [limit]}});
        let containers = list(1000, |n| json!({"name": format!("c{n}")}));
        let mut pod = json!({"metadata": {}, "spec": {"containers": containers}});
        let mut violations = Vec::new();
        check_pod(&limit, &pod, None, &mut violations);
        assert_eq!(violations.len(), MAX_VIOLATIONS);
        let mut budget = MAX_ADDED_BYTES;
        let refused = set_defaults(&mut pod, &range, &mut budget).expect_err("sixteen million amounts");
        assert_eq!(refused, r#"the defaults of LimitRange "wide" add more than 1048576 bytes to its containers"#);
        assert!(pod.to_string().len() < 3 * MAX_ADDED_BYTES);
    }

    #[test]
    fn limit_range_defaults_are_applied_to_a_pod_with_a_hundred_containers() {
        let amounts = json!({"cpu": "1", "memory": "1Gi", "ephemeral-storage": "10Gi", "example.com/gpu": "1"});
        let range = json!({"spec": {"limits": [{"type": "Container", "default": amounts}]}});
        let containers = list(100, |n| json!({"name": format!("c{n}")}));
        let mut pod = json!({"metadata": {}, "spec": {"containers": containers}});
        assert_eq!(set_defaults(&mut pod, &range, &mut MAX_ADDED_BYTES.clone()), Ok(()));
        assert_eq!(pod["spec"]["containers"][99]["resources"]["limits"], amounts);
        assert_eq!(pod["spec"]["containers"][99]["resources"]["requests"], amounts);
    }

    #[test]
    fn limit_range_checks_only_the_resource_quantities_that_an_update_changes() {
        let limit = json!({"type": "Container", "max": {"cpu": "1", "memory": "1Gi"}});
        let pod =
            |memory: &str| json!({"spec": {"containers": [{"resources": {"limits": {"cpu": "2", "memory": memory}}}]}});
        for (memory, old, expected) in [("1Gi", None, 1), ("1Gi", Some(pod("1Mi")), 0), ("2Gi", Some(pod("1Mi")), 1)] {
            let mut violations = Vec::new();
            check_pod(&limit, &pod(memory), old.as_ref(), &mut violations);
            assert_eq!(violations.len(), expected, "{violations:?}");
        }
        let limit = json!({"type": "PersistentVolumeClaim", "max": {"storage": "1Gi"}});
        let claim = |storage: &str| json!({"spec": {"resources": {"requests": {"storage": storage}}}});
        for (storage, expected) in [("2Gi", 0), ("3Gi", 1)] {
            let violations = check_claim(&limit, &claim(storage), Some(&claim("2Gi")));
            assert_eq!(violations.len(), expected, "{violations:?}");
        }
    }
}
