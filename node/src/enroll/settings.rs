//! How the cluster's agents are set up: read from the cluster once, kept on disk for later starts, and watched with its CA.

use std::net::IpAddr;
use std::pin::pin;

use futures::StreamExt;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::runtime::WatchStreamExt;
use kube::runtime::watcher::watch_object;
use kube::{Api, Client};
use node_io::WatchBackoff;
use serde::{Deserialize, Serialize};

use super::join::RETRY;
use super::{EnrollError, Enrolled, SETTINGS};
use crate::agent::healthz::startup_check;
use crate::agent::tasks::Tasks;
use crate::api;
use crate::config::AgentConfig;
use crate::error::AgentError;

/// The CAs to trust, PEM; the one that signs comes first.
const CA_SETTING: &str = "cluster-ca";

/// How the cluster's agents are set up. The names are the keys of the ConfigMap.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct ClusterSettings {
    cluster_cidr: String,
    service_cidr: String,
    cluster_dns: IpAddr,
    cluster_domain: String,
}

impl ClusterSettings {
    pub(crate) fn apply_to(&self, config: &mut AgentConfig) {
        config.cluster_dns = Some(self.cluster_dns);
        config.cluster_domain.clone_from(&self.cluster_domain);
        config.cluster_cidr.clone_from(&self.cluster_cidr);
        config.service_cidr.clone_from(&self.service_cidr);
    }

    fn of(map: &ConfigMap) -> serde_json::Result<Self> {
        serde_json::from_value(serde_json::to_value(&map.data)?)
    }
}

fn maps(client: &Client) -> Api<ConfigMap> {
    Api::namespaced(client.clone(), SETTINGS.0)
}

pub(crate) async fn fetch(client: &Client) -> kube::Result<ConfigMap> {
    api::with_heartbeat_timeout(maps(client).get(SETTINGS.1)).await
}

/// An item whenever they change, and after each new list.
pub(crate) fn watch(client: &Client) -> impl futures::Stream<Item = ConfigMap> + use<> {
    let changes = watch_object(maps(client), SETTINGS.1).backoff(WatchBackoff::default());
    changes.filter_map(|change| std::future::ready(change.ok().flatten()))
}

impl Enrolled {
    /// The settings on the disk. Only a node that has none yet waits for a master.
    pub(crate) async fn settings(&self) -> Result<ClusterSettings, AgentError> {
        if let Some(saved) = self.files.settings() {
            return Ok(saved);
        }
        startup_check(&self.config.health).pending("waiting for the cluster's settings");
        let (client, servers) = api::client(&self.servers(), self.ca(), self.client_identity())?;
        let (check, what) = (
            api::check(&self.config.health),
            format!("{}/{}", SETTINGS.0, SETTINGS.1),
        );
        loop {
            match fetch(&client).await.map(|map| ClusterSettings::of(&map)) {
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

    /// Keeps the CA and the settings on the disk as the cluster has them. Other settings than those `in_use` restart the agent.
    pub(crate) async fn follow_settings(
        self,
        client: Client,
        in_use: ClusterSettings,
        tasks: Tasks,
    ) {
        let fix = "free space in the data directory";
        let check = self.config.health.check("settings", fix);
        let mut changes = pin!(watch(&client));
        let mut latest = changes.next().await;
        while let Some(map) = &latest {
            let outcome = self.store(map);
            check.record(&outcome);
            if matches!(&outcome, Ok(Some(settings)) if *settings != in_use) {
                tracing::info!("the cluster's settings have changed: restarting the agent");
                return tasks.end(Ok(())).await;
            }
            tokio::select! {
                next = changes.next() => latest = next,
                () = tokio::time::sleep(RETRY), if outcome.is_err() => {}
            }
        }
    }

    /// None if the settings are invalid: the former ones stay.
    fn store(&self, map: &ConfigMap) -> Result<Option<ClusterSettings>, EnrollError> {
        if let Some(ca) = map.data.as_ref().and_then(|data| data.get(CA_SETTING))
            && self.files.replace_ca(ca)?
        {
            tracing::info!("the cluster's CA has changed");
            self.ca_changed.notify_waiters();
        }
        let settings = ClusterSettings::of(map).ok();
        if let Some(new) = settings
            .as_ref()
            .filter(|_| settings != self.files.settings())
        {
            self.files.write_settings(new)?;
        }
        Ok(settings)
    }
}
