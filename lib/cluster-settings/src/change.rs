//! Derives the settings of a new cluster from a master's flags, and applies changed flags to an existing cluster.

use std::net::IpAddr;

use ipnet::IpNet;

use crate::values::{cidrs, dns};
use crate::{ClusterSettings, Invalid, Values, joined, nth, refuse};

/// The flags of the cluster's address ranges, each with its defaults for IPv4 and IPv6, which are those of k3s.
const RANGES: [(&str, [&str; 2]); 2] =
    [("cluster-cidr", ["10.42.0.0/16", "fd00:42::/56"]), ("service-cidr", ["10.43.0.0/16", "fd00:43::/112"])];

/// The cluster settings that can be changed freely while the cluster is running.
const CHANGEABLE: [&str; 9] = [
    "api-vip",
    crate::CRON_TIME_ZONE,
    crate::FEATURE_GATES,
    "network-backend",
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
        flags.retain(|flag, _| CHANGEABLE.contains(&flag.as_str()));
        flags
    }

    /// Returns these settings, updated for a master that starts with `flags`. `before` holds the flags of that master's previous start.
    ///
    /// The flag of a changeable setting takes effect only if it was added, changed or removed since that start, so that masters with
    /// different flags do not undo each other's settings at every reboot.
    pub fn with_flags(&self, flags: &Values, before: &Values) -> Result<Self, Invalid> {
        let mut values = Values::from(self.clone());
        for flag in CHANGEABLE {
            if flags.get(flag) != before.get(flag) {
                values.remove(flag);
                values.extend(flags.get(flag).map(|value| (flag.into(), value.clone())));
            }
        }
        for (flag, held) in [("cluster-cidr", &self.cluster_cidrs), ("service-cidr", &self.service_cidrs)] {
            if flags.contains_key(flag) {
                values.insert(flag.into(), extended(flag, held, &cidrs(flags, flag)?)?);
            }
        }
        if flags.contains_key("cluster-dns") {
            let all = extended("cluster-dns", &self.cluster_dns, &dns(flags)?)?;
            values.insert("cluster-dns".into(), all);
        }
        let has = |is_ipv6| self.families().contains(&is_ipv6);
        #[rustfmt::skip]
        let fixed = [
            ("cluster-domain", true, self.cluster_domain.clone()),
            ("node-cidr-mask-size-ipv4", has(false), self.node_cidr_mask_ipv4.to_string()),
            ("node-cidr-mask-size-ipv6", has(true), self.node_cidr_mask_ipv6.to_string()),
        ];
        for (flag, is_in_use, held) in fixed {
            match flags.get(flag) {
                Some(given) if is_in_use && *given != held => {
                    return unchangeable(flag, &held, given);
                }
                Some(given) => drop(values.insert(flag.into(), given.clone())),
                None => {}
            }
        }
        let settings = Self::completed(values, flags, self.families())?;
        if settings != *self {
            settings.validate()?;
        }
        Ok(settings)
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

fn unchangeable<T>(flag: &'static str, held: &str, given: &str) -> Result<T, Invalid> {
    let why = format!("the cluster has {held}, not {given}, and that cannot be changed: leave the flag out");
    refuse(flag, why)
}
