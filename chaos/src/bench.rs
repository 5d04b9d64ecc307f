//! Benchmarks: one file per server under test, and what they share.

mod api;
mod connection;
mod cpu;
mod custom;
mod day;
mod definitions;
mod fleet;
mod kubeconfig;
mod masters;
mod measure;
mod policy;
mod protobuf;
mod schedule;
mod servers;
mod side_by_side;
pub mod store;
mod watch;
mod watch_events;
mod webhook;

use std::time::Duration;

use clap::Subcommand;

pub use connection::Connection;
pub use kubeconfig::Kubeconfig;
pub use watch_events::WatchEvents;

/// How long a server gets to end by itself. An instrumented build writes its profile only then.
const STOP_LIMIT: Duration = Duration::from_secs(10);

#[derive(Subcommand)]
pub enum Bench {
    /// Any Kubernetes API server: verbs, watch fan-out, scheduling, a webhook, policies, custom resources.
    Api(api::ApiArgs),
    /// Any control plane: a day under GitOps, with real CRDs, Helm's release Secrets and applies that change nothing.
    Day(day::DayArgs),
    /// Any control plane: simulated nodes, on which Deployments and Services are created, rolled and removed.
    Fleet(fleet::FleetArgs),
    /// Any servers of etcd's v3 API, one beside the other: puts, gets, ranges, transactions, watches, churn.
    Store(store::StoreArgs),
}

pub async fn run(bench: Bench) -> anyhow::Result<()> {
    match bench {
        Bench::Api(args) => api::run(args).await,
        Bench::Day(args) => day::run(args).await,
        Bench::Fleet(args) => fleet::run(args).await,
        // One thread of its own: the load generator shall leave the machine to the servers.
        Bench::Store(args) => tokio::task::spawn_blocking(|| store::run(args)).await?,
    }
}
