//! The ports at which Prometheus expects kube-scheduler and kube-controller-manager.

use api_server::ComponentPort;
use clap::Args;

/// Flags of a master's metrics.
#[derive(Args, Debug, Clone)]
pub struct MetricsArgs {
    /// Port of the scheduler's metrics, with the API's address, TLS and permissions; 0 disables it.
    #[arg(long, value_name = "PORT", default_value_t = 10259)]
    pub scheduler_port: u16,
    /// Port of the controllers' metrics, with the API's address, TLS and permissions; 0 disables it.
    #[arg(long, value_name = "PORT", default_value_t = 10257)]
    pub controller_manager_port: u16,
}

impl MetricsArgs {
    /// Returns the metrics ports of the scheduler and the controllers, except those that are disabled.
    pub fn ports(&self) -> Vec<(ComponentPort, u16)> {
        let all = [
            (ComponentPort::Scheduler, self.scheduler_port),
            (ComponentPort::ControllerManager, self.controller_manager_port),
        ];
        all.into_iter().filter(|(_, port)| *port != 0).collect()
    }
}
