//! When a node counts as lost, and how long its pods wait for it: flags named as kube-controller-manager's and
//! kube-apiserver's.

use std::time::Duration;

use admission::DefaultTolerations;
use clap::Args;
use control_plane::NodeLifecycleOptions;

use super::state::parse_duration;

/// The flags that time the reaction to a lost node. They must be the same on all masters.
#[derive(Args, Debug, Clone)]
pub struct NodeLossArgs {
    /// How long a node may miss heartbeats before it is marked unreachable. Nodes send one every 8s; nodes with --self-fence need
    /// 40s or more here.
    #[arg(long, value_name = "DURATION", default_value = "50s", value_parser = time)]
    pub node_monitor_grace_period: Duration,
    /// How long a new node may take until its first heartbeat.
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = time)]
    pub node_startup_grace_period: Duration,
    /// Lost nodes per second and zone whose pods are evicted. 0 evicts none.
    #[arg(long, value_name = "RATE", default_value = "0.1", value_parser = not_negative)]
    pub node_eviction_rate: f64,
    /// Replaces --node-eviction-rate in a large zone that is partly down.
    #[arg(long, value_name = "RATE", default_value = "0.01", value_parser = not_negative)]
    pub secondary_node_eviction_rate: f64,
    /// Share of a zone's nodes, and at least three, that must be down for the zone to count as partly down.
    #[arg(long, value_name = "SHARE", default_value = "0.55", value_parser = not_negative)]
    pub unhealthy_zone_threshold: f64,
    /// A zone with more nodes than this is large. A smaller zone evicts no pods while it is partly down.
    #[arg(long, value_name = "NODES", default_value_t = 50)]
    pub large_cluster_size_threshold: usize,
    /// Keep a volume attached to a lost node that has not unmounted it, until the node gets the taint out-of-service. By default it is
    /// detached six minutes after its last pod was deleted.
    #[arg(long)]
    pub disable_force_detach_on_timeout: bool,
    /// Default tolerationSeconds for the not-ready taint: how long a pod stays on a node that is not ready.
    #[arg(long, value_name = "SECONDS", default_value_t = 300)]
    pub default_not_ready_toleration_seconds: u32,
    /// Default tolerationSeconds for the unreachable taint: how long a pod stays on a node that is unreachable.
    #[arg(long, value_name = "SECONDS", default_value_t = 300)]
    pub default_unreachable_toleration_seconds: u32,
}

impl NodeLossArgs {
    pub fn node_lifecycle(&self) -> NodeLifecycleOptions {
        NodeLifecycleOptions {
            monitor_grace_period: self.node_monitor_grace_period,
            startup_grace_period: self.node_startup_grace_period,
            eviction_rate: self.node_eviction_rate,
            secondary_eviction_rate: self.secondary_node_eviction_rate,
            unhealthy_zone_threshold: self.unhealthy_zone_threshold,
            large_cluster_size_threshold: self.large_cluster_size_threshold,
            force_detach_on_timeout: !self.disable_force_detach_on_timeout,
        }
    }

    pub fn default_tolerations(&self) -> DefaultTolerations {
        DefaultTolerations {
            not_ready_seconds: self.default_not_ready_toleration_seconds,
            unreachable_seconds: self.default_unreachable_toleration_seconds,
        }
    }
}

pub(super) fn time(text: &str) -> Result<Duration, &'static str> {
    parse_duration(text).ok_or("expected a duration such as 1m30s")
}

fn not_negative(text: &str) -> Result<f64, &'static str> {
    let number = text.parse::<f64>().ok().filter(|number| number.is_finite() && *number >= 0.0);
    number.ok_or("expected a number that is not negative, such as 0.5")
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Flags {
        #[command(flatten)]
        node_loss: NodeLossArgs,
    }

    #[test]
    fn default_toleration_flags_set_the_not_ready_and_unreachable_seconds_separately() {
        let check = |flags: &[&str], expect: [u32; 2]| {
            let flags = Flags::parse_from([&["xebec"], flags].concat());
            let told = flags.node_loss.default_tolerations();
            assert_eq!([told.not_ready_seconds, told.unreachable_seconds], expect);
        };
        check(&[], [300, 300]);
        check(&["--default-not-ready-toleration-seconds=7"], [7, 300]);
        check(&["--default-unreachable-toleration-seconds=8"], [300, 8]);
    }

    #[test]
    fn node_lifecycle_flags_have_the_controllers_defaults_and_reject_invalid_values() {
        let given = Flags::parse_from(["xebec"]).node_loss.node_lifecycle();
        assert_eq!(given, NodeLifecycleOptions::default());
        for invalid in ["--node-eviction-rate=-1", "--unhealthy-zone-threshold=NaN"] {
            assert!(Flags::try_parse_from(["xebec", invalid]).is_err());
        }
    }
}
