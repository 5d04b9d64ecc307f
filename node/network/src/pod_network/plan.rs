//! Computes the addresses of this node's pod network, for each IP family in which the node has a podCIDR. It does no I/O.

use std::net::IpAddr;

use ipnet::IpNet;

use super::NetworkConfig;
use crate::error::NetworkError;
use crate::family::IpFamily;

/// The desired addresses of this node's pod network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Plan {
    /// One subnet for each IP family, in the order of the node's podCIDRs.
    pub(super) subnets: Vec<Subnet>,
    /// The bridge's own MAC address: fixed, so that it does not change with the pods that come and go.
    pub(super) mac: [u8; 6],
}

/// The addresses of the pod network in one IP family, as part of a [`Plan`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Subnet {
    pub(super) family: IpFamily,
    pub(super) pod_cidr: IpNet,
    pub(super) cluster_cidr: IpNet,
    pub(super) service_cidrs: Vec<IpNet>,
    /// The cluster DNS address, if the node itself serves DNS.
    pub(super) cluster_dns: Option<IpAddr>,
    /// The bridge's address: the pods' gateway.
    pub(super) gateway: IpAddr,
}

impl Plan {
    pub(super) fn new(config: &NetworkConfig) -> Result<Plan, NetworkError> {
        let subnets = config.pod_cidrs.iter().map(|cidr| Subnet::new(*cidr, config));
        let subnets = subnets.collect::<Result<Vec<_>, _>>()?;
        // By the first alone: running pods know it, also when the node gains a family.
        let [a, b, c, d] = match subnets.first().map(|subnet| subnet.gateway) {
            Some(IpAddr::V4(gateway)) => gateway.octets(),
            Some(IpAddr::V6(gateway)) => {
                let words = gateway.octets();
                let words = words.chunks_exact(4);
                words.fold([0; 4], |sum, word| std::array::from_fn(|i| sum[i] ^ word[i]))
            }
            None => [0; 4],
        };
        // 0x0a: locally administered, no multicast.
        let mac = [0x0a, 0x58, a, b, c, d];
        Ok(Plan { subnets, mac })
    }

    pub(super) fn subnet(&self, family: IpFamily) -> Option<&Subnet> {
        self.subnets.iter().find(|subnet| subnet.family == family)
    }

    /// The MAC address as text.
    pub(super) fn mac_text(&self) -> String {
        self.mac.map(|byte| format!("{byte:02x}")).join(":")
    }
}

impl Subnet {
    fn new(pod_cidr: IpNet, config: &NetworkConfig) -> Result<Subnet, NetworkError> {
        let (pod_cidr, family) = (pod_cidr.trunc(), IpFamily::of(pod_cidr.addr()));
        if pod_cidr.prefix_len() + 2 > pod_cidr.max_prefix_len() {
            return Err(NetworkError::TooSmall(pod_cidr));
        }
        Ok(Subnet {
            family,
            pod_cidr,
            // A node may learn its range before the cluster's new settings.
            cluster_cidr: family.cidr(&config.cluster_cidrs).unwrap_or(pod_cidr).trunc(),
            service_cidrs: family.cidrs(&config.service_cidrs),
            cluster_dns: family.address(&config.cluster_dns).filter(|_| config.dns),
            gateway: nth_address(pod_cidr, 1),
        })
    }
}

pub(super) fn nth_address(cidr: IpNet, offset: u32) -> IpAddr {
    match cidr.network() {
        IpAddr::V4(network) => IpAddr::V4(network.to_bits().wrapping_add(offset).into()),
        IpAddr::V6(network) => IpAddr::V6(network.to_bits().wrapping_add(offset.into()).into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testbed::network;

    fn plan(pod_cidrs: &[&str]) -> Result<Plan, NetworkError> {
        Plan::new(&network("/agent".as_ref(), pod_cidrs))
    }

    #[test]
    fn pod_gateway_is_the_first_address_of_the_pod_cidr() {
        let plan = plan(&["10.42.3.0/24", "fd42:0:0:3::/64"]).expect("valid");
        let gateways = plan.subnets.iter().map(|subnet| subnet.gateway.to_string());
        assert_eq!(gateways.collect::<Vec<_>>(), ["10.42.3.1", "fd42:0:0:3::1"]);
        assert_eq!(plan.mac_text(), "0a:58:0a:2a:03:01");
    }

    #[test]
    fn pod_cidr_that_is_too_small_for_one_pod_address_is_rejected() {
        for cidr in ["10.42.0.0/31", "fd42::/127"] {
            assert!(matches!(plan(&[cidr]), Err(NetworkError::TooSmall(_))));
        }
    }
}
