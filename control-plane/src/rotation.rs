//! Reacts to a rotation of the cluster's CA or service-account key, and to changes of other settings. It updates the API objects that
//! publish these values, and passes the new CA and key to the controllers, which sign with them. The scheduler and the controllers then
//! restart, as they do after a change of leader.

use std::path::PathBuf;

use api_server::SharedServiceRanges;
use controllers::Options;
use tokio::sync::watch;

use crate::bootstrap_objects::BootstrapObjects;
use crate::control_plane;

/// The components that must be updated when the CA, the service-account key or a setting changes.
pub(crate) struct Rotation {
    pub objects: BootstrapObjects,
    /// The directory in which the CA's key is stored.
    pub tls: PathBuf,
    pub options: watch::Sender<Options>,
    pub service_ranges: SharedServiceRanges,
}

/// Updates the running control plane each time that the certificates are reloaded or the cluster settings change, until the future is
/// dropped. `is_published` says whether the bootstrap objects were written after `reloads` and the settings were subscribed to.
pub(crate) async fn run(rotation: &Rotation, mut reloads: watch::Receiver<u64>, mut is_published: bool) {
    let mut has_changed = false;
    let mut settings = rotation.objects.config.settings.clone();
    loop {
        rotation.take_over();
        tokio::select! {
            changed = reloads.changed() => if changed.is_err() {
                return;
            },
            Ok(()) = settings.changed() => {}
            () = rotation.objects.wait_for_deletion(), if is_published => {
                is_published = false;
                has_changed = false;
                continue;
            }
            // A further change does not wait for objects that cannot be written.
            () = rotation.objects.ensure(), if !is_published => {
                if has_changed {
                    tracing::info!("reloaded the cluster's CA and keys, and published its settings");
                }
                is_published = true;
                continue;
            }
        }
        is_published = false;
        has_changed = true;
    }
}

impl Rotation {
    fn take_over(&self) {
        let BootstrapObjects { config, pki, .. } = &self.objects;
        *self.service_ranges.write() = control_plane::service_ranges(config);
        match control_plane::options(config, pki, &self.tls) {
            Ok(options) => {
                self.options.send_if_modified(|held| {
                    let differs = held.root_ca_pem != options.root_ca_pem
                        || held.cluster_cidrs != options.cluster_cidrs
                        || held.node_cidr_mask_ipv4 != options.node_cidr_mask_ipv4
                        || held.node_cidr_mask_ipv6 != options.node_cidr_mask_ipv6
                        || held.cron_time_zone != options.cron_time_zone
                        || held.reserved_ports != options.reserved_ports
                        || held.service_lb != options.service_lb
                        || held.load_balancer_pool != options.load_balancer_pool;
                    *held = options;
                    differs
                });
            }
            Err(error) => tracing::error!(%error, "failed to load the CA for certificate signing"),
        }
    }
}
