//! Creates kube-rs clients for a test cluster.

use anyhow::Result;

use super::Cluster;

impl Cluster {
    /// A kube-rs client as admin.
    pub async fn client(&self) -> Result<kube::Client> {
        Ok(kube::Client::try_from(self.client_config().await?)?)
    }

    /// Returns a kube-rs client as admin that does not retry, so that the caller sees a 503.
    pub async fn client_without_retries(&self) -> Result<kube::Client> {
        let mut config = self.client_config().await?;
        config.default_retry = false;
        Ok(kube::Client::try_from(config)?)
    }

    /// Returns a kube-rs client without credentials.
    pub async fn anonymous_client(&self) -> Result<kube::Client> {
        let mut config = self.client_config().await?;
        (config.auth_info, config.default_retry) = (Default::default(), false);
        Ok(kube::Client::try_from(config)?)
    }

    async fn client_config(&self) -> Result<kube::Config> {
        let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
        let kubeconfig = kube::config::Kubeconfig::read_from(self.kubeconfig())?;
        Ok(kube::Config::from_custom_kubeconfig(kubeconfig, &Default::default()).await?)
    }
}
