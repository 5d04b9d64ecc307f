//! Reacts to a rotation of the cluster's CA or service-account key: updates the objects that publish it, and the
//! controllers, which sign with it. Scheduler and controllers begin again on it, as with a new term.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use api_client::{Client, ObjectReader};
use api_server::ensure_security_objects;
use controllers::Options;
use pki::Pki;
use tokio::sync::watch;

use crate::cluster_settings;
use crate::config::ControlPlaneConfig;
use crate::control_plane;

/// The wait before objects are written again that could not be.
const RETRY: Duration = Duration::from_secs(1);

/// All that must hear of a change.
pub(crate) struct Rotation {
    pub pki: Pki,
    /// Where the CA's key is stored.
    pub tls: PathBuf,
    /// Of this server.
    pub url: String,
    pub admin: Client,
    pub reader: Arc<dyn ObjectReader>,
    pub options: watch::Sender<Options>,
    pub config: ControlPlaneConfig,
}

/// Takes every change over, until it is dropped.
pub(crate) async fn run(rotation: &Rotation, mut reloads: watch::Receiver<u64>) {
    // What changed since the start read it is taken over, too.
    let mut told = true;
    loop {
        rotation.take_over();
        tokio::select! {
            changed = reloads.changed() => match changed {
                Ok(()) => told = false,
                Err(_) => return,
            },
            // A further change does not wait for objects that cannot be written.
            () = rotation.publish(), if !told => told = true,
        }
    }
}

impl Rotation {
    fn take_over(&self) {
        let cidr = self.options.borrow().cluster_cidrs[0];
        match control_plane::options(&self.config, cidr, &self.pki, &self.tls) {
            Ok(options) => {
                self.options.send_if_modified(|held| {
                    let differs = held.root_ca_pem != options.root_ca_pem;
                    *held = options;
                    differs
                });
            }
            Err(error) => tracing::error!(%error, "failed to load the CA for certificate signing"),
        }
    }

    async fn publish(&self) {
        while let Err(status) = self.try_publish().await {
            tracing::warn!(%status, "failed to publish the rotated CA and keys; retrying");
            tokio::time::sleep(RETRY).await;
        }
        tracing::info!("reloaded the cluster's CA and keys");
    }

    async fn try_publish(&self) -> Result<(), api_machinery::Status> {
        ensure_security_objects(&self.admin, &self.reader, &self.pki, &self.url).await?;
        cluster_settings::ensure(&self.admin, &self.config, &self.pki.ca_pem()).await
    }
}
