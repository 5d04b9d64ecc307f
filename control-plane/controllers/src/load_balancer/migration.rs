//! Reads the annotations of MetalLB. Some of them take effect, and the rest cause warnings. This module
//! does no I/O.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use k8s_openapi::api::core::v1::Service;

use crate::support::Meta;

const METALLB: [&str; 2] = ["metallb.io", "metallb.universe.tf"];

fn metallb<'a>(service: &'a Service, name: &str) -> Option<&'a str> {
    METALLB.iter().find_map(|domain| service.annotation(&format!("{domain}/{name}")))
}

/// Returns the addresses in MetalLB's annotation `loadBalancerIPs`, if the pool contains them all.
pub(super) fn requested_addresses(service: &Service, pool: &[RangeInclusive<IpAddr>]) -> Vec<String> {
    let listed = metallb(service, "loadBalancerIPs").into_iter().flat_map(|all| all.split(',')).take(2);
    let in_pool = listed.map(|text| {
        let address: IpAddr = text.trim().parse().ok()?;
        pool.iter().any(|range| range.contains(&address)).then(|| address.to_string())
    });
    in_pool.collect::<Option<_>>().unwrap_or_default()
}

/// Whether MetalLB has given the Service its addresses.
pub(super) fn is_from_metallb(service: &Service) -> bool {
    metallb(service, "ip-allocated-from-pool").is_some()
}

/// Returns a warning message for each MetalLB setting of the Service that has no effect in Xebec.
pub(super) fn ignored(service: &Service, requests_address: bool) -> Vec<String> {
    let annotations = [
        ("loadBalancerIPs", "its addresses are not in --load-balancer-pool"),
        ("address-pool", "there is one pool, of which spec.loadBalancerIP picks an address"),
        ("allow-shared-ip", "Services share an address if they all request it in spec.loadBalancerIP"),
    ];
    let unused = annotations.iter().filter(|(name, _)| !requests_address && metallb(service, name).is_some());
    unused.map(|(name, why)| format!("MetalLB's annotation {name} is ignored: {why}")).collect()
}

/// Returns a warning for each of the Service's address settings that MetalLB would reject and that Xebec fulfils only in part, such as
/// `RequireDualStack` with only one IP family. `addresses` are the Service's load balancer addresses.
pub(super) fn unmet(service: &Service, addresses: &[IpAddr]) -> Vec<String> {
    let Some(spec) = &service.spec else {
        return Vec::new();
    };
    let mut messages = Vec::new();
    if spec.load_balancer_ip.iter().any(|ip| !ip.is_empty()) && metallb(service, "loadBalancerIPs").is_some() {
        messages.push("MetalLB's annotation loadBalancerIPs is ignored: spec.loadBalancerIP is set too");
    }
    let has_both = addresses.iter().any(IpAddr::is_ipv4) && addresses.iter().any(IpAddr::is_ipv6);
    if spec.ip_family_policy.as_deref() == Some("RequireDualStack") && !has_both {
        messages.push("spec.ipFamilyPolicy is RequireDualStack, but the load balancer has an address of only one family for the Service");
    }
    messages.into_iter().map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn service_whose_address_settings_are_only_partly_fulfilled_gets_a_warning() {
        let addresses = ["10.0.1.1", "fd01::1"].map(|text| text.parse::<IpAddr>().unwrap());
        let metadata = json!({"annotations": {"metallb.io/loadBalancerIPs": "10.0.1.1"}});
        for (spec, families, expected) in [
            (json!({"ipFamilyPolicy": "RequireDualStack"}), 1, 1),
            (json!({"ipFamilyPolicy": "RequireDualStack"}), 2, 0),
            (json!({"ipFamilyPolicy": "PreferDualStack"}), 1, 0),
            (json!({"loadBalancerIP": "10.0.1.2"}), 1, 1),
        ] {
            let service = serde_json::from_value(json!({"metadata": metadata, "spec": spec})).unwrap();
            assert_eq!(unmet(&service, &addresses[..families]).len(), expected, "{spec}");
        }
    }
}
