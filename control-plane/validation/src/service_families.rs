//! Validation of a Service's cluster IPs and IP families, with at most one address per family.
//!
//! Upstream: `pkg/apis/core/validation/validation.go`.

use std::collections::HashSet;

use api_machinery::{FieldError, FieldPath, ObjectExt};
use serde_json::Value;

use super::addresses::{legacy_ip, parse_ip};
use super::checks::{Errors, supported};
use super::service::{has_address, is_headless};

const FAMILIES: [&str; 2] = ["IPv4", "IPv6"];
const POLICIES: [&str; 3] = ["PreferDualStack", "RequireDualStack", "SingleStack"];
const UNCHANGED: &str = "may not change once set";

fn texts(list: &[Value]) -> impl Iterator<Item = &str> {
    list.iter().map(|text| text.as_str().unwrap_or_default())
}

/// Checks that a Service's cluster IP fields are consistent. Returns whether it found any errors.
pub(super) fn address_errors(service: &Value, errors: &mut Errors) -> bool {
    if !has_address(service) {
        return false;
    }
    let before = errors.len();
    let path = FieldPath::root("spec");
    let (ips, list) = (service.list(&["spec", "clusterIPs"]), path.child("clusterIPs"));
    let mut reject = |why: &str| errors.push(FieldError::invalid(&list, ips, why));
    match (service.text(&["spec", "clusterIP"]), texts(ips).next()) {
        ("", Some(_)) => reject("must be empty when `clusterIP` is not specified"),
        (single, Some(first)) if first != single => reject("first value must match `clusterIP`"),
        _ => {}
    }
    families(service.list(&["spec", "ipFamilies"]), &path.child("ipFamilies"), errors);
    if let Some(policy) = service.field(&["spec", "ipFamilyPolicy"]).and_then(Value::as_str) {
        supported(policy, &POLICIES, &path.child("ipFamilyPolicy"), errors);
    }
    if addresses(ips, &list, errors) && !is_headless(service) {
        fit_families(ips, service.list(&["spec", "ipFamilies"]), &list, errors);
    }
    errors.len() > before
}

fn families(families: &[Value], path: &FieldPath<'_>, errors: &mut Errors) {
    let mut seen = HashSet::new();
    for (i, family) in texts(families).enumerate() {
        supported(family, &FAMILIES, &path.index(i), errors);
        if !seen.insert(family) {
            errors.push(FieldError::duplicate(&path.index(i), family));
        }
    }
}

/// Validates a list of cluster IPs. Returns true if every entry is an IP address, or if the only entry is the string `"None"`.
fn addresses(ips: &[Value], path: &FieldPath<'_>, errors: &mut Errors) -> bool {
    let mut are_right = true;
    for (i, text) in texts(ips).enumerate() {
        if i == 0 && text == "None" {
            if ips.len() > 1 {
                are_right = false;
                let why = "'None' must be the first and only value";
                errors.push(FieldError::invalid(path, ips, why));
            }
        } else {
            are_right &= legacy_ip(text, &path.index(i), errors);
        }
    }
    if ips.len() > 2 {
        errors.push(FieldError::invalid(path, ips, "may only hold up to 2 values"));
    }
    let kinds: HashSet<bool> = texts(ips).filter_map(parse_ip).map(|ip| ip.is_ipv4()).collect();
    if are_right && ips.len() > 1 && !(ips.len() == 2 && kinds.len() == 2) {
        let why = "may specify no more than one IP for each IP family";
        errors.push(FieldError::invalid(path, ips, why));
    }
    are_right
}

fn fit_families(ips: &[Value], families: &[Value], path: &FieldPath<'_>, errors: &mut Errors) {
    for (i, (ip, family)) in texts(ips).zip(texts(families)).enumerate() {
        let is_v6 = parse_ip(ip).is_some_and(|ip| ip.is_ipv6());
        if FAMILIES.contains(&family) && (family == "IPv6") != is_v6 {
            let why = format!("expected an {family} value as indicated by `ipFamilies[{i}]`");
            errors.push(FieldError::invalid(&path.index(i), ip, why));
        }
    }
}

/// Returns whether a Service has `clusterIP` set both before and after an update. Returns false if the Service is headless both times.
fn keeps_addresses(service: &Value, old: &Value) -> bool {
    has_address(service) && has_address(old) && !(is_headless(service) && is_headless(old))
}

fn single_stack(service: &Value, why: &str, errors: &mut Errors) {
    let policy = service.field(&["spec", "ipFamilyPolicy"]).unwrap_or(&Value::Null);
    if policy != "SingleStack" {
        let path = FieldPath::root("spec.ipFamilyPolicy");
        errors.push(FieldError::invalid(&path, policy, why));
    }
}

/// Validates an update of the cluster IPs. A second address may be added or removed, but the first is immutable.
pub(super) fn address_change(service: &Value, old: &Value, errors: &mut Errors) {
    if !keeps_addresses(service, old) {
        return;
    }
    let list = |service: &Value| service.list(&["spec", "clusterIPs"]).to_vec();
    let (new, old) = (list(service), list(old));
    let path = FieldPath::root("spec.clusterIPs");
    if new.is_empty() && !old.is_empty() {
        let why = "primary clusterIP can not be unset";
        errors.push(FieldError::invalid(&path.index(0), new.as_slice(), why));
    }
    let compared = if new.len() == old.len() { new.len() } else { 1 };
    for (i, (ip, old)) in new.iter().zip(&old).take(compared).enumerate() {
        if ip != old {
            errors.push(FieldError::invalid(&path.index(i), new.as_slice(), UNCHANGED));
        }
    }
    if new.len() == 1 && old.len() > 1 {
        let why = "must be set to 'SingleStack' when releasing the secondary clusterIP";
        single_stack(service, why, errors);
    }
}

/// Validates an update of the IP families. The first is immutable, unless the Service gains or loses its cluster IP.
pub(super) fn family_change(service: &Value, old: &Value, errors: &mut Errors) {
    if !keeps_addresses(service, old) || is_headless(service) != is_headless(old) {
        return;
    }
    let list = |service: &Value| service.list(&["spec", "ipFamilies"]).to_vec();
    let (new, old) = (list(service), list(old));
    let path = FieldPath::root("spec.ipFamilies");
    // Families that are not given follow from the addresses.
    if new.is_empty() {
        return;
    }
    let is_as_long = new.len() == old.len();
    let compared = if is_as_long { new.len() } else { 1 };
    let changed = new.iter().zip(&old).take(compared).filter(|(new, old)| new != old);
    for _ in changed {
        // Of lists of other lengths upstream shows the addresses.
        let shown = if is_as_long { new.as_slice() } else { service.list(&["spec", "clusterIPs"]) };
        errors.push(FieldError::invalid(&path.index(0), shown, UNCHANGED));
    }
    if new.len() == 1 && old.len() > 1 {
        let why = "must be set to 'SingleStack' when releasing the secondary ipFamily";
        single_stack(service, why, errors);
    }
}
