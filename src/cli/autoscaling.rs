//! Flags of the HorizontalPodAutoscaler controller, named as kube-controller-manager's, with its defaults.

use std::time::Duration;

use clap::Args;
use control_plane::AutoscalingOptions;

use super::state::parse_duration;

/// Flags of horizontal autoscaling. The same on all masters.
#[derive(Args, Debug, Clone)]
pub struct AutoscalingArgs {
    /// Interval between syncs of each HorizontalPodAutoscaler.
    #[arg(long, value_name = "DURATION", default_value = "15s", value_parser = period)]
    pub horizontal_pod_autoscaler_sync_period: Duration,
    /// Stabilization window for scaling down, unless the HorizontalPodAutoscaler sets its own.
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = time)]
    pub horizontal_pod_autoscaler_downscale_stabilization: Duration,
    /// Fraction by which a metric may deviate from its target without scaling, unless the HorizontalPodAutoscaler sets its own.
    #[arg(long, value_name = "SHARE", default_value = "0.1", value_parser = share)]
    pub horizontal_pod_autoscaler_tolerance: f64,
    /// Period after a pod's start during which its CPU samples may be skipped.
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = time)]
    pub horizontal_pod_autoscaler_cpu_initialization_period: Duration,
    /// Period after a pod's start during which readiness changes count as initial readiness.
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = time)]
    pub horizontal_pod_autoscaler_initial_readiness_delay: Duration,
}

impl AutoscalingArgs {
    pub fn options(&self) -> AutoscalingOptions {
        AutoscalingOptions {
            sync_period: self.horizontal_pod_autoscaler_sync_period,
            downscale_stabilization: self.horizontal_pod_autoscaler_downscale_stabilization,
            tolerance: self.horizontal_pod_autoscaler_tolerance,
            cpu_initialization_period: self.horizontal_pod_autoscaler_cpu_initialization_period,
            initial_readiness_delay: self.horizontal_pod_autoscaler_initial_readiness_delay,
        }
    }
}

fn time(text: &str) -> Result<Duration, &'static str> {
    parse_duration(text).ok_or("expected a duration such as 1m30s")
}

fn period(text: &str) -> Result<Duration, &'static str> {
    let period = time(text)?;
    let is_enough = period >= Duration::from_secs(1);
    is_enough.then_some(period).ok_or("must be 1s or more")
}

fn share(text: &str) -> Result<f64, &'static str> {
    let share = text.parse().ok().filter(|share: &f64| share.is_finite());
    share.filter(|share| *share >= 0.0).ok_or("expected a fraction such as 0.1")
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Flags {
        #[command(flatten)]
        autoscaling: AutoscalingArgs,
    }

    #[test]
    fn horizontal_pod_autoscaler_flags_set_the_matching_options_and_reject_invalid_values() {
        let told = |flag: &str| {
            let flag = format!("--horizontal-pod-autoscaler-{flag}");
            let flags = Flags::try_parse_from(["xebec", &flag]);
            flags.map(|flags| flags.autoscaling.options())
        };
        let seconds = Duration::from_secs;
        let told_well = |flag: &str| told(flag).expect(flag);
        assert_eq!(told_well("sync-period=7s").sync_period, seconds(7));
        let options = told_well("downscale-stabilization=8s");
        assert_eq!(options.downscale_stabilization, seconds(8));
        assert!((told_well("tolerance=0.2").tolerance - 0.2).abs() < 1e-9);
        let options = told_well("cpu-initialization-period=9s");
        assert_eq!(options.cpu_initialization_period, seconds(9));
        let options = told_well("initial-readiness-delay=0s");
        assert_eq!(options.initial_readiness_delay, seconds(0));
        for wrong in ["sync-period=0s", "tolerance=-1", "tolerance=NaN", "sync-period=often"] {
            assert!(told(wrong).is_err(), "{wrong}");
        }
    }
}
