//! How commands that look at a running cluster reach it.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::{Client, Config};

use crate::cli::{ClusterArgs, DATA_DIR};
use crate::service::Service;

/// `KUBECONFIG` may list several files, some of them missing.
fn read(path: &Path) -> Result<Kubeconfig> {
    let mut files = std::env::split_paths(path).filter(|file| !path.exists() && file.exists());
    let first = Kubeconfig::read_from(files.next().as_deref().unwrap_or(path))?;
    files.try_fold(first, |all, file| {
        Ok(all.merge(Kubeconfig::read_from(file)?)?)
    })
}

impl ClusterArgs {
    /// The cluster of the master with this data directory.
    pub fn at(data_dir: &Path) -> Self {
        Self {
            kubeconfig: None,
            data_dir: data_dir.to_owned(),
        }
    }

    /// Where the flags name nothing: the installed master's kubeconfig if the caller may read it, or else kubectl's.
    pub fn or_default_kubeconfig(mut self) -> Self {
        if self.data_dir != Path::new(DATA_DIR) {
            return self;
        }
        if let Some(Ok(installed)) = Service::configured().next().map(Service::data_dir) {
            self.data_dir = installed;
        }
        if self.kubeconfig.is_none() && std::fs::File::open(self.path()).is_err() {
            let own = std::env::home_dir().map(|home| home.join(".kube/config"));
            self.kubeconfig = own.filter(|file| file.exists());
        }
        self
    }

    pub fn path(&self) -> PathBuf {
        self.kubeconfig
            .clone()
            .unwrap_or_else(|| self.data_dir.join("server/admin.kubeconfig"))
    }

    /// Masters are reached directly, as the services reach them: a machine has `HTTPS_PROXY` for its image pulls.
    async fn config(&self) -> Result<Config> {
        let path = self.path();
        let mut kubeconfig = read(&path)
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

    /// Host and port of the API that the kubeconfig names.
    pub async fn server(&self) -> Result<String> {
        let url = self.config().await?.cluster_url;
        Ok(url.authority().map(ToString::to_string).unwrap_or_default())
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
