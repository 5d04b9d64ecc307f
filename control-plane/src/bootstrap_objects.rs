//! Keeps the objects that publish the cluster's CAs and settings. A master starts without them, because a webhook, a policy or a quota
//! may reject them, and only a running API lets an administrator correct that.
//!
//! Upstream: `pkg/controlplane/controller/clusterauthenticationtrust`.

use std::sync::Arc;
use std::time::Duration;

use api_client::{Client, ObjectKey, ObjectReader, wait_until_missing};
use api_machinery::Status;
use api_server::ensure_security_objects;
use pki::Pki;

use crate::config::ControlPlaneConfig;
use crate::{cluster_dns, kubeadm, published_settings};

/// How long a start waits for the objects, which the first nodes and clients usually need.
const START_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY: Duration = Duration::from_secs(1);
const CHECK: &str = "bootstrap-objects";
pub(crate) const FIX: &str =
    "let the webhook, policy or quota that the message names admit the object; the write is retried";

/// A write that has failed.
#[derive(Debug, thiserror::Error)]
#[error("cannot write {what}: {status}")]
struct Failure {
    what: &'static str,
    status: Status,
}

impl Failure {
    /// Returns whether another master has written the same object, or the store has no quorum, which other checks report.
    fn is_transient(&self) -> bool {
        [409, 503, 504].contains(&self.status.code)
    }
}

pub(crate) struct BootstrapObjects {
    pub admin: Client,
    pub reader: Arc<dyn ObjectReader>,
    pub pki: Pki,
    /// The URL at which other machines reach the API.
    pub url: String,
    pub config: ControlPlaneConfig,
}

impl BootstrapObjects {
    /// Makes one short attempt to write the objects, and returns whether all are up to date. [`Self::ensure`] repeats and reports what
    /// fails.
    pub async fn attempt_at_start(&self) -> bool {
        self.config.health.check(CHECK, FIX).pass();
        tokio::time::timeout(START_TIMEOUT, self.attempt()).await.is_ok_and(|failures| failures.is_empty())
    }

    /// Returns once all objects are up to date. Until then, the health check names the writes that were rejected.
    pub async fn ensure(&self) {
        let check = self.config.health.check(CHECK, FIX);
        loop {
            let failures = self.attempt().await;
            if failures.is_empty() {
                check.pass();
                return;
            }
            if let Some(rejection) = failures.iter().find(|failure| !failure.is_transient()) {
                check.fail(rejection);
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Returns once a ConfigMap is missing that aggregated API servers or nodes need for their start.
    pub async fn wait_for_deletion(&self) {
        let backend = self.admin.backend().as_ref();
        let missing = |name: &str| wait_until_missing(backend, "", "configmaps", ObjectKey::new("kube-system", name));
        tokio::select! {
            () = missing("extension-apiserver-authentication") => {}
            () = missing(published_settings::NAME), if !self.config.is_api_only() => {}
        }
    }

    /// Writes the objects that are missing or outdated. One that is rejected or waits for a webhook does not hold up the others.
    async fn attempt(&self) -> Vec<Failure> {
        let Self { admin, reader, pki, url, config } = self;
        let is_whole_cluster = !config.is_api_only();
        let ca_pem = pki.ca_pem();
        let settings = config.settings();
        let (security, kubeadm, services) = tokio::join!(
            ensure_security_objects(admin, &**reader, pki, is_whole_cluster.then_some(url.as_str())),
            async { if is_whole_cluster { kubeadm::ensure(admin, &**reader, config, url).await } else { Ok(()) } },
            // The DNS Service may need the second range of addresses.
            async {
                let published = published_settings::ensure(admin, config, &ca_pem).await;
                let dns = if is_whole_cluster { cluster_dns::ensure(admin, &settings).await } else { Ok(()) };
                (published, dns)
            },
        );
        let outcomes = [
            ("the cluster's settings", services.0),
            ("the Service kube-system/kube-dns", services.1),
            ("the ConfigMaps that publish the cluster's CAs", security),
            ("the ConfigMaps for `kubeadm join`", kubeadm),
        ];
        outcomes.into_iter().filter_map(|(what, outcome)| Some(Failure { what, status: outcome.err()? })).collect()
    }
}
