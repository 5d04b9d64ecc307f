//! The settings of the controllers: the cluster's address ranges, its certificates, and timeouts.
//!
//! Only the process's startup code fills these in. No controller reads flags, files or the environment.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use features::Features;
use health::Health;
use k8s_openapi::api::core::v1::{Secret, ServiceAccount};
use k8s_openapi::jiff::Timestamp;

use crate::names::ControllerList;

/// The default of [`Options::signing_duration`], which is a year as in kube-controller-manager.
pub const DEFAULT_SIGNING_DURATION: Duration = Duration::from_secs(365 * 24 * 3600);

/// A block of addresses, e.g. `10.42.0.0/16`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AddressBlock {
    pub address: IpAddr,
    /// Number of leading bits that are fixed.
    pub prefix: u8,
}

impl AddressBlock {
    /// Converts an address to a number. IPv4 addresses use their IPv6-mapped form, so that blocks of both families can be compared.
    pub(crate) fn number(address: IpAddr) -> u128 {
        match address {
            IpAddr::V4(address) => address.to_ipv6_mapped().into(),
            IpAddr::V6(address) => address.into(),
        }
    }

    /// Returns the block's first and last address as numbers.
    pub(crate) fn span(self) -> (u128, u128) {
        let fixed = u32::from(self.prefix) + if self.address.is_ipv4() { 96 } else { 0 };
        let free = u128::MAX.checked_shr(fixed).unwrap_or(0);
        let number = Self::number(self.address);
        (number & !free, number | free)
    }

    /// Whether the address is in the block.
    pub fn contains(self, address: IpAddr) -> bool {
        match (self.address, address) {
            (IpAddr::V4(network), IpAddr::V4(address)) => {
                let shift = 32 - u32::from(self.prefix);
                u32::from(network).checked_shr(shift) == u32::from(address).checked_shr(shift)
            }
            (IpAddr::V6(network), IpAddr::V6(address)) => {
                let shift = 128 - u32::from(self.prefix);
                u128::from(network).checked_shr(shift) == u128::from(address).checked_shr(shift)
            }
            _ => false,
        }
    }
}

/// The error for a string that is not a valid address block.
#[derive(Debug, thiserror::Error)]
#[error("invalid CIDR address: {0}")]
pub struct InvalidAddressBlock(String);

impl std::str::FromStr for AddressBlock {
    type Err = InvalidAddressBlock;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let invalid = || InvalidAddressBlock(text.to_owned());
        let (address, prefix) = text.split_once('/').ok_or_else(invalid)?;
        let address: IpAddr = address.parse().map_err(|_| invalid())?;
        let prefix: u8 = prefix.parse().map_err(|_| invalid())?;
        let bits = if address.is_ipv4() { 32 } else { 128 };
        if prefix > bits { Err(invalid()) } else { Ok(Self { address, prefix }) }
    }
}

/// The authority that signs certificates for clients and kubelets.
#[derive(Clone)]
pub struct SigningAuthority {
    pub certificate_pem: String,
    pub key_pem: String,
    /// The PEM certificate chain that is appended to each issued certificate after a CA rotation, for clients that trust only the previous
    /// CA. It is usually empty.
    pub chain_pem: String,
}

/// A function that signs a service account's legacy token for the Secret that will hold it.
pub type SignAccountToken = Arc<dyn Fn(&ServiceAccount, &Secret) -> Result<String, SigningError> + Send + Sync>;

/// The error type of the component that holds the signing keys.
pub type SigningError = Box<dyn std::error::Error + Send + Sync>;

/// How HorizontalPodAutoscalers are reconciled.
#[derive(Clone, Debug)]
pub struct AutoscalingOptions {
    /// The interval at which each autoscaler is reconciled.
    pub sync_period: Duration,
    /// The scale-down stabilization window: replicas do not go below any recommendation made within this time.
    pub downscale_stabilization: Duration,
    /// The fraction by which a metric may deviate from its target before the autoscaler acts.
    pub tolerance: f64,
    /// The period after a pod's start during which its CPU usage may reflect only its startup.
    pub cpu_initialization_period: Duration,
    /// The period after a pod's start within which an unready pod counts as never having been ready.
    pub initial_readiness_delay: Duration,
}

impl Default for AutoscalingOptions {
    fn default() -> Self {
        Self {
            sync_period: Duration::from_secs(15),
            downscale_stabilization: Duration::from_secs(300),
            tolerance: 0.1,
            cpu_initialization_period: Duration::from_secs(300),
            initial_readiness_delay: Duration::from_secs(30),
        }
    }
}

/// When nodes count as lost, and how fast their pods are evicted.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct NodeLifecycleOptions {
    /// How long a node may be silent before it counts as unreachable.
    pub monitor_grace_period: Duration,
    /// How long a new node may take until its first heartbeat.
    pub startup_grace_period: Duration,
    /// The rate at which nodes have their pods evicted, in nodes per second for each zone.
    pub eviction_rate: f64,
    /// The eviction rate, in nodes per second, in a large zone that is partly down.
    pub secondary_eviction_rate: f64,
    /// The fraction of a zone's nodes that must be down for the zone to count as partly down. At least three nodes must be down as well.
    pub unhealthy_zone_threshold: f64,
    /// The number of nodes above which a zone is large. A smaller zone evicts nothing while it is partly down.
    pub large_cluster_size_threshold: usize,
    /// Whether a volume that a lost node has not unmounted is detached after a timeout.
    pub force_detach_on_timeout: bool,
}

impl Default for NodeLifecycleOptions {
    fn default() -> Self {
        Self {
            monitor_grace_period: Duration::from_secs(50),
            startup_grace_period: Duration::from_secs(60),
            eviction_rate: 0.1,
            secondary_eviction_rate: 0.01,
            unhealthy_zone_threshold: 0.55,
            large_cluster_size_threshold: 50,
            force_detach_on_timeout: true,
        }
    }
}

/// Settings of all controllers. The defaults are those of kube-controller-manager.
#[derive(Clone)]
pub struct Options {
    /// The Kubernetes version and feature gates of the cluster.
    pub features: Features,
    /// The controllers that are enabled.
    pub controllers: ControllerList,
    /// Whether this is a test cluster. In a test cluster the node has the same address as its master, and may get a serving certificate for
    /// that address.
    pub is_test_cluster: bool,
    /// The DNS domain of Services.
    pub cluster_domain: String,
    /// The IANA name of the time zone of CronJobs that name none.
    pub cron_time_zone: String,
    /// The ranges from which pod addresses are allocated, one block per node and address family.
    pub cluster_cidrs: Vec<AddressBlock>,
    /// The prefix length of each node's IPv4 pod CIDR.
    pub node_cidr_mask_ipv4: u8,
    pub node_cidr_mask_ipv6: u8,
    /// Whether the built-in load balancer assigns addresses to Services of type LoadBalancer. If it is off, the addresses that it has
    /// already assigned are removed.
    pub service_lb: bool,
    /// The address pool for LoadBalancer Services. If it is empty, they get the nodes' addresses.
    pub load_balancer_pool: Vec<std::ops::RangeInclusive<IpAddr>>,
    /// The ports on which nodes and masters must stay reachable, each as protocol and port number. No Service is given these ports at the
    /// nodes' addresses.
    pub reserved_ports: Vec<(&'static str, u16)>,
    /// The CA that pods use to verify the API server, published as `kube-root-ca.crt`.
    pub root_ca_pem: String,
    /// The CA that signs certificate requests. With `None`, requests are approved but not signed.
    pub signing_authority: Option<SigningAuthority>,
    /// The signer of legacy tokens. With `None`, Secrets of type `kubernetes.io/service-account-token` stay empty.
    pub sign_account_token: Option<SignAccountToken>,
    /// Longest validity of a signed certificate.
    pub signing_duration: Duration,
    pub node_lifecycle: NodeLifecycleOptions,
    /// The number of finished pods that are kept before the oldest are deleted.
    pub terminated_pod_gc_threshold: usize,
    pub autoscaling: AutoscalingOptions,
    /// The source of the time of day, which tests move forward.
    pub clock: fn() -> Timestamp,
    /// The health registry that receives the check `controllers`, which fails while a controller is down.
    pub health: Health,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            features: Features::NEWEST,
            controllers: ControllerList::default(),
            health: Health::default(),
            is_test_cluster: false,
            cluster_domain: "cluster.local".into(),
            cron_time_zone: "UTC".into(),
            cluster_cidrs: Vec::new(),
            node_cidr_mask_ipv4: 24,
            node_cidr_mask_ipv6: 64,
            service_lb: true,
            load_balancer_pool: Vec::new(),
            reserved_ports: Vec::new(),
            root_ca_pem: String::new(),
            signing_authority: None,
            sign_account_token: None,
            signing_duration: DEFAULT_SIGNING_DURATION,
            node_lifecycle: NodeLifecycleOptions::default(),
            clock: Timestamp::now,
            terminated_pod_gc_threshold: 12_500,
            autoscaling: AutoscalingOptions::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::AddressBlock;

    #[test]
    fn address_block_contains_exactly_the_addresses_of_its_prefix() {
        for (block, address, expect) in [
            ("10.43.0.0/16", "10.43.0.10", true),
            ("10.43.0.0/16", "10.44.0.10", false),
            ("0.0.0.0/0", "10.44.0.10", true),
            ("fd00::/48", "fd00::7", true),
            ("fd00::/48", "10.44.0.10", false),
        ] {
            let block: AddressBlock = block.parse().expect("a block");
            assert_eq!(block.contains(address.parse().expect("one")), expect);
        }
    }

    #[test]
    fn invalid_address_blocks_are_rejected() {
        for (text, valid) in
            [("10.42.0.0/16", true), ("fd00::/48", true), ("10.42.0.0", false), ("10.0.0.0/33", false), ("x/8", false)]
        {
            assert_eq!(text.parse::<AddressBlock>().is_ok(), valid, "{text}");
        }
    }
}
