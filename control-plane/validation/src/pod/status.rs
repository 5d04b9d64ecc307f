//! Validation of a pod's status and its updates, following upstream's `ValidatePodStatusUpdate` in the same order.

mod containers;
mod devices;

use std::collections::{HashMap, VecDeque};
use std::net::IpAddr;

use api_machinery::{FieldError, FieldPath, ObjectExt, ObjectMutExt, as_internal};
use features::{Features, KubernetesVersion};
use serde_json::{Value, json};

use crate::addresses::{ip_warning, legacy_ip, parse_ip};
use crate::checks::{Errors, immutable};
use crate::names;
use crate::values::{each, set};

/// The pod condition types that predate the validation rule for condition names.
const OLD_CONDITIONS: [&str; 3] = ["PodScheduled", "Ready", "Initialized"];
const GENERATION: &str = "observedGeneration";
/// The pod status fields about device claims, which older clients that do not know them omit.
const CLAIM_STATUSES: [&str; 3] =
    ["resourceClaimStatuses", "extendedResourceClaimStatus", "nodeAllocatableResourceClaimStatuses"];
const NEGATIVE: &str = "must be a non-negative integer";

/// Fills in the status fields that node agents may omit, such as `qosClass` and the observed generations, from the old status.
pub(super) fn complete(pod: &mut Value, old: &Value, features: Features) {
    addresses(pod);
    for field in ["qosClass", GENERATION].into_iter().chain(CLAIM_STATUSES) {
        if let Some(value) = old.field(&["status", field])
            && (!CLAIM_STATUSES.contains(&field) || features.since(KubernetesVersion::V1_37))
        {
            pod.set_default(&["status", field], value.clone());
        }
    }
    let mut before: HashMap<&str, VecDeque<i64>> = HashMap::new();
    for condition in old.list(&["status", "conditions"]) {
        let generation = condition.number(&[GENERATION]).unwrap_or_default();
        let known = before.entry(condition.text(&["type"])).or_default();
        known.push_back(generation);
    }
    let Some(status) = pod.get_mut("status") else {
        return;
    };
    for condition in each(status, "conditions") {
        let old = before.get_mut(condition.text(&["type"])).and_then(VecDeque::pop_front);
        let is_unset = condition.number(&[GENERATION]).unwrap_or_default() == 0;
        if let Some(generation) = old.filter(|generation| is_unset && *generation != 0) {
            set(condition, GENERATION, generation);
        }
    }
}

/// Keeps `podIP` equal to the first of `podIPs`. If they differ, the write came from an agent that knows only `podIP`.
pub(super) fn addresses(pod: &mut Value) {
    let alone = pod.text(&["status", "podIP"]).to_owned();
    let first = pod.list(&["status", "podIPs"]).first().map(|ip| ip.text(&["ip"]).to_owned());
    match first {
        Some(first) if alone.is_empty() => pod.set(&["status", "podIP"], first),
        Some(first) if alone == first => {}
        None if alone.is_empty() => {}
        _ => pod.set(&["status", "podIPs"], json!([{"ip": alone}])),
    }
}

pub(super) fn check(pod: &Value, old: &Value, features: Features, errors: &mut Errors) {
    let path = FieldPath::root("status");
    let status = pod.field(&["status"]).unwrap_or(&Value::Null);
    conditions(status, &path.child("conditions"), errors);
    nominated_node(pod, old, &path.child("nominatedNodeName"), errors);
    let generation = status.number(&[GENERATION]);
    if let Some(generation) = generation.filter(|generation| *generation < 0) {
        let path = path.child(GENERATION);
        errors.push(FieldError::invalid(&path, generation, NEGATIVE));
    }
    immutable(pod, old, &["status", "qosClass"], errors);
    containers::stay_ended(pod, old, &path, errors);
    devices::claims(pod, status, &path, errors);
    ips(pod, old, "podIPs", &path, errors);
    let host = status.text(&["hostIP"]);
    if let Some(first) = status.list(&["hostIPs"]).first().map(|ip| ip.text(&["ip"]))
        && first != host
    {
        let list = path.child("hostIPs");
        let first_path = list.index(0);
        let detail = "must be equal to `hostIP`";
        errors.push(FieldError::invalid(&first_path.child("ip"), first, detail));
    }
    ips(pod, old, "hostIPs", &path, errors);
    containers::users(pod, status, features, &path, errors);
    devices::health(pod, status, &path, errors);
}

fn conditions(status: &Value, list: &FieldPath<'_>, errors: &mut Errors) {
    for (i, condition) in status.list(&["conditions"]).iter().enumerate() {
        let path = list.index(i);
        let generation = condition.number(&[GENERATION]);
        if let Some(generation) = generation.filter(|generation| *generation < 0) {
            let path = path.child(GENERATION);
            errors.push(FieldError::invalid(&path, generation, NEGATIVE));
        }
        let kind = condition.text(&["type"]);
        if !OLD_CONDITIONS.contains(&kind) {
            names::qualified(kind, &path.child("Type"), errors);
        }
    }
}

/// Validates `nominatedNodeName`, the node on which the scheduler preempts for the pod.
fn nominated_node(pod: &Value, old: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let [new, before] = [pod, old].map(|pod| pod.text(&["status", "nominatedNodeName"]));
    if new.is_empty() || new == before {
        return;
    }
    names::subdomain(new, path, errors);
    if !old.text(&["spec", "nodeName"]).is_empty() {
        let detail = "may not be set on pods that are already bound to a node";
        errors.push(FieldError::forbidden(path, detail));
    }
}

/// Validates a list of IP addresses in a pod's status, with at most one per family. Addresses from the old status are accepted in any form.
fn ips(pod: &Value, old: &Value, field: &str, path: &FieldPath<'_>, errors: &mut Errors) {
    let [new, known] = [pod, old].map(|pod| {
        let ips = pod.list(&["status", field]).iter();
        ips.map(|ip| ip.text(&["ip"])).collect::<Vec<_>>()
    });
    if new == known {
        return;
    }
    let path = path.child(field);
    for (i, ip) in new.iter().enumerate().filter(|(_, ip)| !known.contains(ip)) {
        legacy_ip(ip, &path.index(i), errors);
    }
    let parsed: Vec<IpAddr> = new.iter().filter_map(|ip| parse_ip(ip)).collect();
    if let Some(i) = new.iter().position(|ip| parse_ip(ip).is_none())
        && new.len() > 1
    {
        let why = format!("invalid IP[{i}]: {}", new[i]);
        let detail = format!("failed to check for dual stack with error:{why}");
        errors.push(FieldError::internal(&path, detail));
    }
    let is_pair = parsed.iter().any(IpAddr::is_ipv4) && parsed.iter().any(IpAddr::is_ipv6);
    if new.len() > 2 || new.len() == 2 && !is_pair {
        let go_type = match field {
            "podIPs" => "[]core.PodIP",
            _ => "[]core.HostIP",
        };
        let shown = as_internal(go_type, pod.field(&["status", field]));
        let detail = "may specify no more than one IP for each IP family";
        errors.push(FieldError::invalid(&path, shown, detail));
    }
}

/// Returns warnings for the IP addresses in a pod's status that are not in canonical form.
pub(super) fn warnings(pod: &Value) -> Vec<String> {
    let path = FieldPath::root("status");
    let mut warnings = Vec::new();
    for field in ["podIPs", "hostIPs"] {
        let list = path.child(field);
        for (i, ip) in pod.list(&["status", field]).iter().enumerate() {
            let path = list.index(i);
            warnings.extend(ip_warning(&path.child("ip"), ip.text(&["ip"])));
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pod_status_has_at_most_one_address_per_family() {
        let status = |ips: &[&str]| {
            let ips: Vec<Value> = ips.iter().map(|ip| json!({"ip": ip})).collect();
            json!({"status": {"podIPs": ips}})
        };
        for (ips, expect) in [
            (vec!["10.0.0.1"], ""),
            (vec!["10.0.0.1", "fd00::1"], ""),
            (vec!["10.0.0.1", "10.0.0.2"], "status.podIPs: may specify no more than one IP for each IP family"),
            (vec!["web"], "status.podIPs[0]: must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)"),
        ] {
            let mut errors = Errors::new();
            check(&status(&ips), &json!({}), Features::NEWEST, &mut errors);
            let texts: Vec<String> = errors.iter().map(|error| format!("{}: {}", error.field, error.detail)).collect();
            assert_eq!(texts.concat(), expect, "{ips:?}");
        }
    }

    #[test]
    fn pod_condition_updated_without_an_observed_generation_keeps_its_old_generation() {
        let pod = |generations: [i64; 2]| {
            let condition = |generation: i64| json!({"type": "Ready", "observedGeneration": generation});
            json!({"status": {"conditions": generations.map(condition)}})
        };
        let mut new = pod([0, 7]);
        complete(&mut new, &pod([3, 4]), Features::NEWEST);
        assert_eq!(new, pod([3, 7]));
    }
}
