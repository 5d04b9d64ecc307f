//! `xebec status`: an overview of the cluster with its problems, or one readiness check for scripts.
//!
//! It is needed most when the cluster is broken, so every source is queried independently, and a source that fails is shown as a problem.

mod backup;
mod dns;
mod local;
mod masters;
mod nodes;
mod output;
mod probes;
mod redundancy;
mod rows;
mod settings;
mod tunnels;
mod workloads;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use health::Problem;
use k8s_openapi::api::core::v1::Node;
use kube::Client;
use serde::Serialize;

use crate::certificate::Certificates;
use crate::cluster::{ClusterAccess, Connection};
use crate::errors::{describe, is_forbidden};
use crate::{Output, certificate};
use local::Local;
pub use nodes::{list as nodes, list_cached as cached_nodes};
pub use probes::is_unprobed;
pub use rows::all as rows;

/// The timeout after which a server that has not responded counts as not ready.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the problems that the health checks of this machine's own service report, and its pending probes.
pub async fn local_problems(cluster: &ClusterAccess) -> Vec<Problem> {
    let mut problems = Problems::default();
    let local = Local::ask(cluster, &mut problems).await;
    problems.0.into_iter().chain(local.pending).map(|(_, problem)| problem).collect()
}

/// Returns whether the master that the kubeconfig names says that it is ready.
pub async fn is_ready(cluster: &ClusterAccess) -> bool {
    let ask = async { masters::readyz(&cluster.client().await?).await };
    matches!(tokio::time::timeout(TIMEOUT, ask).await, Ok(Ok(readyz)) if readyz.is_ready)
}

/// The problems that `xebec status` has found, each with its subject, such as a machine. It is a set because two sources may report the
/// same problem.
#[derive(Default)]
struct Problems(BTreeSet<(String, Problem)>);

impl Problems {
    fn add(&mut self, subject: &str, problem: Problem) {
        self.0.insert((subject.to_owned(), problem));
    }

    fn add_all(&mut self, subject: &str, problems: &[Problem]) {
        self.0.extend(problems.iter().map(|problem| (subject.to_owned(), problem.clone())));
    }
}

/// The cluster status that `xebec status` has gathered. A part that could not be read is `None`.
#[derive(Default)]
pub struct Status {
    summary: String,
    api: ApiStatus,
    masters: Option<Vec<masters::Master>>,
    nodes: Option<Vec<Node>>,
    certificates: Option<Certificates>,
    workloads: Vec<Arc<ui::Row>>,
    held_back: Option<Vec<addons::HeldBack>>,
    redundancy: Option<::masters::redundancy::Redundancy>,
    notes: Vec<String>,
    problems: Problems,
}

#[derive(Default, Serialize)]
struct ApiStatus {
    ready: bool,
    server: Option<String>,
    version: Option<String>,
}

/// Fails unless the master that the kubeconfig names is ready.
pub async fn check_api(mut cluster: ClusterAccess) -> Result<()> {
    // Scripts wait with this check for the master that they have restarted.
    cluster.is_pinned = true;
    in_time(api(&cluster.client().await?)).await
}

/// Fails unless at least one node is Ready.
pub async fn check_node(cluster: &ClusterAccess) -> Result<()> {
    let nodes = in_time(nodes(&cluster.client().await?)).await?;
    ensure!(nodes.iter().any(corev1_helpers::is_node_ready), "no node is Ready");
    Ok(())
}

async fn in_time<T>(request: impl Future<Output = Result<T>>) -> Result<T> {
    let response = tokio::time::timeout(TIMEOUT, request).await;
    response.context("the API does not respond")?
}

/// Fails unless the master is ready, and the store has space.
pub async fn api(client: &Client) -> Result<()> {
    let readyz = masters::readyz(client).await?;
    let lines = Vec::from_iter(readyz.problems.iter().map(Problem::to_string));
    ensure!(readyz.accepts_writes(), "the API is not ready: {}", lines.join("; "));
    Ok(())
}

/// Prints the status, and fails if it has problems.
pub async fn show(cluster: &ClusterAccess, output: Output) -> Result<()> {
    let (mut status, client) = Status::gather(cluster).await?;
    if let Some(client) = client.filter(|_| status.api.ready) {
        workloads::add(&mut status, &client).await;
        let note = status.unless_failed("NetworkPolicies", in_time(dns::note(&client)).await);
        status.notes.extend(note.flatten());
        let nodes = status.nodes.as_deref().unwrap_or_default();
        status.notes.extend(tunnels::note(nodes));
        if let Ok(Some(settings)) = tokio::time::timeout(TIMEOUT, crate::cluster::settings(&client)).await {
            status.problems.add_all("cluster", tunnels::problem(&settings, nodes).as_slice());
        }
    }
    match output {
        Output::Text => println!("{}", status.text()),
        Output::Json => println!("{:#}", status.json()),
    }
    match status.problems.0.len() {
        0 => Ok(()),
        1 => bail!("1 problem"),
        count => bail!("{count} problems"),
    }
}

impl Status {
    /// Gathers the whole status except the workloads, and returns it with the client that was used. Fails only if it finds no cluster.
    pub async fn gather(cluster: &ClusterAccess) -> Result<(Self, Option<Client>)> {
        let mut status = Self::default();
        let local = Local::ask(cluster, &mut status.problems).await;
        status.notes.extend(local.pending.iter().map(|(who, pending)| format!("On {who}, {}.", pending.cause)));
        if local.expects_no_api(cluster) {
            status.summary = local.summary().to_owned();
            return Ok((status, None));
        }
        let Connection { client, server, detour, .. } = Connection::open(cluster).await?;
        if let Some(why) = detour {
            status.problems.add("API", Problem::new("", format_args!("{why}, so {server} was asked"), local.api_fix()));
        }
        status.api.server = Some(format!("https://{server}"));
        match in_time(async { Ok(client.apiserver_version().await?) }).await {
            Ok(version) => status.add_cluster(cluster, &client, version.git_version, &local).await,
            Err(error) => {
                let (state, fix) = match error.downcast_ref() {
                    Some(kube::Error::Api(status)) if status.code == 401 => {
                        ("rejects your credentials", "get a new kubeconfig, and check the clock")
                    }
                    _ => ("does not respond", &*local.api_fix()),
                };
                status.summary = format!("API: {state}");
                status.problems.add("API", Problem::new("", describe(&error), fix));
            }
        }
        Ok((status, Some(client)))
    }

    async fn add_cluster(&mut self, cluster: &ClusterAccess, client: &Client, version: String, local: &Local) {
        let mut api_problems = self.ask_readiness(client).await;
        let was_ready = self.api.ready;
        let (masters, nodes, certificates, held_back) = tokio::join!(
            masters::ask(cluster, client),
            in_time(async { if was_ready { nodes(client).await } else { nodes::list_cached(client).await } }),
            in_time(certificate::ask(client)),
            in_time(workloads::held_back(client)),
        );
        if was_ready {
            // A master stays ready for some seconds after it has lost its quorum, and the requests above may have waited for that long.
            api_problems = self.ask_readiness(client).await;
        }
        self.summary = format!("API: {}, {version}", if self.api.ready { "ready" } else { "not ready" });
        self.api.version = Some(version);
        self.masters = self.unless_failed("masters", masters);
        self.nodes = self.unless_failed("nodes", nodes);
        self.certificates = self.unless_failed("certificates", certificates);
        self.held_back = self.unless_failed("add-ons", held_back);
        self.redundancy = self.masters.as_deref().and_then(redundancy::of);
        let problems = &mut self.problems;
        for (who, problem) in self.redundancy.iter().flat_map(|view| &view.problems) {
            problems.add(who, problem.clone());
        }
        if let Some(masters) = &self.masters {
            masters::add_problems(masters, problems);
        }
        if self.masters.is_none() || self.api.ready != was_ready {
            problems.add_all("API", &api_problems);
        }
        if let Some(nodes) = &self.nodes {
            self.notes.extend(probes::note(nodes));
            nodes::add_problems(nodes, |name| local.has_problems_of_node(name), problems);
            self.notes.extend(nodes::notes(nodes));
        }
    }

    /// Records whether the API is ready, and returns the problems of its health checks.
    async fn ask_readiness(&mut self, client: &Client) -> Vec<Problem> {
        let readyz = self.unless_failed("health checks", in_time(masters::readyz(client)).await);
        self.api.ready = readyz.as_ref().is_some_and(|readyz| readyz.is_ready);
        readyz.map(|readyz| readyz.problems).unwrap_or_default()
    }

    /// Returns the value of `outcome`, or records its error as a problem of `part`. A permission that the caller lacks does not count as a
    /// problem of the cluster.
    fn unless_failed<T>(&mut self, part: &str, outcome: Result<T>) -> Option<T> {
        const FIX: &str = "see the other problems, and the master's log";
        let record = |error: anyhow::Error| {
            if is_forbidden(&error) {
                self.notes.push(format!("You may not see the {part}."))
            } else if matches!(error.downcast_ref(), Some(kube::Error::Api(status)) if status.code == 404) {
                self.notes.push(format!("This API reports no {part}, as is usual for a test cluster."))
            } else {
                self.problems.add("API", Problem::new("", describe(&error), FIX))
            }
        };
        outcome.map_err(record).ok()
    }
}
