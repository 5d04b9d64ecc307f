//! Validates that the cluster's settings are consistent with each other.
//!
//! Upstream: `cmd/kube-apiserver/app/options`.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use ipnet::IpNet;
use jiff::tz::TimeZone;

use crate::change::families;
use crate::values::range_text;
use crate::{ClusterSettings, Invalid, joined, nth, refuse};

/// Addresses that the kernel does not route as those of a host: "this network", loopback, link-local, multicast, IPv4-mapped.
const RESERVED: [&str; 8] =
    ["0.0.0.0/8", "127.0.0.0/8", "169.254.0.0/16", "224.0.0.0/4", "::/127", "::ffff:0:0/96", "fe80::/10", "ff00::/8"];

type Range = RangeInclusive<IpAddr>;

fn range(cidr: &IpNet) -> Range {
    cidr.network()..=cidr.broadcast()
}

fn overlap(a: &Range, b: &Range) -> bool {
    a.start() <= b.end() && b.start() <= a.end()
}

impl ClusterSettings {
    /// Fails if `address` is inside one of the cluster's IP ranges. `address` is a machine's address, and `flag` is the name of the flag
    /// that gave it.
    pub fn check_outside(&self, flag: &'static str, address: IpAddr) -> Result<(), Invalid> {
        match self.ranges().find(|row| row.2.contains(&address)) {
            Some((other, text, _)) => {
                refuse(flag, format!("{address} is inside --{other} {text}: choose a range that no machine uses"))
            }
            None => Ok(()),
        }
    }

    /// Fails if the cluster CIDR has grown, since `before`, over the address or CIDR `used` of `owner`. A host name in `used` passes.
    pub fn check_growth(&self, before: &Self, owner: &str, used: &str) -> Result<(), Invalid> {
        let Ok(network) = used.parse::<IpNet>().or_else(|_| used.parse::<IpAddr>().map(IpNet::from)) else {
            return Ok(());
        };
        let overlaps = |cidr: &IpNet| overlap(&range(cidr), &range(&network));
        match self.cluster_cidrs.iter().copied().find(overlaps) {
            Some(cidr) if !before.cluster_cidrs.iter().any(overlaps) => {
                refuse(crate::CLUSTER_CIDR, format!("{cidr} overlaps {used} of {owner}: choose a range without it"))
            }
            _ => Ok(()),
        }
    }

    /// Returns the cluster's pod CIDRs, Service CIDRs and load balancer pool ranges, each with the name of its flag and its text form.
    fn ranges(&self) -> impl Iterator<Item = (&'static str, String, Range)> {
        let of = |flag| move |cidr: &IpNet| (flag, cidr.to_string(), range(cidr));
        let pods = self.cluster_cidrs.iter().map(of("cluster-cidr"));
        let services = self.service_cidrs.iter().map(of("service-cidr"));
        let pool = self.load_balancer_pool.iter();
        let pool = pool.map(|range| ("load-balancer-pool", range_text(range), range.clone()));
        pods.chain(services).chain(pool)
    }

    pub(crate) fn validate(&self) -> Result<(), Invalid> {
        let zone = &self.cron_time_zone;
        if !TimeZone::get(zone).is_ok_and(|zone| !zone.is_unknown()) {
            return refuse(crate::CRON_TIME_ZONE, format!("{zone:?} is not a time zone such as Europe/Berlin"));
        }
        if families(&self.cluster_cidrs) != self.families() {
            let (pods, services) = (joined(&self.cluster_cidrs), joined(&self.service_cidrs));
            let why =
                format!("{services} must have the same address families as --cluster-cidr {pods}, in the same order");
            return refuse("service-cidr", why);
        }
        self.check_overlaps()?;
        self.check_masks()?;
        self.check_dns()?;
        self.check_api_vip()?;
        let mut pool = self.load_balancer_pool.iter();
        match pool.find(|range| !self.families().contains(&range.start().is_ipv6())) {
            Some(range) => {
                let range = range_text(range);
                let why = format!("{range} is of an address family that --service-cidr lacks");
                refuse("load-balancer-pool", why)
            }
            None => Ok(()),
        }
    }

    fn check_api_vip(&self) -> Result<(), Invalid> {
        let Some(vip) = self.api_vip else {
            return Ok(());
        };
        let mut reserved = RESERVED.iter().flat_map(|text| text.parse::<IpNet>());
        if reserved.any(|cidr| cidr.contains(&vip)) {
            let why = format!("{vip} is reserved: choose an unused address of the masters' subnet");
            return refuse("api-vip", why);
        }
        self.check_outside("api-vip", vip)
    }

    fn check_overlaps(&self) -> Result<(), Invalid> {
        for (index, (flag, text, own)) in self.ranges().enumerate() {
            let mut reserved = RESERVED.iter().flat_map(|text| text.parse::<IpNet>());
            if let Some(cidr) = reserved.find(|cidr| overlap(&range(cidr), &own)) {
                let why = format!("{text} overlaps {cidr}, which is reserved: choose another range");
                return refuse(flag, why);
            }
            let mut earlier = self.ranges().take(index);
            if let Some((other, its, _)) = earlier.find(|row| overlap(&row.2, &own)) {
                let why = format!("{text} overlaps --{other} {its}: choose another range");
                return refuse(flag, why);
            }
        }
        Ok(())
    }

    fn check_masks(&self) -> Result<(), Invalid> {
        for cidr in &self.cluster_cidrs {
            let (flag, mask) = self.node_mask(cidr);
            let longest = cidr.max_prefix_len() - 2;
            if mask > longest {
                let why = format!("/{mask} leaves no address for a pod: the most is {longest}");
                return refuse(flag, why);
            }
            if mask < cidr.prefix_len() {
                let why = format!("{cidr} is smaller than the /{mask} of one node: enlarge it, or raise --{flag}");
                return refuse("cluster-cidr", why);
            }
        }
        Ok(())
    }

    fn check_dns(&self) -> Result<(), Invalid> {
        let services = joined(&self.service_cidrs);
        for (index, address) in self.cluster_dns.iter().enumerate() {
            let cidr = self.service_cidrs.get(index);
            let Some(cidr) = cidr.filter(|cidr| cidr.contains(address)) else {
                let why = format!(
                    "{address} is not inside --service-cidr {services}: give one address of each range, in their order"
                );
                return refuse("cluster-dns", why);
            };
            let is_broadcast = address.is_ipv4() && *address == cidr.broadcast();
            if *address <= nth(*cidr, 1) || is_broadcast {
                let why = format!("{address} is the network, broadcast or API address of {cidr}: choose another");
                return refuse("cluster-dns", why);
            }
        }
        Ok(())
    }
}
