//! Classifies a DNS name by its form alone.
//!
//! This module does no I/O, and must not know which Services exist.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use hickory_proto::rr::Name;

/// What a name in the cluster's domain refers to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum NameKind {
    /// The cluster's domain itself.
    Apex,
    /// The name `dns-version.ZONE`, which reports the version of the DNS specification.
    Version,
    /// `ns.dns.ZONE`, the name of the cluster's DNS server itself.
    Server,
    /// One of the intermediate names `svc.ZONE`, `pod.ZONE` and `dns.ZONE`, which have subdomains but no records.
    Empty,
    /// The name of a namespace: `NAMESPACE.svc.ZONE` or `NAMESPACE.pod.ZONE`.
    Namespace(String),
    /// The name of a Service: `SERVICE.NAMESPACE.svc.ZONE`.
    Service { namespace: String, service: String },
    /// The SRV name of a Service's port: `_PORT._PROTOCOL.SERVICE.NAMESPACE.svc.ZONE`.
    Port { namespace: String, service: String, port: String, protocol: String },
    /// The name of one endpoint of a Service: `HOSTNAME.SERVICE.NAMESPACE.svc.ZONE`.
    Endpoint { namespace: String, service: String, hostname: String },
    /// The name of a pod by its address: `1-2-3-4.NAMESPACE.pod.ZONE`.
    Pod { address: IpAddr },
    /// A name in the cluster's domain that matches none of the name patterns of the cluster DNS, such as those for Services and pods.
    Nothing,
    /// A name below `in-addr.arpa` or `ip6.arpa` that stands for one address.
    Reverse(IpAddr),
    /// A name outside the cluster's domain.
    Outside,
}

/// Classifies a name. `zone` is the cluster's domain.
pub(super) fn classify(name: &Name, zone: &Name) -> NameKind {
    if !zone.zone_of(name) {
        return reverse_address(name).map_or(NameKind::Outside, NameKind::Reverse);
    }
    let inside = name.iter().len() - zone.iter().len();
    let labels: Vec<String> =
        name.iter().take(inside).map(|label| String::from_utf8_lossy(label).to_ascii_lowercase()).collect();
    let labels: Vec<&str> = labels.iter().map(String::as_str).rev().collect();
    match labels.as_slice() {
        [] => NameKind::Apex,
        ["dns-version"] => NameKind::Version,
        ["dns", "ns"] => NameKind::Server,
        ["svc" | "pod" | "dns"] => NameKind::Empty,
        ["svc" | "pod", namespace] => NameKind::Namespace((*namespace).to_owned()),
        ["svc", namespace, service] => {
            NameKind::Service { namespace: (*namespace).to_owned(), service: (*service).to_owned() }
        }
        ["svc", namespace, service, last] => match last.strip_prefix('_') {
            // `_tcp.SERVICE…`: holds the names of ports.
            Some("tcp" | "udp" | "sctp") => NameKind::Empty,
            Some(_) => NameKind::Nothing,
            None => NameKind::Endpoint {
                namespace: (*namespace).to_owned(),
                service: (*service).to_owned(),
                hostname: (*last).to_owned(),
            },
        },
        ["svc", namespace, service, protocol, port] => match (protocol.strip_prefix('_'), port.strip_prefix('_')) {
            (Some(protocol), Some(port)) => NameKind::Port {
                namespace: (*namespace).to_owned(),
                service: (*service).to_owned(),
                port: port.to_owned(),
                protocol: protocol.to_owned(),
            },
            _ => NameKind::Nothing,
        },
        ["pod", _, address] => dashed_address(address).map_or(NameKind::Nothing, |address| NameKind::Pod { address }),
        _ => NameKind::Nothing,
    }
}

/// Parses an address that is written as a DNS label, such as `1-2-3-4` or `2001-db8--1`.
pub(super) fn dashed_address(text: &str) -> Option<IpAddr> {
    if let Ok(address) = text.replace('-', ".").parse::<Ipv4Addr>() {
        return Some(IpAddr::V4(address));
    }
    text.replace('-', ":").parse::<Ipv6Addr>().ok().map(IpAddr::V6)
}

/// Formats an address as a DNS label, with dashes as separators.
pub(super) fn dashed(address: IpAddr) -> String {
    address.to_string().replace(['.', ':'], "-")
}

fn reverse_address(name: &Name) -> Option<IpAddr> {
    let net = name.parse_arpa_name().ok()?;
    (net.prefix_len() == net.max_prefix_len()).then(|| net.addr())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(name: &str, expect: NameKind) {
        let zone = Name::from_ascii("cluster.local.").expect("name");
        assert_eq!(classify(&Name::from_ascii(name).expect("name"), &zone), expect, "{name}");
    }

    #[test]
    fn dns_names_are_classified_by_their_form() {
        let own = str::to_owned;
        check("cluster.local.", NameKind::Apex);
        check("Web.Default.SVC.cluster.LOCAL.", NameKind::Service { namespace: own("default"), service: own("web") });
        check(
            "_http._tcp.web.default.svc.cluster.local.",
            NameKind::Port { namespace: own("default"), service: own("web"), port: own("http"), protocol: own("tcp") },
        );
        check(
            "db-0.db.default.svc.cluster.local.",
            NameKind::Endpoint { namespace: own("default"), service: own("db"), hostname: own("db-0") },
        );
        check("10-42-0-5.default.pod.cluster.local.", NameKind::Pod { address: "10.42.0.5".parse().expect("address") });
        check("nonsense.default.pod.cluster.local.", NameKind::Nothing);
        check("default.svc.cluster.local.", NameKind::Namespace(own("default")));
        check("svc.cluster.local.", NameKind::Empty);
        check("web.default.cluster.local.", NameKind::Nothing);
        check("a.b.c.d.e.svc.cluster.local.", NameKind::Nothing);
        check("example.org.", NameKind::Outside);
        check("notcluster.local.", NameKind::Outside);
        check("1.0.43.10.in-addr.arpa.", NameKind::Reverse("10.43.0.1".parse().expect("address")));
        check("43.10.in-addr.arpa.", NameKind::Outside);
    }
}
