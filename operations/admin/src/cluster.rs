//! Connects the admin commands to a running cluster.

mod failover;
mod locate;

use std::path::PathBuf;

use anyhow::{Context, Result, anyhow, ensure};
use cluster_settings::ClusterSettings;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::config::KubeConfigOptions;
use kube::{Api, Client, Config};

pub use failover::{Connection, record_masters};
pub use locate::SHARED;

/// The flags by which a command finds the cluster: kubeconfig, context and data directory.
#[derive(Debug, Clone, Default)]
pub struct ClusterAccess {
    /// The value of `--kubeconfig` or `KUBECONFIG`. An empty path counts as unset.
    pub kubeconfig: Option<PathBuf>,
    /// The value of `--context`.
    pub context: Option<String>,
    /// The value of `--data-dir`.
    pub data_dir: Option<PathBuf>,
    /// Whether the command concerns the specific master that the kubeconfig names, so that it must not fail over to another.
    pub is_pinned: bool,
}

/// Creates a client that retries a 429, 503 or 504 for a few seconds, which covers an election.
fn connect(mut config: Config) -> kube::Result<Client> {
    config.default_retry = true;
    node::master_client(&config)
}

impl ClusterAccess {
    /// Returns the client configuration. The client connects to the masters without a proxy, as Xebec's systemd services do, because a
    /// machine's `HTTPS_PROXY` is meant for its image pulls.
    pub async fn config(&self) -> Result<Config> {
        let path = self.path();
        let mut kubeconfig = locate::read(&path)?;
        let context = self.context.clone().or(kubeconfig.current_context.clone()).unwrap_or_default();
        let contexts = Vec::from_iter(kubeconfig.contexts.iter().map(|context| context.name.as_str()));
        ensure!(
            contexts.contains(&context.as_str()),
            "{} has no context {context:?}; --context takes one of: {}",
            path.display(),
            contexts.join(", ")
        );
        for cluster in kubeconfig.clusters.iter_mut().flat_map(|c| &mut c.cluster) {
            if cluster.proxy_url.as_ref().is_some_and(|url| !url.is_empty()) {
                eprintln!("warning: proxy-url in {} is not used", path.display());
            }
            // `kube` reads the environment unless the kubeconfig names a proxy, and fails on values that it cannot parse.
            cluster.proxy_url = Some("http://unused".to_owned());
        }
        let options = KubeConfigOptions { context: Some(context), ..KubeConfigOptions::default() };
        let config = Config::from_custom_kubeconfig(kubeconfig, &options).await;
        let mut config = config.map_err(|error| anyhow!("{}: {}", path.display(), health::describe(&error)))?;
        config.proxy_url = None;
        Ok(config)
    }

    /// Returns a client for the kubeconfig's user. It connects to another master if the kubeconfig's master is not ready.
    pub async fn client(&self) -> Result<Client> {
        let Connection { client, server, detour, .. } = Connection::open(self).await?;
        if let Some(why) = detour {
            eprintln!("warning: {why}; using the master at {server}");
        }
        Ok(client)
    }

    /// Returns a client for the kubeconfig's user that connects to the master whose API is at `url`.
    pub async fn client_of(&self, url: &str) -> Result<Client> {
        let mut config = self.config().await?;
        config.cluster_url = url.parse()?;
        Ok(connect(config)?)
    }

    /// Returns the port of the API server's URL in the kubeconfig.
    pub async fn port(&self) -> Result<u16> {
        Ok(self.config().await?.cluster_url.port_u16().unwrap_or(443))
    }

    /// SHA-256 of the public key of the cluster's CA.
    pub async fn ca_hash(&self) -> Result<[u8; 32]> {
        let config = self.config().await?;
        let ca = config.root_cert.and_then(|certificates| certificates.into_iter().next());
        let ca = ca.with_context(|| format!("{} contains no CA", self.path().display()))?;
        node::key_hash(&ca).map_err(anyhow::Error::msg)
    }
}

/// Returns the cluster's settings, or `None` if the caller may not read them.
pub async fn settings(client: &Client) -> Option<ClusterSettings> {
    let maps: Api<ConfigMap> = Api::namespaced(client.clone(), "kube-system");
    let data = maps.get("xebec-config").await.ok().and_then(|map| map.data);
    ClusterSettings::try_from(data?).ok()
}
