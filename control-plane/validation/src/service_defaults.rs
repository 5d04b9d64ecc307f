//! The defaults of a Service.
//!
//! Upstream: `pkg/apis/core/v1/defaults.go`.

use api_machinery::{ObjectExt, ObjectMutExt};
use serde_json::{Value, json};

use super::service::service_type;
use super::values::{each, fill, fill_text, get_mut, set};

/// The default timeout of a Service's session affinity, in seconds.
const AFFINITY_SECONDS: i64 = 10_800;

pub(super) fn spec_defaults(spec: &mut Value) {
    fill_text(spec, "sessionAffinity", "None");
    let timeout = spec.number(&["sessionAffinityConfig", "clientIP", "timeoutSeconds"]);
    match spec.text(&["sessionAffinity"]) {
        "None" => drop(spec.remove_field(&["sessionAffinityConfig"])),
        "ClientIP" if timeout.is_none() => {
            let config = json!({"clientIP": {"timeoutSeconds": AFFINITY_SECONDS}});
            set(spec, "sessionAffinityConfig", config);
        }
        _ => {}
    }
    fill_text(spec, "type", "ClusterIP");
    for port in each(spec, "ports") {
        fill_text(port, "protocol", "TCP");
        let unset = match port.get("targetPort") {
            None | Some(Value::Null) => true,
            Some(target) => target == 0 || target == "",
        };
        if unset {
            let number = port.number(&["port"]).unwrap_or_default();
            set(port, "targetPort", number);
        }
    }
    let has_ips = !spec.list(&["externalIPs"]).is_empty();
    let (is_external, is_balanced) = match spec.text(&["type"]) {
        "LoadBalancer" => (true, true),
        "NodePort" => (true, false),
        "ClusterIP" => (has_ips, false),
        _ => return,
    };
    if is_external {
        fill_text(spec, "externalTrafficPolicy", "Cluster");
    }
    fill(spec, "internalTrafficPolicy", "Cluster");
    if is_balanced {
        fill(spec, "allocateLoadBalancerNodePorts", true);
    }
}

/// Defaults `ipMode` to `VIP` in each load balancer ingress entry that has an IP. In that mode, packets reach the node with the load
/// balancer's address as their destination.
pub(super) fn entry_modes(service: &mut Value) {
    if service_type(service) != "LoadBalancer" {
        return;
    }
    if let Some(balancer) = get_mut(service, &["status", "loadBalancer"]) {
        let points = each(balancer, "ingress").filter(|point| !point.text(&["ip"]).is_empty());
        points.for_each(|point| fill(point, "ipMode", "VIP"));
    }
}
