//! Derives the settings of a new cluster from a master's flags, and applies changed flags to an existing cluster.

use std::net::IpAddr;

use ipnet::IpNet;

use crate::values::{cidrs, dns};
use crate::{
    CLUSTER_CIDR, ClusterSettings, Invalid, NETWORK_BACKEND, NODE_MASKS, POD_RANGE_SETTINGS, Values, joined, nth,
    refuse,
};

/// The flags of the cluster's address ranges, each with its defaults for IPv4 and IPv6, which are those of k3s.
const RANGES: [(&str, [&str; 2]); 2] =
    [("cluster-cidr", ["10.42.0.0/16", "fd00:42::/56"]), ("service-cidr", ["10.43.0.0/16", "fd00:43::/112"])];

/// The cluster settings that can be changed freely while the cluster is running.
const CHANGEABLE: [&str; 11] = [
    "api-vip",
    crate::EMBEDDED_REGISTRY,
    crate::CRON_TIME_ZONE,
    crate::FEATURE_GATES,
    NETWORK_BACKEND,
    crate::VXLAN_FILTER,
    "disable-kube-proxy",
    "disable-network-policy",
    "disable",
    "service-node-port-range",
    "load-balancer-pool",
];

impl ClusterSettings {
    /// Builds the settings of a new cluster from `flags`. If they name no address range, `is_ipv6` chooses the IP family.
    pub fn new(flags: &Values, is_ipv6: bool) -> Result<Self, Invalid> {
        let mut values = flags.clone();
        let domain = values.entry("cluster-domain".into());
        domain.or_insert_with(|| "cluster.local".into());
        let settings = Self::completed(values, flags, vec![is_ipv6])?;
        settings.validate()?;
        Ok(settings)
    }

    /// Returns those of `flags` whose settings can be changed in an existing cluster. A master stores the returned flags, so that it can
    /// tell at its next start which of them have a new value.
    pub fn changeable(flags: &Values) -> Values {
        let mut flags = flags.clone();
        flags.retain(|flag, _| CHANGEABLE.contains(&flag.as_str()) || POD_RANGE_SETTINGS.contains(&flag.as_str()));
        flags
    }

    /// Returns these settings, updated for a master that starts with `flags`. `before` holds the flags of that master's previous start.
    ///
    /// The flag of a changeable setting takes effect only if it was added, changed or removed since that start, so that masters with
    /// different flags do not undo each other's settings at every reboot. The cluster CIDR only widens, so a narrower one is ignored.
    pub fn with_flags(&self, flags: &Values, before: &Values) -> Result<Self, Invalid> {
        let mut values = Values::from(self.clone());
        for flag in CHANGEABLE {
            if flags.get(flag) != before.get(flag) {
                values.remove(flag);
                if flag == NETWORK_BACKEND {
                    values.insert(flag.into(), self.default_backend.name());
                }
                values.extend(flags.get(flag).map(|value| (flag.into(), value.clone())));
            }
        }
        for flag in NODE_MASKS {
            values.extend(flags.get(flag).map(|value| (flag.into(), value.clone())));
        }
        if flags.contains_key(CLUSTER_CIDR) {
            values.insert(CLUSTER_CIDR.into(), widened(&self.cluster_cidrs, &cidrs(flags, CLUSTER_CIDR)?)?);
        }
        if flags.contains_key("service-cidr") {
            let all = extended("service-cidr", &self.service_cidrs, &cidrs(flags, "service-cidr")?)?;
            values.insert("service-cidr".into(), all);
        }
        if flags.contains_key("cluster-dns") {
            let all = extended("cluster-dns", &self.cluster_dns, &dns(flags)?)?;
            values.insert("cluster-dns".into(), all);
        }
        if let Some(given) = flags.get("cluster-domain").filter(|given| **given != self.cluster_domain) {
            return unchangeable("cluster-domain", &self.cluster_domain, given);
        }
        let settings = Self::completed(values, flags, self.families())?;
        if settings != *self {
            settings.validate()?;
        }
        Ok(settings)
    }

    /// Fails if `flags` name only a part of the cluster CIDR, as a flag does that dates from before the range was widened.
    pub fn check_not_narrower(&self, flags: &Values) -> Result<(), Invalid> {
        let given = cidrs(flags, CLUSTER_CIDR).unwrap_or_default();
        for (held, given) in self.cluster_cidrs.iter().zip(&given) {
            if held != given && held.contains(given) {
                return refuse(CLUSTER_CIDR, format!("the cluster has {held}, which cannot be narrowed to {given}"));
            }
        }
        Ok(())
    }

    /// Returns the flag and the value of the nodes' mask in the IP family of `cidr`.
    pub(crate) fn node_mask(&self, cidr: &IpNet) -> (&'static str, u8) {
        match cidr {
            IpNet::V4(_) => (NODE_MASKS[0], self.node_cidr_mask_ipv4),
            IpNet::V6(_) => (NODE_MASKS[1], self.node_cidr_mask_ipv6),
        }
    }

    /// Returns for each of the cluster's IP families whether it is IPv6.
    pub(crate) fn families(&self) -> Vec<bool> {
        families(&self.service_cidrs)
    }

    /// Fills in the default address ranges and DNS address for every IP family that lacks them. Lists that a flag sets are not extended.
    fn completed(mut values: Values, flags: &Values, default: Vec<bool>) -> Result<Self, Invalid> {
        let mut named = Vec::new();
        for (flag, _) in RANGES.iter().filter(|row| values.contains_key(row.0)) {
            named.push(families(&cidrs(&values, flag)?));
        }
        let all = named.into_iter().max_by_key(Vec::len).unwrap_or(default);
        for (flag, defaults) in RANGES.iter().filter(|row| !flags.contains_key(row.0)) {
            let defaults = all.iter().map(|is_ipv6| defaults[usize::from(*is_ipv6)]);
            fill(&mut values, flag, defaults.map(str::to_owned));
        }
        let services = cidrs(&values, "service-cidr")?.into_iter();
        let tenth = services.map(|cidr| nth(cidr, 10).to_string());
        fill(&mut values, "cluster-dns", tenth);
        values.try_into()
    }
}

pub(crate) fn families(cidrs: &[IpNet]) -> Vec<bool> {
    let addresses = cidrs.iter().map(IpNet::addr);
    addresses.map(|address| IpAddr::is_ipv6(&address)).collect()
}

/// Extends the comma-separated list in the setting `flag` with default entries. If the list has `n` entries, all entries of `defaults`
/// after the first `n` are appended.
fn fill(values: &mut Values, flag: &str, defaults: impl Iterator<Item = String>) {
    let held = values.get(flag).into_iter().flat_map(|text| text.split(','));
    let mut items: Vec<String> = held.map(str::to_owned).collect();
    items.extend(defaults.skip(items.len()));
    values.insert(flag.into(), joined(items));
}

/// Merges a cluster's stored list of per-IP-family values, `held`, with the list `given` in the flag `flag`. Returns the longer list,
/// joined by commas, and fails unless it begins with the shorter one. An IP family can thus be added while another master's flags still
/// name only the first family.
fn extended<T: PartialEq + std::fmt::Display>(flag: &'static str, held: &[T], given: &[T]) -> Result<String, Invalid> {
    match (held.starts_with(given), given.starts_with(held)) {
        (true, _) => Ok(joined(held)),
        (_, true) => Ok(joined(given)),
        _ => unchangeable(flag, &joined(held), &joined(given)),
    }
}

/// Returns the wider of the `held` and the `given` cluster CIDR of each IP family, joined by commas. Fails if neither contains the other.
fn widened(held: &[IpNet], given: &[IpNet]) -> Result<String, Invalid> {
    let mut all = held.to_vec();
    for (own, given) in all.iter_mut().zip(given) {
        if given.contains(&*own) {
            *own = *given;
        } else if !own.contains(given) {
            let why =
                format!("the cluster has {own}, not {given}: give a range that contains it, or leave the flag out");
            return refuse(CLUSTER_CIDR, why);
        }
    }
    all.extend(given.iter().skip(held.len()));
    Ok(joined(all))
}

fn unchangeable<T>(flag: &'static str, held: &str, given: &str) -> Result<T, Invalid> {
    let why = format!("the cluster has {held}, not {given}, and that cannot be changed: leave the flag out");
    refuse(flag, why)
}
