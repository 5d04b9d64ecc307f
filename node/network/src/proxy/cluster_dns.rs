//! Makes this node's DNS the endpoint of further Services that select CoreDNS's pods, such as `kube-dns-upstream` of NodeLocal DNSCache.
//! It does no I/O.

use std::net::SocketAddr;

use super::endpoints::PortEndpoints;
use super::{HostPort, ProxyConfig};
use crate::services::{ServiceInfo, ServicePort};

const DNS_PORT: u16 = 53;

/// Returns the endpoints `of_pods`, or the built-in DNS if the Service selects CoreDNS's pods and has none. `redirects` lead to the ports
/// of a DNS that has left port 53 to a cache.
pub(super) fn or_built_in(
    of_pods: PortEndpoints,
    service: &ServiceInfo,
    port: &ServicePort,
    config: &ProxyConfig,
    redirects: &[HostPort],
) -> PortEndpoints {
    let lacks_dns_pods = port.port == DNS_PORT
        && of_pods.serving.is_empty()
        && service.namespace == "kube-system"
        && service.selection.as_ref().is_some_and(|selection| selection.is_kube_dns());
    // A selector in the Service `kube-dns` itself replaces the built-in DNS.
    let Some(address) = config.cluster_dns.filter(|ip| lacks_dns_pods && !service.cluster_ips.contains(ip)) else {
        return of_pods;
    };
    let redirect = redirects.iter().find(|one| one.pod_ip == address && one.protocol == port.protocol);
    let own = vec![SocketAddr::new(address, redirect.map_or(DNS_PORT, |one| one.container_port))];
    PortEndpoints { cluster: own.clone(), local: own.clone(), serving: own }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::family::IpFamily;
    use crate::proxy::ProxyMode;
    use crate::proxy::plan::{NodeState, Plan};
    use crate::services::{Protocol, ServiceState};

    #[test]
    fn service_that_selects_kube_dns_pods_leads_to_the_built_in_dns() {
        let config = ProxyConfig::example(ProxyMode::Nftables, IpFamily::V4);
        let pod_ip = config.cluster_dns.unwrap();
        let redirect =
            HostPort { host_ip: Some(pod_ip), host_port: 53, protocol: Protocol::Tcp, pod_ip, container_port: 4053 };
        let own = NodeState { dns_redirects: vec![redirect], ..NodeState::default() };
        for (namespace, app, cluster_ip, expected) in [
            ("kube-system", "kube-dns", "10.43.0.5", "10.43.0.10:53,10.43.0.10:4053"),
            ("kube-system", "kube-dns", "10.43.0.10", ""),
            ("kube-system", "other", "10.43.0.5", ""),
            ("default", "kube-dns", "10.43.0.5", ""),
        ] {
            let ports = json!([{"port": 53, "protocol": "UDP"}, {"port": 53}, {"port": 9153}]);
            let spec = json!({"clusterIP": cluster_ip, "selector": {"k8s-app": app}, "ports": ports});
            let service = json!({"metadata": {"namespace": namespace, "name": "upstream"}, "spec": spec});
            let mut state = ServiceState::default();
            state.apply_service(ServiceInfo::from_api(&serde_json::from_value(service).unwrap()).unwrap());
            let plan = Plan::new(&state, None, &config, &own, &[]);
            let found = plan.services.values().flatten().flat_map(|port| &port.endpoints.cluster);
            assert_eq!(cluster_settings::joined(found), expected, "{namespace} {app} {cluster_ip}");
        }
    }
}
