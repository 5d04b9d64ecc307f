//! Tests that check timings under load. Each runs alone.

mod autoscaling;
mod check_perf;
mod faults;
mod kube_prometheus;
mod limits;
mod rollout;
mod slow_disk;
mod store_limits;
mod ui;
