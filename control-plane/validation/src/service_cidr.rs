//! Validation of ServiceCIDRs, the ranges from which the addresses of Services are allocated.
//!
//! Upstream: `pkg/registry/networking/servicecidr`.

use api_machinery::{FieldError, FieldPath, ObjectExt, as_internal};
use serde_json::Value;

use super::RestStrategy;
use super::addresses::{canonical_cidr, parse_cidr};
use super::checks::Errors;

const PATH: FieldPath<'static> = FieldPath::root("spec.cidrs");

pub(super) struct ServiceCidr;

impl RestStrategy for ServiceCidr {
    fn validate_create(&self, object: &Value, errors: &mut Errors) {
        let cidrs = object.list(&["spec", "cidrs"]);
        if cidrs.is_empty() {
            errors.push(FieldError::required(&PATH, "at least one CIDR required"));
            return;
        }
        if cidrs.len() > 2 {
            let spec = as_internal("networking.ServiceCIDRSpec", &object["spec"]);
            errors.push(FieldError::invalid(&PATH, spec, "may only hold up to 2 values"));
            return;
        }
        for (i, cidr) in cidrs.iter().enumerate() {
            canonical_cidr(cidr.as_str().unwrap_or_default(), &PATH.index(i), errors);
        }
        let networks = cidrs.iter().filter_map(|cidr| parse_cidr(cidr.as_str()?));
        let families: Vec<bool> = networks.map(|(address, _)| address.is_ipv4()).collect();
        if matches!(families[..], [one, other] if one == other) {
            let why = "may specify no more than one IP for each IP family, i.e 192.168.0.0/24 and 2001:db8::/64";
            errors.push(FieldError::invalid(&PATH, cidrs, why));
        }
    }

    /// Validates an update of a ServiceCIDR. The only allowed change is adding a CIDR of the other IP family.
    fn validate_update(&self, object: &Value, old: &Value, errors: &mut Errors) {
        let cidrs = |object: &Value| object.list(&["spec", "cidrs"]).to_vec();
        let (new, old) = (cidrs(object), cidrs(old));
        let is_added = old.len() == 1 && new.len() == 2;
        if new.len() != old.len() && !is_added {
            let shown = object.field(&["spec", "cidrs"]).unwrap_or(&Value::Null);
            errors.push(FieldError::immutable(&PATH, shown));
            return;
        }
        for (i, (new, old)) in new.iter().zip(&old).enumerate() {
            if new != old {
                errors.push(FieldError::immutable(&PATH.index(i), new));
            }
        }
        if is_added {
            self.validate_create(object, errors);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::check::{created, updated};

    fn cidr(cidrs: &[&str]) -> Value {
        json!({"metadata": {"name": "c"}, "spec": {"cidrs": cidrs}})
    }

    #[test]
    fn service_cidr_has_at_most_one_range_per_family() {
        for (cidrs, count) in [
            (&["10.0.0.0/24"][..], 0),
            (&["10.0.0.0/24", "fd00::/64"], 0),
            (&[], 1),
            (&["10.0.0.1/24"], 1),
            (&["10.0.0.0/24", "10.1.0.0/24"], 1),
            (&["10.0.0.0/24", "fd00::/64", "fd01::/64"], 1),
        ] {
            assert_eq!(created(&ServiceCidr, cidr(cidrs)).len(), count, "{cidrs:?}");
        }
    }

    #[test]
    fn range_of_the_other_family_may_be_added_to_a_service_cidr() {
        let old = cidr(&["10.0.0.0/24"]);
        for (cidrs, expected) in [
            (&["10.0.0.0/24"][..], ""),
            (&["10.0.0.0/24", "fd00::/64"], ""),
            (&["10.1.0.0/24"], "spec.cidrs[0]: Invalid value: \"10.1.0.0/24\": field is immutable"),
            (&[], "spec.cidrs: Invalid value: []: field is immutable"),
        ] {
            assert_eq!(updated(&ServiceCidr, cidr(cidrs), &old).concat(), expected);
        }
    }
}
