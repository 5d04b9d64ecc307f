//! The settings that hold for a whole cluster: its address ranges and network, its time zone, and its version of Kubernetes. This crate
//! does no I/O.
//!
//! Flags, `cluster.json`, the store and the ConfigMap for nodes all represent the settings as [`Values`].

mod change;
pub mod ports;
mod rules;
#[cfg(test)]
mod tests;
mod values;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::RangeInclusive;

use features::{Features, KubernetesVersion, Switches};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

/// The cluster's settings as text, keyed by flag name. Lists are joined by commas. A setting that was added after Xebec 0.2 is omitted as
/// long as it has its default value.
pub type Values = BTreeMap<String, String>;

/// The name of the command-line flag that sets [`ClusterSettings::cron_time_zone`].
pub const CRON_TIME_ZONE: &str = "cronjob-time-zone";
/// The name of the command-line flag that sets [`ClusterSettings::kubernetes_version`].
pub const KUBERNETES_VERSION: &str = "kubernetes-version";
/// The name of the command-line flag that sets [`ClusterSettings::feature_gates`].
pub const FEATURE_GATES: &str = "feature-gates";
/// The name of the command-line flag that sets [`ClusterSettings::cluster_cidrs`].
pub const CLUSTER_CIDR: &str = "cluster-cidr";
/// The name of the setting that chooses how packets reach the pods of other nodes.
pub const NETWORK_BACKEND: &str = "network-backend";
/// The name under which [`ClusterSettings::default_backend`] is stored. It is no setting of the operator's.
const DEFAULT_BACKEND: &str = "default-network-backend";
/// The name of the setting [`ClusterSettings::vxlan_filter`], which has no flag.
pub const VXLAN_FILTER: &str = "vxlan-filter";
/// The name of the setting that makes nodes share their images. Its flag counts only in a new cluster.
pub const EMBEDDED_REGISTRY: &str = "embedded-registry";
const NODE_MASKS: [&str; 2] = ["node-cidr-mask-size-ipv4", "node-cidr-mask-size-ipv6"];
/// The settings from which nodes get their pod CIDRs. They keep their values when their flags are removed.
pub const POD_RANGE_SETTINGS: [&str; 3] = [CLUSTER_CIDR, NODE_MASKS[0], NODE_MASKS[1]];

/// The error for an invalid setting.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("--{flag}: {why}")]
pub struct Invalid {
    flag: &'static str,
    why: String,
}

fn refuse<T>(flag: &'static str, why: String) -> Result<T, Invalid> {
    Err(Invalid { flag, why })
}

/// How packets reach the pods of other nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NetworkBackend {
    Auto,
    Routes,
    Vxlan,
    WireGuard,
    None,
}

/// A cluster's settings. Lists of ranges and addresses have one entry for each family, the primary first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Values", into = "Values")]
pub struct ClusterSettings {
    pub cluster_cidrs: Vec<IpNet>,
    pub service_cidrs: Vec<IpNet>,
    pub cluster_dns: Vec<IpAddr>,
    pub cluster_domain: String,
    /// The prefix length of each new node's part of the cluster CIDR.
    pub node_cidr_mask_ipv4: u8,
    pub node_cidr_mask_ipv6: u8,
    pub backend: NetworkBackend,
    /// The backend to which the cluster returns when the setting or its flag is removed.
    pub default_backend: NetworkBackend,
    /// Whether nodes take VXLAN packets only from each other. It is `None`, and they do not, until the owner of a cluster from before
    /// version 0.8 has decided.
    pub vxlan_filter: Option<bool>,
    pub service_proxy: bool,
    pub network_policy: bool,
    pub dns: bool,
    pub service_lb: bool,
    pub embedded_registry: bool,
    pub node_ports: RangeInclusive<u16>,
    pub load_balancer_pool: Vec<RangeInclusive<IpAddr>>,
    /// The virtual IP of the API, which moves between the masters.
    pub api_vip: Option<IpAddr>,
    /// The IANA name of the time zone of CronJobs without `spec.timeZone`.
    pub cron_time_zone: String,
    /// The cluster's version of Kubernetes. A flag sets it only for a new cluster; `xebec cluster kubernetes-version` changes it later.
    pub kubernetes_version: KubernetesVersion,
    pub feature_gates: Switches,
}

impl ClusterSettings {
    pub fn features(&self) -> Features {
        self.feature_gates.features(self.kubernetes_version)
    }

    /// Records the current backend as the one that the cluster was created with. `none` is never a default, because the removal of a flag
    /// must not remove the pod network.
    pub fn record_first_backend(&mut self) {
        self.default_backend = match self.backend {
            NetworkBackend::None => NetworkBackend::Vxlan,
            backend => backend,
        };
    }

    /// Returns whether the cluster's primary IP family is IPv6.
    pub fn prefers_ipv6(&self) -> bool {
        self.service_cidrs[0].addr().is_ipv6()
    }

    /// The address of the Service `default/kubernetes`.
    pub fn api_address(&self) -> IpAddr {
        nth(self.service_cidrs[0], 1)
    }
}

/// Returns the address at offset `number` from the start of a range, even if it is outside the range.
fn nth(cidr: IpNet, number: u8) -> IpAddr {
    match cidr.network() {
        IpAddr::V4(first) => IpAddr::V4(first.to_bits().saturating_add(number.into()).into()),
        IpAddr::V6(first) => IpAddr::V6(first.to_bits().saturating_add(number.into()).into()),
    }
}

/// Joins a list with commas, as flags and [`Values`] write it.
pub fn joined<T: ToString>(items: impl IntoIterator<Item = T>) -> String {
    let texts: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    texts.join(",")
}
