//! Computes the quota usage of a ResourceClaim, which is its number of devices of each DeviceClass. The devices also count under the names
//! of the extended resources that stand for their class.
//!
//! Upstream: `pkg/quota/v1/evaluator/core/resource_claims.go`.

use api_client::ObjectReader;
use api_machinery::{ObjectExt, Quantity, QuantityFormat};
use component_helpers::resource::{ResourceList, add};
use serde_json::Value;

use super::usage;

pub(super) const GROUP: &str = "resource.k8s.io";
pub(super) const CLAIMS: &str = "resourceclaims";
const PER_CLASS: &str = ".deviceclass.resource.k8s.io/devices";
const IMPLICIT: &str = "requests.deviceclass.resource.kubernetes.io/";
/// The number of devices that `allocationMode: All` counts as, which is the maximum for a claim.
const ALL: i64 = 32;

/// Returns whether the quota resource `name` limits the devices that ResourceClaims request. A quota on the number of ResourceClaims does
/// not.
pub(super) fn counts(name: &str) -> bool {
    name.ends_with(PER_CLASS) || usage::is_extended_request(name)
}

pub(super) fn of_claim(reader: &dyn ObjectReader, claim: &Value) -> ResourceList {
    let of_pod = pod_usage(reader, claim).unwrap_or_default();
    let mut usage = ResourceList::new();
    for (class, amount) in by_class(claim) {
        usage.insert(format!("{class}{PER_CLASS}"), amount);
        let object = reader.get(GROUP, "deviceclasses", "", &class);
        let explicit = object.as_ref().and_then(|class| {
            let name = class.field(&["spec", "extendedResourceName"])?.as_str()?;
            Some(format!("requests.{name}"))
        });
        for name in explicit.into_iter().chain([format!("{IMPLICIT}{class}")]) {
            let rest = amount - of_pod.get(&name).copied().unwrap_or(Quantity::ZERO);
            if rest.sign() > 0 {
                add(&mut usage, &ResourceList::from([(name, rest)]));
            }
        }
    }
    usage
}

/// Returns the maximum number of devices of each class that the claim can be allocated.
fn by_class(claim: &Value) -> ResourceList {
    let mut total = ResourceList::new();
    for request in claim.list(&["spec", "devices", "requests"]) {
        let mut most = ResourceList::new();
        let alternatives = request.list(&["firstAvailable"]).iter();
        for one in alternatives.chain(request.field(&["exactly"])) {
            let count = match one.text(&["allocationMode"]) {
                "All" => ALL,
                _ => one.number(&["count"]).unwrap_or(1),
            };
            let count = Quantity::from_integer(count, QuantityFormat::DecimalSi);
            let class = one.text(&["deviceClassName"]).to_owned();
            let known = most.entry(class).or_insert(count);
            *known = count.max(*known);
        }
        add(&mut total, &most);
    }
    total
}

fn is_for_extended_resources(claim: &Value) -> bool {
    const ANNOTATION: &str = "resource.kubernetes.io/extended-resource-claim";
    claim.text(&["metadata", "annotations", ANNOTATION]) == "true"
}

fn owner(claim: &Value) -> Option<&Value> {
    let mut owners = claim.list(&["metadata", "ownerReferences"]).iter();
    owners.find(|owner| owner["controller"] == true && owner["kind"] == "Pod")
}

/// If `claim` is the ResourceClaim for a pod's extended resources, returns the quota usage that is already charged to that pod.
///
/// Users can forge such claims. So only one claim per pod is accepted: the one that the pod's status names or, if it names none, the pod's
/// oldest such claim.
fn pod_usage(reader: &dyn ObjectReader, claim: &Value) -> Option<ResourceList> {
    let reference = owner(claim).filter(|_| is_for_extended_resources(claim))?;
    let pod = reader.get("", "pods", claim.namespace(), reference.text(&["name"]))?;
    if pod["metadata"]["uid"] != reference["uid"] {
        return None;
    }
    let age = |claim: &Value| {
        let created = claim.text(&["metadata", "creationTimestamp"]);
        (created.is_empty(), created.to_owned(), claim.name().to_owned())
    };
    // A claim that is not stored yet comes after all that are, also within one second.
    let stored = reader.get(GROUP, CLAIMS, claim.namespace(), claim.name());
    let comes_first = |other: &Value| {
        is_for_extended_resources(other)
            && owner(other).is_some_and(|other| other["uid"] == reference["uid"])
            && (stored.is_none() || age(other) < age(claim))
    };
    let has_earlier_claim = || {
        let mut is_found = false;
        reader.visit(GROUP, CLAIMS, Some(claim.namespace()), &mut |other| is_found |= comes_first(other));
        is_found
    };
    let is_it = match pod.text(&["status", "extendedResourceClaimStatus", "resourceClaimName"]) {
        "" => !has_earlier_claim(),
        name => name == claim.name(),
    };
    is_it.then(|| usage::of(reader, "", "pods", &pod))
}

#[cfg(test)]
mod tests {
    use api_client::fake::Objects;
    use serde_json::json;

    use super::*;

    fn check(objects: &Objects, claim: &Value, expect: &[&str]) {
        let usage = of_claim(objects, claim);
        let usage = usage.iter().map(|(name, n)| format!("{name}={n}"));
        assert_eq!(usage.collect::<Vec<_>>(), expect);
    }

    #[test]
    fn resource_claim_is_charged_to_quota_for_the_most_devices_that_it_can_be_allocated() {
        let claim = json!({"spec": {"devices": {"requests": [
            {"exactly": {"deviceClassName": "a", "count": 2}},
            {"firstAvailable": [{"deviceClassName": "a", "count": 3}, {"deviceClassName": "a", "count": 1},
                {"deviceClassName": "b", "allocationMode": "All"}]},
        ]}}});
        let expect = [
            "a.deviceclass.resource.k8s.io/devices=5",
            "b.deviceclass.resource.k8s.io/devices=32",
            "requests.deviceclass.resource.kubernetes.io/a=5",
            "requests.deviceclass.resource.kubernetes.io/b=32",
        ];
        check(&Objects::default(), &claim, &expect);
    }

    #[test]
    fn extended_resources_already_charged_to_a_pod_are_exempt_from_quota_in_only_one_claim() {
        let objects = Objects::default();
        let class = json!({"metadata": {"name": "a"}, "spec": {"extendedResourceName": "example.com/gpu"}});
        objects.put(GROUP, "deviceclasses", class);
        let pod = json!({"metadata": {"namespace": "n", "name": "p", "uid": "1"},
            "spec": {"containers": [{"name": "c", "resources": {"requests": {"example.com/gpu": "2"}}}]}});
        objects.put("", "pods", pod);
        let claim = |name: &str| {
            json!({"metadata": {"namespace": "n", "name": name, "annotations": {"resource.kubernetes.io/extended-resource-claim": "true"},
                "ownerReferences": [{"kind": "Pod", "name": "p", "uid": "1", "controller": true}]},
                "spec": {"devices": {"requests": [{"exactly": {"deviceClassName": "a", "count": 2}}]}}})
        };
        let all = [
            "a.deviceclass.resource.k8s.io/devices=2",
            "requests.deviceclass.resource.kubernetes.io/a=2",
            "requests.example.com/gpu=2",
        ];
        check(&objects, &claim("b"), &all[..2]);
        objects.put(GROUP, CLAIMS, claim("b"));
        check(&objects, &claim("b"), &all[..2]);
        check(&objects, &claim("a"), &all);
    }
}
