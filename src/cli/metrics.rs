//! The ports at which Prometheus expects kube-scheduler, kube-controller-manager and etcd.

use api_server::ComponentPort;
use clap::Args;

/// The port at which k3s and kubeadm serve etcd's metrics.
const ETCD_METRICS_PORT: u16 = 2381;

/// Flags of a master's metrics.
#[derive(Args, Debug, Clone)]
pub struct MetricsArgs {
    /// Port of the scheduler's metrics, with the API's address, TLS and permissions; 0 disables it.
    #[arg(long, value_name = "PORT", default_value_t = 10259)]
    pub scheduler_port: u16,
    /// Port of the controllers' metrics, with the API's address, TLS and permissions; 0 disables it.
    #[arg(long, value_name = "PORT", default_value_t = 10257)]
    pub controller_manager_port: u16,
    /// Serve the datastore's metrics and health at port 2381 of the master's address and of loopback, over HTTP without authentication.
    #[arg(long)]
    pub etcd_expose_metrics: bool,
}

impl MetricsArgs {
    /// Returns the port of the datastore's metrics, if they are exposed.
    pub fn etcd_port(&self) -> Option<u16> {
        self.etcd_expose_metrics.then_some(ETCD_METRICS_PORT)
    }

    /// Returns the metrics ports of the scheduler and the controllers, except those that are disabled.
    pub fn ports(&self) -> Vec<(ComponentPort, u16)> {
        let all = [
            (ComponentPort::Scheduler, self.scheduler_port),
            (ComponentPort::ControllerManager, self.controller_manager_port),
        ];
        all.into_iter().filter(|(_, port)| *port != 0).collect()
    }
}
