//! How commands that look at a running cluster reach it.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::{Client, Config};

use crate::cli::ClusterArgs;

impl ClusterArgs {
    /// The cluster of the master with this data directory.
    pub fn at(data_dir: &Path) -> Self {
        Self {
            kubeconfig: None,
            data_dir: data_dir.to_owned(),
        }
    }

    pub fn path(&self) -> PathBuf {
        self.kubeconfig
            .clone()
            .unwrap_or_else(|| self.data_dir.join("server/admin.kubeconfig"))
    }

    /// Masters are reached directly, as the services reach them: a machine has `HTTPS_PROXY` for its image pulls.
    async fn config(&self) -> Result<Config> {
        let path = self.path();
        let mut kubeconfig = Kubeconfig::read_from(&path)
            .with_context(|| format!("no cluster here: cannot read {}", path.display()))?;
        for cluster in kubeconfig.clusters.iter_mut().flat_map(|c| &mut c.cluster) {
            if cluster
                .proxy_url
                .as_ref()
                .is_some_and(|url| !url.is_empty())
            {
                eprintln!("warning: proxy-url in {} is not used", path.display());
            }
            // `kube` reads the environment unless the kubeconfig names a proxy, and fails on values that it cannot parse.
            cluster.proxy_url = Some("http://unused".to_owned());
        }
        let mut config =
            Config::from_custom_kubeconfig(kubeconfig, &KubeConfigOptions::default()).await?;
        config.proxy_url = None;
        Ok(config)
    }

    /// A client as the kubeconfig's user.
    pub async fn client(&self) -> Result<Client> {
        Ok(Client::try_from(self.config().await?)?)
    }

    /// The same at another master, by the URL of its API.
    pub async fn client_of(&self, url: &str) -> Result<Client> {
        let mut config = self.config().await?;
        config.cluster_url = url.parse()?;
        Ok(Client::try_from(config)?)
    }

    /// The port of the API that the kubeconfig names.
    pub async fn port(&self) -> Result<u16> {
        Ok(self.config().await?.cluster_url.port_u16().unwrap_or(443))
    }

    /// SHA-256 of the public key of the cluster's CA.
    pub async fn ca_hash(&self) -> Result<[u8; 32]> {
        let config = self.config().await?;
        let ca = config
            .root_cert
            .and_then(|certificates| certificates.into_iter().next());
        let ca = ca.with_context(|| format!("{} contains no CA", self.path().display()))?;
        node::key_hash(&ca).map_err(anyhow::Error::msg)
    }
}
