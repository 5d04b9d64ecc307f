//! Decides which UDP flows in connection tracking are stale. It does no I/O.
//!
//! Unless its flow is deleted, a client that keeps its source port would be sent forever to the endpoint that it reached first. This
//! applies to both Service ports and host ports, which are called frontends here. This module must not know how flows are found or deleted.
//!
//! Upstream: `pkg/proxy/conntrack/cleanup.go`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use super::HostPort;
use super::endpoints::PortEndpoints;
use crate::services::{Protocol, ServiceInfo, ServicePort};

/// A destination to which UDP clients send, before it is translated to an endpoint: a Service address, a node port or a host port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Frontend {
    Address(SocketAddr),
    /// A UDP node port or host port that is served on every address of this node.
    Node(u16),
}

/// The destinations that UDP clients send to, each with the endpoints that may answer.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct UdpFrontends(BTreeMap<Frontend, BTreeSet<SocketAddr>>);

impl UdpFrontends {
    /// Records the addresses and the node port of a UDP Service port, each with the endpoints that serve it. Ports of other protocols are
    /// ignored.
    pub(super) fn service(&mut self, service: &ServiceInfo, port: &ServicePort, endpoints: &PortEndpoints) {
        if port.protocol != Protocol::Udp {
            return;
        }
        let addresses = [&service.cluster_ips, &service.external_ips, &service.load_balancer_ips];
        let addresses = addresses.into_iter().flatten();
        let fronts = addresses.map(|ip| Frontend::Address(SocketAddr::new(*ip, port.port)));
        let node = (port.node_port != 0).then_some(Frontend::Node(port.node_port));
        for front in fronts.chain(node) {
            let serving = endpoints.serving.iter();
            self.add(front, serving.copied().collect());
        }
    }

    /// Records a pod's UDP host port as a destination, with the pod as its only endpoint. Ports of other protocols are ignored.
    pub(super) fn host_port(&mut self, port: &HostPort) {
        if port.protocol != Protocol::Udp {
            return;
        }
        let front = match port.address() {
            Some(ip) => Frontend::Address(SocketAddr::new(ip, port.host_port)),
            None => Frontend::Node(port.host_port),
        };
        let pod = SocketAddr::new(port.pod_ip, port.container_port);
        self.add(front, [pod].into());
    }

    /// Records the endpoints of one UDP destination, such as a Service address or a host port. If that destination was already added, the
    /// earlier entry is kept, as it is in the proxy's packet rules.
    fn add(&mut self, front: Frontend, endpoints: BTreeSet<SocketAddr>) {
        self.0.entry(front).or_insert(endpoints);
    }

    /// Returns whether the change from `before` to `self` may have left stale UDP flows in conntrack. That is so if an endpoint is gone, or
    /// a destination such as a Service address or a host port. It is also so if a destination has got its first endpoint, which existing
    /// flows would bypass.
    pub(super) fn leaves_flows(&self, before: &UdpFrontends) -> bool {
        let mut old = before.0.iter();
        let lost = old.any(|(front, old)| !self.0.get(front).is_some_and(|new| new.is_superset(old)));
        let had_some = |front| before.0.get(front).is_some_and(|old| !old.is_empty());
        let mut new = self.0.iter();
        lost || new.any(|(front, endpoints)| !endpoints.is_empty() && !had_some(front))
    }

    /// Returns whether the conntrack entry of a UDP flow to `destination` is stale, because the `endpoint` that it leads to no longer
    /// serves that destination. `before` holds the previous frontends, some of which may be gone. `own` holds this node's addresses.
    pub(super) fn is_stale(
        &self,
        before: &UdpFrontends,
        own: &BTreeSet<IpAddr>,
        destination: SocketAddr,
        endpoint: SocketAddr,
    ) -> bool {
        let node = own.contains(&destination.ip()).then_some(Frontend::Node(destination.port()));
        let fronts = || [Frontend::Address(destination)].into_iter().chain(node);
        if let Some(allowed) = fronts().find_map(|front| self.0.get(&front)) {
            // One that was never translated began before there was an endpoint.
            let translated = destination != endpoint;
            return !allowed.contains(&endpoint) && (translated || !allowed.is_empty());
        }
        let mut old = fronts().filter_map(|front| before.0.get(&front));
        old.any(|endpoints| endpoints.contains(&endpoint))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(text: &str) -> SocketAddr {
        text.parse().expect("address")
    }

    /// Returns frontends in which `10.43.0.5:53` and node port 30053 lead to `endpoints`, and port 5140 leads to `pod`.
    fn frontends(endpoints: &[&str], pod: Option<&str>) -> UdpFrontends {
        let mut udp = UdpFrontends::default();
        let all: BTreeSet<SocketAddr> = endpoints.iter().map(|e| address(e)).collect();
        udp.add(Frontend::Address(address("10.43.0.5:53")), all.clone());
        udp.add(Frontend::Node(30053), all);
        if let Some(pod) = pod.map(address) {
            udp.host_port(&HostPort {
                host_ip: None,
                host_port: 5140,
                protocol: Protocol::Udp,
                pod_ip: pod.ip(),
                container_port: pod.port(),
            });
        }
        udp
    }

    #[test]
    fn udp_conntrack_entry_is_stale_if_it_leads_to_an_address_that_is_not_an_endpoint() {
        let before = frontends(&["10.42.0.1:53", "10.42.0.2:53"], Some("10.42.0.7:514"));
        let now = frontends(&["10.42.0.2:53"], Some("10.42.0.8:514"));
        let none = UdpFrontends::default();
        let own = BTreeSet::from([address("192.0.2.2:0").ip()]);
        let check = |now: &UdpFrontends, flow: [&str; 2], expect| {
            let [destination, endpoint] = flow.map(address);
            let stale = now.is_stale(&before, &own, destination, endpoint);
            assert_eq!(stale, expect, "{flow:?}");
        };
        check(&now, ["10.43.0.5:53", "10.42.0.1:53"], true);
        check(&now, ["10.43.0.5:53", "10.42.0.2:53"], false);
        check(&now, ["192.0.2.2:30053", "10.42.0.1:53"], true);
        check(&now, ["192.0.2.2:5140", "10.42.0.7:514"], true);
        check(&now, ["192.0.2.2:5140", "10.42.0.8:514"], false);
        // Began before there was an endpoint.
        check(&now, ["192.0.2.2:30053", "192.0.2.2:30053"], true);
        check(&frontends(&[], None), ["10.43.0.5:53", "10.43.0.5:53"], false);
        // The same port of another machine, and another's translation.
        check(&now, ["198.51.100.8:30053", "198.51.100.8:30053"], false);
        check(&now, ["10.43.0.6:99", "10.42.0.1:53"], false);
        check(&none, ["10.43.0.5:53", "10.42.0.1:53"], true);
        check(&none, ["192.0.2.2:5140", "10.42.0.7:514"], true);
    }

    #[test]
    fn conntrack_table_is_scanned_only_when_an_endpoint_change_may_leave_stale_udp_flows() {
        let [none, one, two] =
            [&[][..], &["10.42.0.1:53"], &["10.42.0.1:53", "10.42.0.2:53"]].map(|endpoints| frontends(endpoints, None));
        for (before, now, expect) in [
            (&two, &one, true),
            (&one, &two, false),
            (&one, &one, false),
            (&none, &one, true),
            (&one, &UdpFrontends::default(), true),
            (&UdpFrontends::default(), &none, false),
        ] {
            assert_eq!(now.leaves_flows(before), expect, "{before:?} {now:?}");
        }
    }
}
