//! Checks before a downgrade that the older version can serve the cluster.

use admin::kubernetes_version;
use anyhow::{Result, bail, ensure};
use kube::Client;
use masters::kubernetes_version::Listing;
use masters::version::{self, Version};

/// Rejects a downgrade to a version whose masters would not start with the cluster's version of Kubernetes, or with the one that a master
/// still has. Such a master may also have accepted objects that nobody has checked yet.
pub async fn check_kubernetes(client: &Client, to: &Version) -> Result<()> {
    check_listing(&kubernetes_version::get(client).await?, to)
}

fn check_listing(listing: &Listing, to: &Version) -> Result<()> {
    let kubernetes = listing.version;
    ensure!(
        *to >= version::first_with(kubernetes),
        "Xebec {to} lacks Kubernetes {kubernetes}: first run `xebec cluster kubernetes-version 1.{}`",
        kubernetes.minor() - 1
    );
    for master in &listing.masters {
        if let Some(own) = master.version().filter(|own| *to < version::first_with(*own)) {
            bail!(
                "Xebec {to} lacks Kubernetes {own}, which the master {} still has: start each master that `xebec cluster \
                 kubernetes-version` shows as down or restarting, or remove it with `xebec member remove`",
                master.name
            );
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn rollback_waits_only_for_a_master_that_still_has_a_version_that_the_older_binary_lacks() {
        for (cluster, master, expected) in [
            ("1.37", "1.37", ""),
            ("1.37", "1.36", ""),
            ("1.38", "1.37", "Xebec 0.7.0 lacks Kubernetes 1.38"),
            ("1.37", "1.38", "Xebec 0.7.0 lacks Kubernetes 1.38, which the master a still has"),
            ("1.37", "1.38 with Gate=false", "Xebec 0.7.0 lacks Kubernetes 1.38, which the master a still has"),
        ] {
            let master = json!({"name": "a", "kubernetes": master, "up": false, "restarting": false, "done": false});
            let listing = json!({"version": cluster, "newest": "1.38", "masters": [master], "undoneBy": []});
            let outcome = check_listing(&serde_json::from_value(listing).unwrap(), &Version::new(0, 7, 0));
            let error = outcome.err().map(|error| error.to_string()).unwrap_or_default();
            assert_eq!(error.split(':').next(), Some(expected));
        }
    }
}
