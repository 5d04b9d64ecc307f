//! Warnings about Services: fields without effect, and deprecated settings.
//!
//! Upstream: `pkg/api/service/warnings.go`.

use api_machinery::{FieldPath, ObjectExt};
use serde_json::Value;

use super::addresses::{cidr_warnings, ip_warning};

const TOPOLOGY_HINTS: &str = "service.kubernetes.io/topology-aware-hints";
const TOPOLOGY_MODE: &str = "service.kubernetes.io/topology-mode";

pub(super) fn warnings(service: &Value) -> Vec<String> {
    let spec = &service["spec"];
    let path = FieldPath::root("spec");
    let (kind, address) = (spec.text(&["type"]), spec.text(&["clusterIP"]));
    let is_headless = kind == "ClusterIP" && address == "None";
    let is_alias = kind == "ExternalName";
    let has_external_ips = !spec.list(&["externalIPs"]).is_empty();
    let mut warnings = Vec::new();
    let mut warn = |applies: bool, why: &str| {
        if applies {
            warnings.push(why.to_owned());
        }
    };
    let has_hints = service.annotation(TOPOLOGY_HINTS).is_some();
    let why = format!("annotation {TOPOLOGY_HINTS} is deprecated, please use {TOPOLOGY_MODE} instead");
    warn(has_hints, &why);
    let each_ip = |field: &'static str| {
        let texts = spec.list(&[field]).iter().map(|ip| ip.as_str().unwrap_or_default());
        let list = path.child(field);
        let found = texts.enumerate().filter_map(|(i, ip)| ip_warning(&list.index(i), ip));
        found.collect::<Vec<_>>()
    };
    if !address.is_empty() && address != "None" {
        each_ip("clusterIPs").iter().for_each(|why| warn(true, why));
    }
    let has_balancer_ip = !spec.text(&["loadBalancerIP"]).is_empty();
    let has_affinity = spec.text(&["sessionAffinity"]) != "None";
    for (applies, field) in
        [(has_balancer_ip, "loadBalancerIP"), (has_external_ips, "externalIPs"), (has_affinity, "SessionAffinity")]
    {
        let why = format!("spec.{field} is ignored for headless services");
        warn(is_headless && applies, &why);
    }
    each_ip("externalIPs").iter().for_each(|why| warn(true, why));
    let why = "spec.externalIPs is deprecated and may no longer be implemented in some clusters";
    warn(has_external_ips && !is_headless && !is_alias, why);
    let balancer_ip = ip_warning(&path.child("loadBalancerIP"), spec.text(&["loadBalancerIP"]));
    balancer_ip.iter().for_each(|why| warn(true, why));
    let list = path.child("loadBalancerSourceRanges");
    for (i, range) in spec.list(&["loadBalancerSourceRanges"]).iter().enumerate() {
        let found = cidr_warnings(&list.index(i), range.as_str().unwrap_or_default());
        found.iter().for_each(|why| warn(true, why));
    }
    let why = "spec.externalIPs is ignored when spec.type is \"ExternalName\"";
    warn(is_alias && has_external_ips, why);
    let has_name = !spec.text(&["externalName"]).is_empty();
    let why = "spec.externalName is ignored when spec.type is not \"ExternalName\"";
    warn(!is_alias && has_name, why);
    let is_old = spec.text(&["trafficDistribution"]) == "PreferClose";
    let why = "spec.trafficDistribution: \"PreferClose\" is deprecated; use \"PreferSameZone\"";
    warn(is_old, why);
    warnings
}
