//! The benchmarks of `chaos bench`: one file per load, and lean clients of both APIs, which chaos uses too.
//!
//! The testbed starts the servers. This is a library, so that no further program has to be linked.

mod api;
mod connection;
mod cpu;
mod custom;
mod day;
mod definitions;
mod etcd_client;
mod fleet;
mod kubeconfig;
mod masters;
mod measure;
mod policy;
mod protobuf;
mod schedule;
mod servers;
mod side_by_side;
mod store;
mod watch;
mod watch_events;
mod webhook;

use clap::Subcommand;

pub use connection::Connection;
pub use etcd_client::{Client, Stream, frame, says_it_leads};
pub use fleet::escape;
pub use kubeconfig::Kubeconfig;
pub use store::{Server, Start};
pub use watch_events::WatchEvents;

/// The subcommands of `chaos bench`.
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

/// Runs one benchmark, and prints its results.
pub async fn run(bench: Bench) -> anyhow::Result<()> {
    match bench {
        Bench::Api(args) => api::run(args).await,
        Bench::Day(args) => day::run(args).await,
        Bench::Fleet(args) => fleet::run(args).await,
        // One thread of its own: the load generator shall leave the machine to the servers.
        Bench::Store(args) => tokio::task::spawn_blocking(|| store::run(args)).await?,
    }
}
