//! The benchmarks of `chaos bench`, each in its own module, and lightweight clients for the Kubernetes and etcd APIs, which the chaos tests
//! use too.
//!
//! The crate `testbed` starts the servers. This crate is a library, so that no further program has to be linked.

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
mod training;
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
    /// Measure the verbs, watch fan-out, scheduling, a webhook, policies and custom resources of any Kubernetes API server.
    Api(api::ApiArgs),
    /// Simulate a day of GitOps on any control plane, with large CRDs, Helm's release Secrets and applies that change nothing.
    Day(day::DayArgs),
    /// Create, update and delete Deployments with Services on simulated nodes, on any control plane.
    Fleet(fleet::FleetArgs),
    /// Simulate five operators on any control plane. They patch statuses, renew Leases, record Events and run Jobs while their informers
    /// watch.
    Operators(operators::OperatorsArgs),
    /// Measure any control plane in real time, first while it is idle and then while ten operators only renew their Leases.
    Rest(rest::RestArgs),
    /// Measure what each kind of write costs any control plane when writes do not overlap, and estimate the cost of a real day's writes.
    Writes(writes::WritesArgs),
    /// Measure pod writes on any control plane, without and with three admission webhooks.
    Webhooks(webhooks::WebhooksArgs),
    /// Measure pod writes on any control plane while many watchers with label selectors are open.
    Selectors(selectors::SelectorsArgs),
    /// Compare servers of etcd's v3 API on puts, gets, ranges, transactions, watches and continuous updates with compaction.
    Store(store::StoreArgs),
    /// Run the load on which a profile-guided build is trained: tenants come and go on the masters, and then clients use a store.
    Training(training::TrainingArgs),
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
        Bench::Training(args) => training::run(args).await,
        // One thread of its own: the load generator shall leave the machine to the servers.
        Bench::Store(args) => tokio::task::spawn_blocking(|| store::run(args)).await?,
    }
}
