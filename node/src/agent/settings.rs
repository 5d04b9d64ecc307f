//! Applies the cluster's settings to the agent's configuration, and detects the changes that require the agent to restart.

use cluster_settings::ClusterSettings;
use node_core::config::AgentConfig;

use crate::enroll::settings::needs_restart;

pub(super) fn apply(settings: &ClusterSettings, config: &mut AgentConfig) {
    config.features = match &config.master_features {
        Some(features) => *features.borrow(),
        None => settings.features(),
    };
    config.cluster_cidrs.clone_from(&settings.cluster_cidrs);
    config.service_cidrs.clone_from(&settings.service_cidrs);
    config.cluster_dns.clone_from(&settings.cluster_dns);
    config.cluster_domain.clone_from(&settings.cluster_domain);
    config.backend = settings.backend.into();
    config.vxlan_filter = settings.vxlan_filter == Some(true);
    config.service_proxy = settings.service_proxy;
    config.network_policy = settings.network_policy;
    config.dns = settings.dns;
    config.embedded_registry = settings.embedded_registry;
    config.load_balancer = settings.service_lb;
    config.second_address = config.second_address.filter(|_| lacks_family(config));
    config.node_ips.extend(config.second_address.and_then(|second| (second.find)(config.node_ip)));
}

/// If the agent runs on a master, copies that master's current cluster settings into the agent's configuration, and returns them.
pub(super) fn apply_masters(config: &mut AgentConfig) -> Option<ClusterSettings> {
    let settings = config.settings.as_ref()?.borrow().clone();
    apply(&settings, config);
    Some(settings)
}

fn lacks_family(config: &AgentConfig) -> bool {
    let mut cidrs = config.cluster_cidrs.iter();
    cidrs.any(|cidr| {
        let mut own = config.node_ips.iter();
        !own.any(|address| address.is_ipv6() == cidr.addr().is_ipv6())
    })
}

/// Waits until the agent's configuration is outdated, so that the agent must restart. That happens when the master that runs this agent
/// no longer has the settings `in_use`, or when the machine has a new address of the second IP family.
pub(super) async fn outdated(config: &AgentConfig, in_use: Option<ClusterSettings>) {
    let changed = async {
        let (mut current, in_use) = config.settings.clone().zip(in_use)?;
        let changed = current.wait_for(|new| needs_restart(&in_use, new)).await;
        changed.map(drop).ok()
    };
    let address = async {
        (config.second_address?.changed)(config.node_ip, config.node_ips.get(1).copied(), &config.health).await;
        Some(())
    };
    tokio::select! {
        Some(()) = changed => tracing::info!("the cluster's settings have changed: restarting the agent"),
        Some(()) = address => {}
        else => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use cluster_settings::Values;
    use features::{Features, KubernetesVersion};
    use node_core::config::{Identity, Pem};
    use tokio::sync::watch;

    use super::*;

    #[test]
    fn agent_has_the_features_of_its_master_or_else_those_of_the_settings() {
        let pem = Pem::Inline(String::new());
        let identity = Identity { cert: pem.clone(), key: pem.clone() };
        let mut config = AgentConfig::new("", pem, identity.clone(), identity, "n", [192, 0, 2, 1].into(), "");
        let mut settings = ClusterSettings::new(&Values::new(), false).expect("the defaults are valid");
        settings.kubernetes_version = KubernetesVersion::V1_36;
        apply(&settings, &mut config);
        assert_eq!(config.features.version(), KubernetesVersion::V1_36);

        config.master_features = Some(watch::channel(Features::of(KubernetesVersion::V1_37)).1);
        apply(&settings, &mut config);
        assert_eq!(config.features.version(), KubernetesVersion::V1_37);
    }
}
