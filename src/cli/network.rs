//! Flags for the cluster's address ranges and network, and lists of a node's addresses.

use std::net::IpAddr;

use clap::Args;
use cluster_settings::{CRON_TIME_ZONE, ClusterSettings, EMBEDDED_REGISTRY, Values, joined};
use machine::{AddressFlags, MasterAddresses, Search};
use masters::settings;

use super::{AgentArgs, Component, ServerArgs, host_name};

/// Flags of `xebec server` that hold for the whole cluster.
#[derive(Args, Debug, Clone)]
pub struct NetworkArgs {
    /// CIDR of pod IPs, or an IPv4 and an IPv6 one for dual stack, the primary first; it can be widened later [default: the cluster's, or
    /// 10.42.0.0/16 and fd00:42::/56].
    #[arg(long, value_name = "CIDR[,CIDR]")]
    cluster_cidr: Option<String>,
    /// CIDR of Service IPs, one for each family [default: the cluster's, or 10.43.0.0/16 and fd00:43::/112].
    #[arg(long, value_name = "CIDR[,CIDR]")]
    service_cidr: Option<String>,
    /// Address of the cluster's DNS in each service CIDR [default: the cluster's, or the tenth address of each].
    #[arg(long, value_name = "IP[,IP]")]
    cluster_dns: Option<String>,
    /// DNS domain of the cluster [default: the cluster's, or cluster.local].
    #[arg(long, value_name = "DOMAIN", value_parser = host_name)]
    cluster_domain: Option<String>,
    /// Prefix length of each new node's IPv4 pod CIDR [default: the cluster's, or 24].
    #[arg(long, value_name = "BITS")]
    node_cidr_mask_size_ipv4: Option<u8>,
    /// Prefix length of each new node's IPv6 pod CIDR [default: the cluster's, or 64].
    #[arg(long, value_name = "BITS")]
    node_cidr_mask_size_ipv6: Option<u8>,
    /// How pods reach other nodes: `auto` uses routes where they work and VXLAN elsewhere, `wireguard` encrypts, `none` leaves the
    /// pod network to another CNI provider; all but `vxlan` are beta [default: vxlan in a new cluster].
    #[arg(long, value_name = "NAME", value_parser = ["auto", "routes", "vxlan", "wireguard", "none"])]
    network_backend: Option<String>,
    /// Do not run the service proxy on any node, because something else implements Services.
    #[arg(long)]
    disable_kube_proxy: bool,
    /// Do not enforce NetworkPolicies.
    #[arg(long)]
    disable_network_policy: bool,
    /// Share images between the nodes of a new cluster, for the registries under `mirrors` in registries.yaml; in an existing cluster, use
    /// `xebec cluster settings`.
    #[arg(long)]
    embedded_registry: bool,
    /// Ports for Services of type NodePort [default: 30000-32767].
    #[arg(long, value_name = "FIRST-LAST")]
    service_node_port_range: Option<String>,
    /// Addresses for Services of type LoadBalancer, as comma-separated CIDRs or FIRST-LAST ranges [default: the nodes' addresses].
    #[arg(long, value_name = "RANGES")]
    load_balancer_pool: Option<String>,
    /// Unused address of the masters' subnet at which one of them serves the API; it moves when that master fails.
    #[arg(long, value_name = "IP")]
    pub api_vip: Option<IpAddr>,
    /// Time zone of CronJobs without spec.timeZone, such as Europe/Berlin [default: the cluster's, or this machine's in a new cluster].
    #[arg(long, value_name = "ZONE")]
    cronjob_time_zone: Option<String>,
}

impl AgentArgs {
    /// Returns where to look for the node's address: in the cluster's primary IP family, or, before it has joined, in its master's.
    pub fn address_search(&self) -> Search {
        let saved = node::saved_settings(&self.data_dir.join("agent"));
        let is_ipv6 = saved.map(|settings| settings.prefers_ipv6());
        Search {
            is_ipv6: is_ipv6.unwrap_or_else(|| machine::has_only_ipv6(&self.server)),
            interface: self.agent.network_interface.clone(),
            folder: Some(self.data_dir.join("agent")),
        }
    }
}

impl ServerArgs {
    /// Returns the master's options for joining and for the cluster's settings, as given by the flags.
    pub fn master_options(&self) -> masters::Options {
        let given = [("node-ip", &self.node_ip), ("node-external-ip", &self.agent.node_external_ip)];
        let node_addresses = given.into_iter().flat_map(|(flag, addresses)| {
            let all = addresses.iter().flat_map(|addresses| &addresses.0);
            all.map(move |address| (flag, *address))
        });
        masters::Options {
            data_dir: self.data_dir.clone(),
            join: self.join.clone(),
            token: self.token.clone(),
            agent_token: self.agent_token.clone(),
            disable_agent: self.disable_agent,
            disable_local_storage: self.disable.contains(&Component::LocalStorage),
            settings: self.settings(),
            suggests_ipv6: self.suggests_ipv6(),
            node_addresses: node_addresses.collect(),
        }
    }

    /// Returns the cluster's settings as far as this machine knows them. Fails if a flag contradicts them.
    pub fn expected_settings(&self) -> anyhow::Result<ClusterSettings> {
        // Only a new cluster is made from these values. An existing one keeps its zone.
        let mut options = self.master_options();
        options.settings.entry(CRON_TIME_ZONE.into()).or_insert_with(machine::time_zone);
        Ok(settings::expected(&options)?)
    }

    /// Returns where to look for the master's advertise address: in the cluster's primary IP family.
    pub fn address_search(&self) -> Search {
        let settings = self.expected_settings();
        Search {
            is_ipv6: settings.is_ok_and(|settings| settings.prefers_ipv6()),
            interface: self.agent.network_interface.clone(),
            folder: Some(self.data_dir.join("server")),
        }
    }

    /// Returns the master's addresses, as far as the flags and its first start determine them.
    pub fn addresses(&self) -> MasterAddresses {
        let is_ipv6 = self.address_search().is_ipv6;
        let of_primary_family = |given: &Option<Addresses>| {
            given.iter().flat_map(|addresses| &addresses.0).copied().find(|address| address.is_ipv6() == is_ipv6)
        };
        let flags = AddressFlags {
            advertise_address: self.advertise_address,
            bind_address: self.specific_bind_address(),
            node_external_ip: of_primary_family(&self.agent.node_external_ip),
            node_ip: of_primary_family(&self.node_ip),
        };
        MasterAddresses::of(flags, &self.data_dir.join("server"))
    }

    /// Returns `--bind-address`, unless it is a wildcard such as `0.0.0.0`.
    pub fn specific_bind_address(&self) -> Option<IpAddr> {
        (!self.bind_address.is_unspecified()).then_some(self.bind_address)
    }

    /// Whether the addresses in these flags suggest an IPv6 cluster.
    pub fn suggests_ipv6(&self) -> bool {
        let own = self.advertise_address.or(self.specific_bind_address());
        match own.or(self.node_ip.as_ref().map(Addresses::primary)) {
            Some(address) => address.is_ipv6(),
            None => self.join.as_deref().is_some_and(machine::has_only_ipv6),
        }
    }

    /// The cluster settings that these flags name.
    pub fn settings(&self) -> Values {
        let flags = self.network.clone();
        let switch = |is_set: bool| is_set.then(|| true.to_string());
        let number = |bits: Option<u8>| bits.map(|bits| bits.to_string());
        let parts = [(Component::Coredns, "coredns"), (Component::Servicelb, "servicelb")];
        let disabled = parts.iter().filter(|part| self.disable.contains(&part.0));
        let disabled = joined(disabled.map(|part| part.1));
        #[rustfmt::skip]
        let values = [
            ("cluster-cidr", flags.cluster_cidr),
            ("service-cidr", flags.service_cidr),
            ("cluster-dns", flags.cluster_dns),
            ("cluster-domain", flags.cluster_domain),
            ("node-cidr-mask-size-ipv4", number(flags.node_cidr_mask_size_ipv4)),
            ("node-cidr-mask-size-ipv6", number(flags.node_cidr_mask_size_ipv6)),
            ("network-backend", flags.network_backend),
            ("disable-kube-proxy", switch(flags.disable_kube_proxy)),
            ("disable-network-policy", switch(flags.disable_network_policy)),
            (EMBEDDED_REGISTRY, switch(flags.embedded_registry)),
            ("disable", (!disabled.is_empty()).then_some(disabled)),
            ("service-node-port-range", flags.service_node_port_range),
            ("api-vip", flags.api_vip.map(|vip| vip.to_string())),
            ("load-balancer-pool", flags.load_balancer_pool),
            (CRON_TIME_ZONE, flags.cronjob_time_zone),
        ];
        let values = values.into_iter().chain(self.kubernetes.values());
        values.filter_map(|(flag, value)| Some((flag.to_owned(), value?))).collect()
    }
}

/// One IP address, or one of each IP family with the primary first.
#[derive(Debug, Clone)]
pub struct Addresses(pub Vec<IpAddr>);

impl Addresses {
    pub fn primary(&self) -> IpAddr {
        self.0[0]
    }
}

impl std::str::FromStr for Addresses {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let all = text.split(',').map(|item| item.trim().parse());
        let all: Vec<IpAddr> = all.collect::<Result<_, _>>()?;
        anyhow::ensure!(
            all.len() == 1 || matches!(all[..], [a, b] if a.is_ipv4() != b.is_ipv4()),
            "give at most one IPv4 and one IPv6 address"
        );
        let is_unfit = |address: &&IpAddr| {
            let is_link_local = matches!(address, IpAddr::V6(v6) if v6.is_unicast_link_local());
            address.is_unspecified() || address.is_multicast() || is_link_local
        };
        match all.iter().find(is_unfit) {
            Some(address) => anyhow::bail!("other machines cannot reach a node at {address}"),
            None => Ok(Self(all)),
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Flags {
        #[command(flatten)]
        server: ServerArgs,
    }

    #[test]
    fn network_flags_set_the_cluster_settings_at_the_first_start_and_must_match_them_later() {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = format!("--data-dir={}", directory.path().display());
        let start =
            |flags: &[&str]| Flags::parse_from([&["server", &data_dir], flags].concat()).server.expected_settings();
        assert!(!start(&[]).unwrap().prefers_ipv6());
        assert!(start(&["--node-ip=fd01::1"]).unwrap().prefers_ipv6());
        let chosen = start(&["--cluster-cidr=10.9.0.0/16", "--disable=coredns"]).unwrap();
        assert_eq!(chosen.cluster_cidrs[0].to_string(), "10.9.0.0/16");
        assert!(!chosen.dns && chosen.service_lb);
        settings::save(&chosen, &directory.path().join("server")).unwrap();
        assert_eq!(start(&[]).unwrap(), chosen);
        assert_eq!(start(&["--cluster-cidr=10.9.0.0/16"]).unwrap(), chosen);
        let error = start(&["--cluster-dns=10.43.0.11"]).unwrap_err().to_string();
        assert!(error.starts_with("--cluster-dns: the cluster has 10.43.0.10"), "{error}");
    }
}
