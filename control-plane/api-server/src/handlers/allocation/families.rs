//! The families of a Service's addresses: those that it asks for, as far as the cluster has them.
//!
//! A cluster has addresses of one family. Only a Service without address and selector may name both: what stands behind it
//! is elsewhere.

use api_machinery::{FieldError, FieldErrors, FieldPath, ObjectExt, ObjectMutExt, Status};
use serde_json::Value;

const SINGLE: &str = "SingleStack";

/// Fills in the family (`own` is the cluster's) and the policy of a Service that has an address or wants none.
///
/// # Errors
/// 422 for families that the cluster does not have.
pub(super) fn settle(service: &mut Value, old: Option<&Value>, own: &str) -> Result<(), Status> {
    let is_free = is_free(service);
    if old.is_some_and(|old| self::is_free(old) == is_free && is_settled(service, old)) {
        return Ok(());
    }
    let default = if is_free { "RequireDualStack" } else { SINGLE };
    service.set_default(&["spec", "ipFamilyPolicy"], default);
    let is_single = service.text(&["spec", "ipFamilyPolicy"]) == SINGLE;
    let given = service.list(&["spec", "ipFamilies"]).to_vec();
    let before = old.map_or(&[][..], |old| old.list(&["spec", "ipFamilies"]));
    let families = match is_single && given.len() > 1 && given == before {
        // To say `SingleStack` is enough to give the second up.
        true => given[..1].to_vec(),
        false => given,
    };
    let mut errors = FieldErrors::new();
    contradictions(service, &families, before, own, &mut errors);
    if errors.is_empty() && !is_free {
        missing(service, &families, own, &mut errors);
    }
    if !errors.is_empty() {
        return Err(Status::invalid("", "Service", service.name(), &errors));
    }
    let mut families = match families.is_empty() {
        true => vec![own.into()],
        false => families,
    };
    if is_free && !is_single && families.len() == 1 {
        let other = if families[0] == "IPv4" {
            "IPv6"
        } else {
            "IPv4"
        };
        families.push(other.into());
    }
    service.set(&["spec", "ipFamilies"], families);
    Ok(())
}

/// Whether a Service has the families that it had; they were right then.
fn is_settled(service: &Value, old: &Value) -> bool {
    ["ipFamilyPolicy", "ipFamilies"].iter().all(|field| {
        let value = service.field(&["spec", field]);
        value.is_some() && value == old.field(&["spec", field])
    })
}

/// Whether nothing of the cluster's own stands behind the Service.
fn is_free(service: &Value) -> bool {
    let selector = service.map(&["spec", "selector"]);
    service.text(&["spec", "clusterIP"]) == "None" && selector.is_none_or(|map| map.is_empty())
}

/// What a Service says that does not go together.
fn contradictions(
    service: &Value,
    families: &[Value],
    before: &[Value],
    own: &str,
    errors: &mut FieldErrors,
) {
    let path = FieldPath::root("spec");
    let ips = service.list(&["spec", "clusterIPs"]);
    let policy = service.text(&["spec", "ipFamilyPolicy"]);
    let mut refuse = |why: &str| {
        errors.push(FieldError::invalid(
            &path.child("ipFamilyPolicy"),
            policy,
            why,
        ));
    };
    let both = "must be 'RequireDualStack' or 'PreferDualStack' when multiple";
    if policy != SINGLE && !families.is_empty() && families.len() < before.len() {
        refuse("must be 'SingleStack' to release the secondary IP family");
    }
    if policy == SINGLE && ips.len() == 2 {
        refuse(&format!("{both} cluster IPs are specified"));
    }
    if policy == SINGLE && families.len() == 2 {
        refuse(&format!("{both} IP families are specified"));
    }
    let list = path.child("clusterIPs");
    let texts = ips
        .iter()
        .map(|ip| ip.as_str().unwrap_or_default())
        .enumerate();
    for (i, ip) in texts.skip(families.len()).filter(|(_, ip)| *ip != "None") {
        let family = if ip.contains(':') { "IPv6" } else { "IPv4" };
        if family != own {
            let why = format!("{family} is not configured on this cluster");
            errors.push(FieldError::invalid(&list.index(i), ips, why));
        }
    }
}

/// What a Service asks for that the cluster does not have.
fn missing(service: &Value, families: &[Value], own: &str, errors: &mut FieldErrors) {
    let path = FieldPath::root("spec");
    let policy = service.text(&["spec", "ipFamilyPolicy"]);
    if policy == "RequireDualStack" {
        let why = "this cluster is not configured for dual-stack services";
        errors.push(FieldError::invalid(
            &path.child("ipFamilyPolicy"),
            policy,
            why,
        ));
    }
    let list = path.child("ipFamilies");
    for (i, family) in families
        .iter()
        .enumerate()
        .filter(|(_, family)| *family != own)
    {
        let why = "not configured on this cluster";
        errors.push(FieldError::invalid(&list.index(i), family, why));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn settled(spec: Value) -> Result<Value, String> {
        let mut service = json!({"metadata": {"name": "s"}, "spec": spec});
        let spec = |service: &Value| {
            json!([
                service["spec"]["ipFamilyPolicy"],
                service["spec"]["ipFamilies"]
            ])
        };
        match settle(&mut service, None, "IPv4") {
            Ok(()) => Ok(spec(&service)),
            Err(status) => Err(status.message),
        }
    }

    #[test]
    fn services_get_the_clusters_family() {
        let selector = json!({"a": "b"});
        for (spec, expected) in [
            (json!({}), json!([SINGLE, ["IPv4"]])),
            (
                json!({"clusterIP": "None", "selector": selector}),
                json!([SINGLE, ["IPv4"]]),
            ),
            (
                json!({"clusterIP": "None"}),
                json!(["RequireDualStack", ["IPv4", "IPv6"]]),
            ),
            (
                json!({"clusterIP": "None", "ipFamilies": ["IPv6"]}),
                json!(["RequireDualStack", ["IPv6", "IPv4"]]),
            ),
            (
                json!({"ipFamilyPolicy": "PreferDualStack"}),
                json!(["PreferDualStack", ["IPv4"]]),
            ),
        ] {
            assert_eq!(settled(spec), Ok(expected));
        }
    }

    #[test]
    fn other_families_are_refused() {
        for (spec, expected) in [
            (
                json!({"ipFamilyPolicy": "RequireDualStack"}),
                "this cluster is not configured for dual-stack services",
            ),
            (
                json!({"ipFamilies": ["IPv6"]}),
                "spec.ipFamilies[0]: Invalid value: \"IPv6\": not configured on this cluster",
            ),
            (
                json!({"clusterIPs": ["fd00::1"]}),
                "IPv6 is not configured on this cluster",
            ),
            (
                json!({"ipFamilies": ["IPv4", "IPv6"]}),
                "must be 'RequireDualStack' or 'PreferDualStack' when multiple IP families are specified",
            ),
        ] {
            let message = settled(spec).unwrap_err();
            assert!(message.ends_with(expected), "{message}");
        }
    }
}
