//! The cluster's settings for its agents: read from the cluster once, kept on disk for later starts, and watched together with the CA.

use std::path::Path;
use std::pin::pin;

use cluster_settings::{ClusterSettings, Invalid};
use futures::StreamExt;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::{Api, Client};
use node_core::api;
use node_core::error::AgentError;
use node_core::tasks::Tasks;
use node_io::retrying_object_watch;
use node_server::healthz::startup_check;

use super::files::Files;
use super::join::RETRY;
use super::{EnrollError, Enrolled, PKI, SETTINGS};

/// The key, in the ConfigMap of the cluster's settings, of the CA certificates that nodes must trust, in PEM. The CA that signs new
/// certificates comes first.
const CA_SETTING: &str = "cluster-ca";

fn settings_in(map: &ConfigMap) -> Result<ClusterSettings, Invalid> {
    map.data.clone().unwrap_or_default().try_into()
}

/// Returns the cluster settings that the agent with this directory last saved.
pub fn saved_settings(agent_dir: &Path) -> Option<ClusterSettings> {
    Files::at(&agent_dir.join(PKI)).settings()
}

fn maps(client: &Client) -> Api<ConfigMap> {
    Api::namespaced(client.clone(), SETTINGS.0)
}

pub(crate) async fn fetch(client: &Client) -> kube::Result<ConfigMap> {
    api::with_heartbeat_timeout(maps(client).get(SETTINGS.1)).await
}

/// Watches the ConfigMap of the cluster's settings. The stream has an item for each change, and after each relist.
pub(crate) fn watch(client: &Client) -> impl futures::Stream<Item = ConfigMap> + use<> {
    let changes = retrying_object_watch(maps(client), SETTINGS.1, drop);
    changes.filter_map(std::future::ready)
}

impl Enrolled {
    /// Returns the cluster's settings that are saved on this node's disk. If none are saved yet, it waits until it can fetch them from a
    /// master.
    pub(crate) async fn settings(&self) -> Result<ClusterSettings, AgentError> {
        if let Some(saved) = self.files.settings() {
            return Ok(saved);
        }
        startup_check(&self.config.health).pending("waiting for the cluster's settings");
        let (client, servers) = api::client(&self.servers(), self.ca(), self.client_identity())?;
        let (check, what) = (api::check(&self.config.health), format!("{}/{}", SETTINGS.0, SETTINGS.1));
        loop {
            match fetch(&client).await.map(|map| settings_in(&map)) {
                Ok(Ok(settings)) => {
                    check.pass();
                    // The task that watches them tries again.
                    let _ = self.files.write_settings(&settings);
                    return Ok(settings);
                }
                Ok(Err(error)) => check.fail_with_fix(
                    format_args!("the ConfigMap {what} is invalid: {error}"),
                    "restart a master, which writes it again",
                ),
                Err(error) => {
                    api::report(&check, &what, &error);
                    servers.fail_over(&error);
                    self.recover(&servers, &error).await?;
                }
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Keeps the CA and the settings on the disk in sync with the cluster. It restarts the agent if `in_use` becomes outdated.
    pub(crate) async fn follow_settings(self, client: Client, in_use: ClusterSettings, tasks: Tasks) {
        let fix = "free space in the data directory";
        let check = self.config.health.check("settings", fix);
        let mut changes = pin!(watch(&client));
        let mut latest = changes.next().await;
        while let Some(map) = &latest {
            let outcome = self.store(map);
            check.record(&outcome);
            if matches!(&outcome, Ok(Some(settings)) if needs_restart(&in_use, settings)) {
                tracing::info!("the cluster's settings have changed: restarting the agent");
                return tasks.end(Ok(())).await;
            }
            tokio::select! {
                next = changes.next() => latest = next,
                () = tokio::time::sleep(RETRY), if outcome.is_err() => {}
            }
        }
    }

    /// Saves the cluster's CA and its settings for agents from the ConfigMap `map` to the disk, and returns the settings. If the settings
    /// are invalid, it keeps the previous ones and returns `None`.
    fn store(&self, map: &ConfigMap) -> Result<Option<ClusterSettings>, EnrollError> {
        if let Some(ca) = map.data.as_ref().and_then(|data| data.get(CA_SETTING))
            && self.files.replace_ca(ca)?
        {
            tracing::info!("the cluster's CA has changed");
            self.ca_changed.notify_waiters();
        }
        let settings = settings_in(map).ok();
        if let Some(new) = settings.as_ref().filter(|_| settings != self.files.settings()) {
            self.files.write_settings(new)?;
        }
        Ok(settings)
    }
}

/// Returns whether an agent that has started with the settings `in_use` must restart to apply `new`. It need not for the settings that only
/// masters read.
pub(crate) fn needs_restart(in_use: &ClusterSettings, new: &ClusterSettings) -> bool {
    let for_agents = ClusterSettings {
        node_ports: in_use.node_ports.clone(),
        load_balancer_pool: in_use.load_balancer_pool.clone(),
        node_cidr_mask_ipv4: in_use.node_cidr_mask_ipv4,
        node_cidr_mask_ipv6: in_use.node_cidr_mask_ipv6,
        api_vip: in_use.api_vip,
        default_backend: in_use.default_backend,
        cron_time_zone: in_use.cron_time_zone.clone(),
        ..new.clone()
    };
    for_agents != *in_use
}

#[cfg(test)]
mod tests {
    use cluster_settings::Values;

    use super::*;

    #[test]
    fn agent_restarts_only_for_settings_that_it_reads() {
        let settings = |values| ClusterSettings::new(&values, false).unwrap();
        let in_use = settings(Values::new());
        for (flag, value, restarts) in [
            ("cronjob-time-zone", "Europe/Paris", false),
            ("service-node-port-range", "20000-21000", false),
            ("node-cidr-mask-size-ipv4", "22", false),
            ("cluster-cidr", "10.64.0.0/14", true),
            ("network-backend", "none", true),
            ("vxlan-filter", "true", true),
            ("default-network-backend", "vxlan", false),
            ("disable-network-policy", "true", true),
        ] {
            let new = settings(Values::from([(flag.to_owned(), value.to_owned())]));
            assert_ne!(new, in_use, "{flag}");
            assert_eq!(needs_restart(&in_use, &new), restarts, "{flag}");
        }
    }
}
