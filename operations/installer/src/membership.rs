//! Finds out whether this machine is in the cluster that responds at its `--server` or `--join`.

use std::path::Path;
use std::time::Duration;

use admin::cluster::ClusterAccess;
use admin::member::{self, Member};
use admin::poll;
use anyhow::{Context, Result, ensure};
use file_util::text_file;
use kube::Client;
use machine::health_socket;
use machine::service::Service;
use masters::join_token::JoinToken;
use node::EnrollError;

use crate::Role;

/// The timeout for asking a master for its CAs or members.
const TIMEOUT: Duration = Duration::from_secs(5);
/// A name that the certificate of every master has, whatever address leads to it.
const MASTER_NAME: &str = "kubernetes.default.svc";
const AGENT_CA: &str = "agent/pki/ca.crt";

/// Returns whether this machine has joined a cluster, and the master that its flags name is proven to be of another. It is false if that
/// master does not respond, and for a witness, which does not know the cluster's CA.
pub async fn is_of_other_cluster(role: &Role) -> bool {
    let ca = match role.service {
        Service::SERVER if role.has_begun() => "server/tls/ca.crt",
        // This is a node that becomes a master.
        Service::SERVER if Service::AGENT.config_file().exists() => AGENT_CA,
        Service::AGENT => AGENT_CA,
        _ => return false,
    };
    let Some(url) = &role.master else {
        return false;
    };
    let url = url.trim_end_matches('/');
    lacks_every_ca(url, &role.data_dir.join(ca)).await || ca != AGENT_CA && lacks_this_master(url, &role.data_dir).await
}

/// Returns whether this is a node whose join token names a CA that it does not trust.
pub fn has_token_of_other_cluster(role: &Role) -> bool {
    let trusted = if role.service == Service::AGENT { cas_of_node(&role.data_dir) } else { Vec::new() };
    let token = role.token.as_ref().and_then(|token| token.parse::<JoinToken>().ok());
    token.is_some_and(|token| !trusted.is_empty() && !trusted.contains(&token.ca_hash))
}

/// Returns the name under which this node has joined, if its settings now give it another.
pub fn former_name(role: &Role) -> Option<String> {
    let joined = node::enrolled_name(&role.data_dir.join("agent"))?;
    (role.service == Service::AGENT && joined != role.name().ok()?).then_some(joined)
}

/// Returns the hashes of the CAs that the agent in `data_dir` trusts.
pub fn cas_of_node(data_dir: &Path) -> Vec<[u8; 32]> {
    ca_hashes(&data_dir.join(AGENT_CA))
}

fn ca_hashes(file: &Path) -> Vec<[u8; 32]> {
    let certificates = pki::certificates(&text_file::read(file).unwrap_or_default());
    Vec::from_iter(certificates.iter().flat_map(|pem| node::pem_key_hash(pem.as_bytes())))
}

/// Takes a master that has not finished its join out of the cluster, unless it may have a vote. Call it while the master still runs: a
/// promotion at the last moment then costs no quorum. Returns whether the cluster had its member.
pub async fn withdraw(role: &Role) -> Result<bool> {
    let url = role.master.as_deref().context("it has no --join")?;
    let [ca, certificate, key] =
        ["ca.crt", "admin.crt", "admin.key"].map(|name| role.data_dir.join("server/tls").join(name));
    let client = client(url, &ca, &certificate, &key)?;
    let members = poll::until(TIMEOUT, async || member::list(&client).await).await?.members;
    let name = role.name()?;
    // A member has no name until it has started.
    let may_be_own = |member: &&Member| member.name == name || member.name.is_empty();
    ensure!(!members.iter().filter(may_be_own).any(|member| member.votes), "it has a vote");
    let is_local = |url: &String| masters::socket_address(url).is_some_and(|peer| machine::has_address(peer.ip()));
    let mut candidates = members.iter().filter(may_be_own).peekable();
    if candidates.peek().is_none() {
        return Ok(false);
    }
    let own = candidates.find(|member| member.peer_urls.iter().any(is_local)).context("its member is not known")?;
    poll::until(Duration::ZERO, async || member::remove(&client, &own.id).await).await.map(|_| true)
}

/// Returns whether the master in `data_dir` serves, and the one at `url` responds that it has no such member. A cluster that was restored
/// from a snapshot has the CA of the original, so only the members tell the two apart.
async fn lacks_this_master(url: &str, data_dir: &Path) -> bool {
    let cluster = ClusterAccess::at(data_dir);
    let is_missing = async {
        let own = member::list(&cluster.client().await?).await?.own.id;
        let mut config = cluster.config().await?;
        config.cluster_url = url.parse()?;
        config.tls_server_name = Some(MASTER_NAME.to_owned());
        let theirs = member::list(&node::master_client(&config)?).await?;
        anyhow::Ok(theirs.members.iter().all(|member| member.id != own))
    };
    matches!(tokio::time::timeout(TIMEOUT, Box::pin(is_missing)).await, Ok(Ok(true)))
}

/// Returns whether the witness in `data_dir` runs, and reports that it has a quorum.
pub async fn witness_has_quorum(data_dir: &Path) -> bool {
    let problems = health_socket::ask(data_dir).await.and_then(|report| report.master);
    problems.is_some_and(|all| all.iter().all(|problem| problem.check != masters::witness::QUORUM))
}

/// Returns whether the file `trusted` has CAs, and the master at `url` responds that it has none of them.
async fn lacks_every_ca(url: &str, trusted: &Path) -> bool {
    let hashes = ca_hashes(trusted);
    for hash in &hashes {
        let found = tokio::time::timeout(TIMEOUT, node::cluster_ca(url, hash)).await;
        if !matches!(found, Ok(Err(EnrollError::WrongCa { .. }))) {
            return false;
        }
    }
    !hashes.is_empty()
}

/// Returns clients with the certificate of the agent in `data_dir`, for the master at `url` and for the others that the agent knows. Their
/// requests succeed only if the cluster accepts the agent.
pub fn agent_clients(data_dir: &Path, url: &str) -> Result<Vec<Client>> {
    let identity = data_dir.join("agent/pki/client.pem");
    let connect = |url: &str| client(url, &data_dir.join(AGENT_CA), &identity, &identity);
    let known = node::known_masters(&data_dir.join("agent"));
    let others = known.iter().map(String::as_str).filter(|other| *other != url).flat_map(connect);
    Ok([connect(url)?].into_iter().chain(others).collect())
}

fn client(url: &str, ca: &Path, certificate: &Path, key: &Path) -> Result<Client> {
    let ca = text_file::read(ca).context("this machine has no certificate of the cluster")?;
    let mut config = kube::Config::new(url.parse()?);
    config.root_cert = Some(pki::certificates(&ca).iter().flat_map(|pem| node::pem_der(pem.as_bytes())).collect());
    config.tls_server_name = Some(MASTER_NAME.to_owned());
    config.auth_info.client_certificate = Some(certificate.display().to_string());
    config.auth_info.client_key = Some(key.display().to_string());
    Ok(node::master_client(&config)?)
}
