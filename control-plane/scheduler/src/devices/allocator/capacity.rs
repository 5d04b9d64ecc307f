//! Computes how much of a device's capacities a request consumes, according to the device's policies.
//!
//! Upstream: `staging/src/k8s.io/dynamic-resource-allocation/structured/internal/incubating/consumable_capacity.go`.

use component_helpers::{Quantity, QuantityFormat};
use features::{Features, Gate, KubernetesVersion};
use k8s_openapi::api::resource::v1::{CapacityRequestPolicyRange, CapacityRequirements, Device, DeviceCapacity};

use crate::devices::usage::{DeviceUsage, amount};

/// An amount that a ResourceClaim's request would consume from one capacity of a device, or from a counter that several devices share.
#[derive(Clone, Copy, Debug)]
pub struct Draw<K> {
    pub of: K,
    pub amount: Quantity,
    /// The amount of the capacity or counter that was available before the current search for devices began.
    pub available: Quantity,
}

/// Returns whether the device has at least the capacities that a request asks for. A request with admin access needs no more, because it
/// consumes nothing.
pub fn provides(driver: &str, device: &Device, wanted: Option<&CapacityRequirements>, features: Features) -> bool {
    wanted.iter().flat_map(|wanted| wanted.requests.iter().flatten()).all(|(name, asked)| {
        let mut all = device.capacity.iter().flatten();
        all.any(|(own, capacity)| {
            is_same_name(driver, own, name, features)
                && (Quantity::ZERO..=amount(&capacity.value)).contains(&amount(asked))
        })
    })
}

/// Returns the amount that the request consumes of each of the device's capacities, or `None` if the device cannot provide it.
pub fn draws<'a>(
    driver: &str,
    device: &'a Device,
    wanted: Option<&CapacityRequirements>,
    usage: Option<&DeviceUsage>,
    features: Features,
) -> Option<Vec<Draw<&'a str>>> {
    if !provides(driver, device, wanted, features) {
        return None;
    }
    let wanted = wanted.and_then(|wanted| wanted.requests.as_ref());
    let draws = device.capacity.iter().flatten().map(|(name, capacity)| {
        let asked = wanted.into_iter().flatten();
        let asked = asked.filter(|(asked, _)| is_same_name(driver, name, asked, features));
        let asked = asked.map(|(_, asked)| amount(asked)).max();
        let used = usage.iter().flat_map(|usage| &usage.consumed);
        let used = used.filter(|(used, _)| is_same_name(driver, name, used, features));
        let draw = Draw {
            of: name.as_str(),
            amount: consumed(asked, capacity, features)?,
            available: used.fold(amount(&capacity.value), |left, (_, used)| left - *used),
        };
        (Quantity::ZERO..=draw.available).contains(&draw.amount).then_some(draw)
    });
    draws.collect()
}

/// Returns whether two names refer to the same capacity of a device. From Kubernetes 1.37 on, a name without a domain has the name of the
/// device's `driver` as its domain.
fn is_same_name(driver: &str, one: &str, other: &str, features: Features) -> bool {
    let is_short_for = |short: &str, full: &str| full.split_once('/') == Some((driver, short));
    one == other || (is_short_for(one, other) || is_short_for(other, one)) && features.since(KubernetesVersion::V1_37)
}

/// Rounds the amount that a request `asked` of a device's capacity up to a value that the capacity's `requestPolicy` allows. Returns `None`
/// if the policy allows no value that large.
fn consumed(asked: Option<Quantity>, capacity: &DeviceCapacity, features: Features) -> Option<Quantity> {
    let policy = capacity.request_policy.as_ref();
    let Some(asked) = asked else {
        let default = policy.and_then(|policy| policy.default.as_ref());
        return Some(amount(default.unwrap_or(&capacity.value)));
    };
    if let Some(range) = policy.and_then(|policy| policy.valid_range.as_ref()) {
        return in_range(asked, range, features);
    }
    match policy.and_then(|policy| policy.valid_values.as_deref()) {
        Some(values @ [_, ..]) => values.iter().map(amount).find(|value| asked <= *value),
        _ => Some(asked),
    }
}

fn in_range(asked: Quantity, range: &CapacityRequestPolicyRange, features: Features) -> Option<Quantity> {
    let (min, max) = (amount(&range.min), range.max.as_ref().map(amount));
    let rounded = match range.step.as_ref().map(amount).filter(|step| step.sign() > 0) {
        _ if asked <= min => min,
        None => asked,
        Some(step) => {
            let format =
                if features.since(KubernetesVersion::V1_38) { step.format() } else { QuantityFormat::BinarySi };
            let mut bounds = [min, step].into_iter().chain(max);
            if features.enabled(Gate::DRAFractionalCapacityRange) && bounds.all(|bound| millis(bound).is_some()) {
                Quantity::from_milli(next_step(millis(asked)?, millis(min)?, millis(step)?)?, format)
            } else {
                Quantity::from_integer(next_step(asked.value(), min.value(), step.value())?, format)
            }
        }
    };
    (asked <= rounded && max.is_none_or(|max| rounded <= max)).then_some(rounded)
}

/// Returns the amount in thousandths, if that is exact.
fn millis(amount: Quantity) -> Option<i64> {
    Some(amount.milli_value()).filter(|millis| Quantity::from_milli(*millis, amount.format()) == amount)
}

/// Rounds `asked` up to a whole number of steps above `min`. Returns `None` if that overflows.
fn next_step(asked: i64, min: i64, step: i64) -> Option<i64> {
    let steps = asked.checked_sub(min)?.checked_add(step - 1)? / step;
    steps.checked_mul(step)?.checked_add(min)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn capacity_requests_are_rounded_up_to_a_value_that_the_policy_allows() {
        let check = |policy: &Value, asked: Option<&str>, expect: Option<&str>| {
            let capacity = json!({"value": "8Gi", "requestPolicy": policy});
            let capacity: DeviceCapacity = serde_json::from_value(capacity).unwrap();
            let found = consumed(asked.map(|text| Quantity::parse(text).unwrap()), &capacity, Features::NEWEST);
            assert_eq!(found.map(|q| q.to_string()).as_deref(), expect, "{policy} {asked:?}");
        };
        check(&Value::Null, None, Some("8Gi"));
        check(&Value::Null, Some("1M"), Some("1M"));
        let range = json!({"default": "2Gi", "validRange": {"min": "1Gi", "step": "1Gi", "max": "4Gi"}});
        check(&range, None, Some("2Gi"));
        check(&range, Some("1"), Some("1Gi"));
        check(&range, Some("2049Mi"), Some("3Gi"));
        check(&range, Some("4Gi"), Some("4Gi"));
        check(&range, Some("4097Mi"), None);
        check(&range, Some("1e40"), None);
        let fine = json!({"default": "100m", "validRange": {"min": "100m", "step": "250m"}});
        check(&fine, Some("200m"), Some("350m"));
        check(&fine, Some("1"), Some("1100m"));
        check(&fine, Some("200001u"), None);
        let values = json!({"default": "1Gi", "validValues": ["1Gi", "4Gi"]});
        check(&values, Some("2Gi"), Some("4Gi"));
        check(&values, Some("5Gi"), None);
    }

    #[test]
    fn device_capacity_can_be_requested_with_or_without_the_drivers_domain_prefix() {
        let device = json!({"name": "d", "capacity": {"memory": {"value": "8Gi"}}});
        let device: Device = serde_json::from_value(device).unwrap();
        for (name, expected) in [("memory", Some(2)), ("gpu.example/memory", Some(2)), ("other.example/memory", None)] {
            let wanted = serde_json::from_value(json!({"requests": {name: "2"}})).unwrap();
            let found = draws("gpu.example", &device, Some(&wanted), None, Features::NEWEST);
            assert_eq!(found.map(|all| all[0].amount.value()), expected, "{name}");
        }
    }
}
