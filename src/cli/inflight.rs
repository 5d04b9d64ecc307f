//! How many requests the API server runs at once: flags named as kube-apiserver's.

use anyhow::{Result, ensure};
use api_server::InflightLimits;
use clap::{ArgAction, Args};

/// Flags of flow control. Each master has limits of its own.
#[derive(Args, Debug, Clone)]
pub struct InflightArgs {
    /// Added to --max-mutating-requests-inflight: the seats that the priority levels share.
    #[arg(long, value_name = "NUMBER", default_value_t = InflightLimits::default().read_only)]
    max_requests_inflight: u32,
    /// Added to --max-requests-inflight: the seats that the priority levels share.
    #[arg(long, value_name = "NUMBER", default_value_t = InflightLimits::default().mutating)]
    max_mutating_requests_inflight: u32,
    /// With false, FlowSchemas are ignored, and the two flags above limit reads and writes without queues; 0 is no limit.
    #[arg(
        long,
        value_name = "BOOL",
        action = ArgAction::Set,
        value_parser = super::boolean,
        num_args = 0..=1,
        require_equals = true,
        default_value = "true",
        default_missing_value = "true"
    )]
    enable_priority_and_fairness: bool,
}

impl InflightArgs {
    pub fn check(&self) -> Result<()> {
        let has_seats = self.max_requests_inflight > 0 || self.max_mutating_requests_inflight > 0;
        ensure!(
            has_seats || !self.enable_priority_and_fairness,
            "--max-requests-inflight and --max-mutating-requests-inflight are both 0, which leaves no seats: raise one, or add \
             --enable-priority-and-fairness=false to run without limits"
        );
        Ok(())
    }

    pub fn limits(&self) -> InflightLimits {
        InflightLimits {
            read_only: self.max_requests_inflight,
            mutating: self.max_mutating_requests_inflight,
            priority_and_fairness: self.enable_priority_and_fairness,
        }
    }
}
