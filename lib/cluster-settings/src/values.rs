//! Parses the cluster's settings from text and formats them as text.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use features::{KubernetesVersion, Switch};
use ipnet::IpNet;

use crate::{
    CRON_TIME_ZONE, ClusterSettings, DEFAULT_BACKEND, EMBEDDED_REGISTRY, FEATURE_GATES, Invalid, KUBERNETES_VERSION,
    NETWORK_BACKEND, NetworkBackend, VXLAN_FILTER, Values, joined, refuse,
};

const BACKENDS: [(&str, NetworkBackend); 5] = [
    ("auto", NetworkBackend::Auto),
    ("routes", NetworkBackend::Routes),
    ("vxlan", NetworkBackend::Vxlan),
    ("wireguard", NetworkBackend::WireGuard),
    ("none", NetworkBackend::None),
];

const DEFAULTS: [(&str, &str); 15] = [
    (KUBERNETES_VERSION, ""),
    (FEATURE_GATES, ""),
    ("api-vip", ""),
    (CRON_TIME_ZONE, "UTC"),
    ("node-cidr-mask-size-ipv4", "24"),
    ("node-cidr-mask-size-ipv6", "64"),
    (NETWORK_BACKEND, "auto"),
    (DEFAULT_BACKEND, "auto"),
    (VXLAN_FILTER, ""),
    ("disable-kube-proxy", "false"),
    ("disable-network-policy", "false"),
    ("disable", ""),
    (EMBEDDED_REGISTRY, "false"),
    ("service-node-port-range", "30000-32767"),
    ("load-balancer-pool", ""),
];

impl NetworkBackend {
    pub(crate) fn name(self) -> String {
        joined(BACKENDS.iter().filter(|row| row.1 == self).map(|row| row.0))
    }
}

fn text<'a>(values: &'a Values, flag: &str) -> &'a str {
    let default = DEFAULTS.iter().find(|(name, _)| *name == flag);
    let value = values.get(flag).map(String::as_str);
    value.or(default.map(|row| row.1)).unwrap_or_default()
}

fn parsed<T>(flag: &'static str, text: &str, what: &str, parse: impl Fn(&str) -> Option<T>) -> Result<T, Invalid> {
    parse(text).map_or_else(|| refuse(flag, format!("{text:?} is not {what}")), Ok)
}

fn one<T>(values: &Values, flag: &'static str, what: &str, parse: impl Fn(&str) -> Option<T>) -> Result<T, Invalid> {
    parsed(flag, text(values, flag), what, parse)
}

fn list<T>(
    values: &Values,
    flag: &'static str,
    what: &str,
    parse: impl Fn(&str) -> Option<T>,
) -> Result<Vec<T>, Invalid> {
    let items = text(values, flag).split(',');
    let items = items.map(|item| parsed(flag, item.trim(), what, &parse));
    items.collect()
}

pub(crate) fn cidrs(values: &Values, flag: &'static str) -> Result<Vec<IpNet>, Invalid> {
    let cidr = |text: &str| Some(text.parse::<IpNet>().ok()?.trunc());
    let what = "a CIDR such as 10.42.0.0/16 or fd00:42::/56";
    let cidrs = list(values, flag, what, cidr)?;
    match cidrs[..] {
        [_] => Ok(cidrs),
        [a, b] if a.addr().is_ipv4() != b.addr().is_ipv4() => Ok(cidrs),
        _ => refuse(flag, "give at most one IPv4 and one IPv6 range".into()),
    }
}

pub(crate) fn dns(values: &Values) -> Result<Vec<IpAddr>, Invalid> {
    list(values, "cluster-dns", "an IP address", |a| a.parse().ok())
}

fn kubernetes_version(values: &Values) -> Result<KubernetesVersion, Invalid> {
    match text(values, KUBERNETES_VERSION) {
        "" => Ok(KubernetesVersion::IMPLIED),
        text => text.parse::<KubernetesVersion>().or_else(|error| refuse(KUBERNETES_VERSION, error.to_string())),
    }
}

/// Parses a port range: `FIRST-LAST`, or `FIRST+COUNT` as kube-apiserver accepts it.
fn ports(text: &str) -> Option<RangeInclusive<u16>> {
    let (first, second) = text.split_once(['-', '+'])?;
    let (first, second): (u16, u16) = (first.parse().ok()?, second.parse().ok()?);
    let last = if text.contains('+') { first.checked_add(second)? } else { second };
    // Kubernetes accepts a range from 0, which is no port.
    let first = first.max(1);
    (first <= last).then_some(first..=last)
}

/// Parses an address range: a CIDR, `FIRST-LAST`, or a single address.
fn addresses(text: &str) -> Option<RangeInclusive<IpAddr>> {
    if let Ok(cidr) = text.parse::<IpNet>() {
        return Some(cidr.network()..=cidr.broadcast());
    }
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let (first, last): (IpAddr, IpAddr) = (first.trim().parse().ok()?, last.trim().parse().ok()?);
    (first.is_ipv4() == last.is_ipv4() && first <= last).then_some(first..=last)
}

pub(crate) fn range_text<T: std::fmt::Display>(range: &RangeInclusive<T>) -> String {
    format!("{}-{}", range.start(), range.end())
}

/// Parses the cluster's settings from their text values. It checks only the syntax, so that whatever a cluster has stored stays readable.
/// Unknown names are ignored.
impl TryFrom<Values> for ClusterSettings {
    type Error = Invalid;

    fn try_from(values: Values) -> Result<Self, Invalid> {
        let values = &values;
        let mask = |flag| one(values, flag, "a prefix length", |text| text.parse().ok());
        let is_set = |flag| one::<bool>(values, flag, "true or false", |text| text.parse().ok());
        let runs = |part| text(values, "disable").split(',').all(|name| name != part);
        let backends = format!("one of {}", joined(BACKENDS.map(|row| row.0)));
        let backend = |text: &str| Some(BACKENDS.iter().find(|row| row.0 == text)?.1);
        let ports_are = "a range of ports such as 30000-32767";
        let pool_is = "a CIDR, or a range FIRST-LAST of one family such as 192.0.2.10-192.0.2.19";
        Ok(Self {
            cluster_cidrs: cidrs(values, "cluster-cidr")?,
            service_cidrs: cidrs(values, "service-cidr")?,
            cluster_dns: dns(values)?,
            cluster_domain: one(values, "cluster-domain", "a domain", |text| {
                (!text.is_empty()).then(|| text.to_owned())
            })?,
            node_cidr_mask_ipv4: mask("node-cidr-mask-size-ipv4")?,
            node_cidr_mask_ipv6: mask("node-cidr-mask-size-ipv6")?,
            backend: one(values, NETWORK_BACKEND, &backends, backend)?,
            default_backend: one(values, DEFAULT_BACKEND, &backends, backend)?,
            vxlan_filter: match text(values, VXLAN_FILTER) {
                "" => None,
                _ => Some(is_set(VXLAN_FILTER)?),
            },
            service_proxy: !is_set("disable-kube-proxy")?,
            network_policy: !is_set("disable-network-policy")?,
            dns: runs("coredns"),
            service_lb: runs("servicelb"),
            embedded_registry: is_set(EMBEDDED_REGISTRY)?,
            node_ports: one(values, "service-node-port-range", ports_are, ports)?,
            cron_time_zone: text(values, CRON_TIME_ZONE).to_owned(),
            kubernetes_version: kubernetes_version(values)?,
            feature_gates: Switch::list(text(values, FEATURE_GATES)).flatten().collect(),
            api_vip: match text(values, "api-vip") {
                "" => None,
                _ => Some(one(values, "api-vip", "an IP address", |a| a.parse().ok())?),
            },
            load_balancer_pool: match text(values, "load-balancer-pool") {
                "" => Vec::new(),
                _ => list(values, "load-balancer-pool", pool_is, addresses)?,
            },
        })
    }
}

impl ClusterSettings {
    /// Returns every cluster setting as text, keyed by its flag. Settings that have their default value are included.
    pub fn all_values(&self) -> Values {
        let mut all = Values::from(DEFAULTS.map(|(flag, value)| (flag.into(), value.into())));
        all.extend(Values::from(self.clone()));
        all.insert(KUBERNETES_VERSION.into(), self.kubernetes_version.into());
        all.remove(DEFAULT_BACKEND);
        all
    }
}

impl From<ClusterSettings> for Values {
    fn from(all: ClusterSettings) -> Self {
        let parts = [("coredns", all.dns), ("servicelb", all.service_lb)];
        let disabled = parts.iter().filter(|part| !part.1);
        let version = Some(all.kubernetes_version).filter(|one| *one != KubernetesVersion::IMPLIED);
        #[rustfmt::skip]
        let values = [
            (KUBERNETES_VERSION, joined(version)),
            (FEATURE_GATES, all.feature_gates.to_string()),
            ("cluster-cidr", joined(all.cluster_cidrs)),
            ("service-cidr", joined(all.service_cidrs)),
            ("cluster-dns", joined(all.cluster_dns)),
            ("cluster-domain", all.cluster_domain),
            ("node-cidr-mask-size-ipv4", all.node_cidr_mask_ipv4.to_string()),
            ("node-cidr-mask-size-ipv6", all.node_cidr_mask_ipv6.to_string()),
            (NETWORK_BACKEND, all.backend.name()),
            (DEFAULT_BACKEND, all.default_backend.name()),
            (VXLAN_FILTER, joined(all.vxlan_filter)),
            ("disable-kube-proxy", (!all.service_proxy).to_string()),
            ("disable-network-policy", (!all.network_policy).to_string()),
            ("disable", joined(disabled.map(|part| part.0))),
            (EMBEDDED_REGISTRY, all.embedded_registry.to_string()),
            ("service-node-port-range", range_text(&all.node_ports)),
            ("api-vip", joined(all.api_vip)),
            (CRON_TIME_ZONE, all.cron_time_zone),
            ("load-balancer-pool", joined(all.load_balancer_pool.iter().map(range_text))),
        ];
        let values = values.into_iter();
        let needed = values.filter(|(flag, value)| !DEFAULTS.contains(&(flag, value)));
        needed.map(|(flag, value)| (flag.into(), value)).collect()
    }
}
