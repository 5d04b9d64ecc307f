//! Checks whether a node's network would start on this machine. Each part of the network loads its real rules into a temporary network
//! namespace.

use cluster_settings::ClusterSettings;

use crate::config::{Backend, Config};
use crate::error::NetworkError;
use crate::kernel::modules::in_new_namespace;
use crate::kernel::netlink::{Observed, connect};
use crate::pod_network::{self, NetworkConfig};
use crate::proxy::{self, ProxyMode};
use crate::report::fix;
use crate::{policy, routes};

const RULES_FIX: &str = "install nftables 1.0.6 or newer, and the kernel modules that the check `kernel` names";

/// The settings that a node would be started with, for the network's preflight check.
pub struct Preflight {
    /// The cluster's settings, or the defaults where they are not known yet.
    pub settings: ClusterSettings,
    /// The service proxy's mode, from `--proxy-mode`.
    pub proxy_mode: ProxyMode,
    /// The interface towards other nodes, from `--network-interface`.
    pub interface: Option<String>,
    /// Whether the agent runs the container runtime itself, and therefore also sets up the pod network.
    pub has_own_runtime: bool,
    /// Whether no node has run on this machine yet.
    pub is_new: bool,
}

/// A problem that the network's preflight check has found.
pub struct PreflightProblem {
    /// Whether this problem would keep the node from becoming Ready or from starting pods.
    pub is_fatal: bool,
    /// A description of the problem that the network's preflight check has found, and of its cause.
    pub cause: String,
    /// The advice on how an operator can fix the problem.
    pub fix: String,
}

impl Preflight {
    /// Checks whether the node's network would work, without changing the machine. Without root, no rules are tried.
    pub async fn run(self) -> Vec<PreflightProblem> {
        let is_new = self.is_new;
        let config = self.config();
        let observed = async { Observed::read(&connect()?).await };
        let observed = observed.await.unwrap_or_default();
        let ranges = routes::RoutesConfig::from(&config);
        let overlap = routes::overlapping_network(&ranges, &observed)
            .or_else(|| routes::enclosing_network(&ranges, &observed))
            .filter(|_| config.pod_network);
        let interface =
            config.interface.clone().filter(|name| config.backend != Backend::None && observed.named(name).is_none());
        let mut fatal = in_new_namespace(|| try_parts(config)).unwrap_or_default();
        fatal.extend(interface.map(NetworkError::NoInterface));
        problems(fatal, overlap, is_new)
    }

    fn config(self) -> Config {
        let (backend, settings) = (Backend::from(self.settings.backend), self.settings);
        Config {
            interface: self.interface,
            cluster_cidrs: settings.cluster_cidrs,
            service_cidrs: settings.service_cidrs,
            cluster_dns: settings.cluster_dns,
            backend,
            pod_network: self.has_own_runtime && backend != Backend::None,
            service_proxy: settings.service_proxy,
            network_policy: settings.network_policy,
            dns: settings.dns,
            proxy_mode: self.proxy_mode,
            ..Config::default()
        }
    }
}

fn problems(mut fatal: Vec<NetworkError>, warning: Option<NetworkError>, is_new: bool) -> Vec<PreflightProblem> {
    // A cluster's only machine works without the tunnel, and one that runs so must remain able to change its flags.
    let without_vxlan =
        fatal.extract_if(.., |error| !is_new && matches!(error, NetworkError::NoModule("vxlan"))).next();
    let problem = |is_fatal| {
        move |error: NetworkError| PreflightProblem {
            is_fatal,
            cause: error.to_string(),
            fix: fix(&error).unwrap_or_else(|| RULES_FIX.to_owned()),
        }
    };
    let warnings = warning.into_iter().chain(without_vxlan).map(problem(false));
    let mut problems: Vec<_> = fatal.into_iter().map(problem(true)).chain(warnings).collect();
    problems.dedup_by(|a, b| a.cause == b.cause);
    problems
}

async fn try_parts(config: Config) -> Vec<NetworkError> {
    let mut outcomes = vec![routes::check_support(&(&config).into()).await, proxy::check_support(&config).await];
    if config.pod_network {
        outcomes.push(pod_network::check_support(&NetworkConfig::new(&config, config.cluster_cidrs.clone())).await);
    }
    if config.network_policy {
        outcomes.push(policy::check_support(&config).await);
    }
    outcomes.into_iter().filter_map(Result::err).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kernel_without_vxlan_is_fatal_for_a_new_node() {
        for is_new in [true, false] {
            assert_eq!(problems(vec![NetworkError::NoModule("vxlan")], None, is_new)[0].is_fatal, is_new);
        }
    }
}
