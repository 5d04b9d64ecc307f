//! Reacts to a rotation of the cluster's CA or service-account key, and to changes of other settings. It updates the API objects that
//! publish these values, and passes the new CA and key to the controllers, which sign with them. The scheduler and the controllers then
//! restart, as they do after a change of leader.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use api_client::{Client, ObjectReader};
use api_server::{SharedServiceRanges, ensure_security_objects};
use controllers::Options;
use pki::Pki;
use tokio::sync::watch;

use crate::config::ControlPlaneConfig;
use crate::{control_plane, published_settings};

/// The delay before retrying a failed write of the API objects that publish the cluster's CA, service account key and settings.
const RETRY: Duration = Duration::from_secs(1);

/// The components that must be updated when the CA, the service-account key or a setting changes.
pub(crate) struct Rotation {
    pub pki: Pki,
    /// The directory in which the CA's key is stored.
    pub tls: PathBuf,
    /// The URL at which other machines reach the API.
    pub url: String,
    pub admin: Client,
    pub reader: Arc<dyn ObjectReader>,
    pub options: watch::Sender<Options>,
    pub service_ranges: SharedServiceRanges,
    pub config: ControlPlaneConfig,
}

/// Updates the running control plane each time that the certificates are reloaded or the cluster settings change, until the future is
/// dropped.
pub(crate) async fn run(rotation: &Rotation, mut reloads: watch::Receiver<u64>) {
    // What changed since the start read it is taken over, too.
    let (mut told, mut settings) = (true, rotation.config.settings.clone());
    loop {
        rotation.take_over();
        tokio::select! {
            changed = reloads.changed() => match changed {
                Ok(()) => told = false,
                Err(_) => return,
            },
            Ok(()) = settings.changed() => told = false,
            // A further change does not wait for objects that cannot be written.
            () = rotation.publish(), if !told => told = true,
        }
    }
}

impl Rotation {
    fn take_over(&self) {
        *self.service_ranges.write() = control_plane::service_ranges(&self.config);
        match control_plane::options(&self.config, &self.pki, &self.tls) {
            Ok(options) => {
                self.options.send_if_modified(|held| {
                    let differs = held.root_ca_pem != options.root_ca_pem
                        || held.cluster_cidrs != options.cluster_cidrs
                        || held.cron_time_zone != options.cron_time_zone
                        || held.service_lb != options.service_lb
                        || held.load_balancer_pool != options.load_balancer_pool;
                    *held = options;
                    differs
                });
            }
            Err(error) => tracing::error!(%error, "failed to load the CA for certificate signing"),
        }
    }

    async fn publish(&self) {
        while let Err(status) = self.try_publish().await {
            tracing::warn!(%status, "failed to publish the CA, keys and settings; retrying");
            tokio::time::sleep(RETRY).await;
        }
        tracing::info!("reloaded the cluster's CA and keys, and published its settings");
    }

    async fn try_publish(&self) -> Result<(), api_machinery::Status> {
        ensure_security_objects(&self.admin, &self.reader, &self.pki, &self.url).await?;
        published_settings::ensure(&self.admin, &self.config, &self.pki.ca_pem()).await
    }
}
