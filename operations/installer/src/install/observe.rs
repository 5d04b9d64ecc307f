//! Starts a service, and observes from outside whether it does what `xebec install` has asked for.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

use admin::cluster::ClusterAccess;
use admin::{poll, status};
use anyhow::{Context, Result, bail, ensure};
use cluster_settings::NetworkBackend;
use futures::future::select_ok;
use k8s_openapi::api::core::v1::Node;
use kube::{Api, Client};
use machine::health_socket;
use machine::service::{Service, State};

use super::node_checks::{Goal, RUNTIME_UPDATE};
use super::say;
use crate::{Role, check, membership};

/// The agent's health check that fails while the cluster does not accept its certificate.
const CERTIFICATES_CHECK: &str = "certificates";
const START_TIMEOUT: Duration = Duration::from_secs(180);
/// How long a node's checks must keep passing. Most of them pass until their part has tried to work.
const SETTLE_TIME: Duration = Duration::from_secs(3);
/// How long a service that has started is given to pass its health checks.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the first probes are waited for if nothing else is wrong. A closed tunnel port takes half a minute to show.
const PROBE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a machine that may not work is given to say whether its Node exists.
const NODE_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval at which the service's state is polled. It is long because each poll starts a process and makes work for PID 1.
const STATE_POLL: Duration = Duration::from_secs(1);
/// The interval at which the causes of a slow start are printed. A usual start finishes sooner, and prints none.
const PROGRESS_PERIOD: Duration = Duration::from_secs(10);

/// Reports progress during a slow start of the service: it prints what the start is waiting for, each cause only once.
struct Progress {
    cluster: ClusterAccess,
    next: Instant,
    shown: BTreeSet<String>,
}

impl Progress {
    fn new(data_dir: &Path) -> Self {
        Self { cluster: ClusterAccess::at(data_dir), next: Instant::now() + PROGRESS_PERIOD, shown: BTreeSet::new() }
    }

    async fn show(&mut self) {
        if Instant::now() < self.next {
            return;
        }
        self.next = Instant::now() + PROGRESS_PERIOD;
        for problem in status::local_problems(&self.cluster).await {
            if self.shown.insert(problem.to_string()) {
                say(format_args!("Waiting: {problem}"));
            }
        }
    }
}

/// Starts or restarts the service, and waits until it is ready or has exited.
pub async fn start(service: Service) -> Result<()> {
    let (name, init) = (service.name(), service.init());
    let (before, _) = init.state()?;
    init.restart()?;
    say(format_args!("Starting {name}."));
    let mut progress = Progress::new(&service.data_dir()?);
    let is_ready = poll::every(STATE_POLL, START_TIMEOUT, async || {
        let (invocation, state) = init.state()?;
        if state == State::Starting {
            progress.show().await;
        }
        ensure!(invocation != before && state != State::Starting);
        Ok(state == State::Ready)
    });
    let what = match is_ready.await {
        Ok(true) => return Ok(()),
        Ok(false) => "has exited",
        Err(_) => "is still starting",
    };
    bail!("{name} {what}. Its log ({}) ends with:\n{}", init.log_hint(), service.log())
}

/// Returns whether the running service reports the settings that its files have now.
pub async fn has_current_settings(role: &Role) -> bool {
    let installed = role.service.settings_digest(Some(&role.service.config_file()));
    installed.is_some() && health_socket::loaded_settings(&role.data_dir).await == installed
}

/// Returns whether this machine is a node that needs a token to join again, which its agent reads only when it starts.
pub async fn must_join_again(role: &Role) -> bool {
    if role.service != Service::AGENT {
        return false;
    }
    let problems = health_socket::ask(&role.data_dir).await.and_then(|report| report.node).unwrap_or_default();
    problems.iter().any(|problem| problem.check == CERTIFICATES_CHECK)
        || membership::former_name(role).is_some()
        || membership::is_of_other_cluster(role).await
}

/// Fails unless the service that has started uses the installed settings, is in the cluster that they name, and has a node that works.
/// Returns the sentence that tells the operator what was observed.
pub async fn outcome(role: &Role) -> Result<String> {
    let service = role.service;
    let (name, status_command) = (service.name(), service.init().command("status"));
    let loaded = wait_for_settings(&role.data_dir).await.with_context(|| {
        format!("{name} does not respond: see whether `{status_command}` shows a failure, another command line or another user")
    })?;
    ensure!(
        Some(loaded) == service.settings_digest(Some(&service.config_file())),
        "{name} runs, but not with the settings of {}: see whether `{status_command}` shows another command line",
        service.config_file().display()
    );
    let sentence = match service {
        Service::SERVER => master(role).await?,
        Service::WITNESS => witness(role).await?,
        _ => agent(role).await?,
    };
    if show_problems(&role.data_dir).await
        && let Ok(Some(passed)) = passed_probes(role).await
    {
        say(format_args!("{passed}"));
    }
    Ok(sentence)
}

/// Says which probes have passed on a machine without a problem, if it has a node that runs probe pods.
async fn passed_probes(role: &Role) -> Result<Option<&'static str>> {
    if role.node.is_none() || needs_provider(role) {
        return Ok(None);
    }
    let name = role.name()?;
    let mut probed = status::nodes(&own_node(role).await?.0).await?;
    probed.retain(|node| corev1_helpers::is_node_ready(node) && !status::is_unprobed(node));
    Ok(probed.iter().any(|node| node.metadata.name.as_ref() == Some(&name)).then_some(match probed.len() {
        1 => "The probes between this node's pods have passed. No other node is ready to be probed.",
        _ => "The probes between this node's pods, and to other nodes' pods, have passed.",
    }))
}

/// Returns this machine's Node if it exists, and the client of the master that has responded. A node asks all the masters that it knows,
/// because it works while its `--server` is cut off from the others.
async fn own_node(role: &Role) -> Result<(Client, Option<Node>)> {
    let clients = match role.master.as_deref() {
        Some(url) if role.service == Service::AGENT => membership::agent_clients(&role.data_dir, url)?,
        _ => vec![ClusterAccess::at(&role.data_dir).client().await?],
    };
    let name = &role.name()?;
    let ask = |client: Client| {
        Box::pin(async move { Api::all(client.clone()).get_opt(name).await.map(|node| (client, node)) })
    };
    Ok(select_ok(clients.into_iter().map(ask)).await?.0)
}

/// Returns whether the cluster says that it lacks the Node of this machine's settings. An agent registers it only when it starts.
pub async fn lacks_node(role: &Role) -> bool {
    role.node.is_some() && matches!(tokio::time::timeout(NODE_TIMEOUT, own_node(role)).await, Ok(Ok((_, None))))
}

/// Returns the URL at which a master has last served its API.
pub async fn api_url(role: &Role) -> Option<String> {
    let config = ClusterAccess::at(&role.data_dir).config().await.ok().filter(|_| role.service == Service::SERVER)?;
    Some(config.cluster_url.to_string().trim_end_matches('/').to_owned())
}

/// Returns a warning if this master no longer serves at its `former` URL, and the cluster has other nodes, which may know no other.
pub async fn moved_api(role: &Role, former: Option<String>) -> Option<String> {
    let (former, now) = (former?, api_url(role).await?);
    if former == now || check::master_responds(&former).await {
        return None;
    }
    let nodes = poll::until(Duration::ZERO, async || status::nodes(&own_node(role).await?.0).await).await.ok()?;
    nodes.iter().any(|node| node.metadata.name != role.name().ok()).then(|| {
        format!(
            "the API has moved from {former} to {now}, which cuts off the nodes that know no other master: run `xebec install \
             agent --server {now}` on each"
        )
    })
}

/// Waits until the service reports the digest of its settings. Silence does not mean other settings: the machine may be overloaded.
async fn wait_for_settings(data_dir: &Path) -> Result<String> {
    poll::until(START_TIMEOUT, async || {
        health_socket::loaded_settings(data_dir).await.context("it reports no settings")
    })
    .await
}

async fn agent(role: &Role) -> Result<String> {
    let url = role.master.as_deref().context("a node needs --server")?;
    let responds = check::master_responds(url).await;
    let has_stayed = if responds {
        membership::is_of_other_cluster(role).await
    } else {
        membership::has_token_of_other_cluster(role)
    };
    ensure!(!has_stayed, "this node has not joined the cluster at {url}: see `{}`", role.service.init().log_hint());
    if !responds {
        settle(role, async || check_node(role, true).await).await?;
        return Ok(format!(
            "This node runs, but {url} does not respond; `xebec status` shows whether it reaches a master."
        ));
    }
    Ok(if wait_for_node(role).await? {
        "This node has joined; `kubectl get nodes` shows it.".to_owned()
    } else {
        "This node has joined, and needs a CNI provider to become Ready.".to_owned()
    })
}

/// A witness does not know the cluster's CA, so only its quorum shows that its cluster still exists and counts it as a member.
async fn witness(role: &Role) -> Result<String> {
    let has_quorum = poll::until(HEALTH_TIMEOUT, async || {
        ensure!(membership::witness_has_quorum(&role.data_dir).await);
        Ok(())
    });
    if has_quorum.await.is_ok() {
        return Ok("This witness has joined; `xebec status` on a master shows it.".to_owned());
    }
    if let Some(url) = role.master.as_deref()
        && check::master_responds(url).await
    {
        bail!(
            "this witness has no quorum, although {url} responds. If that cluster is new, or was restored or reset, {}",
            masters::witness::JOIN_AGAIN
        );
    }
    Ok("This witness runs, but has no quorum; `xebec status` shows whether it reaches the masters.".to_owned())
}

async fn master(role: &Role) -> Result<String> {
    ensure!(
        !membership::is_of_other_cluster(role).await,
        "this master runs, but in another cluster than the one that --join names: `xebec check` shows what to do"
    );
    if role.node.is_some() {
        say(format_args!("The API is ready; waiting for the node {}.", role.name()?));
        if !wait_for_node(role).await? {
            return Ok("This master is ready. Its node needs a CNI provider to become Ready.".to_owned());
        }
    }
    Ok(super::MASTER_IS_READY.to_owned())
}

/// Waits until this machine's node passes its checks, and its Node is Ready. Returns false if it is not, but a CNI provider is still to come.
async fn wait_for_node(role: &Role) -> Result<bool> {
    settle(role, async || {
        let goal = check_node(role, false).await?;
        let (_, node) = own_node(role).await.context("its Node cannot be read")?;
        let is_ready = corev1_helpers::is_node_ready(&node.context("its Node does not exist")?);
        ensure!(is_ready || goal < Goal::Ready, "its Node is not Ready: `xebec status` shows why");
        Ok(is_ready)
    })
    .await
}

fn needs_provider(role: &Role) -> bool {
    let settings = match role.service {
        Service::SERVER => masters::settings::saved(&role.data_dir),
        _ => node::saved_settings(&role.data_dir.join("agent")),
    };
    settings.is_some_and(|settings| settings.backend == NetworkBackend::None)
        || role.node.as_ref().is_some_and(|node| node.kubelet.container_runtime_endpoint.is_some())
}

/// Returns whether this machine's node reports problems that keep it from working. It works with an outdated containerd.
pub async fn has_failing_node(role: &Role) -> bool {
    let report = health_socket::ask(&role.data_dir).await;
    report.is_some_and(|report| {
        let problems = Goal::of(&report, needs_provider(role), true).missed_by(&report);
        problems.iter().any(|problem| problem.check != RUNTIME_UPDATE)
    })
}

/// Returns the goal that this machine's node has reached, or fails with the problems that keep it from that.
async fn check_node(role: &Role, may_lack_master: bool) -> Result<Goal> {
    let report = health_socket::ask(&role.data_dir).await.context("its service does not respond")?;
    ensure!(report.node.is_some(), "its service runs no node");
    // A new node learns the cluster's settings only as it starts.
    let goal = Goal::of(&report, needs_provider(role), may_lack_master);
    let problems = Vec::from_iter(goal.missed_by(&report).into_iter().map(ToString::to_string));
    ensure!(problems.is_empty(), "{}", problems.join("\n"));
    Ok(goal)
}

/// Waits until `attempt` succeeds twice, [`SETTLE_TIME`] apart.
async fn settle<T>(role: &Role, attempt: impl AsyncFn() -> Result<T>) -> Result<T> {
    let mut progress = Progress::new(&role.data_dir);
    let settled = poll::until(START_TIMEOUT, async || {
        progress.show().await;
        attempt().await?;
        tokio::time::sleep(SETTLE_TIME).await;
        attempt().await
    });
    settled.await.context("this node does not work")
}

/// Waits until all of this machine's health checks pass, and prints the problems that remain after [`HEALTH_TIMEOUT`]. They do not fail
/// the installation, because they may last until a later step, or have their cause on another machine. Returns whether there are none.
pub async fn show_problems(data_dir: &Path) -> bool {
    let cluster = ClusterAccess::at(data_dir);
    let begun = Instant::now();
    let mut problems = Vec::new();
    let decided = poll::until(PROBE_TIMEOUT, async || {
        problems = status::local_problems(&cluster).await;
        let is_pending = problems.iter().all(health::Problem::is_pending);
        ensure!(problems.is_empty() || !is_pending && begun.elapsed() >= HEALTH_TIMEOUT);
        Ok(())
    });
    let _ = decided.await;
    problems.iter().for_each(|problem| say(format_args!("Not healthy yet: {problem}")));
    problems.is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn installation_waits_for_a_service_that_is_silent_at_first() {
        let data_dir = tempfile::tempdir().unwrap();
        let mut settings = Box::pin(wait_for_settings(data_dir.path()));
        assert!(tokio::time::timeout(Duration::from_millis(100), &mut settings).await.is_err());
        let _socket = health_socket::serve(data_dir.path(), "a", Some("digest".to_owned()), None, None);
        assert_eq!(settings.await.unwrap(), "digest");
    }
}
