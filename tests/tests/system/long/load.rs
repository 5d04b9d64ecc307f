//! Tests that check timings under load. Each runs alone.

mod autoscaling;
mod check_perf;
mod faults;
mod kube_prometheus;
mod limits;
mod rollout;
mod slow_disk;
mod small_masters;
mod store_limits;
mod ui;
