//! The status that the server or agent on this machine reports locally, without the API.

use std::net::Ipv4Addr;

use anyhow::{Context, Result};
use health::Problem;
use machine::health_socket::{self, Report};
use machine::service::{Service, State};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::{Problems, TIMEOUT};
use crate::cluster::ClusterAccess;

/// The number of lines that are shown of a service's log. An error in a flag takes three.
const LOG_LINES: usize = 3;

#[derive(Default)]
pub struct Local {
    report: Option<Report>,
    /// Whether the machine runs a node and no master.
    is_agent: bool,
    is_witness: bool,
    has_problems: bool,
    /// The probes that have no result yet, each with its subject. They are no problems.
    pub(super) pending: Vec<(String, Problem)>,
}

impl Local {
    pub(super) async fn ask(cluster: &ClusterAccess, problems: &mut Problems) -> Self {
        let (data_dir, is_default) = (cluster.data_dir(), cluster.data_dir.is_none());
        // A context names one cluster of several, which need not be this machine's.
        if cluster.context.is_some() && is_default {
            return Self::default();
        }
        let installed = Service::configured().next();
        let has = |part: &str| data_dir.join(part).exists();
        let report = health_socket::ask(&data_dir).await;
        let is_witness = !has("server") && (has("witness") || is_default && installed == Some(Service::WITNESS));
        let is_agent = match &report {
            Some(report) => report.master.is_none(),
            None => !has("server") && (has("agent") || is_default && installed == Some(Service::AGENT)),
        };
        match &report {
            Some(Report { name, master, node }) => {
                let member = if is_witness { "witness" } else { "master" };
                for (role, found) in [(member, master), ("node", node)] {
                    problems.add_all(&format!("{role} {name}"), found.as_deref().unwrap_or_default());
                }
            }
            // With a kubeconfig the question is about its cluster, of which this machine need not be part.
            None if is_agent && cluster.named_kubeconfig().is_none() => add_healthz(problems).await,
            None if is_witness && cluster.named_kubeconfig().is_none() => {
                problems.add("this witness", Problem::new("", "it does not respond", Service::WITNESS.where_to_look()))
            }
            None => {}
        }
        if let Some(service) = installed.filter(|_| report.is_none() && is_default)
            && (cluster.named_kubeconfig().is_none() || cluster.is_local())
        {
            add_exit(service, problems);
        }
        let pending = problems.0.iter().filter(|(_, problem)| problem.is_pending()).cloned().collect();
        problems.0.retain(|(_, problem)| !problem.is_pending());
        Self { report, is_agent, is_witness, has_problems: !problems.0.is_empty(), pending }
    }

    /// Returns whether the kubeconfig is missing for a known reason: this machine is an agent or a witness, or has local problems. In that
    /// case no API is expected to be reachable.
    pub fn expects_no_api(&self, cluster: &ClusterAccess) -> bool {
        let has_no_api = (self.is_agent || self.is_witness) && cluster.named_kubeconfig().is_none();
        !cluster.path().exists() && (has_no_api || self.has_problems)
    }

    pub fn summary(&self) -> &'static str {
        match (self.is_agent, self.has_problems) {
            (_, false) if self.is_witness => "Witness: healthy. `xebec status` on a master shows the cluster.",
            (_, true) if self.is_witness => "Witness: not healthy",
            (true, false) => "Node: healthy. `xebec status` on a master shows the cluster.",
            (true, true) => "Node: not healthy",
            (false, _) => "API: not started",
        }
    }

    /// Returns the advice that is shown to the user when the API server does not respond.
    pub fn api_fix(&self) -> String {
        let master = self.report.as_ref().and_then(|r| r.master.as_ref());
        match master.map(Vec::is_empty) {
            Some(false) => "see the master's problems".to_owned(),
            Some(true) => {
                "the master is running and may still be starting; check the server in the kubeconfig, and the clock"
                    .to_owned()
            }
            None => {
                format!("on the master, {}", Service::SERVER.where_to_look())
            }
        }
    }

    pub fn has_problems_of_node(&self, name: &str) -> bool {
        let own = self.report.as_ref().filter(|report| report.name == name);
        own.and_then(|report| report.node.as_ref()).is_some_and(|problems| !problems.iter().all(Problem::is_pending))
    }
}

/// Adds the end of the log of a service that does not respond because it keeps exiting.
fn add_exit(service: Service, problems: &mut Problems) {
    let what = match service.init().state() {
        Ok((_, State::Exited)) => "it has exited",
        Ok((_, State::Starting)) => "it is starting",
        Ok((_, State::Ready | State::Stopped)) | Err(_) => return,
    };
    let log = service.log();
    let mut lines = Vec::from_iter(log.lines().rev().filter(|line| !line.is_empty()).take(LOG_LINES));
    lines.reverse();
    lines.dedup();
    let cause = format!("{what}, and its log ends with {:?}", lines.join(" "));
    problems.add(&service.name(), Problem::new("", cause, service.where_to_look()));
}

/// Adds the problems that the agent's `/healthz` reports. That endpoint also responds to users who are not root, and exists in older
/// versions.
async fn add_healthz(problems: &mut Problems) {
    let response = tokio::time::timeout(TIMEOUT, healthz()).await;
    let unnamed = |cause: &str| Problem::new("", cause, Service::AGENT.where_to_look());
    match response.context("timed out").flatten() {
        Ok(response) => {
            for line in response.lines().filter_map(|line| line.strip_prefix("[-]")) {
                problems.add("this node", Problem::decode(line).unwrap_or_else(|| unnamed(line)));
            }
        }
        Err(error) => problems.add("this node", unnamed(&format!("its agent does not respond: {error:#}"))),
    }
}

async fn healthz() -> Result<String> {
    let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, node::DEFAULT_HEALTHZ_PORT)).await?;
    stream.write_all(b"GET /healthz HTTP/1.0\r\n\r\n").await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    anyhow::ensure!(response.starts_with("HTTP/"), "no HTTP response");
    Ok(response)
}
