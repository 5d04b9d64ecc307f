//! Checks before a downgrade that the older version can serve the cluster.

use admin::kubernetes_version;
use anyhow::{Result, ensure};
use kube::Client;
use masters::version::{self, Version};

/// Rejects a downgrade to a version whose masters would not start with the cluster's version of Kubernetes.
pub async fn check_kubernetes(client: &Client, to: &Version) -> Result<()> {
    let kubernetes = kubernetes_version::get(client).await?.version;
    ensure!(
        *to >= version::first_with(kubernetes),
        "Xebec {to} lacks Kubernetes {kubernetes}: first run `xebec cluster kubernetes-version 1.{}`",
        kubernetes.minor() - 1
    );
    Ok(())
}
