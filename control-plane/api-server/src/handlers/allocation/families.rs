//! Defaults and validates a Service's IP families against those that the cluster has.
//!
//! Only a headless Service without a selector may name a family that the cluster lacks, because its endpoints are outside the cluster.
//!
//! Upstream: `pkg/registry/core/service/storage/alloc.go`.

use std::net::IpAddr;

use api_machinery::{FieldError, FieldErrors, FieldPath, ObjectExt, ObjectMutExt, Status};
use serde_json::Value;

const SINGLE: &str = "SingleStack";

/// The family of an address, as the API names it.
pub(super) fn of(address: IpAddr) -> &'static str {
    if address.is_ipv4() { "IPv4" } else { "IPv6" }
}

/// Fills in the IP families and the family policy of a Service that has a cluster IP or is headless. `own` lists the cluster's families,
/// the primary first.
///
/// # Errors
///
/// Returns 422 for a family that the cluster does not have.
pub(super) fn settle(service: &mut Value, old: Option<&Value>, own: &[&str]) -> Result<(), Status> {
    let is_free = is_free(service);
    if old.is_some_and(|old| self::is_free(old) == is_free && is_settled(service, old)) {
        return Ok(());
    }
    let default = if is_free { "RequireDualStack" } else { SINGLE };
    service.set_default(&["spec", "ipFamilyPolicy"], default);
    let is_single = service.text(&["spec", "ipFamilyPolicy"]) == SINGLE;
    let old = old.unwrap_or(&Value::Null);
    for field in ["clusterIPs", "ipFamilies"] {
        // To say `SingleStack` is enough to give the second up.
        let given = service.list(&["spec", field]);
        if is_single && given.len() > 1 && given == old.list(&["spec", field]) {
            let first = given[..1].to_vec();
            service.set(&["spec", field], first);
        }
    }
    let mut errors = FieldErrors::new();
    contradictions(service, old, &mut errors);
    let mut families = with_those_of_addresses(service, own, &mut errors);
    if errors.is_empty() && !is_free {
        missing(service, &families, own, &mut errors);
    }
    if !errors.is_empty() {
        return Err(Status::invalid("", "Service", service.name(), &errors));
    }
    if families.is_empty() {
        families.push(own[0].into());
    }
    if (is_free || own.len() == 2) && !is_single && families.len() == 1 {
        let is_ipv4 = families[0] == "IPv4";
        families.push(if is_ipv4 { "IPv6" } else { "IPv4" }.into());
    }
    service.set(&["spec", "ipFamilies"], families);
    Ok(())
}

/// Returns whether a Service's family policy, families and cluster IPs are set and unchanged, so that they were already validated.
fn is_settled(service: &Value, old: &Value) -> bool {
    let fields = ["ipFamilyPolicy", "ipFamilies", "clusterIPs"];
    fields.iter().all(|field| {
        let value = service.field(&["spec", field]);
        value.is_some() && value == old.field(&["spec", field])
    })
}

/// Returns whether the Service is headless and has no selector, so that it is not tied to the cluster's IP families.
fn is_free(service: &Value) -> bool {
    let selector = service.map(&["spec", "selector"]);
    service.text(&["spec", "clusterIP"]) == "None" && selector.is_none_or(|map| map.is_empty())
}

/// Adds errors for a Service whose `ipFamilyPolicy` contradicts its number of cluster IPs or IP families.
fn contradictions(service: &Value, old: &Value, errors: &mut FieldErrors) {
    let path = FieldPath::root("spec.ipFamilyPolicy");
    let policy = service.text(&["spec", "ipFamilyPolicy"]);
    for (field, one, several) in
        [("clusterIPs", "cluster IP", "cluster IPs"), ("ipFamilies", "IP family", "IP families")]
    {
        let count = |service: &Value| service.list(&["spec", field]).len();
        let why = match (policy == SINGLE, count(service)) {
            (true, 2) => {
                format!("must be 'RequireDualStack' or 'PreferDualStack' when multiple {several} are specified")
            }
            (false, 1) if count(old) > 1 => {
                format!("must be 'SingleStack' to release the secondary {one}")
            }
            _ => continue,
        };
        errors.push(FieldError::invalid(&path, policy, why));
    }
}

/// Returns the Service's `ipFamilies`, and appends the IP family of each further address in its `clusterIPs`. A family that the cluster
/// does not have is reported in `errors` instead. `own` lists the cluster's families.
fn with_those_of_addresses(service: &Value, own: &[&str], errors: &mut FieldErrors) -> Vec<Value> {
    let mut families = service.list(&["spec", "ipFamilies"]).to_vec();
    let ips = service.list(&["spec", "clusterIPs"]);
    let path = FieldPath::root("spec.clusterIPs");
    for (i, ip) in ips.iter().enumerate().skip(families.len()) {
        match ip.as_str().and_then(|ip| ip.parse().ok()).map(of) {
            Some(family) if own.contains(&family) => families.push(family.into()),
            Some(family) => {
                let why = format!("{family} is not configured on this cluster");
                errors.push(FieldError::invalid(&path.index(i), ips, why));
            }
            None => {}
        }
    }
    families
}

/// Adds an error for each IP family in `families` that the cluster does not have, and one if the Service requires dual stack in a
/// single-stack cluster. `own` lists the cluster's IP families.
fn missing(service: &Value, families: &[Value], own: &[&str], errors: &mut FieldErrors) {
    let path = FieldPath::root("spec");
    let policy = service.text(&["spec", "ipFamilyPolicy"]);
    if policy == "RequireDualStack" && own.len() < 2 {
        let why = "this cluster is not configured for dual-stack services";
        errors.push(FieldError::invalid(&path.child("ipFamilyPolicy"), policy, why));
    }
    let list = path.child("ipFamilies");
    for (i, family) in families.iter().enumerate() {
        if !own.iter().any(|own| family == own) {
            let why = "not configured on this cluster";
            errors.push(FieldError::invalid(&list.index(i), family, why));
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn settled(spec: Value) -> Result<Value, String> {
        let mut service = json!({"metadata": {"name": "s"}, "spec": spec});
        let spec = |service: &Value| json!([service["spec"]["ipFamilyPolicy"], service["spec"]["ipFamilies"]]);
        match settle(&mut service, None, &["IPv4"]) {
            Ok(()) => Ok(spec(&service)),
            Err(status) => Err(status.message),
        }
    }

    #[test]
    fn service_ip_families_default_to_those_of_the_cluster() {
        let selector = json!({"a": "b"});
        for (spec, expected) in [
            (json!({}), json!([SINGLE, ["IPv4"]])),
            (json!({"clusterIP": "None", "selector": selector}), json!([SINGLE, ["IPv4"]])),
            (json!({"clusterIP": "None"}), json!(["RequireDualStack", ["IPv4", "IPv6"]])),
            (json!({"clusterIP": "None", "ipFamilies": ["IPv6"]}), json!(["RequireDualStack", ["IPv6", "IPv4"]])),
            (json!({"ipFamilyPolicy": "PreferDualStack"}), json!(["PreferDualStack", ["IPv4"]])),
        ] {
            assert_eq!(settled(spec), Ok(expected));
        }
    }

    #[test]
    fn ip_families_that_the_cluster_lacks_are_rejected() {
        for (spec, expected) in [
            (json!({"ipFamilyPolicy": "RequireDualStack"}), "this cluster is not configured for dual-stack services"),
            (
                json!({"ipFamilies": ["IPv6"]}),
                "spec.ipFamilies[0]: Invalid value: \"IPv6\": not configured on this cluster",
            ),
            (json!({"clusterIPs": ["fd00::1"]}), "IPv6 is not configured on this cluster"),
            (
                json!({"ipFamilies": ["IPv4", "IPv6"]}),
                "must be 'RequireDualStack' or 'PreferDualStack' when multiple IP families are specified",
            ),
        ] {
            let message = settled(spec).unwrap_err();
            assert!(message.ends_with(expected), "{message}");
        }
    }

    #[test]
    fn dual_stack_cluster_adds_and_removes_the_secondary_family_of_a_service() {
        let (v4, both) = (json!(["IPv4"]), json!(["IPv4", "IPv6"]));
        let ips = json!(["10.43.0.9", "fd43::9"]);
        let prefer = "PreferDualStack";
        let spec = |policy: &str, families: &Value, ips: &Value| json!({"ipFamilyPolicy": policy, "ipFamilies": families, "clusterIPs": ips});
        let (first, none) = (json!([ips[0]]), json!([]));
        #[rustfmt::skip]
        let cases = [
            (None, json!({}), Some(&v4)),
            (None, json!({"ipFamilyPolicy": prefer}), Some(&both)),
            (None, json!({"clusterIPs": ["fd43::9"]}), Some(&json!(["IPv6"]))),
            (Some(spec(SINGLE, &v4, &first)), spec(prefer, &v4, &first), Some(&both)),
            (Some(spec(prefer, &v4, &first)), spec(prefer, &v4, &first), Some(&v4)),
            (Some(spec(prefer, &both, &ips)), spec(SINGLE, &both, &ips), Some(&v4)),
            (Some(spec(prefer, &both, &ips)), spec(prefer, &none, &ips), Some(&both)),
            (Some(spec(prefer, &both, &ips)), spec(prefer, &both, &first), None),
        ];
        for (old, spec, expected) in cases {
            let (old, mut new) = (old.map(|spec| json!({"spec": spec})), json!({"spec": spec}));
            let outcome = settle(&mut new, old.as_ref(), &["IPv4", "IPv6"]);
            let families = outcome.ok().map(|()| &new["spec"]["ipFamilies"]);
            assert_eq!(families, expected, "{old:?} to {new}");
        }
    }
}
