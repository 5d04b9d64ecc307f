//! The benchmarks of `chaos bench`: one file per load, and lean clients of both APIs, which chaos uses too.
//!
//! The testbed starts the servers. This is a library, so that no further program has to be linked.

mod api;
mod connection;
mod cpu;
mod custom;
mod day;
mod definitions;
mod discovery;
mod etcd_client;
mod fleet;
mod kubeconfig;
mod load;
mod masters;
mod measure;
mod messages;
mod operators;
mod policy;
mod protobuf;
mod rest;
mod schedule;
mod selectors;
mod servers;
mod side_by_side;
mod store;
mod watch;
mod watch_events;
mod webhook;
mod webhook_server;
mod webhooks;
mod writes;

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
    /// Any control plane: a day under GitOps, with large CRDs, Helm's release Secrets and applies that change nothing.
    Day(day::DayArgs),
    /// Any control plane: simulated nodes, on which Deployments and Services are created, rolled and removed.
    Fleet(fleet::FleetArgs),
    /// Any control plane: five operators that patch statuses, renew Leases, record Events and run Jobs, under their informers.
    Operators(operators::OperatorsArgs),
    /// Any control plane: an idle cluster, and then ten operators that only renew their Leases, in real time.
    Rest(rest::RestArgs),
    /// Any control plane: the cost of each kind of lone write, and of a real day of them.
    Writes(writes::WritesArgs),
    /// Any control plane: writes of pods without and with three admission webhooks.
    Webhooks(webhooks::WebhooksArgs),
    /// Any control plane: writes of pods under many watchers with label selectors.
    Selectors(selectors::SelectorsArgs),
    /// Any servers of etcd's v3 API, one beside the other: puts, gets, ranges, transactions, watches, churn.
    Store(store::StoreArgs),
}

/// Runs one benchmark, and prints its results.
pub async fn run(bench: Bench) -> anyhow::Result<()> {
    match bench {
        Bench::Api(args) => api::run(args).await,
        Bench::Day(args) => day::run(args).await,
        Bench::Fleet(args) => fleet::run(args).await,
        Bench::Operators(args) => operators::run(args).await,
        Bench::Rest(args) => rest::run(args).await,
        Bench::Writes(args) => writes::run(args).await,
        Bench::Webhooks(args) => webhooks::run(args).await,
        Bench::Selectors(args) => selectors::run(args).await,
        // One thread of its own: the load generator shall leave the machine to the servers.
        Bench::Store(args) => tokio::task::spawn_blocking(|| store::run(args)).await?,
    }
}
