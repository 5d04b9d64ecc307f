//! `xebec status`: the cluster at a glance with its problems, or one readiness check for scripts.
//!
//! It is needed most when little works, so every source is asked on its own, and one that fails is a problem to show.

mod local;
mod masters;
mod nodes;
mod rows;
mod settings;
mod workloads;

use std::collections::BTreeSet;
use std::fmt::Display;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use kube::Client;

use super::certificate;
use crate::cli::{Check, ClusterArgs, StatusArgs};
use local::Local;

pub use nodes::{is_ready, list as nodes};
pub use rows::all as rows;

/// A server that does not respond within this is not ready.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Lines of the form `who: check: cause. Fix: …`. Two sources may report the same.
#[derive(Default)]
struct Problems(BTreeSet<String>);

impl Problems {
    fn add(&mut self, who: &str, problem: impl Display) {
        self.0
            .insert(format!("{who}: {problem}").replace('\n', " "));
    }

    /// The value, or a problem in its place.
    fn unless_failed<T>(&mut self, outcome: Result<T>, fix: &str) -> Option<T> {
        let add = |error| self.add("API", format_args!("{error:#}. Fix: {fix}"));
        outcome.map_err(add).ok()
    }
}

pub async fn run(args: StatusArgs) -> Result<()> {
    let Some(check) = args.check else {
        return show(args.cluster).await;
    };
    let client = args.cluster.client().await?;
    match check {
        Check::Api => in_time(api(&client)).await,
        Check::Node => {
            let nodes = in_time(nodes(&client)).await?;
            ensure!(nodes.iter().any(is_ready), "no node is Ready");
            Ok(())
        }
    }
}

async fn in_time<T>(request: impl Future<Output = Result<T>>) -> Result<T> {
    let response = tokio::time::timeout(TIMEOUT, request).await;
    response.context("the API does not respond")?
}

/// Fails unless the master is ready.
pub async fn api(client: &Client) -> Result<()> {
    let readyz = masters::readyz(client).await?;
    ensure!(
        readyz.is_ready,
        "the API is not ready: {}",
        readyz.problems.join("; ")
    );
    Ok(())
}

async fn show(mut cluster: ClusterArgs) -> Result<()> {
    let mut problems = Problems::default();
    let local = Local::ask(&mut cluster, &mut problems).await;
    if local.expects_no_api(&cluster) {
        println!("{}", local.summary());
    } else {
        let client = cluster.client().await?;
        let version = in_time(async { Ok(client.apiserver_version().await?) }).await;
        match version {
            Ok(version) => {
                show_cluster(
                    &cluster,
                    &client,
                    &version.git_version,
                    &local,
                    &mut problems,
                )
                .await;
            }
            Err(error) => {
                println!("API: does not respond");
                let cause = error.root_cause();
                problems.add("API", format_args!("{cause}. Fix: {}", local.api_fix()));
            }
        }
    }
    if problems.0.is_empty() {
        return Ok(());
    }
    println!("\nPROBLEMS");
    problems.0.iter().for_each(|line| println!("{line}"));
    match problems.0.len() {
        1 => bail!("1 problem"),
        count => bail!("{count} problems"),
    }
}

async fn show_cluster(
    cluster: &ClusterArgs,
    client: &Client,
    version: &str,
    local: &Local,
    problems: &mut Problems,
) {
    const FIX: &str = "see the other problems, and the master's log";
    let readyz = in_time(masters::readyz(client)).await;
    let readyz = problems.unless_failed(readyz, FIX);
    let is_ready = readyz.as_ref().is_some_and(|readyz| readyz.is_ready);
    let state = if is_ready { "ready" } else { "not ready" };
    println!("API: {state}, {version}");
    let (masters, nodes, certificates) = tokio::join!(
        masters::ask(cluster, client),
        in_time(async {
            match is_ready {
                true => nodes(client).await,
                false => nodes::list_cached(client).await,
            }
        }),
        in_time(certificate::ask(client)),
    );
    match problems.unless_failed(masters, FIX) {
        Some(masters) => println!("{}\n", masters::table(&masters, problems)),
        None => (readyz.iter().flat_map(|r| &r.problems)).for_each(|p| problems.add("API", p)),
    }
    if let Some(nodes) = problems.unless_failed(nodes, FIX) {
        if !is_ready {
            println!("Nodes as this master last saw them:");
        }
        println!("{}\n", nodes::table(&nodes));
        let reported = |name: &str| local.has_problems_of_node(name);
        nodes::add_problems(&nodes, reported, problems);
    }
    if let Some(certificates) = problems.unless_failed(certificates, FIX) {
        println!("{}", certificate::table(&certificates));
    }
    if is_ready {
        workloads::show(client).await;
    }
}
